//! The kinds that scenarios use, and accessors for the fields of their JSON.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A kind that is watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Kind {
    ConfigMap,
    ControllerRevision,
    CronJob,
    DaemonSet,
    Deployment,
    EndpointSlice,
    Endpoints,
    HorizontalPodAutoscaler,
    Job,
    Node,
    PersistentVolume,
    PersistentVolumeClaim,
    Pod,
    PodDisruptionBudget,
    ReplicaSet,
    ReplicationController,
    ResourceQuota,
    Service,
    StatefulSet,
}

/// Each kind with its API version and resource.
const RESOURCES: [(Kind, &str, &str); 19] = [
    (Kind::ConfigMap, "v1", "configmaps"),
    (Kind::ControllerRevision, "apps/v1", "controllerrevisions"),
    (Kind::CronJob, "batch/v1", "cronjobs"),
    (Kind::DaemonSet, "apps/v1", "daemonsets"),
    (Kind::Deployment, "apps/v1", "deployments"),
    (Kind::EndpointSlice, "discovery.k8s.io/v1", "endpointslices"),
    (Kind::Endpoints, "v1", "endpoints"),
    (Kind::HorizontalPodAutoscaler, "autoscaling/v2", "horizontalpodautoscalers"),
    (Kind::Job, "batch/v1", "jobs"),
    (Kind::Node, "v1", "nodes"),
    (Kind::PersistentVolume, "v1", "persistentvolumes"),
    (Kind::PersistentVolumeClaim, "v1", "persistentvolumeclaims"),
    (Kind::Pod, "v1", "pods"),
    (Kind::PodDisruptionBudget, "policy/v1", "poddisruptionbudgets"),
    (Kind::ReplicaSet, "apps/v1", "replicasets"),
    (Kind::ReplicationController, "v1", "replicationcontrollers"),
    (Kind::ResourceQuota, "v1", "resourcequotas"),
    (Kind::Service, "v1", "services"),
    (Kind::StatefulSet, "apps/v1", "statefulsets"),
];

impl Kind {
    /// Every kind.
    pub fn all() -> impl Iterator<Item = Self> {
        RESOURCES.iter().map(|(kind, ..)| *kind)
    }

    /// The `apiVersion` of its objects.
    pub fn api_version(self) -> &'static str {
        RESOURCES[self as usize].1
    }

    /// The path of its objects in a namespace, or in all of them.
    pub fn path(self, namespace: Option<&str>) -> String {
        let (_, version, resource) = RESOURCES[self as usize];
        let root = if version == "v1" { "api" } else { "apis" };
        match namespace.filter(|_| !matches!(self, Self::Node | Self::PersistentVolume)) {
            Some(namespace) => format!("/{root}/{version}/namespaces/{namespace}/{resource}"),
            None => format!("/{root}/{version}/{resource}"),
        }
    }

    /// Whether its objects have a Pod template and create Pods, directly or not.
    pub fn is_workload(self) -> bool {
        use Kind::{DaemonSet, Deployment, Job, ReplicaSet, ReplicationController, StatefulSet};
        matches!(self, DaemonSet | Deployment | Job | ReplicaSet | ReplicationController | StatefulSet)
    }
}

/// Reads an object's fields. What is absent is empty.
pub trait Object {
    /// The string at a JSON pointer.
    fn text(&self, pointer: &str) -> &str;
    /// The array at a JSON pointer.
    fn items(&self, pointer: &str) -> &[Value];
    /// The integer at a JSON pointer.
    fn number(&self, pointer: &str) -> i64;

    fn name(&self) -> &str {
        self.text("/metadata/name")
    }

    fn uid(&self) -> &str {
        self.text("/metadata/uid")
    }

    fn node(&self) -> &str {
        self.text("/spec/nodeName")
    }

    /// Both stores number all their changes in one sequence, so this orders objects of different kinds too.
    fn revision(&self) -> u64 {
        self.text("/metadata/resourceVersion").parse().unwrap_or(0)
    }

    fn is_deleting(&self) -> bool {
        !self.text("/metadata/deletionTimestamp").is_empty()
    }

    /// The UID of its controller.
    fn controller(&self) -> &str {
        let owner = self.items("/metadata/ownerReferences").iter().find(|owner| owner["controller"] == true);
        owner.map_or("", |owner| owner.text("/uid"))
    }

    fn condition(&self, kind: &str) -> Option<&Value> {
        self.items("/status/conditions").iter().find(|condition| condition["type"] == kind)
    }

    fn is_ready(&self) -> bool {
        self.condition("Ready").is_some_and(|ready| ready["status"] == "True")
    }

    /// Whether a Pod has ended.
    fn is_terminal(&self) -> bool {
        matches!(self.text("/status/phase"), "Succeeded" | "Failed")
    }

    /// Whether a Pod counts as a replica.
    fn is_active(&self) -> bool {
        !self.is_terminal() && !self.is_deleting()
    }

    /// The image tag of a Pod, a workload or a ControllerRevision. Each template of a scenario has its own.
    fn version(&self) -> &str {
        let specs = ["/spec", "/spec/template/spec", "/data/spec/template/spec"];
        let mut images = specs.iter().filter_map(|spec| self.items(&format!("{spec}/containers")).first());
        images.next().and_then(|container| container.text("/image").split_once(':')).map_or("", |(_, tag)| tag)
    }
}

impl Object for Value {
    fn text(&self, pointer: &str) -> &str {
        at(self, pointer).as_str().unwrap_or_default()
    }

    fn items(&self, pointer: &str) -> &[Value] {
        at(self, pointer).as_array().map_or(&[], Vec::as_slice)
    }

    fn number(&self, pointer: &str) -> i64 {
        at(self, pointer).as_i64().unwrap_or(0)
    }
}

/// As `Value::pointer` without indexes and escapes, which makes it several times faster.
fn at<'a>(value: &'a Value, pointer: &str) -> &'a Value {
    pointer.split('/').skip(1).fold(value, |value, key| &value[key])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_the_order_of_the_enum() {
        assert!(Kind::all().enumerate().all(|(index, kind)| kind as usize == index));
    }
}
