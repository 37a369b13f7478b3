//! Standby copies: their problems, the advice to fail over, and claims on a workload's map.

use volume_api::standby::{Former, Lease, Phase, Place, Standby, State};

use super::*;
use crate::{Evidence, Health, Observations, StandbyCopy};

const CLAIM: &str = "PersistentVolumeClaim";

fn claim(name: &str) -> Value {
    let annotations = json!({"volume.kubernetes.io/storage-provisioner": "coxswain/local-path",
        "volume.kubernetes.io/selected-node": "m1"});
    let fields = json!({"metadata": {"annotations": annotations}, "spec": {"volumeName": "pvc-1"},
        "status": {"phase": "Bound"}});
    object(CLAIM, name, fields)
}

fn mounts() -> Value {
    json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}})
}

fn node(status: &str, reason: &str, since: i64) -> Value {
    let ready = json!({"type": "Ready", "status": status, "reason": reason, "lastTransitionTime": ago(since)});
    object("Node", "m1", json!({"status": {"conditions": [ready]}}))
}

fn app(node: Value, status: Value) -> Vec<Value> {
    [shop(&[json!({"name": "c"})], vec![with(pod("p", status), mounts())]), vec![claim("data"), node]].concat()
}

fn healthy() -> Vec<Value> {
    app(node("True", "", 600), running(600, true))
}

/// A current copy on `m2`, after `change`.
fn standby(change: impl FnOnce(&mut Standby)) -> Standby {
    let place = Some(Place { node: "m2".into(), set: "s".into() });
    let mut standby = Standby {
        namespace: "n".into(),
        claim: "data".into(),
        volume: "pvc-1".into(),
        is_automatic: false,
        interval_seconds: 30,
        age_seconds: Some(12),
        loss_seconds: None,
        is_reachable: true,
        state: State { place, phase: Phase::Current, ..State::default() },
    };
    change(&mut standby);
    standby
}

fn arm(standby: &mut Standby) {
    standby.is_automatic = true;
    standby.state.lease = Some(Lease { is_enforced: true, ..Lease::default() });
}

fn observed(objects: Vec<Value>, standby: Standby) -> World {
    let mut world = world(objects);
    world.observe(Observations { time: NOW, standbys: Some(vec![standby]), ..Observations::default() });
    world
}

fn report(objects: Vec<Value>, change: impl FnOnce(&mut Standby)) -> String {
    render(&engine(&observed(objects, standby(change))).problems(None), false)
}

#[test]
fn the_reported_age_decides_the_phase_and_whether_a_failover_is_automatic() {
    for (age_seconds, is_reachable, recorded, phase, automatic) in [
        (Some(60), true, Phase::Behind, Phase::Current, true),
        (Some(61), true, Phase::Current, Phase::Behind, false),
        (Some(5), false, Phase::Current, Phase::Behind, false),
        (None, false, Phase::Current, Phase::Behind, false),
        (None, true, Phase::Current, Phase::Pending, false),
        (None, false, Phase::Pending, Phase::Pending, false),
    ] {
        let mut standby = Standby { age_seconds, is_reachable, ..standby(arm) };
        standby.state.phase = recorded;
        let copy = StandbyCopy::of(&standby).unwrap();
        assert_eq!((copy.phase, copy.automatic), (phase, automatic), "{standby:?}");
    }
}

#[test]
fn during_a_rebuild_the_earlier_copy_is_shown() {
    let earlier = vec![Place { node: "m3".into(), set: "old".into() }];
    let rebuilt = standby(|it| (it.state.phase, it.state.earlier, it.is_reachable) = (Phase::Pending, earlier, false));
    let copy = StandbyCopy::of(&rebuilt).unwrap();
    assert_eq!((copy.node.as_deref(), copy.is_usable()), (Some("m3"), true));
}

#[test]
fn a_copy_that_would_not_help_is_a_problem() {
    assert_eq!(report(healthy(), |_| {}), "");
    assert_eq!(report(healthy(), |it| it.age_seconds = None), "", "the first copy is under way");
    assert_eq!(report(healthy(), |it| (it.volume, it.age_seconds) = ("pvc-0".into(), Some(300))), "");
    assert_has(&report(healthy(), |it| it.age_seconds = Some(300)), "data on node m2 is 5 min old, although");
    assert_has(&report(healthy(), |it| it.is_reachable = false), "12 s old, and that node does not respond");
    let missing = report(healthy(), |it| (it.age_seconds, it.state.problem) = (None, Some("no room".into())));
    assert_has(&missing, "data has no standby copy: no room");
    let blocked = report(healthy(), |it| (it.is_automatic, it.state.obstacle) = (true, Some("one server".into())));
    assert_has(&blocked, "one server");
    assert_has(&blocked, "cox annotate persistentvolumeclaim/data coxswain/standby=true --overwrite");
}

#[test]
fn it_fails_no_rollout_but_shows_when_the_workload_is_named() {
    let (world, evidence) = (observed(healthy(), standby(|it| it.age_seconds = Some(300))), Evidence::default());
    assert_eq!(engine(&world).health(&key(CLAIM, "data")), Health::Healthy);
    let pod = engine(&world).with_evidence(&evidence).explain(&key("Pod", "p")).unwrap();
    assert_eq!(pod.health, Health::Notice);
    assert_has(&render(&[pod], false), "5 min old");
}

