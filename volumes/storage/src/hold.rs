//! Keeps Pods from a local-path volume while a transfer holds it, and from a copy that is not the volume.
//!
//! The volume's node affinity stops the scheduler. This also stops a Pod that names its node, or that was bound before
//! the scheduler saw the change.

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use volume_api::transfer::{Outcome, Transfer};
use volume_transfer::standby::state_of;

/// Fails unless Pods of `node` may mount the volume.
pub(super) fn check(volume: &PersistentVolume, node: &str) -> Result<(), String> {
    let stored = json::json!({"metadata": {"name": volume.name_any(), "annotations": volume.annotations()}});
    let volume = views::core::v1::PersistentVolume::of(&stored);
    let is_held = |it: Transfer| it.location.is_held() || it.to == node && !it.plan.members.is_empty();
    let has_former =
        state_of(volume).is_some_and(|it| it.former.iter().any(|it| it.node == node && it.path.is_empty()));
    if Transfer::of(volume)?.is_some_and(is_held) || Outcome::of(volume).discards(node) || has_former {
        return Err("its volume is being moved or restored, or has left this node".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_copy_that_stays_can_be_mounted() {
        for (state, is_allowed) in [
            (r#"{"id":"1","goal":"Move","to":"b","location":"Held"}"#, false),
            (r#"{"id":"1","held":false,"other":"a","aside":false}"#, false),
            ("damaged", false),
            (r#"{"id":"1","goal":"Move","to":"b","location":"Copying"}"#, true),
        ] {
            let mut volume = PersistentVolume::default();
            assert!(check(&volume, "a").is_ok());
            volume.annotations_mut().insert(api::local_path::TRANSFER.to_owned(), state.to_owned());
            assert_eq!(check(&volume, "a").is_ok(), is_allowed, "{state}");
        }
    }
}
