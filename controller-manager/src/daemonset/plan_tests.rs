//! Table tests of the DaemonSet plan and its rolling updates.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

use super::backoff::Backoff;
use super::plan::{BURST, State, matters};
use super::rollout::Strategy;
use crate::history::DAEMON_SET_HASH_LABEL as HASH_LABEL;
use crate::pods::Pod;

const NOW: Timestamp = Timestamp::constant(1_000_000, 0);

fn set(strategy: Value) -> DaemonSet {
    let spec = json!({"minReadySeconds": 10, "updateStrategy": strategy, "template": {"spec": {}}});
    serde_json::from_value(json!({"spec": spec})).unwrap()
}

fn rolling(max_unavailable: Value, max_surge: Value) -> DaemonSet {
    set(json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": max_unavailable, "maxSurge": max_surge}}))
}

/// A Pod from words: `old` or `new`, then any of `unready`, `fresh` (ready for 4 of the 10 seconds), `failed`,
/// `succeeded`, `deleting` and `unbound`. Pods with a lower `position` are older.
fn pod(node: &str, position: i64, words: &str) -> Arc<Pod> {
    let has = |word: &str| words.split(' ').any(|other| other == word);
    let ago = |seconds: i64| (NOW - SignedDuration::from_secs(seconds)).to_string();
    let phases = [("failed", "Failed"), ("succeeded", "Succeeded"), ("unbound", "Pending")];
    let phase = phases.into_iter().find(|(word, _)| has(word)).map_or("Running", |(_, phase)| phase);
    let ready = if phase == "Running" && !has("unready") { "True" } else { "False" };
    let pin = json!({"nodeSelectorTerms": [
        {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]});
    let pod = json!({
        "metadata": {"name": format!("{node}{position}"), "creationTimestamp": ago(1000 - position),
            "deletionTimestamp": has("deleting").then(|| ago(0)),
            "labels": {HASH_LABEL: if has("new") { "new" } else { "old" }}},
        "spec": {"nodeName": (!has("unbound")).then_some(node),
            "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": pin}}},
        "status": {"phase": phase, "conditions": [
            {"type": "Ready", "status": ready, "lastTransitionTime": ago(if has("fresh") { 4 } else { 100 })}]},
    });
    Arc::new(serde_json::from_value(pod).unwrap())
}

fn node(name: &str, effect: &str) -> Arc<Node> {
    let taints = (!effect.is_empty()).then(|| json!([{"key": "k", "effect": effect}]));
    Arc::new(serde_json::from_value(json!({"metadata": {"name": name}, "spec": {"taints": taints}})).unwrap())
}

/// Nodes `a`, `b`, … separated by `|`. Each is an optional `NoSchedule:`, `NoExecute:` or `gone:`, then its Pods
/// separated by commas.
fn cluster(text: &str) -> (Vec<Arc<Node>>, Vec<Arc<Pod>>) {
    let (mut nodes, mut pods) = (Vec::new(), Vec::new());
    for (name, text) in ["a", "b", "c", "d", "e", "f"].into_iter().zip(text.split('|')) {
        let (effect, text) = text.trim().split_once(':').unwrap_or(("", text));
        if effect != "gone" {
            nodes.push(node(name, effect));
        }
        let listed = text.split(',').map(str::trim).filter(|words| !words.is_empty());
        pods.extend(listed.zip(0..).map(|(words, position)| pod(name, position, words)));
    }
    // The plan must not depend on the order of the cache.
    pods.reverse();
    (nodes, pods)
}

/// The actions as text: `+NODE` for a creation, `-POD:CAUSE` for a deletion.
fn actions(set: &DaemonSet, text: &str, backoff: &Backoff) -> String {
    let (nodes, pods) = cluster(text);
    let actions = State::new(set, "new", &nodes, &pods, NOW).actions(backoff, |_| false);
    let created = actions.create.iter().map(|node| format!("+{node}"));
    let deleted = actions.delete.iter().map(|(pod, cause)| format!("-{}:{cause:?}", pod.name));
    let retry = actions.retry.map(|wait| format!("retry:{}", wait.as_secs()));
    created.chain(deleted).chain(retry).collect::<Vec<_>>().join(" ")
}

