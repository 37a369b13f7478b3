//! Grows a published volume after its controller has, and records the result in the claim.

use std::collections::BTreeMap;

use api::quantity::Format;
use client::{Api, EventType};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use tonic::Code;
use views::ConditionStatus;

use crate::driver::{self, CallError};
use crate::proto::{self, capability};
use crate::publish::Operation;

const PENDING: &str = "NodeResizePending";
const IN_PROGRESS: &str = "NodeResizeInProgress";
const INFEASIBLE: &str = "NodeResizeInfeasible";
const ERROR_CONDITION: &str = "NodeResizeError";
const RESIZE_CONDITIONS: [&str; 4] = ["Resizing", "FileSystemResizePending", "ControllerResizeError", ERROR_CONDITION];
const NOT_REQUIRED: &str = "volume.kubernetes.io/node-expansion-not-required";

/// What has happened since the volume was staged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct History {
    /// Its size on this node.
    size: Option<i64>,
    /// The driver has refused an expansion.
    has_failed: bool,
    /// The driver cannot grow a volume that is in use.
    is_offline_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Expansion {
    bytes: i64,
    /// False if another node has already updated the claim.
    updates_claim: bool,
}

/// The `storage` of a resource list, in bytes.
pub(crate) fn storage(list: Option<&BTreeMap<String, Quantity>>) -> Option<i64> {
    Some(api::quantity::Quantity::parse(&list?.get("storage")?.0).ok()?.value())
}

fn capacity(claim: &PersistentVolumeClaim) -> i64 {
    storage(claim.status.as_ref().and_then(|status| status.capacity.as_ref())).unwrap_or(0)
}

fn resize_status(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.status.as_ref()?.allocated_resource_statuses.as_ref()?.get("storage").map(String::as_str)
}

/// What is due for a claim whose PersistentVolume has `volume_bytes`, and which has `node_bytes` on this node.
fn plan(claim: &PersistentVolumeClaim, volume_bytes: i64, node_bytes: i64) -> Option<Expansion> {
    // An older resizer sets neither `allocatedResources` nor a status.
    let allocated = storage(claim.status.as_ref().and_then(|status| status.allocated_resources.as_ref()));
    let bytes = allocated.unwrap_or(volume_bytes);
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
    let needs_each_node =
        modes.iter().any(|mode| mode == "ReadWriteMany") && !claim.annotations().contains_key(NOT_REQUIRED);
    let updates_claim = match resize_status(claim) {
        Some(PENDING | IN_PROGRESS) => true,
        None if allocated.is_none() && capacity(claim) < bytes => true,
        None if capacity(claim) >= bytes && node_bytes < bytes && needs_each_node => false,
        _ => return None,
    };
    Some(Expansion { bytes, updates_claim })
}

/// The status after a successful expansion.
fn finished(claim: &PersistentVolumeClaim, bytes: i64) -> Value {
    let mut status =
        json!({"capacity": {"storage": api::quantity::Quantity::new(bytes, Format::BinarySi).to_string()}});
    // Otherwise the controller has begun the next expansion.
    if matches!(resize_status(claim), None | Some(PENDING | IN_PROGRESS)) {
        status["allocatedResourceStatuses"] = Value::Null;
        status["conditions"] = conditions(claim, &RESIZE_CONDITIONS, None);
    }
    status
}

/// The status after the driver has refused an expansion.
fn refused(claim: &PersistentVolumeClaim, message: &str, is_infeasible: bool) -> Value {
    let condition = PersistentVolumeClaimCondition {
        type_: ERROR_CONDITION.to_owned(),
        status: ConditionStatus::True.to_string(),
        message: Some(format!("failed to expand pvc with {message}")),
        last_transition_time: Some(Time(jiff::Timestamp::now())),
        ..PersistentVolumeClaimCondition::default()
    };
    let mut status = json!({"conditions": conditions(claim, &[ERROR_CONDITION], Some(condition))});
    if is_infeasible {
        status["allocatedResourceStatuses"] = json!({"storage": INFEASIBLE});
    }
    status
}

fn conditions(claim: &PersistentVolumeClaim, removed: &[&str], added: Option<PersistentVolumeClaimCondition>) -> Value {
    let mut all = claim.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    all.retain(|condition| !removed.contains(&condition.type_.as_str()));
    all.extend(added);
    client::json::to_value(&all).unwrap_or_default()
}

