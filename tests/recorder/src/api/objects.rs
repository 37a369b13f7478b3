//! The objects of a recording as JSON, and what the checker sees of them.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use history::api::{Key, Kind, Object, Stored};
use serde_json::{Value, json};

pub const KINDS: [Kind; 4] = [Kind::ConfigMap, Kind::Deployment, Kind::Pod, Kind::Widget];
pub const FINALIZER: &str = "example.com/hold";

/// The CRD of [`Kind::Widget`].
pub fn definition() -> Value {
    let open = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
            "versions": [{
                "name": "v1", "served": true, "storage": true, "subresources": {"status": {}, "scale": scale},
                "schema": {"openAPIV3Schema": {"type": "object", "properties": {"status": open, "spec": {
                    "type": "object", "default": {}, "properties": {"replicas": {"type": "integer", "default": 1}},
                }}}},
            }],
        },
    })
}

pub fn api_version(kind: Kind) -> &'static str {
    match kind {
        Kind::ConfigMap | Kind::Pod => "v1",
        Kind::Deployment => "apps/v1",
        Kind::Widget => "example.com/v1",
    }
}

/// The path of a kind's collection.
pub fn collection(namespace: &str, kind: Kind) -> String {
    let root = if api_version(kind) == "v1" { "api" } else { "apis" };
    format!("/{root}/{}/namespaces/{namespace}/{}s", api_version(kind), format!("{kind:?}").to_lowercase())
}

/// The query that selects the objects with `value`, with a trailing `&`.
pub fn selector(value: Option<u8>) -> String {
    value.map(|value| format!("labelSelector=value%3D{value}&")).unwrap_or_default()
}

pub fn name(key: Key) -> String {
    format!("o{}", key.name)
}

/// A new object. No scheduler takes its Pod.
pub fn manifest(key: Key, value: u8) -> Value {
    let mut object = json!({
        "apiVersion": api_version(key.kind), "kind": format!("{:?}", key.kind),
        "metadata": {"name": name(key), "labels": {"value": value.to_string()}},
    });
    let pod = json!({
        "containers": [{"name": "main", "image": "none:1"}], "schedulerName": "none",
        "automountServiceAccountToken": false,
    });
    match key.kind {
        Kind::Pod => object["spec"] = pod,
        Kind::Deployment => {
            let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod});
            object["spec"] = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
        }
        Kind::ConfigMap | Kind::Widget => {}
    }
    object
}

/// The `resourceVersion` of an object or list.
pub fn revision(object: &Value) -> i64 {
    let text = object["metadata"]["resourceVersion"].as_str();
    text.and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("no resourceVersion in {object}"))
}

/// The number in an object's name.
pub fn number(object: &Value) -> u8 {
    let name = object["metadata"]["name"].as_str().and_then(|name| name.strip_prefix('o')?.parse().ok());
    name.unwrap_or_else(|| panic!("an unexpected object: {object}"))
}

pub fn stored(json: &Value) -> Stored {
    let metadata = &json["metadata"];
    let number = |value: &Value| value.as_u64().and_then(|number| u8::try_from(number).ok());
    let mut uid = DefaultHasher::new();
    metadata["uid"].as_str().hash(&mut uid);
    let object = Object {
        uid: uid.finish(),
        value: metadata["labels"]["value"].as_str().and_then(|text| text.parse().ok()).unwrap_or(u8::MAX),
        replicas: number(&json["spec"]["replicas"]).unwrap_or(1),
        status: number(&json["status"]["observedGeneration"]).unwrap_or(0),
        has_finalizer: metadata["finalizers"][0] == FINALIZER,
        is_bound: json["spec"]["nodeName"].is_string(),
        grace: metadata["deletionTimestamp"].as_str().and(number(&metadata["deletionGracePeriodSeconds"])),
    };
    Stored { revision: revision(json), object }
}
