//! States that are fine for a while, or fine for an app that means them.

use monitor_api::evidence::RouteErrors;

use super::rounds::{app, notices};
use super::*;
use crate::{Evidence, Observations};

#[test]
fn a_sidecar_holds_a_job_and_a_second_worker_does_not() {
    let objects = |other: &str, since| {
        let done = json!({"name": "c", "state": {"terminated": {"exitCode": 0, "finishedAt": ago(since)}}});
        let statuses = json!([done, with(running(900, true), json!({"name": other}))]);
        let spec = json!({"restartPolicy": "Never", "containers": [{"name": "c"}, {"name": other}]});
        let held = with(pod("p", json!({})), json!({"spec": spec, "status": {"containerStatuses": statuses}}));
        [object("Job", "migrate", json!({})), with(held, owned_by("Job", "migrate"))]
    };
    assert_has(&problems(objects("sql-proxy", 60)), "move it to initContainers with restartPolicy: Always");
    assert_eq!(problems(objects("sql-proxy", 5)), "");
    assert_has(&notices(&objects("second", 800), ""), "the Pod cannot while container second runs");
}

#[test]
fn a_cron_job_may_skip_runs_only_for_a_while() {
    let objects = |policy: &str, age| {
        let cron_job =
            object("CronJob", "sync", json!({"spec": {"schedule": "* * * * *", "concurrencyPolicy": policy}}));
        let job = object("Job", "sync-1", json!({"metadata": {"creationTimestamp": ago(age)}}));
        vec![cron_job, with(job, owned_by("CronJob", "sync"))]
    };
    assert_has(&problems(objects("Forbid", 3700)), "it skips its runs, because Job sync-1 still runs");
    // Without an earlier run, nothing shows how long one should take.
    assert_eq!(problems(objects("Forbid", 3500)), "");
    assert_has(&notices(&objects("Forbid", 120), ""), "it skips its runs");
    assert_eq!(problems(objects("Allow", 3700)), "");
    let after_run_of = |seconds: i64| {
        let conditions = json!([{"type": "Complete", "status": "True"}]);
        let status = json!({"completionTime": ago(86_400 - seconds), "conditions": conditions});
        let earlier = with(object("Job", "sync-0", json!({"status": status})), owned_by("CronJob", "sync"));
        problems([objects("Forbid", 1080), vec![earlier]].concat())
    };
    assert_eq!(after_run_of(1000), "");
    assert_has(&after_run_of(10), "it skips its runs");
}

#[test]
fn a_worker_that_is_named_like_a_sidecar_gets_an_hour() {
    let check = |names: [&str; 2], since| {
        let done = json!({"terminated": {"exitCode": 0, "finishedAt": ago(since)}});
        let statuses = names.map(|name| match name {
            "agent" => with(running(9000, true), json!({"name": name})),
            _ => json!({"name": name, "state": done}),
        });
        let spec = json!({"restartPolicy": "Never", "containers": names.map(|name| json!({"name": name})).to_vec()});
        let held = with(pod("p", json!({})), json!({"spec": spec, "status": {"containerStatuses": statuses.to_vec()}}));
        problems([object("Job", "migrate", json!({})), with(held, owned_by("Job", "migrate"))])
    };
    for names in [["setup", "agent"], ["agent", "report"]] {
        assert_eq!(check(names, 3500), "");
        assert_has(&check(names, 3700), "the Pod cannot while container agent runs");
    }
}

#[test]
fn a_state_without_a_known_reason_becomes_a_problem() {
    assert_eq!(problems([pod("p", running(30, false))]), "");
    assert_has(&problems([pod("p", running(600, false))]), "the kubelet does not report it as ready");
    let pulling = |age| {
        let pod = with(pod("p", waiting("ContainerCreating", "")), json!({"status": {"phase": "Pending"}}));
        problems([pod, with(event("Pod", "p", "Pulling", ""), json!({"eventTime": ago(age)}))])
    };
    assert_eq!(pulling(600), "");
    assert_has(&pulling(2000), "has not finished pulling");
}

#[test]
fn a_route_with_only_404_is_a_notice() {
    let check = |path: &str, annotations: Value| {
        let backend = json!({"path": path, "backend": {"service": {"name": "shop", "port": {"number": 80}}}});
        let ingress = json!({"metadata": {"annotations": annotations},
            "spec": {"rules": [{"host": "a.test", "http": {"paths": [backend]}}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
        let app = app(running(600, true), json!({}), json!({}));
        let mut world = world([app, vec![object("Ingress", "shop", ingress)]].concat());
        let (namespace, name, host, path) = ("n".into(), "shop".into(), "a.test".into(), path.into());
        let route = RouteErrors { namespace, name, host, path, requests: 3, not_found: 3, ..Default::default() };
        let routes = Some(vec![RouteErrors { last_not_found: NOW - 5, ..route }]);
        world.observe(Observations { time: NOW, is_supported: true, routes, ..Default::default() });
        let evidence = Evidence::default();
        let engine = engine(&world).with_evidence(&evidence);
        assert!(engine.problems(None).is_empty());
        render(&engine.notices("n", &[]), false)
    };
    assert_has(&check("/shop", json!({})), "set path: /shop(/|$)(.*)");
    let rewrite = json!({"nginx.ingress.kubernetes.io/rewrite-target": "/$1"});
    assert_has(&check("/shop(/|$)(.*)", rewrite), "has replaced the whole path with /$1");
    assert!(!check("/", json!({})).contains("404"));
}

#[test]
fn a_back_off_explains_missing_pods_while_it_lasts() {
    let objects = |age| {
        let set = object("StatefulSet", "db", json!({"spec": {"replicas": 1}, "status": {"observedGeneration": 1}}));
        [set, with(event("StatefulSet", "db", "BackOff", "Back-off replacing Pods"), json!({"eventTime": ago(age)}))]
    };
    assert_has(&problems(objects(50)), "its controller delays the next Pod: Back-off replacing Pods");
    assert!(!problems(objects(600)).contains("delays"));
}

#[test]
fn a_pause_of_evictions_is_shown_until_the_node_is_tainted() {
    let objects = |effect: &str| {
        let conditions = json!([{"type": "Ready", "status": "Unknown", "lastTransitionTime": ago(100)}]);
        let taints = json!([{"key": "node.kubernetes.io/unreachable", "effect": effect}]);
        let node = object("Node", "m1", json!({"spec": {"taints": taints}, "status": {"conditions": conditions}}));
        let paused = event("Node", "m1", "EvictionsPaused", "Pods are not evicted from this node");
        [node, with(paused, json!({"involvedObject": {"namespace": ""}}))]
    };
    assert_has(&problems(objects("NoSchedule")), "Pods are not evicted from this node");
    assert!(!problems(objects("NoExecute")).contains("not evicted"));
}
