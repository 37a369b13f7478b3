//! The objects that scenarios start from. Names have no hyphen, which tells them from generated ones.

use serde_json::{Value, json};

use crate::kubelet::SCENARIO_LABEL;
use crate::object::Kind;
use crate::step::NAMESPACE;

/// The number of priority classes of each sort.
pub const PRIORITIES: u32 = 16;

/// `preempts1` and up, and `waits1` and up, which never preempt. The number is the priority.
pub fn priority_classes() -> impl Iterator<Item = Value> {
    let sorts = [("preempts", "PreemptLowerPriority"), ("waits", "Never")];
    sorts.into_iter().flat_map(|(prefix, policy)| {
        let class = move |value| json!({"metadata": {"name": format!("{prefix}{value}")}, "value": value, "preemptionPolicy": policy});
        (1..=PRIORITIES).map(class)
    })
}

/// An object with this spec.
pub fn object(kind: Kind, name: &str, spec: Value) -> Value {
    let mut object = json!({"apiVersion": kind.api_version(), "kind": kind, "metadata": {"name": name}});
    if !spec.is_null() {
        object["spec"] = spec;
    }
    object
}

/// Merges `more` into `base`, as a JSON merge patch does, but skips nulls.
pub fn merged(mut base: Value, more: Value) -> Value {
    match more {
        Value::Object(fields) => {
            for (name, field) in fields.into_iter().filter(|(_, field)| !field.is_null()) {
                base[&name] = merged(base[&name].take(), field);
            }
            if base.is_null() { json!({}) } else { base }
        }
        Value::Null => base,
        other => other,
    }
}

/// A Pod template with the label `app`, for the scenario's nodes.
pub fn template(app: &str, millicores: u32) -> Value {
    let requests = json!({"cpu": format!("{millicores}m"), "memory": "100Mi"});
    let container = json!({"name": "app", "image": "app:v1", "resources": {"requests": requests},
        "ports": [{"name": "http", "containerPort": 8080}]});
    let spec = json!({"containers": [container], "nodeSelector": {SCENARIO_LABEL: NAMESPACE},
        "automountServiceAccountToken": false});
    json!({"metadata": {"labels": {"app": app, "tier": "all"}}, "spec": spec})
}

/// A Pod without an owner. `spec` adds to its spec.
pub fn pod(name: &str, app: &str, millicores: u32, spec: Value) -> Value {
    merged(merged(object(Kind::Pod, name, Value::Null), template(app, millicores)), json!({"spec": spec}))
}

/// A workload whose Pods have its name as their label `app`. `spec` adds to its spec.
pub fn workload(kind: Kind, name: &str, spec: Value) -> Value {
    let template = template(name, 100);
    let base = match kind {
        Kind::Job => json!({"template": merged(template, json!({"spec": {"restartPolicy": "Never"}}))}),
        Kind::ReplicationController => json!({"template": template, "selector": {"app": name}}),
        Kind::StatefulSet => json!({"template": template, "selector": selector(name), "serviceName": name}),
        _ => json!({"template": template, "selector": selector(name)}),
    };
    object(kind, name, merged(base, spec))
}

pub fn selector(app: &str) -> Value {
    json!({"matchLabels": {"app": app}})
}

/// A Service for the Pods with this label `app`. `spec` adds to its spec.
pub fn service(app: &str, spec: Value) -> Value {
    let base = json!({"selector": {"app": app}, "ports": [{"name": "http", "port": 80, "targetPort": "http"}]});
    object(Kind::Service, app, merged(base, spec))
}

/// A PodDisruptionBudget with `limit`, for the Pods with this label `app`.
pub fn budget(app: &str, limit: Value) -> Value {
    object(Kind::PodDisruptionBudget, app, merged(json!({"selector": selector(app)}), limit))
}

/// The limits that a PodDisruptionBudget may have.
pub fn budget_limits() -> Value {
    json!([{"minAvailable": 1}, {"minAvailable": 3}, {"minAvailable": "50%"}, {"minAvailable": "100%"},
        {"maxUnavailable": 0}, {"maxUnavailable": 1}, {"maxUnavailable": "34%"}])
}