impl Operation<'_> {
    /// Expands the volume if that is due. A failure is reported, and does not keep the Pod from using the volume.
    pub async fn expand(&self) {
        let Some(claim) = self.request.claim.filter(|_| self.driver.supports(capability::EXPAND_VOLUME)) else {
            return;
        };
        let mut history = self.volume.state.lock().expansion;
        let size = *history.size.get_or_insert_with(|| capacity(claim));
        let due = plan(claim, self.request.spec.capacity, size).filter(|_| !history.is_offline_only);
        // Another Pod may have expanded it since the claim was read.
        if let Some(expansion) = due.filter(|expansion| expansion.bytes != size || expansion.bytes == capacity(claim)) {
            let name = &self.request.spec.name;
            let (kind, reason, message) = match self.grow(claim, expansion, &mut history).await {
                Ok(()) => {
                    history = History { size: Some(expansion.bytes), ..History::default() };
                    let node = &self.manager.host.node_name;
                    let message = format!("MountVolume.NodeExpandVolume succeeded for volume {name:?} {node}");
                    (EventType::Normal, "FileSystemResizeSuccessful", message)
                }
                Err(error) => {
                    let message = format!("MountVolume.NodeExpandVolume failed for volume {name:?} : {error}");
                    (EventType::Warning, "VolumeResizeFailed", message)
                }
            };
            self.manager.host.recorder.about(claim, kind, reason, message.clone());
            self.manager.host.recorder.about(self.request.pod, kind, reason, message);
        }
        self.volume.state.lock().expansion = history;
    }

    async fn grow(
        &self,
        claim: &PersistentVolumeClaim,
        expansion: Expansion,
        history: &mut History,
    ) -> Result<(), String> {
        if self.request.read_only {
            return Err("requested read-only file system".to_owned());
        }
        let secrets = self.manager.secrets(self.request.spec.source.node_expand_secret_ref.as_ref()).await?;
        if resize_status(claim) == Some(PENDING) {
            self.patch_claim(claim, json!({"allocatedResourceStatuses": {"storage": IN_PROGRESS}})).await?;
        }
        let request = proto::ExpandRequest {
            volume_id: self.volume.handle.clone(),
            volume_path: self.manager.host.root.for_driver(&self.target.path),
            capacity_range: Some(proto::CapacityRange { required_bytes: expansion.bytes }),
            staging_target_path: self.staging_path(),
            volume_capability: self.capability(),
            secrets,
        };
        let result = self.driver.call(driver::EXPAND, grpc::encode(&request), &drop).await;
        if expansion.updates_claim && result.as_ref().err().is_none_or(|error| error.is_final) {
            let claim =
                self.claims(claim).get(&claim.name_any()).await.map_err(|error| format!("get the claim: {error}"))?;
            let status = match &result {
                Ok(_) => finished(&claim, expansion.bytes),
                Err(error) => refused(&claim, &error.message, is_infeasible(error, &claim, expansion, *history)),
            };
            self.patch_claim(&claim, status).await?;
        }
        result.map(drop).map_err(|error| {
            history.has_failed |= error.is_final;
            history.is_offline_only = error.code == Code::FailedPrecondition;
            error.message
        })
    }

    fn claims(&self, claim: &PersistentVolumeClaim) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.manager.host.client.clone(), claim.metadata.namespace.as_deref().unwrap_or_default())
    }

    /// Fails if the claim has changed since it was read.
    async fn patch_claim(&self, claim: &PersistentVolumeClaim, status: Value) -> Result<(), String> {
        let patch = json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status});
        let patched =
            self.claims(claim).patch_status(&claim.name_any(), &PatchParams::default(), &Patch::Merge(&patch)).await;
        patched.map_err(|error| format!("update the claim's status: {error}"))
    }
}

/// Whether to stop retrying. That includes a repeated failure for a size that the user no longer asks for.
fn is_infeasible(error: &CallError, claim: &PersistentVolumeClaim, expansion: Expansion, history: History) -> bool {
    let requested = storage(claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()));
    matches!(error.code, Code::InvalidArgument | Code::OutOfRange | Code::NotFound)
        || (history.has_failed && requested != Some(expansion.bytes))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn claim(mode: &str, capacity: &str, allocated: Option<&str>, status: Option<&str>) -> PersistentVolumeClaim {
        let of = |value: Option<&str>| value.map(|value| json!({"storage": value}));
        let conditions = ["FileSystemResizePending", "ModifyingVolume"].map(|it| json!({"type": it, "status": "True"}));
        let status = json!({"capacity": of(Some(capacity)), "allocatedResources": of(allocated),
            "allocatedResourceStatuses": of(status), "conditions": conditions});
        serde_json::from_value(json!({"metadata": {}, "spec": {"accessModes": [mode]}, "status": status})).unwrap()
    }

    #[test]
    fn the_node_expands_after_the_controller() {
        let (once, many) = ("ReadWriteOnce", "ReadWriteMany");
        for (name, claim, expected) in [
            ("pending", claim(once, "1", Some("2"), Some(PENDING)), Some(true)),
            ("interrupted", claim(once, "1", Some("2"), Some(IN_PROGRESS)), Some(true)),
            ("older resizer", claim(once, "1", None, None), Some(true)),
            ("controller at work", claim(once, "1", Some("2"), Some("ControllerResizeInProgress")), None),
            ("infeasible", claim(once, "1", Some("2"), Some(INFEASIBLE)), None),
            ("finished", claim(once, "2", Some("2"), None), None),
            ("finished on another node", claim(many, "2", Some("2"), None), Some(false)),
        ] {
            assert_eq!(
                plan(&claim, 2, 1),
                expected.map(|updates_claim| Expansion { bytes: 2, updates_claim }),
                "{name}"
            );
        }
        assert_eq!(plan(&claim(many, "2", Some("2"), None), 2, 2), None);
    }

    #[test]
    fn finishing_clears_only_this_expansion() {
        let status = finished(&claim("ReadWriteOnce", "1Gi", Some("2Gi"), Some(IN_PROGRESS)), 2 << 30);
        let expected = json!({"capacity": {"storage": "2Gi"}, "allocatedResourceStatuses": null,
            "conditions": [{"type": "ModifyingVolume", "status": "True"}]});
        assert_eq!(status, expected);
        let next = claim("ReadWriteOnce", "1Gi", Some("3Gi"), Some("ControllerResizeInProgress"));
        assert_eq!(finished(&next, 2 << 30), json!({"capacity": {"storage": "2Gi"}}));
    }
}
