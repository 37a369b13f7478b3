//! Which events and failures retry a pending Pod, in a cluster where nothing else happens.

use serde_json::{Value, json};

use super::cluster::Cluster;
use super::{HOST, ZONE, in_zone, labelled, merged, on, sized, spread, term};

/// Node `a` has the Pod `other`, which keeps `waiting` pending until `change`.
#[track_caller]
fn assert_retried(other: Value, waiting: Value, change: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::with_nodes(&["a"]);
    cluster.set_node("cordoned", Some(json!({"spec": {"unschedulable": true}})));
    cluster.create("other", on("a", other));
    cluster.create("waiting", waiting);
    cluster.settle();
    assert_eq!(cluster.state("waiting"), "pending");
    change(&mut cluster);
    cluster.deliver_events();
    assert!(cluster.attempt(), "it is not retried at once");
    cluster.settle();
    assert_eq!(cluster.state("waiting"), "on a");
}

#[test]
fn freed_room_retries_a_pod() {
    assert_retried(sized(0, 2), sized(0, 1), |cluster| cluster.remove("other"));
    assert_retried(sized(0, 2), sized(0, 1), |cluster| cluster.patch("other", sized(0, 1)));
    assert_retried(sized(0, 2), sized(0, 1), |cluster| cluster.create("other", on("cordoned", sized(0, 2))));
    assert_retried(sized(0, 1), sized(0, 2), |cluster| cluster.patch("waiting", sized(0, 1)));
}

#[test]
fn a_change_of_labels_retries_a_pod_with_terms() {
    let apart = || term("podAntiAffinity", HOST, "db");
    let unlabelled = json!({"metadata": {"labels": null}});
    assert_retried(labelled("db"), apart(), |cluster| cluster.patch("other", labelled("web")));
    assert_retried(labelled("db"), apart(), |cluster| cluster.patch("other", unlabelled));
    assert_retried(apart(), labelled("db"), |cluster| cluster.patch("waiting", labelled("web")));
    assert_retried(json!({}), term("podAffinity", HOST, "db"), |cluster| cluster.patch("other", labelled("db")));
}

#[test]
fn hard_spread_is_retried_when_a_domain_or_a_pod_goes() {
    let even = || spread(HOST, "DoNotSchedule");
    assert_retried(json!({}), even(), |cluster| cluster.set_node("cordoned", None));
    assert_retried(json!({}), even(), |cluster| cluster.terminate("other"));
    assert_retried(json!({}), even(), |cluster| cluster.create("third", on("cordoned", json!({}))));
    assert_retried(json!({}), spread(ZONE, "DoNotSchedule"), |cluster| cluster.set_node("a", Some(in_zone("east"))));
}

#[test]
fn a_namespace_label_retries_a_pod_that_selects_it() {
    let term = json!({"topologyKey": HOST, "labelSelector": {}, "namespaceSelector": {"matchLabels": {"team": "a"}}});
    let affinity = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    assert_retried(json!({}), json!({"spec": {"affinity": affinity}}), |cluster| {
        let labels = [("team".to_owned(), "a".to_owned())].into();
        cluster.planner.namespace_changed("ns", Some(&labels), cluster.now);
    });
}

#[test]
fn a_gate_or_a_missing_node_feature_holds_a_pod_back() {
    let gates = |gates: Value| json!({"spec": {"schedulingGates": gates}});
    assert_retried(json!({}), gates(json!([{"name": "g"}])), |cluster| cluster.patch("waiting", gates(json!([]))));
    let container = json!({"name": "c", "restartPolicyRules": [{"action": "RestartAllContainers"}]});
    let declaring = json!({"status": {"declaredFeatures": ["RestartAllContainersOnContainerExits"]}});
    let pod = json!({"spec": {"containers": [container]}});
    assert_retried(json!({}), pod, |cluster| cluster.set_node("a", Some(declaring)));
}

#[test]
fn unrelated_events_retry_a_pod_only_after_its_backoff() {
    let mut cluster = Cluster::with_nodes(&["a"]);
    let picky = merged(term("podAffinity", HOST, "db"), json!({"spec": {"nodeSelector": {"disk": "ssd"}}}));
    cluster.create("waiting", picky);
    cluster.settle();
    cluster.set_node("b", Some(json!({})));
    cluster.create("other", on("a", json!({})));
    cluster.remove("other");
    cluster.deliver_events();
    assert!(!cluster.attempt());
    cluster.settle();
    assert!(cluster.pod("waiting").unscheduled.unwrap().message.unwrap().starts_with("0/2 nodes"));
}

#[test]
fn each_refused_write_is_retried() {
    // The status, the eviction, the binding.
    for refused in 1..=3 {
        let mut cluster = Cluster::with_nodes(&["a"]);
        cluster.create("low", on("a", sized(0, 2)));
        cluster.create("urgent", sized(10, 2));
        let mut writes = 0;
        while writes < refused {
            cluster.terminating().iter().for_each(|name| cluster.remove(name));
            cluster.deliver_events();
            assert!(cluster.attempt());
            cluster.run_task(0, || {
                writes += 1;
                writes == refused
            });
        }
        cluster.settle();
        assert_eq!(cluster.state("urgent"), if refused == 3 { "on a" } else { "nominated for a" }, "{refused}");
        cluster.stop_terminating();
        assert_eq!(cluster.state("urgent"), "on a", "{refused}");
    }
}

#[test]
fn a_pod_with_a_resource_claim_stays_pending_and_a_running_one_keeps_its_room() {
    let claim = || json!({"spec": {"resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}]}});
    let mut cluster = Cluster::with_nodes(&["a"]);
    cluster.create("running", on("a", merged(sized(0, 2), claim())));
    cluster.create("new", merged(sized(10, 0), claim()));
    cluster.create("plain", sized(0, 1));
    cluster.settle();
    assert_eq!(["running", "new", "plain"].map(|name| cluster.state(name)), ["on a", "pending", "pending"]);
    let message = cluster.pod("new").unscheduled.unwrap().message.unwrap();
    assert!(message.starts_with("0/1 nodes are available: spec.resourceClaims needs dynamic resource"), "{message}");
}
