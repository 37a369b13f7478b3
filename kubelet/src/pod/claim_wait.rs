//! Delays a replacement Pod's first container until its deleted predecessor has stopped using their shared claim.
//!
//! A controller replaces a deleted Pod at once, and ReadWriteOnce lets two Pods on one node mount the same volume.
//! Containers start here within milliseconds, so two database servers would write to the same files.

use k8s_openapi::api::core::v1::Pod;
use kubelet_runtime::cri::ContainerState;
use serde::{Deserialize, Serialize};

use crate::events::Type;
use crate::spec;

use super::worker::{Stage, Worker};

/// Sandbox annotation that holds a [`ClaimUse`], for a kubelet that restarts after the Pod object is gone.
const ANNOTATION: &str = "io.coxswain.pod.claims";

/// A Pod's controller and the claims that the Pod mounts. Stored in sandboxes, so later releases must read it.
#[derive(Debug, Deserialize, Serialize)]
struct ClaimUse {
    /// `KIND/NAME`, not the UID: a controller that was deleted and recreated runs the same program on the same data.
    controller: String,
    claims: Vec<String>,
}

impl ClaimUse {
    /// `None` for a Pod without a controller or without claims.
    fn of(pod: &Pod) -> Option<Self> {
        // Only a Pod that was reconstructed from its sandbox has no containers in its spec.
        if spec::containers(pod).is_empty() {
            return serde_json::from_str(spec::annotation(pod, ANNOTATION)?).ok();
        }
        let owner = pod.metadata.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))?;
        let volumes = spec::spec(pod).volumes.iter().flatten();
        let claims: Vec<_> =
            volumes.filter_map(|v| Some(v.persistent_volume_claim.as_ref()?.claim_name.clone())).collect();
        (!claims.is_empty()).then(|| Self { controller: format!("{}/{}", owner.kind, owner.name), claims })
    }
}

/// The key and value to add to the annotations of the Pod's sandbox, if a replacement may have to wait for the Pod.
pub(super) fn sandbox_annotation(pod: &Pod) -> Option<(String, String)> {
    Some((ANNOTATION.to_owned(), serde_json::to_string(&ClaimUse::of(pod)?).ok()?))
}

/// The first of `pod`'s ReadWriteOnce `claims` that `other` also mounts, if both have the same controller. Pure.
fn shared_claim<'a>(pod: &Pod, claims: &'a [String], other: &Pod) -> Option<&'a str> {
    if spec::namespace(pod) != spec::namespace(other) || spec::uid(pod) == spec::uid(other) {
        return None;
    }
    let (own, theirs) = (ClaimUse::of(pod)?, ClaimUse::of(other)?);
    let shared = claims.iter().find(|claim| theirs.claims.contains(claim))?;
    (own.controller == theirs.controller).then_some(shared.as_str())
}

/// A worker's state for this wait.
#[derive(Debug, Default)]
pub(super) struct ClaimWait {
    /// The Pod's ReadWriteOnce claims, known once its volumes are set up.
    pub claims: Vec<String>,
    /// UID of the Pod that the last event named.
    reported: Option<String>,
}

impl Worker {
    /// Whether the Pod's first container must not start yet. Records one event for each Pod that it waits for.
    /// The worker is woken when the result may have changed.
    pub(super) fn waits_for_claim(&mut self) -> bool {
        if self.claim_wait.claims.is_empty() || !self.containers.is_empty() || ClaimUse::of(&self.pod).is_none() {
            return false;
        }
        // After a restart, Pods whose objects are gone are unknown until the first list from the API is complete.
        if !*self.agent.pods.room() {
            return true;
        }
        let terminating = self.agent.pods.all().into_iter().filter(|entry| entry.is_terminating());
        let pods = terminating.map(|entry| entry.snapshot().pod.clone());
        let conflicts = pods.filter_map(|old| Some((shared_claim(&self.pod, &self.claim_wait.claims, &old)?, old)));
        let Some((claim, old)) = conflicts.min_by(|a, b| spec::uid(&a.1).cmp(spec::uid(&b.1))) else { return false };
        if self.claim_wait.reported.as_deref() != Some(spec::uid(&old)) {
            let message = format!(
                "Waiting for the containers of deleted Pod {} to stop: they use ReadWriteOnce claim {claim:?}",
                spec::name(&old)
            );
            self.agent.recorder.pod(&self.pod, Type::Normal, "WaitingForPreviousPod", message);
            self.claim_wait.reported = Some(spec::uid(&old).to_owned());
        }
        true
    }

    /// Lets replacements start once no container of this Pod runs or can start. Slow or failing cleanup of its
    /// sandbox and volumes does not delay them.
    pub(super) fn release_claims(&self) {
        let exited = || self.containers.iter().all(|container| container.state == ContainerState::Exited);
        let stopped = match self.stage {
            Stage::Running => false,
            Stage::Ending | Stage::Killing => !self.making() && self.doubted.is_none() && exited(),
            _ => true,
        };
        if stopped && self.entry.mark_stopped() && ClaimUse::of(&self.pod).is_some() {
            self.agent.pods.wake_all();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    fn pod(uid: &str, namespace: &str, controller: Option<&str>, claim: &str) -> Pod {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": controller.unwrap_or("db"),
            "uid": format!("owner-of-{uid}"), "controller": controller.is_some()});
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": claim}});
        let pod = json!({"metadata": {"uid": uid, "namespace": namespace, "ownerReferences": [owner]},
            "spec": {"containers": [{"name": "c"}], "volumes": [volume]}});
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn only_pods_of_one_controller_with_the_same_claim_conflict() {
        let stored = r#"{"controller":"ReplicaSet/db","claims":["data"]}"#;
        let orphan = json!({"metadata": {"uid": "old", "namespace": "ns", "annotations": {ANNOTATION: stored}},
            "spec": {"containers": []}});
        let new = pod("new", "ns", Some("db"), "data");
        for (name, other, want) in [
            ("predecessor", pod("old", "ns", Some("db"), "data"), Some("data")),
            ("known from its sandbox only", serde_json::from_value(orphan).unwrap(), Some("data")),
            ("itself", new.clone(), None),
            ("other namespace", pod("old", "other", Some("db"), "data"), None),
            ("other controller", pod("old", "ns", Some("backup"), "data"), None),
            ("owner that is no controller", pod("old", "ns", None, "data"), None),
            ("other claim", pod("old", "ns", Some("db"), "logs"), None),
        ] {
            assert_eq!(shared_claim(&new, &["data".to_owned()], &other), want, "{name}");
        }
    }
}
