//! The plan as tables, and whole drains against a fake cluster: `db` runs on node `a`, and `web` on node `b`.

#![allow(clippy::unwrap_used)]

use api::NamespacedName;
use futures::future::LocalBoxFuture;
use semantics::moves::{CONDITION, Obstacle, REQUEST};
use views::core::v1::Service;

use super::downtime::Recovery;
use super::plan::{Progress, progress};
use super::*;
use crate::testing::{Request, fake_session};
use crate::verbs::drain::simulation::{Prediction, Simulation};
use crate::{Resource, output};

/// An object whose UID is its name.
fn object(name: &str, owner: Option<(&str, &str)>) -> Value {
    let reference = |(kind, name): (&str, &str)| json!({"kind": kind, "name": name, "uid": name, "controller": true});
    let owners: Vec<Value> = owner.into_iter().map(reference).collect();
    json!({"metadata": {"namespace": "shop", "name": name, "uid": name, "ownerReferences": owners}})
}

fn pod(name: &str, kind: &str, owner: &str) -> Value {
    let mut pod = object(name, Some((kind, owner)));
    pod["status"] = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    pod
}

fn replica_set(name: &str) -> Value {
    object(name, Some(("Deployment", "app")))
}

/// The Deployment `app`, with the ReplicaSets `old` and `new`.
fn owners(strategy: Value) -> Owners {
    let mut deployment = object("app", None);
    deployment["spec"]["strategy"] = strategy;
    let mut owners = Owners::default();
    owners.add([deployment, replica_set("old"), replica_set("new"), object("bare", None)].iter());
    owners
}

/// The Pod `web`, with the reason of its move's condition. An empty reason stands for no condition.
fn moving(is_requested: bool, reason: &str) -> Value {
    let mut web = pod("web", "ReplicaSet", "new");
    if is_requested {
        web["metadata"]["annotations"][REQUEST] = "true".into();
    }
    if !reason.is_empty() {
        let condition = json!({"type": CONDITION, "reason": reason, "message": "the cause"});
        web["status"]["conditions"].as_array_mut().unwrap().push(condition);
    }
    web
}

#[test]
fn only_pods_of_a_deployment_that_allows_an_extra_pod_move() {
    let web = pod("web", "ReplicaSet", "new");
    let mut with_claim = web.clone();
    with_claim["spec"] = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
    for (pod, strategy, expected) in [
        (web.clone(), json!({}), None),
        (web.clone(), json!({"type": "Recreate"}), Some(Obstacle::Recreate)),
        (web, json!({"rollingUpdate": {"maxSurge": 0}}), Some(Obstacle::NoSurge)),
        (with_claim, json!({}), Some(Obstacle::Claim)),
        (pod("web", "ReplicaSet", "bare"), json!({}), Some(Obstacle::NoDeployment)),
        (pod("web", "ReplicaSet", "deleted"), json!({}), Some(Obstacle::NoDeployment)),
        (pod("db", "StatefulSet", "db"), json!({}), Some(Obstacle::NoDeployment)),
    ] {
        assert_eq!(owners(strategy).obstacle(Pod::of(&pod)), expected, "{pod}");
    }
}

fn loss(pod: &Value, cause: Cause, is_unschedulable: bool) -> Loss {
    Loss { unschedulable: is_unschedulable.then(|| "full".to_owned()), ..Loss::new(Pod::of(pod), cause) }
}

fn warnings(losses: &[Loss], others: &[Value], services: &[Value]) -> String {
    let pods: Vec<Pod<'_>> = losses.iter().map(Loss::pod).chain(others.iter().map(Pod::of)).collect();
    let services: Vec<Service<'_>> = services.iter().map(Service::of).collect();
    let downtime = downtime::of(&owners(json!({})), &pods, &services, &Vec::from_iter(losses));
    Vec::from_iter(downtime.iter().map(|(workload, it)| it.warning(workload))).join("\n")
}

