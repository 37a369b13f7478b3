//! Keeps a container that must run only once from running again after its node has lost power or space.
//!
//! The API may never have learned of the first run, so the evidence has to be on the node's disk.

use std::io;

use k8s_openapi::api::core::v1::{Container, Pod};
use kubelet_runtime::cri::SandboxState;

use super::listing::Observed;
use super::machine::PodFailure;
use crate::config::Config;
use crate::spec::{self, Slot};

const REASON: &str = "ContainerStatusUnknown";
const MESSAGE: &str = "The Pod's containers were removed from the node before their final status was reported";

/// Whether an earlier run decides if this container may start after a reboot. Only such containers pay for syncs.
pub(super) fn needs_durable_state(pod: &Pod, container: &Container) -> bool {
    let policy = spec::policy_of(pod, container);
    match spec::slot_of(pod, &container.name) {
        Some(Slot::Main(_)) => policy != "Always",
        // Other init containers run again in each new sandbox.
        Some(Slot::Init(_)) => policy == "Never",
        Some(Slot::Ephemeral(_)) | None => true,
    }
}

/// Whether any exit, restart rule or new sandbox can start this container a second time.
pub(super) fn may_start_again(pod: &Pod, container: &Container) -> bool {
    spec::restart_policy(pod) != "Never"
        || spec::policy_of(pod, container) != "Never"
        || container.restart_policy_rules.is_some()
        || super::restart_all::is_possible(pod)
        // Init containers run again in a new sandbox.
        || !matches!(spec::slot_of(pod, &container.name), Some(Slot::Main(_)))
}

/// Fails an adopted `Never` Pod whose containers an earlier kubelet has removed. Eviction does that without waiting for
/// the API, which may be refusing writes because of the same full disk.
pub(super) fn removed_containers(config: &Config, pod: &Pod, observed: &Observed) -> io::Result<Option<PodFailure>> {
    let newest = observed.sandboxes.iter().max_by_key(|sandbox| (sandbox.created_at, sandbox.attempt));
    let were_removed = newest.is_some_and(|newest| newest.state != SandboxState::Ready)
        && observed.containers.is_empty()
        && spec::restart_policy(pod) == "Never"
        && !spec::has_finished(pod)
        // The directory of termination messages is created with the first container, and stays with the Pod.
        && util::fs::exists(config.pod_dir(spec::uid(pod)).join("containers"))?;
    Ok(were_removed.then(|| PodFailure::new(REASON, MESSAGE)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_main_container_of_a_plain_never_pod_starts_once() -> serde_json::Result<()> {
        let cases = [("Never", None, false), ("OnFailure", None, true), ("Never", Some("Always"), true)];
        for (policy, own, expected) in cases {
            let (main, init) = (json!([{"name": "c", "restartPolicy": own}]), json!([{"name": "i"}]));
            let pod = json!({"spec": {"restartPolicy": policy, "containers": main, "initContainers": init}});
            let pod: Pod = client::json::from_value(&pod)?;
            assert_eq!(may_start_again(&pod, &spec::containers(&pod)[0]), expected, "{policy} {own:?}");
            assert!(may_start_again(&pod, &spec::init_containers(&pod)[0]));
        }
        Ok(())
    }
}
