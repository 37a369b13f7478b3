//! Scenarios of the scheduler. Nodes differ in size, which makes ties rare, and Pods in priority, which orders them.

use serde_json::{Value, json};

use super::Builder;
use super::manifests::{PRIORITIES, budget, merged, pod, selector, workload};
use crate::kubelet::{HOST_LABEL, ZONE_LABEL};
use crate::object::Kind::{Deployment, Node, Pod};
use crate::step::{Action, PodEvent, Stop, Then};

const APPS: [&str; 2] = ["red", "blue"];
const NODES: [(Option<&str>, u32); 4] = [(Some("east"), 2), (Some("east"), 3), (Some("west"), 5), (Some("north"), 4)];

impl Builder {
    fn spread_constraint(&mut self, app: &str) -> Value {
        let mut constraint = json!({"maxSkew": self.one_of(&[1, 1, 2]), "labelSelector": selector(app),
            "topologyKey": self.one_of(&[ZONE_LABEL, ZONE_LABEL, HOST_LABEL]),
            "whenUnsatisfiable": self.one_of(&["DoNotSchedule", "ScheduleAnyway"])});
        if self.chance(20) {
            constraint["nodeTaintsPolicy"] = json!("Honor");
        }
        if constraint["whenUnsatisfiable"] == "DoNotSchedule" && self.chance(15) {
            constraint["minDomains"] = json!(4);
        }
        constraint
    }

    /// Something for a Pod's spec that restricts or ranks the nodes.
    fn demand(&mut self, app: &str, nodes: &[String]) -> Value {
        let term = json!({"labelSelector": selector(self.one_of(&APPS)), "topologyKey": self.one_of(&[ZONE_LABEL, HOST_LABEL])});
        let affinity = self.one_of(&["podAffinity", "podAntiAffinity"]);
        let expressions = json!([{"key": ZONE_LABEL, "operator": self.one_of(&["In", "NotIn"]), "values": ["east"]},
            {"key": HOST_LABEL, "operator": self.one_of(&["In", "NotIn"]), "values": [self.one_of(nodes)]}]);
        let nodes = json!({"matchExpressions": [self.element(&expressions)]});
        let (required, preferred) =
            ("requiredDuringSchedulingIgnoredDuringExecution", "preferredDuringSchedulingIgnoredDuringExecution");
        let weight = self.number(1..=100);
        match self.number(0..=9) {
            0 => json!({"affinity": {"nodeAffinity": {required: {"nodeSelectorTerms": [nodes]}}}}),
            1 => json!({"affinity": {"nodeAffinity": {preferred: [{"weight": weight, "preference": nodes}]}}}),
            2 | 3 => json!({"affinity": {affinity: {required: [term]}}}),
            4 | 5 => json!({"affinity": {affinity: {preferred: [{"weight": weight, "podAffinityTerm": term}]}}}),
            6 | 7 => json!({"topologySpreadConstraints": [self.spread_constraint(app)]}),
            8 => {
                let init = json!({"name": "init", "image": "init:v1", "resources": {"requests": {"cpu": "1200m"}},
                    "restartPolicy": self.one_of(&[None, Some("Always")])});
                json!({"initContainers": [init]})
            }
            _ => json!({"tolerations": [{"key": "special", "operator": "Exists"}]}),
        }
    }
}

/// A Pod that does not preempt, and comes before those with a higher number.
fn waiting_pod(number: u32, app: &str, millicores: u32, spec: Value) -> Value {
    let class = json!({"priorityClassName": format!("waits{}", PRIORITIES - number)});
    pod(&format!("pod{number}"), app, millicores, merged(spec, class))
}

/// Pods with every kind of demand, on nodes that fill, are tainted and become free.
pub fn placement(it: &mut Builder) {
    let unzoned = it.chance(30).then_some((None, 6));
    let nodes = it.nodes(&NODES.into_iter().chain(unzoned).collect::<Vec<_>>());
    for number in 0..it.number(10..=14) {
        let name = it.one_of(&nodes);
        match it.number(0..=17) {
            0 => {
                let taints = json!([{"key": "special", "effect": it.one_of(&["NoSchedule", "PreferNoSchedule"])}]);
                it.step(Action::Taints { name, taints });
            }
            1 => {
                let is_cordoned = it.chance(70);
                it.set_spec(Node, &name, json!({"unschedulable": is_cordoned}));
            }
            2 => it.on_one_pod(PodEvent::Delete),
            4 if it.chance(50) => drop(it.node('f', Some("south"), 7)),
            4 => it.patch(Node, &name, json!({"metadata": {"labels": {ZONE_LABEL: "west"}}})),
            5 => it.on_one_pod(PodEvent::Exit(0)),
            6 => {
                let gated = json!({"schedulingGates": [{"name": "example.com/gate"}]});
                it.create(waiting_pod(number, APPS[0], 300, gated));
                it.set_spec(Pod, &format!("pod{number}"), json!({"schedulingGates": null}));
            }
            3 => {
                let (target, app) = (format!("pod{}", it.number(0..=number)), it.one_of(&APPS));
                it.patch(Pod, &target, json!({"metadata": {"labels": {"app": app}}}));
            }
            _ => {
                let (app, millicores) = (it.one_of(&APPS), it.one_of(&[300, 700, 1100, 1900]));
                let spec = (0..it.number(0..=2)).fold(json!({}), |spec, _| merged(spec, it.demand(app, &nodes)));
                let mut pod = waiting_pod(number, app, millicores, spec);
                if it.chance(15) {
                    pod["spec"]["containers"][0]["ports"][0]["hostPort"] = json!(80);
                }
                it.create(pod);
            }
        }
    }
}

