//! Which ReplicaSet is a Deployment's newest, the revisions of all, and the annotations that record them.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use kube::ResourceExt;
use kube::api::ObjectMeta;
use serde_json::Value;
use util::sort::Sort;

use super::rollout;

pub const REVISION: &str = "deployment.kubernetes.io/revision";
pub const HISTORY: &str = "deployment.kubernetes.io/revision-history";
pub const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";
pub const MAX: &str = "deployment.kubernetes.io/max-replicas";
pub const TEMPLATE_HASH: &str = "pod-template-hash";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
pub const DEPRECATED_ROLLBACK: &str = "deprecated.deployment.rollback.to";
/// Marks a ReplicaSet that replaces a single writer, until its Pod has been available. No fallback leads to it.
pub const UNPROVEN: &str = "coxswain/unproven";
/// Annotations that are not copied between a Deployment and its ReplicaSets.
pub const NOT_COPIED: [&str; 8] =
    [LAST_APPLIED, REVISION, HISTORY, DESIRED, MAX, DEPRECATED_ROLLBACK, UNPROVEN, canary::ANNOTATION];
/// Longest text of the revision history.
const HISTORY_CHARS: usize = 2000;
/// Digits and consonants: a hash spells no words (apimachinery `rand.SafeEncodeString`).
const SAFE: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// A template without the label that tells ReplicaSets apart.
pub fn without_hash(template: &PodTemplateSpec) -> PodTemplateSpec {
    PodTemplateSpec { metadata: metadata_without_hash(template), spec: template.spec.clone() }
}

fn metadata_without_hash(template: &PodTemplateSpec) -> Option<ObjectMeta> {
    let mut metadata = template.metadata.clone();
    if let Some(labels) = metadata.as_mut().and_then(|meta| meta.labels.as_mut()) {
        labels.remove(TEMPLATE_HASH);
    }
    metadata
}

fn templates<'a>(deployment: &'a Deployment, set: &'a ReplicaSet) -> Option<[&'a PodTemplateSpec; 2]> {
    Some([&deployment.spec.template, set.spec.template.as_ref()?])
}

/// Whether the ReplicaSet's template means the same as the Deployment's.
pub fn same_template(deployment: &Deployment, set: &ReplicaSet) -> bool {
    let values = templates(deployment, set).map(|templates| templates.map(without_hash).map(serde_json::to_value));
    matches!(values, Some([Ok(wanted), Ok(has)]) if is_equivalent(&wanted, &has, ["", ""]))
}

/// Compares quantities by their value, and takes empty labels for none. `path` has the last two field names.
fn is_equivalent(a: &Value, b: &Value, path: [&str; 2]) -> bool {
    match (a, b) {
        (Value::Object(x), Value::Object(y)) => {
            let mut keys = x.keys().chain(y.keys().filter(|key| !x.contains_key(*key)));
            keys.all(|key| is_equivalent(&a[key], &b[key], [path[1], key]))
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equivalent(a, b, path))
        }
        (Value::Null, Value::Object(map)) | (Value::Object(map), Value::Null)
            if matches!(path, [_, "metadata" | "labels"]) =>
        {
            map.iter().all(|(key, value)| is_equivalent(value, &Value::Null, [path[1], key]))
        }
        (Value::String(x), Value::String(y)) if is_quantity(path) => {
            let parse = |text: &str| api::quantity::Quantity::parse(text).ok();
            x == y || parse(x).zip(parse(y)).is_some_and(|(x, y)| x.cmp(&y).is_eq())
        }
        _ => a == b,
    }
}

fn is_quantity(path: [&str; 2]) -> bool {
    matches!(
        path,
        ["limits" | "requests" | "overhead", _] | ["emptyDir", "sizeLimit"] | ["resourceFieldRef", "divisor"]
    )
}

