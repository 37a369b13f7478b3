//! Apps, and the workloads that they deploy.

use super::*;
use crate::{Evidence, Health};

const GOOD: &str = "b81d03e000000000000000000000000000000000";
const BAD: &str = "4f2a9c1000000000000000000000000000000000";

fn app(ready: &str, reason: &str, run: Value) -> Value {
    let conditions = json!([{"type": "Ready", "status": ready, "reason": reason, "message": "a message"}]);
    let status = json!({"conditions": conditions, "lastAppliedRevision": GOOD, "runs": [run]});
    object("App", "shop", json!({"apiVersion": "delivery.coxswain.io/v1", "status": status}))
}

fn rolled_back() -> Value {
    let failure = json!({"step": "rollout", "fault": "Revision", "message": "container web exits with code 1"});
    app("False", "RolledBack", json!({"revision": BAD, "outcome": "RolledBack", "failure": failure}))
}

fn deployed(pod: Value) -> Vec<Value> {
    let labels = json!({"delivery.coxswain.io/name": "shop", "delivery.coxswain.io/namespace": "n"});
    let mut objects = shop(&[json!({"name": "c", "image": "app:1"})], vec![pod]);
    merge(&mut objects[0], &json!({"metadata": {"labels": labels}}));
    objects
}

fn explain(objects: impl IntoIterator<Item = Value>, kind: &str) -> String {
    let (world, evidence) = (world(objects), Evidence::default());
    render(&[engine(&world).with_evidence(&evidence).explain(&key(kind, "shop")).unwrap()], false)
}

#[test]
fn a_failed_or_stalled_app_is_a_problem() {
    let steps = json!([{"step": "build"}]);
    let run = |seconds| json!({"revision": BAD, "outcome": "Running", "startedAt": ago(seconds), "steps": steps});
    let never_live = with(rolled_back(), json!({"status": {"lastAppliedRevision": null}}));
    let unseen = with(rolled_back(), json!({"status": null}));
    for (app, health, text) in [
        (app("True", "Deployed", json!({})), Health::Healthy, "App shop: b81d03e is live"),
        (rolled_back(), Health::Degraded, "rolled 4f2a9c1 back (last good: b81d03e): step rollout failed: container"),
        (never_live, Health::Broken, "exits with code 1"),
        (with(rolled_back(), json!({"spec": {"suspend": true}})), Health::Notice, "is suspended"),
        (app("Unknown", "AwaitingPromotion", json!({})), Health::Notice, "has no release yet: a message"),
        (app("False", "PollFailed", json!({})), Health::Degraded, "its source cannot be read: a message"),
        (app("Unknown", "Progressing", run(600)), Health::Progressing, "is deploying 4f2a9c1"),
        (app("Unknown", "Progressing", run(4000)), Health::Degraded, "has stalled on 4f2a9c1"),
        (with(unseen.clone(), json!({"metadata": {"creationTimestamp": ago(5)}})), Health::Progressing, "not started"),
        (unseen, Health::Broken, "no controller has acted on it"),
    ] {
        let world = world([app]);
        let cause = engine(&world).explain(&key("App", "shop")).unwrap();
        assert_has(&cause.summary(), text);
        assert_eq!(cause.health, health, "{text}");
        assert_eq!(engine(&world).problems(None).len(), usize::from(health.is_problem()), "{text}");
    }
    assert_has(&problems([rolled_back()]), "cox app logs shop");
    assert_has(&problems([with(rolled_back(), json!({"spec": {"promoteOnly": true}}))]), "promote a fix");
}

#[test]
fn an_app_and_its_workloads_refer_to_each_other() {
    let crashing = || deployed(pod("p", crashing(1))).into_iter().chain([app("True", "Deployed", json!({}))]);
    assert_has(&explain(crashing(), "App"), "but its objects have problems");
    assert_has(&explain(crashing(), "App"), "Deployment shop: 0 of 1 Pod is ready");
    assert_has(&explain(crashing(), "Deployment"), "App shop deploys it, and undoes changes made by hand");
    let outdated = deployed(pod("p", running(600, true))).into_iter().chain([rolled_back()]);
    assert_has(&explain(outdated, "Deployment"), "App shop rolled 4f2a9c1 back");
}

