//! The groups as tables, and the choice of nodes against a scheduler with room for a number of Pods on each node.

#![allow(clippy::unwrap_used)]

use futures::future::LocalBoxFuture;

use super::groups::Workloads;
use super::*;
use crate::testing::fake_session;
use crate::verbs::drain::simulation::{Prediction, Simulation, Simulator};
use crate::verbs::pods::{items, text};

fn spec(claims: &[&str]) -> Value {
    let volume = |claim: &&str| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
    json!({"volumes": claims.iter().map(volume).collect::<Vec<_>>()})
}

/// A ready member of the StatefulSet `db`.
fn pod(name: &str, claims: &[&str]) -> Value {
    let owner = json!({"kind": "StatefulSet", "name": "db", "uid": "db", "controller": true});
    json!({"metadata": {"namespace": "shop", "name": name, "uid": name, "ownerReferences": [owner]},
        "spec": spec(claims), "status": {"conditions": [{"type": "Ready", "status": "True"}]}})
}

fn claim(name: &str) -> Claim {
    Claim { name: name.to_owned(), volume: name.to_owned(), node: "a".to_owned(), ..Claim::default() }
}

#[test]
fn claims_that_share_a_present_or_future_pod_stay_together() {
    let metadata = |name: &str| json!({"namespace": "shop", "name": name});
    let template = |claims: &[&str]| json!({"template": {"spec": spec(claims)}});
    let templates = ["data", "wal"].map(|name| json!({"metadata": {"name": name}}));
    let workloads = Workloads {
        deployments: vec![
            json!({"metadata": metadata("asleep"), "spec": template(&["cache", "missing"])}),
            json!({"metadata": metadata("app"), "spec": template(&["files"]), "status": {"replicas": 1}}),
        ],
        stateful_sets: vec![json!({"metadata": metadata("db"), "spec": {"volumeClaimTemplates": templates}})],
        cron_jobs: vec![
            json!({"metadata": metadata("dump"), "spec": {"jobTemplate": {"spec": template(&["files", "dumps"])}}}),
        ],
        jobs: vec![json!({"metadata": metadata("done"), "spec": template(&["cache", "unused"])})],
    };
    let names = ["cache", "data-db-0", "data-db-01", "data-db-1", "dumps", "files", "unused", "wal-db-0", "wal-db-1"];
    let pods = [pod("app", &["files"]), pod("db-0", &["data-db-0", "wal-db-0"])];
    let absent = workloads.absent_pods(&names.into(), &pods);
    let groups = groups::of("shop", names.map(claim).into(), &pods, &absent);
    let describe = |it: &Group| format!("{it}: {} and {}", it.pods.len(), it.absent_pods.len()).replace("shop/", "");
    let expected = [
        "claim cache: 0 and 1",
        "claims data-db-0, wal-db-0: 1 and 0",
        "claim data-db-01: 0 and 0",
        "claims data-db-1, wal-db-1: 0 and 1",
        "claims dumps, files: 1 and 1",
        "claim unused: 0 and 0",
    ];
    assert_eq!(groups.iter().map(describe).collect::<Vec<_>>(), expected);
    assert_eq!(Vec::from_iter(client::local_volumes::claims(Pod::of(&groups[0].absent_pods[0]))), ["cache"]);
}

/// Takes the first node with room, and ignores cordons, as for a Pod that tolerates every taint.
#[derive(Default)]
struct Slots(BTreeMap<String, String>);

impl Simulation for Slots {
    fn set_cordoned(&mut self, _: &str, _: bool) {}

    fn remove(&mut self, pod: &NamespacedName) {
        self.0.remove(&pod.name);
    }

    fn place(&mut self, pod: &Value) -> LocalBoxFuture<'_, Result<Prediction>> {
        let required = &pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        let fits = |(node, room): &(&str, usize)| {
            let allows = |it: &Value| (text(it, "/values/0") == *node) == (text(it, "/operator") == "In");
            items(required, "/nodeSelectorTerms/0/matchFields").all(allows)
                && self.0.values().filter(|it| it == node).count() < *room
        };
        let prediction = match [("a", 9), ("b", 1), ("c", 2)].into_iter().find(fits) {
            Some((node, _)) => {
                self.0.insert(text(pod, "/metadata/name").to_owned(), node.to_owned());
                Prediction::Fits { node: node.to_owned(), victims: Vec::new() }
            }
            None => Prediction::Unschedulable("full".to_owned()),
        };
        Box::pin(async { Ok(prediction) })
    }
}

fn copied(name: &str, node: &str) -> Claim {
    Claim { standby: Standby { is_requested: true, node: Some(node.to_owned()), is_copied: true }, ..claim(name) }
}

