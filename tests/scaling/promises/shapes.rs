//! The apps that run side by side in each round.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::scaling::App;

/// The requests in flight that an autoscaler allows each replica.
const CONCURRENCY: &str = "10";
/// A rollout or a move fails after this long.
const PROGRESS_DEADLINE_SECONDS: u32 = 45;

/// From where, and through what, a client reaches an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    IngressFromOutside,
    NodePortFromOutside,
    ServiceFromPod,
    ServiceFromNode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Its autoscaler scales it to 0.
    Sleeps,
    /// Its autoscaler keeps at least one replica.
    Scales,
    /// It writes to a claim.
    Claim,
    /// Its claim has a standby copy with automatic failover.
    Standby,
    /// Its budget has `maxUnavailable: 0`.
    Budget,
    Stateful,
    SlowStart,
    /// Each of its Pods serves a download.
    Downloads,
    /// A second Deployment, which sleeps, serves its Service too.
    SleepingPartner,
    /// In a drain without room, no other node takes its Pods.
    Confined,
}

/// One kind of app.
#[derive(Debug)]
pub struct Shape {
    pub name: &'static str,
    pub replicas: u32,
    features: &'static [Feature],
    pub paths: &'static [Path],
}

pub const SHAPES: [Shape; 15] = {
    use Feature::*;
    use Path::*;
    const fn shape(name: &'static str, replicas: u32, features: &'static [Feature], paths: &'static [Path]) -> Shape {
        Shape { name, replicas, features, paths }
    }
    [
        shape("single", 1, &[Confined], &[IngressFromOutside, NodePortFromOutside]),
        shape("several", 3, &[], &[IngressFromOutside, ServiceFromPod]),
        shape("slow", 1, &[SlowStart], &[ServiceFromNode]),
        shape("download", 2, &[Downloads], &[IngressFromOutside]),
        shape("budget", 2, &[Budget], &[ServiceFromPod]),
        shape("claim", 1, &[Claim], &[IngressFromOutside]),
        shape("standby", 1, &[Claim, Standby], &[IngressFromOutside]),
        shape("stateful", 2, &[Stateful], &[ServiceFromNode]),
        shape("shared", 1, &[SleepingPartner], &[IngressFromOutside]),
        shape("scaled", 1, &[Scales], &[IngressFromOutside]),
        shape("asleep", 1, &[Sleeps, SlowStart], &[IngressFromOutside]),
        shape("asleep-quiet", 1, &[Sleeps, SlowStart, Confined], &[IngressFromOutside]),
        shape("asleep-tcp", 1, &[Sleeps, SlowStart], &[ServiceFromPod, NodePortFromOutside]),
        shape("asleep-claim", 1, &[Sleeps, Claim], &[IngressFromOutside]),
        shape("asleep-stateful", 1, &[Sleeps, Stateful], &[IngressFromOutside]),
    ]
};

/// The label of the nodes that take the Pods of confined apps.
pub const CONFINED_LABEL: &str = "confined";
/// The label of the nodes that take the Pods of the other apps.
pub const OPEN_LABEL: &str = "open";
/// The Deployment that sleeps behind the Service of another.
pub const PARTNER: &str = "shared-partner";

impl Shape {
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub fn kind(&self) -> &'static str {
        if self.has(Feature::Stateful) { "StatefulSet" } else { "Deployment" }
    }

    /// `TYPE/NAME`, for commands.
    pub fn reference(&self) -> String {
        format!("{}/{}", self.kind().to_lowercase(), self.name)
    }

    /// Whether a Pod must end before its successor starts.
    pub fn stops_first(&self) -> bool {
        self.has(Feature::Claim) || self.has(Feature::Stateful)
    }

    /// All objects but the autoscaler. A sleeping app prefers to wake on `node`, so that events reach it.
    pub fn manifest(&self, node: &str) -> String {
        let (mut app, mut others) = (self.app(self.name), Vec::new());
        if self.has(Feature::Sleeps) {
            let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
            let preferred = json!([{"weight": 100, "preference": term}]);
            let affinity = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}});
            app = app.pod("affinity", affinity);
        }
        if self.has(Feature::Claim) {
            // A sleeping app has no Pod to replace, so its user may well leave the default.
            let strategy = if self.has(Feature::Sleeps) { "RollingUpdate" } else { "Recreate" };
            app = app.writing_to(self.name).spec("strategy", json!({"type": strategy}));
            let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
            let mut claim = self.object("v1", "PersistentVolumeClaim", spec);
            if self.has(Feature::Standby) {
                claim["metadata"]["annotations"] = json!({"coxswain/standby": "automatic"});
            }
            others.push(claim);
        }
        if self.has(Feature::Budget) {
            let spec = json!({"maxUnavailable": 0, "selector": {"matchLabels": {"app": self.name}}});
            others.push(self.object("policy/v1", "PodDisruptionBudget", spec));
        }
        if self.has(Feature::SleepingPartner) {
            app = app.part_of(self.name);
            others.push(self.app(PARTNER).part_of(self.name).workload().clone());
        }
        others.iter().map(Value::to_string).chain([app.manifest()]).collect::<Vec<_>>().join("\n---\n")
    }

    fn app(&self, name: &str) -> App {
        let label = if self.has(Feature::Confined) { CONFINED_LABEL } else { OPEN_LABEL };
        let probe = json!({"httpGet": {"port": 8080}, "periodSeconds": 2, "timeoutSeconds": 30});
        let app = App::new(name)
            .replicas(self.replicas)
            .with_node_port()
            .pod("nodeSelector", json!({label: "true"}))
            .container("readinessProbe", probe)
            // On a busy machine, the proxies may need more than the kubelet's second to follow a deletion.
            .container("lifecycle", json!({"preStop": {"sleep": {"seconds": 2}}}))
            .container("imagePullPolicy", json!("Never"))
            .start_time(Duration::from_secs(if self.has(Feature::SlowStart) { 4 } else { 0 }));
        match self.has(Feature::Stateful) {
            true => app.stateful(),
            false => app.spec("progressDeadlineSeconds", json!(PROGRESS_DEADLINE_SECONDS)),
        }
    }

    /// The name of the workload that has an autoscaler, which has the same name.
    pub fn autoscaled(&self) -> Option<&'static str> {
        let own = (self.has(Feature::Sleeps) || self.has(Feature::Scales)).then_some(self.name);
        own.or(self.has(Feature::SleepingPartner).then_some(PARTNER))
    }

    /// It scales down as soon as there is less traffic.
    pub fn autoscaler(&self) -> Option<Value> {
        let name = self.autoscaled()?;
        let object = json!({"describedObject": {"apiVersion": "v1", "kind": "Service", "name": self.name},
            "metric": {"name": "cox_requests_in_flight"},
            "target": {"type": "AverageValue", "averageValue": CONCURRENCY}});
        let spec = json!({"scaleTargetRef": {"apiVersion": "apps/v1", "kind": self.kind(), "name": name},
            "minReplicas": u8::from(self.has(Feature::Scales)),
            "maxReplicas": if self.stops_first() { 1 } else { 8 },
            "metrics": [{"type": "Object", "object": object}],
            "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}});
        Some(json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": name},
            "spec": spec}))
    }

    fn object(&self, api_version: &str, kind: &str, spec: Value) -> Value {
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": self.name}, "spec": spec})
    }
}

/// The shape with this name.
pub fn named(name: &str) -> &'static Shape {
    SHAPES.iter().find(|shape| shape.name == name).unwrap()
}