/// The ReplicaSet with the Deployment's template: of several, the oldest.
///
/// An identical template comes before an equivalent one, since earlier releases made a ReplicaSet for each spelling.
pub fn find_new(deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> Option<Arc<ReplicaSet>> {
    let mut sets = sets.to_vec();
    sets.order_by_key(|set| (set.creation_timestamp().map(|time| time.0), set.name_any()));
    let are_identical = |[wanted, has]: [&PodTemplateSpec; 2]| {
        wanted.spec == has.spec && metadata_without_hash(wanted) == metadata_without_hash(has)
    };
    let identical = sets.iter().find(|set| templates(deployment, set).is_some_and(are_identical));
    identical.or_else(|| sets.iter().find(|set| same_template(deployment, set))).cloned()
}

pub fn revision(set: &ReplicaSet) -> i64 {
    set.annotations().get(REVISION).and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub fn desired_replicas(set: &ReplicaSet) -> Option<i32> {
    set.annotations().get(DESIRED)?.parse().ok().filter(|count| *count >= 0)
}

pub fn max_replicas(set: &ReplicaSet) -> Option<i32> {
    set.annotations().get(MAX)?.parse().ok().filter(|count| *count > 0)
}

/// Whether the new ReplicaSet has all the Pods that the Deployment wants, and they are available.
pub fn is_saturated(deployment: &Deployment, new: &ReplicaSet) -> bool {
    let wanted = rollout::replicas(deployment);
    rollout::size(new) == wanted && desired_replicas(new) == Some(wanted) && rollout::available(new) == wanted
}

/// Sets the annotations of desired and most Pods; says whether that changed anything.
pub fn set_sizes(annotations: &mut BTreeMap<String, String>, deployment: &Deployment) -> bool {
    let wanted = rollout::replicas(deployment);
    let most = rollout::max_pods(deployment);
    let mut changed = false;
    for (key, value) in [(DESIRED, wanted), (MAX, most)] {
        changed |= annotations.insert(key.to_owned(), value.to_string()) != Some(value.to_string());
    }
    changed
}

/// The annotations that the new ReplicaSet should have: the Deployment's own (but for bookkeeping), its revision, and
/// the revisions that it was before (a rollback makes an old ReplicaSet new).
pub fn annotations(
    deployment: &Deployment,
    set: &ReplicaSet,
    revision_now: i64,
    exists: bool,
) -> BTreeMap<String, String> {
    let mut annotations = set.annotations().clone();
    for (key, value) in deployment.annotations().iter().filter(|(key, _)| !NOT_COPIED.contains(&key.as_str())) {
        annotations.insert(key.clone(), value.clone());
    }
    let before = revision(set);
    if before < revision_now {
        annotations.insert(REVISION.to_owned(), revision_now.to_string());
        if before > 0 {
            let mut history: Vec<String> =
                annotations.get(HISTORY).map(|h| h.split(',').map(str::to_owned).collect()).unwrap_or_default();
            history.push(before.to_string());
            while history.join(",").len() > HISTORY_CHARS {
                history.remove(0);
            }
            annotations.insert(HISTORY.to_owned(), history.join(","));
        }
    }
    if !exists {
        set_sizes(&mut annotations, deployment);
    }
    annotations
}

/// A hash of the template, in letters that spell no words. `collisions` makes it another when two templates met.
pub fn template_hash(template: &PodTemplateSpec, collisions: Option<i32>) -> String {
    let mut hasher = Fnv32a(0x811c_9dc5);
    serde_json::to_string(template).unwrap_or_default().hash(&mut hasher);
    if let Some(collisions) = collisions {
        collisions.hash(&mut hasher);
    }
    hasher.0.to_string().bytes().map(|digit| char::from(SAFE[usize::from(digit) % SAFE.len()])).collect()
}

struct Fnv32a(u32);

impl Hasher for Fnv32a {
    fn finish(&self) -> u64 {
        self.0.into()
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_rollback_keeps_its_history() {
        let deployment: Deployment = serde_json::from_value(serde_json::json!({
            "metadata": {"name": "web", "annotations": {"kubernetes.io/change-cause": "x", REVISION: "3"}},
            "spec": {"replicas": 4, "selector": {}, "template": {}},
        }))
        .unwrap();
        let set: ReplicaSet = serde_json::from_value(serde_json::json!({"metadata": {"name": "web-1",
            "annotations": {REVISION: "1"}}}))
        .unwrap();
        let got = annotations(&deployment, &set, 4, true);
        assert_eq!(got[REVISION], "4");
        assert_eq!(got[HISTORY], "1");
        assert_eq!(got["kubernetes.io/change-cause"], "x");
        assert!(!got.contains_key(DESIRED));
        assert_eq!(annotations(&deployment, &set, 4, false)[MAX], "5");
    }

    #[test]
    fn templates_are_compared_by_meaning() {
        use serde_json::json;
        let pod = |memory: &str, argument: &str| {
            let resources = json!({"limits": {"memory": memory}});
            json!({"containers": [{"name": "a", "args": [argument], "resources": resources}]})
        };
        let spec = json!({"selector": {}, "template": {"spec": pod("1Gi", "1k")}});
        let deployment: Deployment = serde_json::from_value(json!({"spec": spec})).unwrap();
        for (spec, expected) in [(pod("1073741824", "1k"), true), (pod("1G", "1k"), false), (pod("1Gi", "1000"), false)]
        {
            let template = json!({"metadata": {"labels": {TEMPLATE_HASH: "x"}}, "spec": spec});
            let set = serde_json::from_value(json!({"spec": {"selector": {}, "template": template}})).unwrap();
            assert_eq!(find_new(&deployment, &[Arc::new(set)]).is_some(), expected, "{template}");
        }
    }

    /// Another hash would give the ReplicaSets of one template different names on servers of different releases.
    #[test]
    fn the_hash_is_that_of_earlier_releases() {
        let template = serde_json::json!({"metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "app", "image": "app:v1"}]}});
        assert_eq!(template_hash(&serde_json::from_value(template).unwrap(), None), "5f89748db7");
    }

    #[test]
    fn the_hash_is_stable_and_differs_by_collision() {
        let template = PodTemplateSpec::default();
        assert_eq!(template_hash(&template, None), template_hash(&template, None));
        assert_ne!(template_hash(&template, None), template_hash(&template, Some(1)));
    }
}