fn check(set: &DaemonSet, cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        assert_eq!(actions(set, text, &Backoff::default()), *expected, "{text}");
    }
}

#[test]
fn each_eligible_node_gets_exactly_one_pod() {
    let cases = [
        (" | new | ", "+a +c"),
        ("new unbound", ""),
        ("NoSchedule: | NoExecute:", ""),
        ("NoSchedule: new | NoExecute: new, new deleting", "-b0:Misplaced"),
        ("gone: new | gone: new unbound | gone: new unbound deleting", "-b0:Misplaced"),
        ("new deleting", ""),
        ("new failed deleting", "+a"),
        ("new failed | new succeeded", "-a0:Failed -b0:Succeeded"),
        ("new, new, old", "-a1:Duplicate -a2:Duplicate"),
        ("new unbound, new", "-a0:Duplicate"),
        ("new deleting, new", ""),
        ("new failed, new", "-a0:Failed"),
    ];
    check(&rolling(json!(1), json!(0)), &cases);
    check(&set(json!({"type": "OnDelete"})), &cases);
}

#[test]
fn on_delete_keeps_outdated_pods() {
    check(&set(json!({"type": "OnDelete"})), &[("old | old unready", ""), ("old | ", "+b")]);
}

#[test]
fn a_rolling_update_stays_within_max_unavailable() {
    let cases = [
        ("old | old | old", "-a0:Outdated -b0:Outdated"),
        ("old deleting | old | old", "-b0:Outdated"),
        ("new unready | new fresh | old", ""),
        ("new | new unbound | old | old", "-c0:Outdated"),
        ("old | old | ", "+c"),
        ("old | old | old unready", "-c0:Outdated -a0:Outdated"),
        ("new unready | new unready | old unready | old", "-c0:Outdated"),
        ("new | new", ""),
    ];
    check(&rolling(json!(2), json!(0)), &cases);
}

#[test]
fn a_surge_keeps_the_old_pod_until_the_new_one_is_available() {
    let cases = [
        ("old | old", "+a"),
        ("old, new unbound | old", ""),
        ("old, new fresh | old", ""),
        ("old, new | old", "-a0:Outdated"),
        ("old deleting, new | old", "+b"),
        ("old unready, new unready | old", "-a0:Outdated"),
        ("old, new unready | old unready | old", "+b"),
        ("old, old, new unready, new", "-a1:Duplicate -a3:Duplicate"),
        ("old, new failed", "-a1:Failed"),
        ("new deleting", "+a"),
        ("NoSchedule: old | new unready", ""),
        ("NoSchedule: old | new", "-a0:Outdated"),
        ("NoSchedule: old unready | new unready", "-a0:Outdated"),
    ];
    check(&rolling(json!(0), json!(1)), &cases);
}

#[test]
fn a_failed_pod_in_back_off_is_neither_deleted_nor_replaced() {
    let mut backoff = Backoff::default();
    for node in ["a", "a", "a", "b", "b"] {
        backoff.record(node, NOW);
    }
    for set in [rolling(json!(1), json!(0)), rolling(json!(0), json!(1))] {
        assert_eq!(actions(&set, "new failed", &backoff), "retry:4");
        assert_eq!(actions(&set, "new failed | new failed | new failed", &backoff), "-c0:Failed retry:2");
    }
    assert_eq!(actions(&rolling(json!(0), json!(1)), "old, new failed | old", &backoff), "retry:4");
}

