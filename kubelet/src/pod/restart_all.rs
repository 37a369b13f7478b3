//! One container's end that has all of them begin anew (`RestartAllContainers`, KEP-5532): each is killed and removed,
//! the one whose rule asked for it last, and the Pod starts over in its sandbox, init containers first.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kubelet_runtime::cri::{ContainerState, ContainerStatus};
use util::sort::Sort;

use crate::agent::Agent;
use crate::backoff;
use crate::labels;
use crate::spec::{self, Slot};
use crate::time;

use super::plan::newest;
use super::run::Op;
use super::stop::{self, Stop};
use super::worker::Worker;

/// The condition of a Pod whose containers are being ended for this.
pub(super) const CONDITION: &str = "AllContainersRestarting";
/// Why a container ended, or waits, that did nothing for it itself.
pub(super) const REASON: &str = "RestartingAllContainers";
pub(super) const MESSAGE: &str = "The container is removed because RestartAllContainers in place";

/// The container that ended by a rule which restarts all. Those of `renewed` were ended to begin anew alone: their exit
/// codes say nothing.
pub(super) fn source<'a>(
    pod: &Pod,
    containers: &'a [ContainerStatus],
    renewed: &BTreeSet<String>,
) -> Option<&'a ContainerStatus> {
    let all = spec::init_containers(pod).iter().chain(spec::containers(pod));
    let mut ended = all.filter(|container| container.restart_policy_rules.is_some()).filter_map(|container| {
        let last = newest(containers, &container.name)?;
        if last.state != ContainerState::Exited || renewed.contains(&last.id) {
            return None;
        }
        let rule = spec::restart_rule(container, last.exit_code)?;
        (rule.action == spec::RESTART_ALL).then_some(last)
    });
    ended.next()
}

/// Whether the status says that this is under way.
pub(super) fn is_under_way(status: &PodStatus) -> bool {
    status.conditions.iter().flatten().any(|c| c.type_ == CONDITION && c.status == "True")
}

/// Whether a container of the Pod could ever ask for it.
pub(super) fn is_possible(pod: &Pod) -> bool {
    let all = spec::init_containers(pod).iter().chain(spec::containers(pod));
    all.flat_map(|c| c.restart_policy_rules.iter().flatten()).any(|rule| rule.action == spec::RESTART_ALL)
}

/// What goes, in order: main containers, init containers from the last to the first, and last who asked for it, so that
/// a kubelet which is killed meanwhile sees what it has to go on with.
fn in_order(pod: &Pod, containers: &[ContainerStatus], renewed: &BTreeSet<String>) -> Vec<ContainerStatus> {
    let source = source(pod, containers, renewed).map(|c| c.id.clone());
    let place = |c: &ContainerStatus| match spec::slot_of(pod, &c.name) {
        _ if Some(&c.id) == source.as_ref() => Some(usize::MAX),
        Some(Slot::Main(_)) => Some(0),
        Some(Slot::Init(i)) => Some(spec::init_containers(pod).len() - i),
        Some(Slot::Ephemeral(_)) | None => None,
    };
    let mut all: Vec<_> = containers.iter().filter_map(|c| Some((place(c)?, c.clone()))).collect();
    all.order_by_key(|(place, _)| *place);
    all.into_iter().map(|(_, c)| c).collect()
}

impl Worker {
    /// Ends all containers to start them anew, once nothing is on its way that would outlive them.
    pub(super) fn restart_all(&mut self) {
        self.abandon_hooks();
        if !self.starting.is_empty() {
            return;
        }
        let now = time::now();
        self.restarting_all = true;
        self.restarts_of_all = Some(backoff::ALL.next(self.restarts_of_all.as_ref(), now, now));
        self.failures.clear();
        self.blocked.clear();
        let (agent, pod, pod_ip) = (self.agent.clone(), self.pod.clone(), self.pod_ip());
        let containers = in_order(&self.pod, &self.containers, &self.renewed);
        self.spawn(async move { Op::Emptied(empty(&agent, &pod, &containers, &pod_ip).await) }, "restart all");
    }

    pub(super) fn emptied(&mut self, result: Result<(), String>) {
        self.restarting_all = false;
        match result {
            Ok(()) => {
                let pod = self.pod.clone();
                self.containers.retain(|c| matches!(spec::slot_of(&pod, &c.name), Some(Slot::Ephemeral(_)) | None));
            }
            // Its back-off brings the next try.
            Err(error) => tracing::warn!(pod = %spec::format(&self.pod), %error, "restarting all containers failed"),
        }
    }
}

async fn empty(agent: &Arc<Agent>, pod: &Pod, containers: &[ContainerStatus], pod_ip: &str) -> Result<(), String> {
    for status in containers {
        if status.state != ContainerState::Exited {
            let one = Stop { status, grace: 0, message: "killing".to_owned() };
            stop::stop(agent, pod, &one, pod_ip, std::future::ready(())).await?;
        }
        let id = &status.id;
        agent.runtime.remove_container(id).await.map_err(|e| format!("removing container {id}: {e}"))?;
        crate::logs::links::remove(&agent.config, pod, status).await;
        // The newest log stays: it can be read, and tells how often the container was started.
        if newest(containers, &status.name).is_some_and(|newest| newest.id == *id) {
            remove_log_before(agent, status).await;
        }
    }
    Ok(())
}

/// Removes the log of the container that this one came after.
async fn remove_log_before(agent: &Agent, status: &ContainerStatus) {
    let before = labels::restart_count(status).checked_sub(1);
    let Some((dir, before)) = Path::new(&status.log_path).parent().zip(before) else { return };
    crate::logs::rotate::remove(&agent.config, &dir.join(format!("{before}.log")).to_string_lossy()).await;
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;
    use serde_json::json;

    fn ended(name: &str, exit_code: i32) -> ContainerStatus {
        let state = ContainerState::Exited;
        ContainerStatus { id: format!("{name}-id"), name: name.to_owned(), state, exit_code, ..Default::default() }
    }

    #[test]
    fn who_asked_for_it_goes_last() {
        let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "initContainers": [{"name": "a"}, {"name": "b"}],
            "containers": [{"name": "c", "restartPolicy": "Never", "restartPolicyRules": rules}, {"name": "d"}]}}))
        .unwrap();
        assert!(is_possible(&pod));
        let mut containers: Vec<_> = ["a", "b", "c", "d"].iter().map(|name| ended(name, 1)).collect();
        let mut renewed = BTreeSet::new();
        assert!(source(&pod, &containers, &renewed).is_none());
        containers[2].exit_code = 42;
        assert_eq!(source(&pod, &containers, &renewed).unwrap().name, "c");
        let order: Vec<_> = in_order(&pod, &containers, &renewed).into_iter().map(|c| c.name).collect();
        assert_eq!(order, ["d", "b", "a", "c"]);
        renewed.insert("c-id".to_owned());
        assert!(source(&pod, &containers, &renewed).is_none(), "it was the kubelet that ended it");
    }
}