#[test]
fn a_workload_is_down_if_no_ready_replica_remains() {
    let one = |cause, is_unschedulable| loss(&pod("one", "ReplicaSet", "new"), cause, is_unschedulable);
    let two = |cause, is_unschedulable| loss(&pod("two", "ReplicaSet", "new"), cause, is_unschedulable);
    let (no_room, claim) = (|| Cause::NoRoom("full".to_owned()), || Cause::Obstacle(Obstacle::Claim));
    let mut terminating = pod("three", "ReplicaSet", "new");
    terminating["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let no_survivor = [terminating, object("four", Some(("ReplicaSet", "new"))), pod("db", "StatefulSet", "db")];
    let survivor = [pod("three", "ReplicaSet", "old")];
    let (down, stays) = ("will be down: no ready replica remains, and", "will be down while the node is cordoned:");
    for (losses, others, impact, cause) in [
        (vec![one(Cause::MoveFailed, false)], &no_survivor[..], down, "the move of Pod one has failed"),
        (vec![one(claim(), true), two(claim(), false)], &[], down, "uses a PersistentVolumeClaim"),
        (vec![one(no_room(), true), two(no_room(), true)], &[], stays, "no other node fits Pod one: full"),
        (vec![one(Cause::NotReady, true)], &[], stays, "is evicted. No other node fits it: full"),
        (vec![one(claim(), false), two(no_room(), true)], &survivor, "will have fewer replicas:", "Pod two"),
    ] {
        let text = warnings(&losses, others, &[]);
        assert!(text.starts_with(&format!("Deployment shop/app {impact}")) && text.contains(cause), "{text}");
    }
    assert_eq!(warnings(&[one(claim(), false)], &survivor, &[]), "");
    assert_eq!(warnings(&[one(Cause::NotReady, false)], &[], &[]), "");
    assert_eq!(warnings(&[loss(&pod("report-x", "Job", "report"), claim(), true)], &[], &[]), "");
}

#[test]
fn only_an_app_that_serves_and_stays_down_blocks_a_drain() {
    let (ready, unready) = (pod("one", "ReplicaSet", "new"), object("two", Some(("ReplicaSet", "new"))));
    for (losses, expected) in [
        (vec![loss(&ready, Cause::Evicted, true)], true),
        (vec![loss(&ready, Cause::Evicted, false)], false),
        (vec![loss(&unready, Cause::NotReady, true)], false),
        (vec![loss(&unready, Cause::NotReady, true), loss(&ready, Cause::Evicted, true)], true),
        (vec![loss(&unready, Cause::Asleep, true)], true),
    ] {
        let downtime = downtime::of(&owners(json!({})), &[], &[], &Vec::from_iter(&losses));
        assert_eq!(Vec::from_iter(downtime.values().map(|it| it.blocks())), [expected], "{losses:?}");
    }
}

#[test]
fn a_workload_is_not_down_while_others_serve_all_its_services() {
    let (mut own, mut other) = (pod("one", "ReplicaSet", "new"), pod("other", "StatefulSet", "other"));
    own["metadata"]["labels"] = json!({"app": "web", "track": "stable"});
    other["metadata"]["labels"] = json!({"app": "web"});
    let [shared, private, external] = [json!({"app": "web"}), json!({"track": "stable"}), json!({})]
        .map(|selector| json!({"spec": {"selector": selector}}));
    for (services, is_down) in [(vec![shared.clone()], false), (vec![shared, private], true), (vec![external], true)] {
        let text = warnings(&[loss(&own, Cause::MoveFailed, true)], std::slice::from_ref(&other), &services);
        assert_eq!((text.contains("will be down"), text.contains("other Pods serve")), (is_down, !is_down), "{text}");
    }
}

#[test]
fn a_workload_recovers_once_a_pod_has_a_node() {
    let (owners, mut pending) = (owners(json!({})), pod("one", "ReplicaSet", "new"));
    pending["status"] = json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "full"}]});
    let (mut bound, mut nominated) = (pod("two", "ReplicaSet", "old"), pending.clone());
    bound["spec"]["nodeName"] = "b".into();
    nominated["status"]["nominatedNodeName"] = "b".into();
    let mut terminating = bound.clone();
    terminating["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let workload = owners.workload(Pod::of(&pending)).unwrap();
    for (pods, expected) in [
        (vec![&terminating], Recovery::NoPod),
        (vec![&terminating, &pending], Recovery::Unschedulable("full".to_owned())),
        (vec![&pending, &bound], Recovery::Scheduled),
        (vec![&nominated], Recovery::Scheduled),
    ] {
        assert_eq!(downtime::recovery(&owners, &workload, &Vec::from_iter(pods.into_iter().map(Pod::of))), expected);
    }
}

#[test]
fn a_move_has_failed_only_when_the_request_is_gone() {
    for (is_requested, reason, expected) in [
        (true, "", Progress::Unacknowledged),
        (true, "Failed", Progress::Unacknowledged),
        (true, "Evaluated", Progress::Unacknowledged),
        (true, "Waiting", Progress::Running("the cause")),
        (true, "Replacing", Progress::Running("the cause")),
        (false, "Failed", Progress::Failed("the cause")),
        (false, "Replacing", Progress::Failed("the request was withdrawn")),
    ] {
        assert_eq!(progress(Some(&moving(is_requested, reason)), "web"), expected, "{is_requested} {reason}");
    }
    let mut evicted = moving(false, "Failed");
    evicted["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    assert_eq!(progress(Some(&evicted), "web"), Progress::Running("the Pod is terminating"));
    assert_eq!(progress(Some(&evicted), "another UID"), Progress::Gone);
    assert_eq!(progress(None, "web"), Progress::Gone);
}

fn database() -> Value {
    let mut db = pod("db", "StatefulSet", "db");
    db["spec"] = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
    db
}

/// How the fake cluster behaves.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Scenario {
    Moves,
    /// The API server is down for longer than a controller may take to respond. Then the Pod moves.
    Outage,
    Fails,
    Waits,
    NoController,
    /// The forecast finds no node for the Pod, which then moves after all.
    NoRoom,
    /// `db` has a local-path claim without a standby, and the client has no scheduler.
    LocalClaim,
    NotReady,
    AdmissionRefuses,
    MayNotPatch,
    MayNotList,
}