#[test]
fn the_former_data_is_reported_also_without_a_standby() {
    let former = |path: &str| {
        let (node, path) = ("m3".into(), path.into());
        let former = Former { node, copied: NOW - 660, ended: NOW - 600, path, ..Former::default() };
        report(healthy(), |it| (it.age_seconds, it.state) = (None, State { former: vec![former], ..State::default() }))
    };
    assert_has(&former(""), &format!("its copy of {}, and left newer data on node m3", ago(660)));
    assert_has(&former(""), "when m3 returns");
    assert_has(&former("/s/replaced-1/pvc-1"), "in /s/replaced-1/pvc-1 there, and are kept until you delete them");
}

#[test]
fn a_failover_replaces_the_restore_only_if_it_can_work() {
    let down = |reason, since| app(node("Unknown", reason, since), running(600, false));
    let manual = report(down("NodeUnreachable", 10), |it| it.age_seconds = Some(90));
    assert_has(&manual, "which is 90 s old: cox volume failover data");
    assert!(!manual.contains("volume restore") && !manual.contains("abandon") && !manual.contains("although"));

    let automatic = report(down("NodeUnreachable", 10), arm);
    assert_has(&automatic, "an automatic failover is under way");
    assert!(!automatic.contains("cox volume"), "{automatic}");
    for objects in [down("NodeUnreachable", 120), down("NodeStatusUnknown", 10)] {
        let text = report(objects, arm);
        assert_has(&text, "cox volume failover data");
        assert!(!text.contains("under way"), "{text}");
    }

    let annotations = json!({"coxswain/transfer": "cox volume failover data -n n"});
    let held = with(claim("data"), json!({"metadata": {"annotations": annotations}}));
    let started = report([down("NodeUnreachable", 10), vec![held]].concat(), |_| {});
    assert!(started.contains("a failover is under way") && !started.contains("cox volume"), "{started}");

    let without = report(down("NodeUnreachable", 10), |it| it.age_seconds = None);
    assert_has(
        &without,
        "its machine is off, bring the volume back from a backup: cox volume restore data BACKUP --yes",
    );
    assert!(!without.contains("volume failover"), "{without}");
    let silent = report(down("NodeUnreachable", 10), |it| it.is_reachable = false);
    assert_has(&silent, "does not respond either");
    assert_has(&silent, "volume restore data BACKUP");
}

#[test]
fn the_loss_stops_growing_with_the_node_and_decides_whether_a_failover_is_automatic() {
    let lost = |node: Value, loss| {
        report(app(node, running(600, false)), |it| {
            arm(it);
            (it.age_seconds, it.loss_seconds) = (Some(900), Some(loss));
        })
    };
    let down = || node("Unknown", "NodeUnreachable", 10);
    assert_has(&lost(down(), 60), "an automatic failover is under way");
    assert_has(&lost(down(), 61), "which lacks at most the last 61 s of writes: cox volume failover data");
    let shut_down = json!({"metadata": {"annotations": {volume_api::transfer::SHUTDOWN_ANNOTATION: "true"}}});
    for planned in [json!({"spec": {"unschedulable": true}}), shut_down] {
        let text = lost(with(down(), planned), 5);
        assert!(text.contains("cox volume failover data") && !text.contains("15 min"), "{text}");
    }
}

#[test]
fn a_failed_disk_needs_a_failover_although_its_node_is_ready() {
    let failed = |since: i64| {
        report(healthy(), |it| {
            arm(it);
            (it.loss_seconds, it.state.disk_failed) = (Some(7), Some(NOW - since));
            it.state.problem = Some("Input/output error".into());
        })
    };
    let text = failed(600);
    for part in ["m1, which has lost its disk", "Input/output error", "7 s of writes: cox volume failover data"] {
        assert_has(&text, part);
    }
    assert!(!text.contains("volume move") && !text.contains("stays on m1"), "{text}");
    assert_has(&failed(5), "an automatic failover is under way");
}

#[test]
fn a_failed_request_does_not_end_a_problem_at_once() {
    let mut world = observed(healthy(), standby(|it| it.age_seconds = Some(300)));
    for (later, problems) in [(15, 1), (600, 0)] {
        world.observe(Observations { time: NOW + later, ..Observations::default() });
        assert_eq!(engine(&world).problems(None).len(), problems);
    }
}

#[test]
fn a_fenced_container_names_the_lease() {
    let text = report(app(node("True", "", 600), waiting("VolumeFenced", "the lease has expired")), arm);
    assert_has(&text, "container c is kept from running");
    assert_has(&text, "check that node m1 reaches a server");
}

#[test]
fn claims_belong_to_their_workload_also_without_a_pod() {
    let edges = |world: &World, start: Key| {
        let graph = engine(world).graph(&start);
        let name = |at: usize| &graph.nodes[at].key.name;
        graph.edges.iter().map(|(from, to)| format!("{}>{}", name(*from), name(*to))).collect::<Vec<_>>().join(" ")
    };
    let running = world(healthy());
    assert_eq!(edges(&running, key("Pod", "p")), "shop>p data>m1 p>data shop>shop");

    let set = object("StatefulSet", "db", json!({"spec": {"volumeClaimTemplates": [{"metadata": {"name": "v"}}]}}));
    let stopped = world([set, claim("v-db-0"), claim("v-db-old-0"), node("True", "", 600)]);
    assert_eq!(edges(&stopped, key("StatefulSet", "db")), "v-db-0>m1 db>v-db-0");
    let users = engine(&stopped).claim_users(None);
    assert_eq!(Vec::from_iter(users.keys()), [&key(CLAIM, "v-db-0")]);
    assert!(users.values().all(|it| it.pods.is_empty() && it.workloads.contains(&key("StatefulSet", "db"))));
}
