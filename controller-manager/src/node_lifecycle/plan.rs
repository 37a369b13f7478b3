//! Pure: which taints a Node should have, and which conditions a silent Node or an evicted Pod gets.

use std::collections::BTreeMap;
use std::time::Duration;

pub use client::nodes::is_ready;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, PodCondition, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use views::{ConditionStatus, ConditionType};

use super::zones::Pause;
use crate::pods::Pod;

/// A Node that was silent for this long is Unknown (upstream's `--node-monitor-grace-period`).
pub const GRACE: Duration = Duration::from_secs(50);

/// A kubelet renews its Lease every 10 s, so one that has been silent for this long has missed that.
pub const OVERDUE: Duration = Duration::from_secs(15);

/// The `NoSchedule` taint of a Node whose kubelet is overdue and has not taken up a Pod. Without it, a node on which
/// cox has stopped would get further Pods until [`GRACE`] has passed.
pub const UNRESPONSIVE: &str = "coxswain/unresponsive";
pub const NO_EXECUTE: &str = "NoExecute";
pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// Starts the key of the taint of `cox chaos drain`. The value is its deadline, in seconds since 1970.
const CHAOS_DRAIN: &str = "chaos.coxswain.io/drain-";

/// Condition, its status, and the taint that it means.
const BY_CONDITION: [(&str, &str, &str); 6] = [
    ("Ready", "False", NOT_READY),
    ("Ready", "Unknown", UNREACHABLE),
    ("MemoryPressure", "True", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "True", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "True", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "True", "node.kubernetes.io/network-unavailable"),
];

pub fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
}

fn status<'a>(node: &'a Node, kind: &str) -> &'a str {
    condition(node, kind).map_or("", |condition| condition.status.as_str())
}

/// The deprecated OS and architecture labels that are missing or differ from the stable ones.
pub fn beta_labels(node: &Node) -> BTreeMap<String, String> {
    let outdated = |name: &str| {
        let labels = node.metadata.labels.as_ref()?;
        let (key, value) = (format!("beta.kubernetes.io/{name}"), labels.get(&format!("kubernetes.io/{name}"))?);
        (labels.get(&key) != Some(value)).then(|| (key, value.clone()))
    };
    ["os", "arch"].into_iter().filter_map(outdated).collect()
}

/// Whether the Node is one of ours, and not that of another kubelet.
pub fn runs_cox(node: &Node) -> bool {
    let mut features = node.status.iter().flat_map(|status| status.declared_features.iter().flatten());
    features.any(|feature| feature.starts_with("Coxswain"))
}

/// Whether the Node has a taint with this key.
pub fn has_taint(node: &Node, key: &str) -> bool {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.key == key)
}

/// Whether a taint is this controller's business.
fn managed(taint: &Taint) -> bool {
    match taint.effect.as_str() {
        "NoSchedule" if taint.key == UNRESPONSIVE => true,
        "NoSchedule" => taint.key == UNSCHEDULABLE || BY_CONDITION.iter().any(|(_, _, key)| *key == taint.key),
        "NoExecute" => taint.key == NOT_READY || taint.key == UNREACHABLE,
        _ => false,
    }
}

/// The seconds until the taint of a `cox chaos drain` expires. `None` for other taints.
fn drain_seconds_left(taint: &Taint, now: Timestamp) -> Option<u64> {
    let deadline = || taint.value.as_ref().and_then(|value| value.parse::<u64>().ok()).unwrap_or(0);
    taint.key.starts_with(CHAOS_DRAIN).then(|| deadline().saturating_sub(now.as_second().unsigned_abs()))
}

/// How long until the next taint expires, at most [`GRACE`].
pub fn next_expiry(node: &Node, now: Timestamp) -> Option<Duration> {
    let taints = node.spec.as_ref()?.taints.iter().flatten();
    let seconds = taints.filter_map(|taint| drain_seconds_left(taint, now)).filter(|left| *left > 0).min()?;
    Some(Duration::from_secs(seconds).min(GRACE))
}

/// The Node's taints as they should be; `None` when they are so. Taints that others set stay.
///
/// During a `pause`, the Node has no `NoExecute` taint for its `Ready` condition.
pub fn taints(node: &Node, pause: Option<Pause>, is_unresponsive: bool, now: Timestamp) -> Option<Vec<Taint>> {
    let current = node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    let mut wanted: Vec<(&str, &str)> = BY_CONDITION
        .iter()
        .filter(|(kind, bad, _)| status(node, kind) == *bad)
        .map(|(_, _, key)| (*key, "NoSchedule"))
        .collect();
    match status(node, "Ready") {
        _ if pause.is_some() => {}
        "False" => wanted.push((NOT_READY, "NoExecute")),
        "Unknown" => wanted.push((UNREACHABLE, "NoExecute")),
        _ => {}
    }
    if node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true) {
        wanted.push((UNSCHEDULABLE, "NoSchedule"));
    }
    wanted.extend(is_unresponsive.then_some((UNRESPONSIVE, "NoSchedule")));
    let is = |taint: &Taint, key: &str, effect: &str| taint.key == key && taint.effect == effect;
    let mut new: Vec<Taint> = current
        .iter()
        .filter(|taint| !managed(taint) || wanted.iter().any(|(key, effect)| is(taint, key, effect)))
        .filter(|taint| drain_seconds_left(taint, now) != Some(0))
        .cloned()
        .collect();
    for (key, effect) in wanted {
        if !new.iter().any(|taint| is(taint, key, effect)) {
            new.push(Taint {
                key: key.to_owned(),
                effect: effect.to_owned(),
                time_added: Some(Time(now)),
                value: None,
            });
        }
    }
    (new != current).then_some(new)
}

