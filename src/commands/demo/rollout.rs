//! Summarizes the state of the demo's Deployment and explains why its Pods are not ready. No IO.

use std::collections::BTreeSet;

use json::Value;
use views::ConditionType;
use views::apps::v1::Deployment;
use views::core::v1::{Pod, PodSpec};

/// How far the Deployment has got.
#[derive(Debug, PartialEq, Eq)]
pub struct Rollout {
    /// Ready Pods that run the current image.
    pub ready: usize,
    pub desired: i64,
    /// All desired Pods are up to date and ready, and no older Pod is still serving.
    pub is_complete: bool,
    /// Known reasons why Pods are missing or not ready.
    pub problems: BTreeSet<String>,
}

/// Summarizes a Deployment and the Pods of its namespace.
pub fn summarize(deployment: Deployment<'_>, pods: &[Value]) -> Rollout {
    let (spec, status) = (deployment.spec(), deployment.status());
    let is_current =
        |pod: &Pod<'_>| image(pod.spec()) == image(spec.template().spec()) && !pod.metadata().is_terminating();
    let (ready, unready): (Vec<_>, Vec<_>) =
        pods.iter().map(Pod::of).filter(is_current).partition(|pod| pod.is_ready());
    let desired = spec.replicas().unwrap_or(1);
    let is_complete = status.observed_generation() >= deployment.metadata().generation()
        && [status.replicas(), status.updated_replicas(), status.ready_replicas()] == [Some(desired); 3]
        && ready.len() as i64 >= desired;
    let failure = status.conditions().find(ConditionType::ReplicaFailure).filter(|it| it.is_true());
    let not_created = failure.map(|it| describe(it.reason(), it.message()));
    let problems = unready.into_iter().filter_map(problem).chain(not_created).collect();
    Rollout { ready: ready.len(), desired, is_complete, problems }
}

/// The image of the demo's only container.
pub fn image(spec: PodSpec<'_>) -> Option<&str> {
    Some(spec.containers().first()?.image())
}

/// Why a Pod is not ready, if its status says so. A Pod that is starting normally has no problem.
fn problem(pod: Pod<'_>) -> Option<String> {
    let status = pod.status();
    if let Some(unscheduled) = status.conditions().find(ConditionType::PodScheduled).filter(|it| it.is_false()) {
        return Some(describe(unscheduled.reason(), unscheduled.message()));
    }
    if !status.reason().is_empty() {
        return Some(describe(status.reason(), status.message()));
    }
    let container = status.container_statuses().first()?;
    let exits = [container.state().terminated(), container.last_state().terminated()];
    if let Some(exit) = exits.into_iter().find(|exit| exit.is_set() && !container.state().running().is_set()) {
        let (code, why) = (exit.exit_code().unwrap_or_default(), describe(exit.reason(), exit.message()));
        return Some(format!("the container exited with code {code} ({why})"));
    }
    let waiting = container.state().waiting();
    (waiting.is_set() && waiting.reason() != "ContainerCreating").then(|| describe(waiting.reason(), waiting.message()))
}

/// Joins the reason and message of a condition, container state or event. Either may be empty.
pub fn describe(reason: &str, message: &str) -> String {
    [reason, message].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    fn deployment(status: Value) -> Value {
        let template = json!({"spec": {"containers": [{"image": "new"}]}});
        json!({"metadata": {"generation": 2}, "spec": {"replicas": 1, "template": template}, "status": status})
    }

    fn pod(image: &str, status: Value) -> Value {
        json!({"spec": {"containers": [{"image": image}]}, "status": status})
    }

    #[test]
    fn a_rollout_is_complete_only_when_the_current_pods_are_ready() {
        for (observed, replicas, image, expected) in
            [(2, 1, "new", true), (1, 1, "new", false), (2, 2, "new", false), (2, 1, "old", false)]
        {
            let status =
                json!({"observedGeneration": observed, "replicas": replicas, "updatedReplicas": 1, "readyReplicas": 1});
            let pods = [pod(image, json!({"conditions": [{"type": "Ready", "status": "True"}]}))];
            assert_eq!(
                summarize(Deployment::of(&deployment(status)), &pods).is_complete,
                expected,
                "{observed} {replicas} {image}"
            );
        }
    }

    #[test]
    fn problems_come_from_pods_and_from_the_deployment() {
        let waiting = |reason: &str, last: Value| {
            let container = json!({"state": {"waiting": {"reason": reason}}, "lastState": last});
            json!({"containerStatuses": [container]})
        };
        let unscheduled = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "m"});
        let crashed = json!({"terminated": {"exitCode": 127, "reason": "Error"}});
        for (status, expected) in [
            (waiting("ContainerCreating", json!({})), None),
            (waiting("ErrImageNeverPull", json!({})), Some("ErrImageNeverPull")),
            (waiting("CrashLoopBackOff", crashed), Some("the container exited with code 127 (Error)")),
            (json!({"conditions": [unscheduled]}), Some("Unschedulable: m")),
            (json!({"reason": "Evicted", "message": "low on disk"}), Some("Evicted: low on disk")),
        ] {
            let problems = summarize(Deployment::of(&deployment(json!({}))), &[pod("new", status)]).problems;
            assert_eq!(problems.first().map(String::as_str), expected);
        }
        let failure = json!({"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "quota"});
        let problems = summarize(Deployment::of(&deployment(json!({"conditions": [failure]}))), &[]).problems;
        assert_eq!(problems, BTreeSet::from(["FailedCreate: quota".to_owned()]));
    }
}
