//! Keeps a container that must run only once from running again after its node has lost power or space.
//!
//! The API may never have learned of the first run, so the evidence has to be on the node's disk.

use k8s_openapi::api::core::v1::{Container, Pod};
use kubelet_runtime::cri::SandboxState;

use super::worker::{Stage, Worker};
use crate::spec::{self, Slot};

const REASON: &str = "ContainerStatusUnknown";
const MESSAGE: &str = "The Pod's containers were removed from the node before their final status was reported";

/// Whether an earlier run decides if this container may start after a reboot. Only such containers pay for syncs.
pub(super) fn needs_durable_state(pod: &Pod, container: &Container) -> bool {
    let policy = container.restart_policy.as_deref().unwrap_or_else(|| spec::restart_policy(pod));
    match spec::slot_of(pod, &container.name) {
        Some(Slot::Main(_)) => policy != "Always",
        // Other init containers run again in each new sandbox.
        Some(Slot::Init(_)) => policy == "Never",
        Some(Slot::Ephemeral(_)) | None => true,
    }
}

impl Worker {
    /// Fails an adopted `Never` Pod whose containers an earlier kubelet has removed. Eviction does that without waiting
    /// for the API, which may be refusing writes because of the same full disk.
    pub(super) fn fail_if_containers_were_removed(&mut self) {
        let is_stopped = self.sandboxes.first().is_some_and(|sandbox| sandbox.state != SandboxState::Ready);
        if self.stage == Stage::Running
            && is_stopped
            && self.containers.is_empty()
            && spec::restart_policy(&self.pod) == "Never"
            // The directory of termination messages is created with the first container, and stays with the Pod.
            && self.agent.config.pod_dir(self.uid()).join("containers").exists()
        {
            self.failure = Some((REASON.to_owned(), MESSAGE.to_owned()));
        }
    }
}