#[test]
fn percentages_round_up() {
    let cases = [
        (json!("10%"), json!(0), 11, Strategy::Replace { max_unavailable: 2 }),
        (json!("100%"), json!("0%"), 3, Strategy::Replace { max_unavailable: 3 }),
        (json!(0), json!(0), 3, Strategy::Replace { max_unavailable: 1 }),
        (json!(0), json!("34%"), 3, Strategy::Surge { max_surge: 2 }),
        (json!(0), json!("1%"), 0, Strategy::Surge { max_surge: 1 }),
    ];
    for (max_unavailable, max_surge, desired, expected) in cases {
        assert_eq!(Strategy::of(&rolling(max_unavailable, max_surge), desired), expected);
    }
}

#[test]
fn the_status_counts_nodes_by_their_oldest_pod_and_keeps_other_fields() {
    let mut set = rolling(json!(0), json!(1));
    let conditions = json!([{"type": "Custom", "status": "True"}]);
    let stored = json!({"collisionCount": 2, "observedGeneration": 7, "conditions": conditions, "numberReady": 9});
    set.status = serde_json::from_value(stored).unwrap();
    let (nodes, pods) = cluster("old, new unready | new fresh | new unbound | | NoSchedule: new | NoExecute:");
    let state = State::new(&set, "new", &nodes, &pods, NOW);
    let expected = json!({"desiredNumberScheduled": 4, "currentNumberScheduled": 3, "numberMisscheduled": 1,
        "numberReady": 2, "updatedNumberScheduled": 2, "numberAvailable": 1, "numberUnavailable": 3,
        "collisionCount": 2, "observedGeneration": 7, "conditions": conditions});
    assert_eq!(serde_json::to_value(state.status()).unwrap(), expected);
    assert_eq!(state.next_available(), Some(SignedDuration::from_secs(6)));

    let (nodes, pods) = cluster("new");
    let state = State::new(&set, "new", &nodes, &pods, NOW);
    assert_eq!((state.status().number_unavailable, state.next_available()), (None, None));
}

#[test]
fn a_thousand_nodes_are_filled_and_updated_in_bursts() {
    let nodes: Vec<_> = (0..1000).map(|number| node(&format!("n{number}"), "")).collect();
    let set = rolling(json!("50%"), json!(0));
    let mut pods: Vec<Arc<Pod>> = Vec::new();
    for _ in 0..4 {
        let create = State::new(&set, "old", &nodes, &pods, NOW).actions(&Backoff::default(), |_| false).create;
        let created: Vec<_> = create.iter().map(|node| pod(node, 0, "old")).collect();
        assert_eq!(created.len(), BURST);
        pods.extend(created);
    }
    let state = State::new(&set, "new", &nodes, &pods, NOW);
    assert_eq!(state.status().number_available, Some(1000));
    let actions = state.actions(&Backoff::default(), |_| false);
    assert_eq!((actions.create.len(), actions.delete.len()), (0, BURST));
}

#[test]
fn only_relevant_pod_updates_cause_a_reconcile() {
    let cases = [
        ("new unbound", "new unready", false),
        ("new unready", "new unready fresh", false),
        ("new unready", "new", true),
        ("new", "new fresh", true),
        ("new unready", "new failed", true),
        ("new", "new deleting", true),
        ("new unready deleting", "new succeeded deleting", true),
        ("new", "old", true),
    ];
    for (old, new, expected) in cases {
        assert_eq!(matters(&pod("a", 0, old), &pod("a", 0, new)), expected, "{old} -> {new}");
    }
}

#[test]
fn a_node_whose_pod_is_delayed_does_not_hold_up_a_rollout() {
    let set = serde_json::from_value(json!({"spec": {"selector": {}, "template": {},
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 2}}}}))
    .unwrap();
    let (nodes, pods) = cluster(" | old | old");
    let actions = State::new(&set, "new", &nodes, &pods, NOW).actions(&Backoff::default(), |node| node == "a");
    assert_eq!((actions.create.len(), actions.delete.len()), (0, 1));
}
