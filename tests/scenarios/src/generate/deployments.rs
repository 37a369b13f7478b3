//! Scenarios of Deployments: rollouts, races, refused writes and autoscaling.

use serde_json::{Value, json};

use super::Builder;
use super::manifests::{budget, budget_limits, merged, object, service, workload};
use crate::object::Kind::{self, Deployment};
use crate::step::{Action, PodEvent, Rule, Stop, Then};

const WEB: &str = "web";

impl Builder {
    fn rolling_strategy(&mut self) -> Value {
        let limits =
            json!([[1, 0], [1, 0], [0, 1], [1, 1], ["25%", "25%"], ["50%", 0], [2, 0], ["100%", "34%"], [0, "10%"]]);
        let limits = self.element(&limits);
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": limits[0], "maxUnavailable": limits[1]}})
    }

    fn scale(&mut self) {
        let replicas = self.one_of(&[0, 1, 1, 2, 3, 4, 6, 7]);
        self.set_spec(Deployment, WEB, json!({"replicas": replicas}));
    }
}

/// Every kind of step, in the middle of a rollout that the kubelets hold back.
pub fn rollout(it: &mut Builder) {
    it.node('a', None, 8);
    let strategy = if it.chance(20) { json!({"type": "Recreate"}) } else { it.rolling_strategy() };
    let timers = json!([{}, {}, {}, {}, {"minReadySeconds": 2}, {"progressDeadlineSeconds": 3}]);
    let timers = it.element(&timers);
    it.timers = if timers == json!({}) { 0 } else { 4 };
    let history = it.one_of(&[None, None, Some(0), Some(1)]);
    let spec = json!({"replicas": it.number(2..=5), "strategy": strategy, "revisionHistoryLimit": history});
    let manifest = workload(Deployment, WEB, merged(spec, timers));
    if it.chance(25) {
        it.prepare(Action::Create(service(WEB, Value::Null)));
    }
    if it.chance(25) {
        let limit = it.element(&budget_limits());
        it.prepare(Action::Create(budget(WEB, limit)));
    }
    it.create(manifest.clone());
    it.hold_pods(25);
    it.change_template(Deployment, WEB, 10);
    for _ in 0..it.number(0..=3) {
        it.on_all_pods(PodEvent::Ready);
    }
    for _ in 0..it.number(5..=8) {
        match it.number(0..=22) {
            0..=4 => it.scale(),
            5..=7 => it.change_template(Deployment, WEB, 15),
            8 => it.step(Action::Undo(WEB.to_owned())),
            9 | 10 => {
                let is_paused = it.chance(70);
                it.set_spec(Deployment, WEB, json!({"paused": is_paused}));
            }
            11 => {
                let strategy = merged(it.rolling_strategy(), json!({"$retainKeys": ["type", "rollingUpdate"]}));
                it.set_spec(Deployment, WEB, json!({"strategy": strategy}));
            }
            12 => {
                let cause = format!("change {}", it.steps.len());
                it.patch(Deployment, WEB, json!({"metadata": {"annotations": {"kubernetes.io/change-cause": cause}}}));
            }
            13 => {
                it.delete_with_any_propagation(Deployment, WEB);
                it.create(manifest.clone());
            }
            14 => it.on_one_pod(PodEvent::Relabel),
            15 => it.set_spec(Deployment, WEB, json!({"strategy": {"type": "Recreate", "rollingUpdate": null}})),
            _ => it.pod_event(),
        }
    }
    it.set_spec(Deployment, WEB, json!({"paused": false}));
    it.release_pods();
}

/// The number of replicas changes at any stage of a rollout.
pub fn resize(it: &mut Builder) {
    it.node('a', None, 8);
    let replicas = it.number(4..=6);
    let surging = json!({"rollingUpdate": {"maxSurge": it.number(1..=3), "maxUnavailable": 0}});
    let strategy = if it.chance(50) { surging } else { it.rolling_strategy() };
    it.create(workload(Deployment, WEB, json!({"replicas": replicas, "strategy": strategy})));
    it.hold_pods(15);
    it.change_template(Deployment, WEB, 0);
    for _ in 0..it.one_of(&[0, 1, replicas - 2, replicas - 1, replicas - 1]) {
        it.on_one_pod(PodEvent::Ready);
    }
    if it.chance(20) {
        it.change_template(Deployment, WEB, 0);
    }
    let replicas = it.one_of(&[0, 0, 1, 1, 1, 2, 9]);
    it.set_spec(Deployment, WEB, json!({"replicas": replicas}));
    if it.chance(40) {
        it.scale();
    }
    it.release_pods();
}

/// Rollouts at full speed, with further changes a few milliseconds into them, and writes that are slow.
pub fn race(it: &mut Builder) {
    it.node('a', None, 8);
    let spec = json!({"replicas": it.number(2..=5), "strategy": it.rolling_strategy()});
    it.create(workload(Deployment, WEB, spec));
    if it.chance(60) {
        let write =
            it.one_of(&["UPDATE replicasets/status", "UPDATE replicasets/status", "DELETE pods", "CREATE pods"]);
        let delay = Some(it.number(30..=200).into());
        it.prepare(Action::Webhook(vec![Rule { write: write.to_owned(), delay }]));
    }
    for _ in 0..2 {
        it.change_template(Deployment, WEB, 0);
        for _ in 0..it.number(0..=2) {
            let delay = it.number(0..=150);
            it.then(Then::Race(delay.into()));
            match it.number(0..=3) {
                0 => it.change_template(Deployment, WEB, 0),
                1 => it.step(Action::Undo(WEB.to_owned())),
                2 => {
                    it.set_spec(Deployment, WEB, json!({"paused": true}));
                    it.then(Then::Race(delay.into()));
                    it.set_spec(Deployment, WEB, json!({"paused": false}));
                }
                _ => {
                    // A controller may skip a template that follows before it has finished scaling.
                    it.scale();
                    break;
                }
            }
        }
    }
}