struct Cluster {
    scenario: Scenario,
    /// How often `web` has been read since the request.
    reads: u32,
    evicted: Vec<String>,
}

impl Cluster {
    fn respond(&mut self, request: &Request) -> (u16, Value) {
        let list = |items: Vec<Value>| (200, json!({"items": items}));
        let last = request.path.rsplit('/').next().unwrap();
        match (request.method.as_str(), last) {
            ("POST", "selfsubjectaccessreviews") => {
                (201, json!({"status": {"allowed": self.scenario != Scenario::MayNotPatch}}))
            }
            ("POST", _) => {
                self.evicted.push(request.path.replace("/eviction", ""));
                (201, json!({}))
            }
            ("PATCH", _) if self.scenario == Scenario::AdmissionRefuses => (403, json!({})),
            ("PATCH", _) => (200, json!({})),
            _ if request.query.contains("watch=true") => (200, json!({})),
            _ if self.evicted.contains(&request.path) => (404, json!({})),
            (_, "replicasets") if self.scenario == Scenario::MayNotList => (403, json!({})),
            (_, "replicasets") => list(vec![replica_set("new")]),
            (_, "deployments") => list(vec![object("app", None)]),
            (_, "persistentvolumes") if self.scenario == Scenario::LocalClaim => list(vec![json!({
                "metadata": {"name": "pvc-1", "annotations": {client::volumes::PROVISIONED_BY: "coxswain/local-path"}},
                "spec": {"nodeAffinity": client::local_volumes::affinity("a", false),
                    "claimRef": {"namespace": "shop", "name": "data"}},
                "status": {"phase": "Bound"},
            })]),
            (_, "persistentvolumeclaims") => list(vec![object("data", None)]),
            (_, "resourcequotas" | "horizontalpodautoscalers" | "services" | "statefulsets") => list(Vec::new()),
            (_, "persistentvolumes" | "nodes" | "storageclasses" | "jobs" | "cronjobs") => list(Vec::new()),
            (_, "web") => self.read_web(),
            _ if request.query.contains("metadata.name") => match self.read_web() {
                (200, web) => list(vec![web]),
                (404, _) => list(Vec::new()),
                failure => failure,
            },
            _ => {
                let mut web = moving(false, "Failed");
                if self.scenario == Scenario::NotReady {
                    web["status"] = json!({});
                }
                let pods = [("a", database()), ("b", web)];
                let node = request.query.split_once("spec.nodeName%3D").map_or("", |(_, rest)| &rest[..1]);
                list(pods.into_iter().filter(|it| node.is_empty() || it.0 == node).map(|it| it.1).collect())
            }
        }
    }

    /// At first the Pod still has the condition of an earlier request.
    fn read_web(&mut self) -> (u16, Value) {
        self.reads += 1;
        match (self.scenario, self.reads) {
            (Scenario::NoController, _) | (_, 1) | (Scenario::Outage, 61) => (200, moving(true, "Failed")),
            (Scenario::Outage, 2..=60) => (503, json!({})),
            (Scenario::Waits, _) => (200, moving(true, "Waiting")),
            (_, 2..=4) => (200, moving(true, "Replacing")),
            (Scenario::Fails, _) => (200, moving(false, "Failed")),
            _ => (404, json!({})),
        }
    }
}

/// A cluster in which no node fits any Pod.
struct Full;

impl Simulation for Full {
    fn set_cordoned(&mut self, _: &str, _: bool) {}

    fn remove(&mut self, _: &NamespacedName) {}

    fn place(&mut self, _: &Value) -> LocalBoxFuture<'_, Result<Prediction>> {
        Box::pin(async { Ok(Prediction::Unschedulable("full".to_owned())) })
    }
}