/// Drains node `a` of the `selected` Pods. Each node has 10 bytes free, and a volume has a byte for each character of
/// its name. Returns the warnings too.
async fn plan_in(scope: Scope, survey: Survey, selected: &[Value]) -> (Result<ClaimPlan>, Vec<String>) {
    let (session, _) = fake_session(|request| {
        assert!(request.method == "POST" && request.path.ends_with("/proxy/localVolumes/standby/status"));
        (200, json!({"free": 10, "bytes": request.query.trim_start_matches("volume=").len()}))
    });
    let simulator: Simulator = |_| Box::pin(async { Ok(Box::new(Slots::default()) as Box<dyn Simulation>) });
    let warnings = std::cell::RefCell::new(Vec::new());
    let drain = Drain {
        session: &session,
        simulator: Some(simulator),
        nodes: &["a"],
        pods: &Vec::from_iter(selected.iter().map(Pod::of)),
        claims: &ClaimPlan::default(),
        surges: true,
        warn: &|text| warnings.borrow_mut().push(text.to_owned()),
    };
    (survey.plan(&drain, scope).await, warnings.take())
}

fn survey(claims: Vec<Claim>, pods: &[Value]) -> Survey {
    let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    let nodes = ["a", "b", "c"].map(|name| json!({"metadata": {"name": name}, "status": ready}));
    Survey { nodes: nodes.into(), groups: groups::of("shop", claims, pods, &[]), ..Survey::default() }
}

async fn plan(claims: Vec<Claim>, pods: &[Value]) -> Result<Vec<Relocation>> {
    Ok(plan_in(Scope::All, survey(claims, pods), pods).await.0?.relocations)
}

fn on_a(name: &str, claims: &[&str]) -> Value {
    let mut pod = pod(name, claims);
    pod["spec"]["nodeName"] = "a".into();
    pod
}

#[tokio::test]
async fn without_the_flag_only_groups_with_a_standby_move() {
    let large = "more-than-ten";
    let claims = vec![copied("x", "c"), copied("y", "c"), claim("z"), copied("idle", "b"), copied(large, "gone")];
    let pods = [on_a("one", &["x"]), on_a("mixed", &["y", "z"]), on_a("large", &[large])];
    for (scope, selected, expected, warned) in [
        (Scope::Standbys, &pods[..], "claim shop/idle to b, claim shop/x to c", 1),
        (Scope::StandbysOfPods, &pods[..2], "claim shop/x to c", 0),
        (Scope::StandbysOfPods, &[], "", 0),
    ] {
        let (plan, warnings) = plan_in(scope, survey(claims.clone(), &pods), selected).await;
        let plan = plan.unwrap();
        let moves = Vec::from_iter(plan.relocations.iter().map(|it| format!("{} to {}", it.group, it.node)));
        assert_eq!((moves.join(", ").as_str(), warnings.len()), (expected, warned), "{scope:?}: {warnings:?}");
        assert_eq!(pods.each_ref().map(|pod| plan.keeping(Pod::of(pod)).is_some()), [false, true, false]);
    }
}

#[tokio::test]
async fn a_template_with_a_node_name_is_refused() {
    let pods = [on_a("db-0", &["x"])];
    let mut survey = survey(vec![claim("x")], &pods);
    survey.owners.add([json!({"metadata": {"uid": "db"}, "spec": {"template": {"spec": {"nodeName": "a"}}}})].iter());
    let error = plan_in(Scope::All, survey, &pods).await.0.unwrap_err().to_string();
    assert!(error.starts_with("cannot move claim shop/x: StatefulSet db puts its Pods on node a"), "{error}");
}

#[tokio::test]
async fn a_node_needs_room_for_all_pods_and_for_the_data() {
    let shared = || vec![pod("one", &["x"]), pod("two", &["x"])];
    let large = "more-than-ten";
    for (claims, pods, expected) in [
        (vec![claim("x"), claim("y")], vec![], "b b"),
        (vec![claim("x"), claim("y")], vec![pod("one", &["x"]), pod("two", &["y"])], "b c"),
        (vec![claim("x"), claim("y")], [shared(), vec![pod("three", &["y"])]].concat(), "c b"),
        (vec![claim("first-6"), claim("second")], vec![], "b c"),
        (vec![Claim { excluded_nodes: vec!["b".to_owned()], ..claim("x") }], vec![], "c"),
        (vec![copied("x", "c")], vec![], "c"),
        (vec![copied("x", "b")], shared(), "c"),
        (vec![copied("x", "gone")], vec![], "b"),
        (vec![copied(large, "c")], vec![], "c"),
    ] {
        let nodes: Vec<String> = plan(claims.clone(), &pods).await.unwrap().into_iter().map(|it| it.node).collect();
        assert_eq!(nodes.join(" "), expected, "{claims:?}");
    }
    let error = plan(vec![claim(large)], &[]).await.unwrap_err().to_string();
    assert!(error.contains("no other node fits: a: it is cordoned; b: its disk has 10 B free"), "{error}");
}

#[tokio::test]
async fn a_stateful_set_loses_one_member_at_a_time() {
    let plan = plan(vec![claim("x"), claim("y")], &[pod("db-0", &["x"]), pod("db-1", &["y"])]).await.unwrap();
    let losses: Vec<String> = Relocation::losses(&plan).iter().map(ToString::to_string).collect();
    assert_eq!(losses, ["Pod db-0 restarts on b, where its claim moves"]);
    assert_eq!(plan[1].turns(&plan[..1]), [Turn { last: "db-0".to_owned(), next: "db-1".to_owned() }]);
}