/// A quota or the webhook refuses a controller's writes, for so long that its backoff is at its limit.
pub fn refusal(it: &mut Builder) {
    it.nodes(&[(None, 8), (None, 8)]);
    let kind = it.one_of(&[Deployment, Deployment, Deployment, Kind::StatefulSet, Kind::DaemonSet, Kind::Job]);
    let replicas = it.number(2..=4);
    let spec = match kind {
        Kind::DaemonSet => Value::Null,
        Kind::Job => json!({"parallelism": replicas}),
        Deployment => json!({"replicas": replicas, "strategy": it.rolling_strategy()}),
        _ => json!({"replicas": replicas}),
    };
    let is_rollout = kind == Deployment && it.chance(50);
    if is_rollout {
        it.create(workload(kind, WEB, spec.clone()));
    }
    let slices = "count/endpointslices.discovery.k8s.io";
    let limits =
        json!([{"pods": "1"}, {"requests.cpu": "150m"}, {slices: "0"}, {slices: "0"}, {"count/replicasets.apps": "0"}]);
    let hard = it.chance(60).then(|| it.element(&limits));
    match &hard {
        Some(hard) => it.create(object(Kind::ResourceQuota, "quota", json!({"hard": hard}))),
        None => {
            let writes =
                ["CREATE pods", "CREATE pods", "CREATE replicasets", "CREATE endpointslices", "CREATE pods/binding"];
            let write = it.one_of(&writes).to_owned();
            it.prepare(Action::Webhook(vec![Rule { write, delay: None }]));
        }
    }
    it.create(service(WEB, Value::Null));
    if is_rollout {
        it.change_template(kind, WEB, 0);
    } else {
        it.create(workload(kind, WEB, spec));
    }
    it.step(Action::Pester);
    match hard.as_ref().and_then(|hard| hard.as_object()?.keys().next()) {
        Some(_) if it.chance(30) => it.delete(Kind::ResourceQuota, "quota"),
        Some(resource) => it.set_spec(Kind::ResourceQuota, "quota", json!({"hard": {resource: "20"}})),
        None => {
            it.step(Action::Webhook(Vec::new()));
            // The scheduler's longest backoff.
            it.then(Then::Settle(11));
        }
    }
}

/// An autoscaler follows a load that changes.
pub fn autoscaler(it: &mut Builder) {
    /// Two periods of the autoscaler, in which it can scale twice. It may go on scaling after them.
    const WAIT: u64 = 47;
    it.node('a', None, 8);
    let kind = it.one_of(&[Deployment, Deployment, Kind::StatefulSet]);
    let replicas = it.number(1..=4);
    it.create(workload(kind, WEB, json!({"replicas": replicas})));
    let utilization = json!({"type": "Utilization", "averageUtilization": it.one_of(&[50, 80, 100])});
    let metrics = json!([
        {"type": "Resource", "resource": {"name": "cpu", "target": utilization}},
        {"type": "Resource", "resource": {"name": "memory", "target": {"type": "AverageValue", "averageValue": "120Mi"}}},
        {"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "app", "target": utilization}},
        {"type": "External", "external": {"metric": {"name": "load"}, "target": {"type": "AverageValue", "averageValue": "90"}}},
    ]);
    let metrics: Vec<Value> = (0..it.number(1..=2)).map(|_| it.element(&metrics)).collect();
    let slow = json!({"policies": [{"type": "Pods", "value": 2, "periodSeconds": 1800}]});
    let behaviors = json!([{"scaleDown": {"stabilizationWindowSeconds": 0}}, {"scaleDown": {"selectPolicy": "Disabled"}},
        {"scaleDown": {"stabilizationWindowSeconds": 0}, "scaleUp": slow}, {"scaleDown": {"stabilizationWindowSeconds": 3600}},
        {"scaleDown": {"stabilizationWindowSeconds": 0, "tolerance": "0.4"}}]);
    let spec = json!({"scaleTargetRef": {"apiVersion": "apps/v1", "kind": kind, "name": WEB}, "metrics": metrics,
        "minReplicas": it.number(1..=2), "maxReplicas": it.number(3..=7), "behavior": it.element(&behaviors)});
    let load = it.number(50..=500);
    it.prepare(Action::Load(load.into()));
    it.timers = WAIT;
    it.create(object(Kind::HorizontalPodAutoscaler, WEB, spec));
    if it.chance(30) {
        it.prepare(Action::OnStop(Stop::Slow));
    }
    match it.number(0..=5) {
        0 => it.set_spec(kind, WEB, json!({"replicas": 0})),
        1 => it.set_spec(Kind::HorizontalPodAutoscaler, WEB, json!({"maxReplicas": 2})),
        2 => it.delete(kind, WEB),
        _ => {
            let load = it.number(0..=700);
            it.step(Action::Load(load.into()));
        }
    }
}