/// Drains both nodes. Returns the changes to Pods in their order, and the errors.
async fn drain_both(scenario: Scenario, flags: &str) -> (String, Vec<String>) {
    let mut cluster = Cluster { scenario, reads: 0, evicted: Vec::new() };
    let (session, log) = fake_session(move |request| cluster.respond(request));
    let words = flags.split_whitespace().map(str::to_owned).collect();
    let args = Args::parse("drain", &[crate::verbs::drain::FLAGS, output::DRY_RUN], words).unwrap();
    let nodes = ["a", "b"].map(|name| Target::of(&Resource::default(), json!({"metadata": {"name": name}})));
    let mut errors = Vec::new();
    let full: Simulator = |_| Box::pin(async { Ok(Box::new(Full) as Box<dyn Simulation>) });
    let report = |node: &Target, error: &anyhow::Error| errors.push(format!("{}: {error:#}", node.name));
    let result = drain(&session, &args, &nodes, (scenario == Scenario::NoRoom).then_some(full), report).await;
    errors.extend(result.err().map(|refusal| refusal.to_string()));
    let change = |request: &Request| {
        let action = match request.method.as_str() {
            _ if request.query.contains("dryRun") || request.body.contains("dryRun") => "try",
            "PATCH" if request.body.contains("null") => "withdraw",
            "PATCH" => "move",
            "POST" => "evict",
            _ => return None,
        };
        let name = request.path.split_once("/pods/")?.1.trim_end_matches("/eviction");
        Some(format!("{action} {name}"))
    };
    let changes: Vec<String> = log.lock().unwrap().iter().filter_map(change).collect();
    (changes.join(", "), errors)
}

#[tokio::test(start_paused = true)]
async fn evictions_follow_the_moves_of_all_nodes() {
    for (scenario, flags, expected) in [
        (Scenario::Moves, "", "move web, evict db"),
        (Scenario::Outage, "", "move web, evict db"),
        (Scenario::Fails, "", "move web, evict db, evict web"),
        (Scenario::AdmissionRefuses, "", "move web, evict db, evict web"),
        (Scenario::NoController, "", "move web, withdraw web, evict db, evict web"),
        (Scenario::NoRoom, "--allow-downtime", "move web, evict db"),
        (Scenario::LocalClaim, "--allow-downtime", "move web, evict db"),
        (Scenario::NoRoom, "--allow-downtime --dry-run=server", "try db, try web"),
        (Scenario::NotReady, "", "evict db, evict web"),
        (Scenario::Moves, "--dry-run=client", ""),
        (Scenario::Moves, "--dry-run=server", "try web, try db"),
    ] {
        assert_eq!(drain_both(scenario, flags).await, (expected.to_owned(), Vec::new()), "{scenario:?} {flags}");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_evicted_after_a_timeout_or_without_the_rights() {
    for (scenario, expected, cause) in [
        (Scenario::Waits, "move web, withdraw web", "timed out waiting for the move of Pod shop/web (the cause)"),
        (Scenario::MayNotPatch, "", RIGHTS),
        (Scenario::MayNotList, "", RIGHTS),
    ] {
        let (changes, errors) = drain_both(scenario, "--timeout=1m").await;
        assert_eq!(changes, expected, "{scenario:?}");
        assert!(errors.len() == 2 && errors.iter().all(|error| error.contains(cause)), "{errors:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_that_would_leave_an_app_down_changes_no_pod() {
    for (scenario, flags, parts, absent) in [
        (Scenario::NoRoom, "", ["2 apps would stay down", "stays cordoned"], "--with-volumes"),
        (
            Scenario::NoRoom,
            "--dry-run=server",
            ["Deployment shop/app will be down", "--allow-downtime"],
            "stays cordoned",
        ),
        (Scenario::LocalClaim, "", ["it needs claim shop/data", "--with-volumes"], "shop/app"),
    ] {
        let (changes, errors) = drain_both(scenario, flags).await;
        assert_eq!((changes.as_str(), errors.len()), ("", 1), "{scenario:?} {flags}: {errors:?}");
        assert!(parts.iter().all(|part| errors[0].contains(part)) && !errors[0].contains(absent), "{}", errors[0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_preview_starts_no_replacement_first() {
    let mut cluster = Cluster { scenario: Scenario::LocalClaim, reads: 0, evicted: Vec::new() };
    let (session, log) = fake_session(move |request| cluster.respond(request));
    let pods = [database(), moving(false, "")];
    let preview = preview::predict(&session, None, "a", &pods, Scope::Standbys).await.unwrap();
    let outages = Vec::from_iter(preview.outages.iter().map(|it| (it.pods.concat(), it.blocks)));
    assert_eq!(outages, [("web".to_owned(), false), ("db".to_owned(), true)]);
    assert_eq!((preview.serving.len(), preview.warnings.len()), (2, 1), "{preview:?}");
    assert!(preview::predict(&session, None, "a", &pods, Scope::All).await.is_err());
    assert!(log.lock().unwrap().iter().all(|request| request.method == "GET"));
}
