//! How nominations begin, hold a place and end.

use serde_json::json;

use super::cluster::Cluster;
use super::{HOST, labelled, merged, on, sized, term};

/// Each node is filled by one Pod, `low-NODE`. Those on the first nodes have the lowest priority.
fn full(nodes: &[&str]) -> Cluster {
    let mut cluster = Cluster::with_nodes(nodes);
    for (priority, node) in (0..).zip(nodes) {
        cluster.create(&format!("low-{node}"), on(node, sized(priority, 2)));
    }
    cluster
}

/// As [`full`], and `urgent` waits for its victim on the first node.
fn preempting(nodes: &[&str]) -> Cluster {
    let mut cluster = full(nodes);
    cluster.create("urgent", sized(10, 2));
    cluster.settle();
    assert_eq!(cluster.state("urgent"), "nominated for a");
    assert_eq!(cluster.terminating(), ["low-a"]);
    cluster
}

#[test]
fn of_two_pods_that_preempt_for_one_place_one_is_bound() {
    for (priority, expected) in [(9, ["on a", "pending"]), (10, ["on a", "pending"]), (11, ["pending", "on a"])] {
        let mut cluster = preempting(&["a"]);
        cluster.create("rival", sized(priority, 2));
        cluster.settle();
        cluster.stop_terminating();
        assert_eq!([cluster.state("urgent"), cluster.state("rival")], expected, "{priority}");
    }
}

#[test]
fn two_stored_nominations_for_one_place_are_resolved() {
    let mut cluster = Cluster::with_nodes(&["a"]);
    for name in ["first", "second"] {
        cluster.create(name, merged(sized(10, 2), json!({"status": {"nominatedNodeName": "a"}})));
    }
    cluster.settle();
    assert_eq!([cluster.state("first"), cluster.state("second")], ["pending", "on a"]);
}

#[test]
fn a_nomination_survives_a_restart() {
    let mut cluster = preempting(&["a"]);
    // A new scheduler lists this Pod first.
    cluster.create("rival", sized(10, 2));
    cluster.restart();
    cluster.settle();
    cluster.stop_terminating();
    assert_eq!([cluster.state("urgent"), cluster.state("rival")], ["on a", "pending"]);
}

#[test]
fn an_interrupted_preemption_is_finished_before_its_first_victim_is_gone() {
    for restarts in [false, true] {
        let mut cluster = Cluster::with_nodes(&["a"]);
        cluster.create("one", on("a", sized(0, 1)));
        cluster.create("two", on("a", sized(1, 1)));
        cluster.create("urgent", sized(10, 2));
        cluster.deliver_events();
        assert!(cluster.attempt());
        // The nomination and the first eviction pass.
        let mut refusals = [false, false, true].into_iter();
        cluster.run_task(0, || refusals.next() == Some(true));
        assert_eq!(cluster.terminating().len(), 1);
        if restarts {
            cluster.restart();
        }
        cluster.settle();
        assert_eq!(cluster.terminating(), ["one", "two"], "{restarts}");
    }
}

#[test]
fn a_nomination_ends_or_moves_when_its_node_is_lost() {
    for node in [None, Some(json!({"spec": {"unschedulable": true}}))] {
        for (nodes, expected) in [(&["a"][..], "pending"), (&["a", "b"], "nominated for b")] {
            let mut cluster = preempting(nodes);
            cluster.set_node("a", node.clone());
            cluster.settle();
            assert_eq!(cluster.state("urgent"), expected, "{node:?}");
        }
    }
}

#[test]
fn a_preemptor_ends_the_nominations_of_lower_priority_on_its_node() {
    let mut cluster = Cluster::with_nodes(&["a"]);
    cluster.create("one", on("a", sized(0, 1)));
    cluster.create("two", on("a", sized(1, 1)));
    for (name, priority, cpus) in [("small", 10, 1), ("large", 11, 2)] {
        cluster.create(name, sized(priority, cpus));
        cluster.settle();
    }
    assert_eq!([cluster.state("small"), cluster.state("large")], ["pending", "nominated for a"]);
}

#[test]
fn the_nominated_node_is_tried_first() {
    let mut cluster = preempting(&["a"]);
    cluster.set_node("larger", Some(json!({"status": {"allocatable": {"cpu": "64"}}})));
    cluster.stop_terminating();
    assert_eq!(cluster.state("urgent"), "on a");
}

#[test]
fn a_nominated_pod_counts_for_anti_affinity() {
    let mut cluster = preempting(&["a"]);
    cluster.patch("urgent", labelled("db"));
    cluster.create("other", merged(sized(0, 0), term("podAntiAffinity", HOST, "db")));
    cluster.settle();
    assert_eq!(cluster.state("other"), "pending");
    cluster.terminate("urgent");
    cluster.settle();
    assert_eq!(cluster.state("other"), "on a");
}

#[test]
fn a_terminating_pod_is_not_evicted_again() {
    let mut cluster = full(&["a"]);
    cluster.terminate("low-a");
    cluster.create("urgent", sized(10, 2));
    cluster.settle();
    assert_eq!(cluster.state("urgent"), "nominated for a");
    assert!(!cluster.pod("low-a").preempted);
}

#[test]
fn a_stale_cache_causes_no_second_preemption() {
    let mut cluster = full(&["a"]);
    cluster.create("urgent", sized(10, 2));
    cluster.create("lowest", on("b", sized(-1, 2)));
    cluster.deliver_events();
    assert!(cluster.attempt());
    cluster.run_task(0, || false);
    // The node's event overtakes the victim's.
    cluster.set_node("b", Some(json!({})));
    assert!(cluster.deliver_node_event() && cluster.attempt());
    cluster.settle();
    assert_eq!(cluster.terminating(), ["low-a"]);
}

#[test]
fn the_nomination_of_a_gated_pod_holds_its_place() {
    let mut cluster = Cluster::with_nodes(&["a"]);
    let gated = json!({"spec": {"schedulingGates": [{"name": "quota"}]}, "status": {"nominatedNodeName": "a"}});
    cluster.create("gated", merged(sized(10, 2), gated));
    cluster.create("low", sized(0, 2));
    cluster.settle();
    assert_eq!([cluster.state("gated"), cluster.state("low")], ["nominated for a", "pending"]);
    cluster.remove("gated");
    cluster.settle();
    assert_eq!(cluster.state("low"), "on a");
}
