//! The order in which kubectl prefers a workload's Pods when a command needs only one of them.

use std::cmp::{Ordering, Reverse};

use json::Value;
use util::sort::Sort;
use views::core::v1::{ContainerStatus, Pod};
use views::{Condition, ConditionType, PodPhase};

/// What a command needs a Pod for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Reading logs: a finished Pod is as good as a running one, and one that restarted often is of more interest.
    Logs,
    /// `exec`, `attach` and `port-forward`: the healthiest running Pod is best.
    Connect,
}

/// Sorts Pods so that the best for `purpose` comes first. Equally good Pods keep their order.
pub(crate) fn sort(pods: &mut [Value], purpose: Purpose) {
    pods.order_by(|a, b| {
        let (a, b) = (Pod::of(a), Pod::of(b));
        let by_restarts = restarts(a).cmp(&restarts(b));
        availability(a, purpose)
            .cmp(&availability(b, purpose))
            .then_with(|| if purpose == Purpose::Connect { deletion(a).cmp(&deletion(b)) } else { Ordering::Equal })
            .then_with(|| ready_since(a).cmp(&ready_since(b)))
            .then(if purpose == Purpose::Logs { by_restarts.reverse() } else { by_restarts })
            .then_with(|| a.metadata().creation_timestamp().cmp(b.metadata().creation_timestamp()))
    });
}

/// Scheduled before unscheduled, then by phase, then ready before unready.
fn availability(pod: Pod<'_>, purpose: Purpose) -> impl Ord {
    let phase = match (pod.status().phase(), purpose) {
        (Some(PodPhase::Running), _) | (Some(PodPhase::Succeeded | PodPhase::Failed), Purpose::Logs) => 0,
        (Some(PodPhase::Unknown), _) => 1,
        _ => 2,
    };
    (pod.spec().node_name().is_empty(), phase, !pod.is_ready())
}

/// Pods that are not being deleted first, then those with the most time left.
fn deletion(pod: Pod<'_>) -> Option<Reverse<&str>> {
    pod.metadata().is_terminating().then(|| Reverse(pod.metadata().deletion_timestamp()))
}

fn ready_since(pod: Pod<'_>) -> Option<&str> {
    let ready = pod.status().conditions().find(ConditionType::Ready).filter(|condition| condition.is_true());
    ready.map(Condition::last_transition_time)
}

/// The highest restart count among the regular containers, then among the sidecars.
fn restarts(pod: Pod<'_>) -> [i64; 2] {
    let count = |status: ContainerStatus<'_>| status.restart_count().unwrap_or(0);
    let is_sidecar = |status: &ContainerStatus<'_>| {
        pod.spec().init_containers().iter().any(|c| c.name() == status.name() && c.restart_policy() == "Always")
    };
    let regular = pod.status().container_statuses().iter().map(count).max();
    let sidecars = pod.status().init_container_statuses().iter().filter(is_sidecar).map(count).max();
    [regular.unwrap_or(0), sidecars.unwrap_or(0)]
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    fn pod(name: &str, phase: &str, ready_at: Option<u8>, restarts: i64) -> Value {
        let condition = |second: u8| {
            let time = format!("2026-01-01T00:00:0{second}Z");
            json!({"type": "Ready", "status": "True", "lastTransitionTime": time})
        };
        let conditions: Vec<Value> = ready_at.map(condition).into_iter().collect();
        let status =
            json!({"phase": phase, "conditions": conditions, "containerStatuses": [{"restartCount": restarts}]});
        json!({"metadata": {"name": name}, "spec": {"nodeName": "n"}, "status": status})
    }

    #[test]
    fn logs_and_connections_prefer_different_pods() {
        let mut deleted = pod("deleted", "Running", Some(0), 0);
        deleted["metadata"]["deletionTimestamp"] = "2026-01-01T00:01:00Z".into();
        let pods = [
            json!({"metadata": {"name": "unscheduled"}, "status": {"phase": "Pending"}}),
            pod("pending", "Pending", None, 0),
            pod("failed", "Failed", None, 0),
            pod("unready", "Running", None, 0),
            pod("new", "Running", Some(2), 0),
            pod("old", "Running", Some(1), 0),
            pod("restarted", "Running", Some(1), 3),
            deleted,
        ];
        for (purpose, expected) in [
            (Purpose::Logs, "deleted restarted old new failed unready pending unscheduled"),
            (Purpose::Connect, "old restarted new deleted unready pending failed unscheduled"),
        ] {
            let mut sorted = pods.clone();
            sort(&mut sorted, purpose);
            let names: Vec<&str> = sorted.iter().map(|pod| Pod::of(pod).metadata().name()).collect();
            assert_eq!(names.join(" "), expected);
        }
    }
}
