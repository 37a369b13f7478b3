//! Scenarios in which nodes fail, are tainted or go away.

use serde_json::{Value, json};

use super::Builder;
use super::manifests::{merged, pod, service, workload};
use crate::object::Kind::{self, Deployment, Node};
use crate::step::{Action, Health, PodEvent, Propagation, Start, Then};

const WEB: &str = "web";
/// The grace period of a node's Lease, and some time for the controllers.
const SILENCE: u64 = 55;
/// Upstream's Pod garbage collector runs every 20 s, and waits 40 s for a missing node to return.
const ORPHAN_COLLECTION: u64 = 85;

fn tolerations(seconds: Option<u32>) -> Value {
    let mut toleration = json!({"operator": "Exists", "effect": "NoExecute"});
    if let Some(seconds) = seconds {
        toleration["tolerationSeconds"] = json!(seconds);
    }
    json!([toleration])
}

/// All Pods run on one node when it fails, and another has room for some or all of them.
pub fn failure(it: &mut Builder) {
    let first = it.node('a', Some("east"), 4);
    let kind = it.one_of(&[Deployment, Deployment, Kind::StatefulSet, Kind::DaemonSet]);
    // A DaemonSet's Pod that tolerates a taint for a while would be replaced for ever.
    let seconds = it.one_of(&[None, Some(0), Some(3), Some(3)]).filter(|_| kind != Kind::DaemonSet);
    let replicas = (kind != Kind::DaemonSet).then(|| it.number(1..=3));
    let spec = json!({"replicas": replicas, "template": {"spec": {"tolerations": tolerations(seconds)}}});
    it.prepare(Action::Create(service(WEB, Value::Null)));
    it.create(workload(kind, WEB, spec));
    it.node('b', Some("west"), 4);
    it.timers = 5;
    let health = |health| Action::NodeHealth { name: first.clone(), health };
    match it.number(0..=7) {
        0 | 1 => it.step(health(Health::NotReady)),
        2 | 3 => {
            it.step(health(Health::Silent));
            it.then(Then::Settle(SILENCE + it.timers));
        }
        4 => it.step(health(Health::DiskPressure)),
        5 => it.set_spec(Node, &first, json!({"unschedulable": true})),
        _ => {
            let taints = ["NoSchedule", "NoExecute"].map(|effect| json!({"key": "repair", "effect": effect}));
            it.step(Action::Taints { name: first.clone(), taints: json!(taints) });
        }
    }
    match it.number(0..=4) {
        0 => it.on_all_pods(PodEvent::Evict),
        1 if kind != Kind::DaemonSet => it.change_template(kind, WEB, 0),
        _ => {}
    }
    match it.number(0..=3) {
        0 => {
            it.delete(Node, &first);
            it.then(Then::Settle(ORPHAN_COLLECTION));
        }
        1 => {
            let taint = json!({"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"});
            it.step(Action::Taints { name: first.clone(), taints: json!([taint]) });
            it.then(Then::Settle(25));
        }
        _ => {
            // The other node is cordoned, so that Pods which are created now have one place to go.
            it.set_spec(Node, "$NS-b", json!({"unschedulable": true}));
            it.step(health(Health::Ready));
            it.step(Action::Taints { name: first.clone(), taints: json!([]) });
        }
    }
}

/// The nodes of a zone fail one by one until evictions pause, and then some return.
pub fn outage(it: &mut Builder) {
    let count = it.number(4..=6) as usize;
    let mut nodes = it.nodes(&vec![(Some("east"), 2); count]);
    // Upstream may or may not taint the node whose failure starts the pause, so only the first two have Pods.
    for (number, node) in nodes.iter().enumerate().take(2) {
        let spec = json!({"nodeName": node, "tolerations": tolerations(Some(it.one_of(&[0, 1])))});
        it.prepare(Action::Create(merged(pod(&format!("on{number}"), WEB, 100, Value::Null), json!({"spec": spec}))));
    }
    it.timers = 3;
    it.then(Then::Settle(0));
    nodes.truncate(it.number(3..=5) as usize);
    for name in &nodes {
        it.step(Action::NodeHealth { name: name.clone(), health: Health::NotReady });
    }
    for name in nodes.iter().take(it.number(1..=3) as usize) {
        it.step(Action::NodeHealth { name: name.clone(), health: Health::Ready });
    }
}

/// Each new Pod is removed or fails again. Upstream loops as fast as it may, so only the invariants apply.
pub fn endless_loop(it: &mut Builder) {
    let node = it.node('a', None, 4);
    it.then(Then::Wait(1));
    let kind = it.one_of(&[Deployment, Deployment, Kind::StatefulSet, Kind::ReplicationController, Kind::DaemonSet]);
    let seconds = it.one_of(&[0, 3, 3]);
    let pod = json!({"nodeName": node, "tolerations": tolerations(Some(seconds))});
    let taints = json!([{"key": "repair", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"}]);
    let cause = it.one_of(&[
        Action::OnStart(Start::Reject),
        Action::NodeHealth { name: node.clone(), health: Health::NotReady },
        Action::Taints { name: node, taints },
    ]);
    it.prepare(cause);
    it.create(workload(kind, WEB, json!({"template": {"spec": pod}})));
    it.then(Then::Wait(10));
    it.prepare(Action::Delete { kind, name: WEB.to_owned(), propagation: Propagation::Background });
}
