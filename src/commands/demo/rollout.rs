//! Summarizes the state of the demo's Deployment and explains why its Pods are not ready. No IO.

use std::collections::BTreeSet;

use serde_json::Value;

/// How far the Deployment has got.
#[derive(Debug, PartialEq, Eq)]
pub struct Rollout {
    /// Ready Pods that run the current image.
    pub ready: usize,
    pub desired: u64,
    /// All desired Pods are up to date and ready, and no older Pod is still serving.
    pub is_complete: bool,
    /// Known reasons why Pods are missing or not ready.
    pub problems: BTreeSet<String>,
}

/// Summarizes a Deployment and the Pods of its namespace.
pub fn summarize(deployment: &Value, pods: &[Value]) -> Rollout {
    let (spec, status) = (&deployment["spec"], &deployment["status"]);
    let image = &spec["template"]["spec"]["containers"][0]["image"];
    let is_current = |pod: &&Value| {
        pod["spec"]["containers"][0]["image"] == *image && pod["metadata"]["deletionTimestamp"].is_null()
    };
    let (ready, unready): (Vec<&Value>, Vec<&Value>) = pods.iter().filter(is_current).partition(|pod| is_ready(pod));
    let desired = spec["replicas"].as_u64().unwrap_or(1);
    let is_complete = status["observedGeneration"].as_u64() >= deployment["metadata"]["generation"].as_u64()
        && ["replicas", "updatedReplicas", "readyReplicas"].iter().all(|field| status[field] == desired)
        && ready.len() as u64 >= desired;
    let not_created = condition(deployment, "ReplicaFailure", "True").map(describe);
    let problems = unready.into_iter().filter_map(problem).chain(not_created).collect();
    Rollout { ready: ready.len(), desired, is_complete, problems }
}

/// Whether a Pod or a Node has the Ready condition.
pub fn is_ready(object: &Value) -> bool {
    condition(object, "Ready", "True").is_some()
}

fn condition<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    let conditions = object["status"]["conditions"].as_array()?;
    conditions.iter().find(|condition| condition["type"] == kind && condition["status"] == status)
}

/// Why a Pod is not ready, if its status says so. A Pod that is starting normally has no problem.
fn problem(pod: &Value) -> Option<String> {
    if let Some(unscheduled) = condition(pod, "PodScheduled", "False") {
        return Some(describe(unscheduled));
    }
    let (status, container) = (&pod["status"], &pod["status"]["containerStatuses"][0]);
    if status["reason"].is_string() {
        return Some(describe(status));
    }
    let exit = [&container["state"]["terminated"], &container["lastState"]["terminated"]];
    if let Some(exit) = exit.into_iter().find(|exit| exit.is_object() && container["state"]["running"].is_null()) {
        return Some(format!("the container exited with code {} ({})", exit["exitCode"], describe(exit)));
    }
    let waiting = &container["state"]["waiting"];
    (waiting.is_object() && waiting["reason"] != "ContainerCreating").then(|| describe(waiting))
}

/// Formats the `reason` and `message` of a condition, container state or event.
pub fn describe(object: &Value) -> String {
    let parts = ["reason", "message"].into_iter().filter_map(|field| object[field].as_str());
    parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
            assert_eq!(summarize(&deployment(status), &pods).is_complete, expected, "{observed} {replicas} {image}");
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
            let problems = summarize(&deployment(json!({})), &[pod("new", status)]).problems;
            assert_eq!(problems.first().map(String::as_str), expected);
        }
        let failure = json!({"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "quota"});
        let problems = summarize(&deployment(json!({"conditions": [failure]})), &[]).problems;
        assert_eq!(problems, BTreeSet::from(["FailedCreate: quota".to_owned()]));
    }
}
