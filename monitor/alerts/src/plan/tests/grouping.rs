//! Which alerts the engine's chains become.

use std::sync::Arc;

use diagnose::{Change, Engine, Object, Observations, World};
use json::{Value, json};

use crate::plan::group::{Finding, findings};

const NOW: i64 = 1_800_000_000;

fn ago(seconds: i64) -> String {
    api::time::rfc3339(NOW - seconds)
}

fn object(kind: &str, name: &str, owner: Option<(&str, &str)>, mut value: Value) -> Value {
    value["kind"] = kind.into();
    value["metadata"] = json!({"name": name, "uid": name, "generation": 1, "creationTimestamp": ago(86_400),
        "namespace": if kind == "Node" { "" } else { "n" }, "labels": {"app": name.split('-').next()}});
    if let Some((kind, name)) = owner {
        value["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "v1", "kind": kind, "name": name, "uid": name, "controller": true}]);
    }
    value
}

fn node(name: &str, conditions: &[(&str, &str)]) -> Value {
    let condition =
        |(kind, status): &(&str, &str)| json!({"type": kind, "status": status, "lastTransitionTime": ago(2000)});
    let conditions: Vec<Value> = conditions.iter().map(condition).collect();
    object("Node", name, None, json!({"status": {"conditions": conditions}}))
}

#[derive(Clone, Copy)]
enum Pod {
    Ready,
    Crashing,
    OutOfMemory,
    OnDeadNode,
    /// Created so many seconds ago.
    Unschedulable(i64),
}

fn pod(name: &str, owner: Option<(&str, &str)>, state: Pod) -> Value {
    let crash = |reason: &str| {
        json!({"phase": "Running", "containerStatuses": [{"name": "c", "restartCount": 5,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 1, "reason": reason}}}]})
    };
    let (node, status) = match state {
        Pod::Ready => (Some("up"), json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})),
        Pod::Crashing => (Some("up"), crash("Error")),
        Pod::OutOfMemory => (Some("up"), crash("OOMKilled")),
        Pod::OnDeadNode => (Some("dead"), json!({"phase": "Running"})),
        Pod::Unschedulable(_) => (
            None,
            json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False",
                "message": "0/2 nodes are available: 1 Insufficient cpu."}]}),
        ),
    };
    let spec = json!({"nodeName": node, "containers": [{"name": "c"}]});
    let mut pod = object("Pod", name, owner, json!({"spec": spec, "status": status}));
    if let Pod::Unschedulable(age) = state {
        pod["metadata"]["creationTimestamp"] = ago(age).into();
    }
    pod
}

/// A Deployment with these Pods, behind a Service.
fn app(name: &str, pods: &[Pod]) -> Vec<Value> {
    let workload = json!({"spec": {"replicas": pods.len()}, "status": {"observedGeneration": 1}});
    let set = format!("{name}-1");
    let mut all = vec![
        object("Deployment", name, None, workload.clone()),
        object("ReplicaSet", &set, Some(("Deployment", name)), workload),
        service(name, name),
    ];
    let owner = Some(("ReplicaSet", set.as_str()));
    all.extend(pods.iter().enumerate().map(|(at, state)| pod(&format!("{set}-{at}"), owner, *state)));
    all
}

fn service(name: &str, app: &str) -> Value {
    object("Service", name, None, json!({"spec": {"selector": {"app": app}, "ports": [{"port": 80}]}}))
}

fn ingress(services: &[&str]) -> Value {
    let backend = |name: &str| json!({"service": {"name": name, "port": {"number": 80}}});
    let path = |name: &&str| json!({"path": format!("/{name}"), "backend": backend(name)});
    let paths: Vec<Value> = services.iter().map(path).collect();
    object("Ingress", "site", None, json!({"spec": {"rules": [{"http": {"paths": paths}}]}}))
}

fn find(objects: Vec<Value>) -> Vec<Finding> {
    find_in(World::default(), objects)
}

fn find_in(mut world: World, objects: Vec<Value>) -> Vec<Finding> {
    for kind in ["Pod", "ReplicaSet", "Service"] {
        world.apply(Change::Replace { kind: kind.to_owned(), namespace: None, objects: Vec::new() });
    }
    for value in objects {
        let kind = value["kind"].as_str().unwrap().to_owned();
        world.apply(Change::Upsert(Arc::new(Object::new(&kind, value))));
    }
    findings(&Engine::new(&world, NOW).problems(None), &world)
}

