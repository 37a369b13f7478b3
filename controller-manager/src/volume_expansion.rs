//! Hands a claim that has grown to its driver's external resizer, which does the expansion.

use std::sync::Arc;

use anyhow::Context as _;
use client::informer::key_of;
use client::{Api, Change, EventType, Recorder, csi, volumes};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{Patch, PatchParams};

use crate::context::{Context, gone_is_fine, synced};

const NAME: &str = "expand-controller";
/// The source of the events.
const COMPONENT: &str = "volume_expand";
/// On the claim of an in-tree volume: the CSI driver whose resizer must act.
const RESIZER: &str = "volume.kubernetes.io/storage-resizer";

pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let changed = queue.clone();
    context.claims.on_change(move |change| {
        let is_new = match change {
            Change::Added(_) => true,
            Change::Updated { old, new } => volumes::asked_text(old) != volumes::asked_text(new),
            Change::Deleted(_) => false,
        };
        if is_new && volumes::is_bound(change.object()) {
            changed.add(key_of(&**change.object()));
        }
    });
    let shared = Arc::clone(context);
    context.spawn(NAME, queue, 1, synced!(context.claims, context.volumes), move |key| {
        let context = Arc::clone(&shared);
        async move {
            let Some(claim) = context.claims.get(&key.namespace, &key.name) else { return Ok(()) };
            let volume = context.volumes.get("", volumes::volume_name(&claim));
            let Some(resizer) = volume.and_then(|volume| resizer(&claim, &volume)) else { return Ok(()) };
            let client = context.client(NAME);
            if let Resizer::Migrated(driver) = resizer {
                // The controller's role may write only the status, through which annotations can change.
                let patch = Patch::Merge(serde_json::json!({"metadata": {"annotations": {RESIZER: driver}}}));
                let api = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &key.namespace);
                let patched = api.patch_status(&key.name, &PatchParams::default(), &patch).await;
                gone_is_fine(patched).with_context(|| format!("set the resizer of claim {key}"))?;
            }
            let message = "waiting for an external controller to expand this PVC";
            Recorder::new(client, COMPONENT, "").about(&*claim, EventType::Normal, "ExternalExpanding", message);
            Ok(())
        }
    });
}

#[derive(Debug, PartialEq, Eq)]
enum Resizer {
    /// The resizer finds the claim by its volume's driver.
    Native,
    /// The volume is of an in-tree type that this driver serves.
    Migrated(String),
    /// Only a controller that we do not know could expand it.
    Unknown,
}

/// Who expands the claim's volume; `None` if it is large enough, or a `local-path` volume.
fn resizer(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<Resizer> {
    let spec = volume.spec.as_ref().filter(|_| volumes::is_of(volume, claim) && volumes::has_grown(claim, volume))?;
    let Some(driver) = csi::driver(spec) else {
        return (!client::volumes::is_local_path(volume)).then_some(Resizer::Unknown);
    };
    Some(if spec.csi.is_some() { Resizer::Native } else { Resizer::Migrated(driver.to_owned()) })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use client::json::from_value;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_grown_volumes_have_a_resizer() {
        let native = json!({"driver": "d", "volumeHandle": "h"});
        let migrated = Some(Resizer::Migrated(csi::AWS_DRIVER.to_owned()));
        for (size, kind, source, expected) in [
            ("2Gi", "csi", native.clone(), Some(Resizer::Native)),
            ("1Gi", "csi", native, None),
            ("2Gi", "awsElasticBlockStore", json!({"volumeID": "vol-1"}), migrated),
            ("2Gi", "local", json!({"path": "/v"}), Some(Resizer::Unknown)),
        ] {
            let claim = json!({"metadata": {"name": "c"}, "spec": {"resources": {"requests": {"storage": size}}}});
            let volume = json!({"spec": {"capacity": {"storage": "1Gi"}, "claimRef": {"name": "c"}, kind: source}});
            assert_eq!(resizer(&from_value(&claim).unwrap(), &from_value(&volume).unwrap()), expected, "{kind}");
        }
    }
}
