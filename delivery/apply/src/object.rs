//! Pure: the identity and order of a manifest's objects, and the form in which they are applied.

use std::fmt;

use anyhow::{Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use json::Value;
use serde::{Deserialize, Serialize};
use views::Object;
use views::batch::v1::Job;
use views::core::v1::Secret;

/// Marks the objects that add-ons applied, so that one watch per kind finds them.
pub const ADDON_LABEL: &str = "coxswain/manifest";

/// Identifies an object in any API version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    pub group: String,
    pub kind: String,
    pub name: String,
    /// Never empty. Meaningless for a cluster-scoped kind.
    pub namespace: String,
}

impl Key {
    /// Whether both name one object, given the scope of its kind.
    pub fn is_same(&self, other: &Self, is_namespaced: bool) -> bool {
        self.name == other.name
            && self.kind == other.kind
            && self.group == other.group
            && (!is_namespaced || self.namespace == other.namespace)
    }

    /// Whether deleting the object would destroy data or other objects. Those are never deleted.
    pub fn holds_data(&self) -> bool {
        matches!(
            (&*self.group, &*self.kind),
            ("", "Namespace" | "PersistentVolume" | "PersistentVolumeClaim")
                | ("apiextensions.k8s.io", "CustomResourceDefinition")
        )
    }

    /// Objects are applied in ascending rank: what others need comes first, and webhooks that may block them last.
    pub fn rank(&self) -> u8 {
        match (&*self.group, &*self.kind) {
            ("", "Namespace") | ("apiextensions.k8s.io", _) => 0,
            ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => 3,
            ("", "Pod" | "ReplicationController") | ("apps" | "batch", _) => 2,
            _ => 1,
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.namespace {
            "default" => write!(f, "{} {}", self.kind, self.name),
            namespace => write!(f, "{} {namespace}/{}", self.kind, self.name),
        }
    }
}

/// Whether the cluster deletes the object when it has finished, so that recreating it would run it for ever.
pub fn expires(key: &Key, body: &Value) -> bool {
    key.group == "batch" && key.kind == "Job" && Job::of(body).spec().ttl_seconds_after_finished().is_some()
}

/// Returns the key and API version of a manifest's object, and makes `body` fit for server-side apply.
///
/// # Errors
/// It has no name, an invalid `apiVersion`, or malformed labels, annotations or `stringData`.
pub fn identify(body: &mut Value, default_namespace: &str) -> Result<(Key, String)> {
    let object = Object::of(body);
    let [kind, api_version, name] = [object.kind(), object.api_version(), object.metadata().name()].map(str::to_owned);
    ensure!(!name.is_empty(), "a {kind} needs a string as its metadata.name (generateName cannot be applied)");
    let Some((group, version)) = api::meta::split_api_version(&api_version) else {
        bail!("{kind} {name} has the invalid apiVersion {api_version:?}");
    };
    let namespace = Some(object.metadata().namespace().to_owned()).filter(|namespace| !namespace.is_empty());
    let key = Key { group: group.into(), kind, name, namespace: namespace.unwrap_or_else(|| default_namespace.into()) };
    normalize(&key, body)?;
    Ok((key, version.into()))
}

fn normalize(key: &Key, body: &mut Value) -> Result<()> {
    let metadata = Object::of(body).metadata();
    for (field, value) in [("labels", metadata.labels().json()), ("annotations", metadata.annotations().json())] {
        ensure!(value.is_object() || value.is_null(), "metadata.{field} of {key} is not a map");
    }
    // The output of `kubectl get -o yaml` has these, and they would tie it to the original object.
    if let Some(metadata) = body["metadata"].as_object_mut() {
        for field in ["creationTimestamp", "generation", "managedFields", "resourceVersion", "uid"] {
            metadata.remove(field);
        }
    }
    // Server-side apply does not remove a key that was dropped from `stringData`.
    let is_secret = key.group.is_empty() && key.kind == "Secret";
    let (strings, data) = (Secret::of(body).string_data().json(), Secret::of(body).data().json());
    if is_secret && strings.is_object() && (data.is_object() || data.is_null()) {
        let strings = body.as_object_mut().and_then(|body| body.remove("stringData")).unwrap_or_default();
        for (name, value) in strings.as_object().into_iter().flat_map(|strings| strings.iter()) {
            ensure!(value.is_string() || value.is_null(), "stringData.{name} of {key} is not a string; quote it");
            body["data"][name.as_str()] = BASE64_STANDARD.encode(value.as_str().unwrap_or_default()).into();
        }
    }
    Ok(())
}