fn names(objects: Vec<Value>) -> Vec<String> {
    find(objects).iter().map(|it| format!("{} {} {}", it.severity.name(), it.name, it.object)).collect()
}

#[test]
fn each_object_at_fault_is_one_alert() {
    const DOWN: &str = "critical DeploymentUnhealthy Deployment n/web";
    const DEAD: &str = "critical NodeNotReady Node dead";
    let dead = || vec![node("dead", &[("Ready", "Unknown")])];
    let pressure = || vec![node("up", &[("Ready", "True"), ("DiskPressure", "True")])];
    let job = |name| object("Job", name, Some(("CronJob", "nightly")), json!({}));
    let cron_job = object("CronJob", "nightly", None, json!({}));
    let table: Vec<(Vec<Vec<Value>>, &[&str])> = vec![
        (vec![app("web", &[Pod::Ready])], &[]),
        // Neither the reason nor the way to it changes the alert.
        (vec![app("web", &[Pod::Crashing])], &[DOWN]),
        (vec![app("web", &[Pod::Crashing, Pod::OutOfMemory])], &[DOWN]),
        (vec![app("web", &[Pod::Crashing]), vec![service("other", "web"), ingress(&["web"])]], &[DOWN]),
        (vec![app("web", &[Pod::Crashing, Pod::Ready])], &["warning DeploymentUnhealthy Deployment n/web"]),
        (
            vec![vec![cron_job, job("nightly-1"), pod("nightly-1-a", Some(("Job", "nightly-1")), Pod::Crashing)]],
            &["critical CronJobUnhealthy CronJob n/nightly"],
        ),
        (
            vec![vec![pod("b", None, Pod::Crashing), pod("a", Some(("Node", "up")), Pod::Crashing)]],
            &["critical PodUnhealthy Pod n/a"],
        ),
        (vec![dead(), app("web", &[Pod::OnDeadNode, Pod::Unschedulable(1700)])], &[DEAD]),
        (vec![dead(), app("web", &[Pod::OnDeadNode, Pod::Crashing])], &[DEAD, DOWN]),
        // These Pods do not replace those of the node.
        (vec![dead(), app("web", &[Pod::Unschedulable(60)])], &[DEAD, DOWN]),
        (vec![dead(), app("web", &[Pod::Unschedulable(5000)])], &[DEAD, DOWN]),
        (vec![pressure(), app("web", &[Pod::Unschedulable(1990)])], &["warning NodePressure Node up"]),
    ];
    for (row, (objects, expected)) in table.into_iter().enumerate() {
        assert_eq!(names(objects.concat()), expected, "row {row}");
    }
}

#[test]
fn a_workload_fails_differently_at_another_stage_or_with_another_template() {
    let causes = |pods: &[Pod], template: &str| {
        let mut objects = app("web", pods);
        for pod in objects.iter_mut().filter(|object| object["kind"] == "Pod") {
            pod["metadata"]["labels"]["pod-template-hash"] = template.into();
        }
        find(objects).remove(0).causes.join(",")
    };
    assert_eq!(causes(&[Pod::Crashing, Pod::OutOfMemory], "1"), "Container/1");
    assert_eq!(causes(&[Pod::Crashing], "2"), "Container/2");
    assert_eq!(causes(&[Pod::Unschedulable(600), Pod::Crashing], "1"), "Container/1,Scheduling/1");
    assert_eq!(causes(&[Pod::Crashing], &"a,".repeat(100)).len(), 16);
    let short = node("up", &[("Ready", "True"), ("DiskPressure", "True"), ("MemoryPressure", "True")]);
    assert_eq!(find(vec![short])[0].causes, ["DiskPressure", "MemoryPressure"]);
}

#[test]
fn an_app_fails_differently_with_another_commit_spec_or_step() {
    let causes = |reason: &str, [revision, spec, step, fault]: [&str; 4]| {
        let run = json!({"revision": revision, "specHash": spec, "failure": {"step": step, "fault": fault}});
        let ready = json!({"type": "Ready", "status": "False", "reason": reason});
        let app = object("App", "shop", None, json!({"status": {"conditions": [ready], "runs": [run]}}));
        let mut world = World::default();
        world.apply(Change::Upsert(Arc::new(Object::new(diagnose::APP, app))));
        world.remove_app_output();
        find_in(world, Vec::new()).remove(0).causes.join(",")
    };
    for (reason, run, expected) in [
        ("BuildFailed", ["1.0", "0123456789", "build", "Revision"], "1.0/build/012345"),
        ("RolledBack", ["1.1", "abcdef0123", "rollout", "Revision"], "1.1/rollout/abcdef"),
        ("BuildFailed", ["1.0", "0123456789", "build", "Environment"], "1.0/retried/012345"),
        ("FetchFailed", ["1.0", "0123456789", "fetch", "Environment"], "1.0/retried/012345"),
        ("PollFailed", ["1.0", "0123456789", "build", "Revision"], "AppSourceFailed"),
    ] {
        assert_eq!(causes(reason, run), expected);
    }
}