/// Pods with one spread constraint, from an uneven start and with some nodes full.
pub fn spread(it: &mut Builder) {
    let nodes = it.nodes(&[(Some("east"), 2), (Some("east"), 5), (Some("west"), 3), (Some("west"), 4)]);
    let (start, mut used) = (it.number(2..=4), [0; 4]);
    for number in 0..start {
        let index = it.one_of(&[0, 0, 0, 0, 2, 3]);
        used[index] += 200;
        it.prepare(Action::Create(waiting_pod(number, APPS[0], 200, json!({"nodeName": nodes[index]}))));
    }
    for (index, millicores) in [(0, 2000), (2, 3000)] {
        if it.chance(70) {
            let spec = json!({"nodeName": nodes[index]});
            it.prepare(Action::Create(pod(&format!("filler{index}"), APPS[1], millicores - used[index], spec)));
        }
    }
    it.then(Then::Settle(0));
    let soft = json!({"maxSkew": 1, "labelSelector": selector(APPS[0]), "topologyKey": ZONE_LABEL,
        "whenUnsatisfiable": "ScheduleAnyway"});
    let constraint = if it.chance(40) { soft } else { it.spread_constraint(APPS[0]) };
    let spec = json!({"topologySpreadConstraints": [constraint]});
    for number in start..start + 4 {
        it.create(waiting_pod(number, APPS[0], 200, spec.clone()));
    }
}

/// A Deployment that must spread over zones grows and rolls.
pub fn zones(it: &mut Builder) {
    it.nodes(&[(Some("east"), 1), (Some("east"), 1), (Some("west"), 1), (Some("north"), 1)]);
    let constraint = json!({"maxSkew": 1, "labelSelector": selector("web"), "topologyKey": ZONE_LABEL,
        "whenUnsatisfiable": "DoNotSchedule", "matchLabelKeys": ["pod-template-hash"]});
    let term = json!({"labelSelector": selector("web"), "topologyKey": ZONE_LABEL});
    let apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    let spec =
        if it.chance(70) { json!({"topologySpreadConstraints": [constraint]}) } else { json!({"affinity": apart}) };
    let mut replicas = it.number(1..=4);
    let strategy = json!({"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}});
    it.create(workload(
        Deployment,
        "web",
        json!({"replicas": replicas, "strategy": strategy, "template": {"spec": spec}}),
    ));
    for _ in 0..3 {
        if it.chance(60) {
            replicas += it.number(1..=3);
            it.set_spec(Deployment, "web", json!({"replicas": replicas}));
        } else if spec["affinity"].is_null() {
            it.change_template(Deployment, "web", 0);
        } else {
            it.on_all_pods(PodEvent::Delete);
        }
    }
}

/// Urgent Pods compete for full nodes, whose Pods may be slow to go and have a budget.
pub fn preemption(it: &mut Builder) {
    let count = it.number(1..=3) as usize;
    let nodes = it.nodes(&[(Some("east"), 2), (Some("west"), 3), (Some("west"), 2)][..count]);
    let mut priorities: Vec<u32> = (1..=PRIORITIES).collect();
    it.random.shuffle(&mut priorities[..7]);
    it.random.shuffle(&mut priorities[7..]);
    if it.chance(40) {
        priorities[8] = priorities[7];
    }
    let (low, high) = priorities.split_at(7);
    let sizes = [(0, 1000), (0, 1000), (1, 1000), (1, 1000), (1, 1000), (2, 1500), (2, 500)];
    for ((index, millicores), priority) in sizes.into_iter().filter(|(index, _)| *index < count).zip(low) {
        let spec = json!({"nodeName": nodes[index], "priorityClassName": format!("preempts{priority}")});
        let app = it.one_of(&APPS);
        it.prepare(Action::Create(pod(&format!("low{priority}"), app, millicores, spec)));
    }
    it.then(Then::Settle(0));
    if it.chance(30) {
        let least = it.number(1..=3);
        it.create(budget(APPS[0], json!({"minAvailable": least})));
    }
    let is_slow = it.chance(75);
    if is_slow {
        it.prepare(Action::OnStop(Stop::Slow));
    }
    for (number, priority) in high.iter().take(it.number(3..=6) as usize).enumerate() {
        match if number < 2 { 0 } else { it.number(0..=5) } {
            0..=2 => {
                // If victims go at once, upstream's backoff decides whether a Pod that only waits gets their place.
                let class = format!("{}{priority}", if !is_slow || it.chance(87) { "preempts" } else { "waits" });
                let demand = if it.chance(25) { it.demand(APPS[1], &nodes) } else { json!({}) };
                let (spec, millicores) = (json!({"priorityClassName": class}), it.one_of(&[1000, 1500, 2000, 2000]));
                it.create(pod(&format!("high{number}"), APPS[1], millicores, merged(spec, demand)));
            }
            3 => it.on_one_pod(PodEvent::Stopped),
            4 => it.delete(Pod, "high0"),
            _ => {
                let name = it.one_of(&nodes);
                it.set_spec(Node, &name, json!({"unschedulable": true}));
            }
        }
    }
    // One by one, since the order in which places become free decides who gets them.
    for _ in 0..3 {
        it.on_one_pod(PodEvent::Stopped);
    }
}