/// The conditions of a Node that fell silent.
pub fn unknown_conditions(node: &Node, now: Timestamp) -> Vec<NodeCondition> {
    let told = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];
    let old = node.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    let mut conditions = old.clone();
    for kind in told {
        let before = old.iter().find(|condition| condition.type_ == kind);
        if before.is_some_and(|condition| condition.status == "Unknown") {
            continue;
        }
        let (reason, message) = match before {
            Some(_) => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
            None => ("NodeStatusNeverUpdated", "Kubelet never posted node status."),
        };
        conditions.retain(|condition| condition.type_ != kind);
        conditions.push(NodeCondition {
            type_: kind.to_owned(),
            status: "Unknown".to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_transition_time: Some(Time(now)),
            last_heartbeat_time: before
                .map_or(&node.metadata.creation_timestamp, |old| &old.last_heartbeat_time)
                .clone(),
        });
    }
    conditions
}

/// The condition that tells a Pod's controller why the Pod is about to be deleted.
pub fn disruption_target(pod: &Pod, reason: &str, message: &str, now: Timestamp) -> PodCondition {
    PodCondition {
        type_: ConditionType::DisruptionTarget.as_str().to_owned(),
        status: ConditionStatus::True.as_str().to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        observed_generation: Some(pod.generation),
        last_transition_time: Some(Time(pod.marked.as_deref().copied().unwrap_or(now))),
        ..PodCondition::default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn node(ready: &str, taints: serde_json::Value) -> Node {
        serde_json::from_value(json!({"metadata": {"name": "n"}, "spec": {"taints": taints},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}}))
        .unwrap()
    }

    fn keys(taints: Option<Vec<Taint>>) -> Option<Vec<String>> {
        taints.map(|taints| taints.iter().map(|taint| format!("{}:{}", taint.key, taint.effect)).collect())
    }

    #[test]
    fn the_taint_of_a_chaos_drain_expires_and_a_cordon_stays() {
        let drain = json!({"key": "chaos.coxswain.io/drain-1", "value": "100", "effect": "NoSchedule"});
        let mut drained = node("True", json!([drain, {"key": UNSCHEDULABLE, "effect": "NoSchedule"}]));
        drained.spec.as_mut().unwrap().unschedulable = Some(true);
        let [before, after] = [97, 100].map(|second| Timestamp::from_second(second).unwrap());
        assert_eq!(
            (taints(&drained, None, false, before), next_expiry(&drained, before)),
            (None, Some(Duration::from_secs(3)))
        );
        assert_eq!(keys(taints(&drained, None, false, after)), Some(vec![format!("{UNSCHEDULABLE}:NoSchedule")]));
    }

    #[test]
    fn taints_follow_conditions_and_leave_others_alone() {
        let now = Timestamp::UNIX_EPOCH;
        let theirs = json!({"key": "gpu", "effect": "NoSchedule"});
        let fresh = json!({"key": NOT_READY, "effect": "NoSchedule"});
        let cases = [
            (node("True", json!([theirs, fresh])), Some(vec!["gpu:NoSchedule".to_owned()])),
            (node("True", json!([theirs])), None),
            (
                node("Unknown", json!([])),
                Some(vec![format!("{UNREACHABLE}:NoSchedule"), format!("{UNREACHABLE}:NoExecute")]),
            ),
            (
                node("False", json!([{"key": UNREACHABLE, "effect": "NoExecute"}])),
                Some(vec![format!("{NOT_READY}:NoSchedule"), format!("{NOT_READY}:NoExecute")]),
            ),
        ];
        for (node, expected) in cases {
            assert_eq!(keys(taints(&node, None, false, now)), expected);
        }
    }

    #[test]
    fn a_pause_removes_only_the_controllers_own_no_execute_taint() {
        let both = json!([{"key": UNREACHABLE, "effect": NO_EXECUTE}, {"key": "repair", "effect": NO_EXECUTE}]);
        let paused = taints(&node("Unknown", both), Some(Pause::NoNodeReady), false, Timestamp::UNIX_EPOCH);
        assert_eq!(keys(paused), Some(vec!["repair:NoExecute".to_owned(), format!("{UNREACHABLE}:NoSchedule")]));
    }

    #[test]
    fn beta_labels_follow_the_stable_ones() {
        let cases = [
            (json!({"beta.kubernetes.io/os": "linux"}), json!({})),
            (json!({"kubernetes.io/os": "linux", "beta.kubernetes.io/os": "linux"}), json!({})),
            (
                json!({"kubernetes.io/os": "linux", "beta.kubernetes.io/os": "x"}),
                json!({"beta.kubernetes.io/os": "linux"}),
            ),
            (json!({"kubernetes.io/arch": "arm64"}), json!({"beta.kubernetes.io/arch": "arm64"})),
        ];
        for (labels, expected) in cases {
            let node = serde_json::from_value(json!({"metadata": {"labels": labels}})).unwrap();
            assert_eq!(json!(beta_labels(&node)), expected, "{labels}");
        }
    }

    #[test]
    fn silence_is_unknown_once() {
        let conditions = unknown_conditions(&node("True", json!([])), Timestamp::UNIX_EPOCH);
        assert!(conditions.iter().all(|condition| condition.status == "Unknown"));
        assert_eq!(conditions.len(), 4);
    }
}