#[test]
fn a_dead_node_with_fifty_apps_is_one_alert() {
    let apps = (0..50).flat_map(|number| app(&format!("app{number:02}"), &[Pod::OnDeadNode]));
    let found = find(apps.chain([node("dead", &[("Ready", "Unknown")])]).collect());
    assert_eq!(found.len(), 1, "{found:?}");
    let text = &found[0].description;
    assert!(text.starts_with("Node dead is not Ready") && text.ends_with("Service n/app04 and 45 more"), "{text}");
    assert!(found[0].affected.iter().any(|object| object.to_string() == "Deployment n/app49"));
}

#[test]
fn an_alert_shows_only_the_branches_that_lead_to_it() {
    let objects = [app("api", &[Pod::OutOfMemory]), app("web", &[Pod::Crashing]), vec![ingress(&["api", "web"])]];
    let found = find(objects.concat());
    assert_eq!(found.len(), 2, "{found:?}");
    for (finding, own, other) in [(&found[0], "api", "web"), (&found[1], "web", "api")] {
        let text = &finding.description;
        assert!(text.starts_with("Ingress n/site") && text.contains(&format!("Deployment n/{own}")), "{text}");
        assert!(!text.contains(&format!("Deployment n/{other}")), "{text}");
    }
}

#[test]
fn each_warning_of_a_node_is_an_alert_of_its_own() {
    let full = json!({"capacity": 1000, "used": 990, "available": 10});
    let report = json!({"name": "up", "disks": [{"path": "/data", "space": full}], "backupFailure": "no such bucket",
        "certificates": [{"name": "pki/ca.crt", "renewAfter": NOW - 1000, "notAfter": NOW + 100}],
        "volumes": [{"namespace": "n", "claim": "data", "space": {"capacity": 100, "used": 100}}]});
    let (mut world, nodes) = (World::default(), vec![json::from_str(&report.to_string()).unwrap()]);
    world.observe(Observations { time: NOW, nodes, ..Observations::default() });
    let claim = object("PersistentVolumeClaim", "data", None, json!({"status": {"phase": "Bound"}}));
    let found = find_in(world, vec![node("up", &[("Ready", "True")]), claim]);
    let names: Vec<&str> = found.iter().map(|finding| finding.name.as_str()).collect();
    assert_eq!(names, ["DiskFilling", "CertificateExpiring", "BackupFailed", "VolumeFilling"]);
    assert!(found[2].description.contains("no such bucket") && !found[2].description.contains("/data"), "{found:?}");
}

#[test]
fn each_problem_of_a_standby_is_an_alert_of_its_own() {
    let state =
        json!({"place": {"node": "m2"}, "phase": "Behind", "obstacle": "one server", "former": [{"node": "m3"}]});
    let report = json!({"namespace": "n", "claim": "data", "ageSeconds": 300, "isReachable": true, "state": state});
    let (mut world, standbys) = (World::default(), Some(vec![json::from_str(&report.to_string()).unwrap()]));
    world.observe(Observations { time: NOW, standbys, ..Observations::default() });
    let claim = object("PersistentVolumeClaim", "data", None, json!({"status": {"phase": "Bound"}}));
    let found = find_in(world, vec![claim]);
    let names: Vec<&str> = found.iter().map(|finding| finding.name.as_str()).collect();
    assert_eq!(names, ["StandbyBehind", "FailoverBlocked", "FormerDataKept"]);
    assert!(found[0].summary.contains("on node m2 is 5 min old"), "{found:?}");
}

/// The API accepts any text as an owner's kind and name, and alerts put them in the stored state and in headers.
#[test]
fn a_made_up_owner_yields_short_and_plain_labels() {
    let text = "\"\u{1b}é".repeat(100_000);
    let found = find(vec![pod("a", Some((&text, &text)), Pod::Crashing)]);
    for label in [&found[0].name, &found[0].object.kind, &found[0].object.name] {
        assert!(label.len() < 330 && label.bytes().all(|byte| byte.is_ascii_graphic()), "{}", label.len());
    }
}
