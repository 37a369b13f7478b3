//! Keeps Pods from a local-path volume while `cox volume` copies it, and from the copy that it is about to remove.
//!
//! The volume's node affinity stops the scheduler. This also stops a Pod that names its node, or that was bound before
//! the scheduler saw the change.

use api::local_path::TRANSFER;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use serde::Deserialize;

/// What the kubelet reads of the annotation.
#[derive(Deserialize)]
struct State {
    /// Whether all Pods are kept from the volume.
    held: bool,
    /// The node with the copy that is not in use.
    other: Option<String>,
}

/// Fails unless Pods of `node` may mount the volume.
pub(super) fn check(volume: &PersistentVolume, node: &str) -> Result<(), String> {
    let Some(text) = volume.annotations().get(TRANSFER) else { return Ok(()) };
    if serde_json::from_str::<State>(text).is_ok_and(|state| !state.held && state.other.as_deref() != Some(node)) {
        return Ok(());
    }
    Err("its volume is being moved or restored with `cox volume`".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_copy_that_stays_can_be_mounted() {
        for (state, is_allowed) in [
            (r#"{"held":true,"other":"b"}"#, false),
            (r#"{"held":false,"other":"a"}"#, false),
            ("damaged", false),
            (r#"{"held":false,"other":"b"}"#, true),
        ] {
            let mut volume = PersistentVolume::default();
            assert!(check(&volume, "a").is_ok());
            volume.annotations_mut().insert(TRANSFER.to_owned(), state.to_owned());
            assert_eq!(check(&volume, "a").is_ok(), is_allowed, "{state}");
        }
    }
}