#[test]
fn an_app_without_replicas_does_not_pass_for_running() {
    let mut objects = deployed(pod("p", running(600, true)));
    objects.retain(|object| object["kind"] == "Deployment");
    merge(&mut objects[0], &json!({"spec": {"replicas": 0}}));
    objects.push(app("True", "Deployed", json!({})));
    assert_has(&explain(objects.clone(), "App"), "Deployment shop is scaled to 0");
    assert_eq!(engine(&world(objects)).idleness(&key("App", "shop")), Some(crate::Idle::Stopped));
}

#[test]
fn a_rollout_that_is_still_held_after_its_deadline_says_how_to_go_on() {
    let mut objects = deployed(pod("p", running(600, true)));
    let conditions = json!([{"type": "Progressing", "status": "False", "message": "timed out"},
        {"type": "Canary", "status": "True", "message": "remove the annotation to go on"}]);
    merge(&mut objects[0], &json!({"metadata": {"generation": 1}, "status": {"conditions": conditions}}));
    let text = explain(objects, "Deployment");
    assert_has(&text, "its rollout has stalled: timed out");
    assert_has(&text, "remove the annotation to go on");
}

#[test]
fn a_failed_job_beside_a_running_workload_only_degrades_its_app() {
    let mut objects = deployed(pod("p", running(600, true)));
    let failed = json!({"conditions": [{"type": "Failed", "status": "True", "reason": "BackoffLimitExceeded"}]});
    let labels = objects[0]["metadata"]["labels"].clone();
    objects.push(object("Job", "migrate", json!({"metadata": {"labels": labels}, "status": failed})));
    objects.push(app("True", "Deployed", json!({})));
    let (world, evidence) = (world(objects), Evidence::default());
    let engine = engine(&world).with_evidence(&evidence);
    let health = |kind, name| engine.explain(&key(kind, name)).unwrap().health;
    assert_eq!((health("Job", "migrate"), health("App", "shop")), (Health::Broken, Health::Degraded));
}

#[test]
fn a_refused_commit_status_is_shown_however_many_other_warnings_there_are() {
    let events = ["CommitStatusFailed", "X", "Y", "Z"].map(|reason| event("App", "shop", reason, "a message"));
    let text = explain(events.into_iter().chain([app("True", "Deployed", json!({}))]), "App");
    assert_eq!(text, "App shop: b81d03e is live\n└─ event CommitStatusFailed: a message (5 s ago)\n");
}

#[test]
fn an_image_of_another_namespace_is_explained() {
    let message = "Cannot use image \"app:1\": it belongs to an App of namespace a, and only Pods of that namespace";
    assert_has(&problems([pod("p", waiting("ErrImagePull", message))]), "app:1: it belongs to an App of namespace a");
}

#[test]
fn chains_that_leave_the_cluster_quote_no_output() {
    const OUTPUT: &str = "a message";
    let failed = json!({"revision": BAD, "subject": OUTPUT, "failure": {"step": "build", "message": OUTPUT}});
    let terminated = json!({"lastState": {"terminated": {"message": OUTPUT}}});
    let probed = json!({"spec": {"containers": [{"name": "c", "readinessProbe": {"exec": {}}}]}});
    let events = [
        event("App", "shop", "CommitStatusFailed", OUTPUT),
        event("Pod", "p", "Unhealthy", &format!("Readiness probe failed: {OUTPUT}")),
    ];
    for (object, expected) in [
        (app("False", "BuildFailed", failed), "could not deploy 4f2a9c1 (last good: b81d03e)\n└─ step build failed"),
        (app("False", "PollFailed", json!({})), "cox app status shop"),
        (app("False", "FutureReason", json!({})), "FutureReason"),
        (pod("p", with(crashing(1), terminated)), "exits with code 3"),
        (pod("p", waiting("PostStartHookError", OUTPUT)), "postStart hook fails"),
        (with(pod("p", running(600, false)), probed), "readiness probe fails"),
    ] {
        let text = |world: &World, withholds_output| {
            let evidence = Evidence { withholds_output, ..Evidence::default() };
            render(&engine(world).with_evidence(&evidence).problems(None), false)
        };
        let mut world = world(events.iter().cloned().chain([object]));
        assert_has(&text(&world, false), OUTPUT);
        world.remove_app_output();
        let sent = text(&world, true);
        assert_has(&sent, expected);
        assert!(!sent.contains(OUTPUT), "{sent}");
    }
}
