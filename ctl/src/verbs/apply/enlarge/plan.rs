//! Decides what a change of a StatefulSet's claim sizes involves, and whether recreating the set is safe. No IO.

use api::quantity::Quantity;
use json::Value;
use views::Object;

use crate::verbs::pods::text;
use crate::verbs::stateful_claims::{ordinal, templates};

const SIZE: &str = "/spec/resources/requests/storage";

/// A claim template whose size the manifest changes.
#[derive(Debug)]
pub(super) struct Resize {
    pub template: String,
    pub from: Quantity,
    pub to: Quantity,
}

fn size(claim: &Value) -> Option<Quantity> {
    Quantity::from_value(claim.pointer(SIZE)?).ok()
}

fn name(object: &Value) -> &str {
    Object::of(object).metadata().name()
}

pub(super) fn resizes(manifest: &Value, live: &Value) -> Vec<Resize> {
    let resize = |new: &Value| {
        let old = templates(live).find(|old| name(old) == name(new))?;
        let (from, to) = (size(old)?, size(new)?);
        (from != to).then(|| Resize { template: name(new).to_owned(), from, to })
    };
    templates(manifest).filter_map(resize).collect()
}

/// The set with the size that `pick` takes from each resize.
pub(super) fn with_sizes(set: &Value, resizes: &[Resize], pick: fn(&Resize) -> &Quantity) -> Value {
    let mut set = set.clone();
    for template in set.pointer_mut("/spec/volumeClaimTemplates").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(resize) = resizes.iter().find(|resize| resize.template == name(template)) {
            template["spec"]["resources"]["requests"]["storage"] = pick(resize).to_string().into();
        }
    }
    set
}

/// The set's claims that are smaller than their template will be, each with that size. Claims of members that were
/// scaled down count too.
pub(super) fn small_claims<'a>(set: &str, resizes: &'a [Resize], all: &'a [Value]) -> Vec<(&'a Value, &'a Quantity)> {
    let grown = |claim: &'a Value| {
        let resize = resizes.iter().find(|resize| ordinal(&resize.template, set, name(claim)).is_some())?;
        (size(claim)? < resize.to && !Object::of(claim).metadata().is_terminating()).then_some((claim, &resize.to))
    };
    all.iter().filter_map(grown).collect()
}

/// What forbids recreating the set.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// `KIND NAME` of its controller, which would recreate it with the old size.
    Owner(String),
    Terminating,
    /// Its deletion would wait for this finalizer, whose controller may clean up.
    Finalizer(String),
    /// Only the set's status records the revision of the Pods below the partition.
    Partition,
}

pub(super) fn is_partitioned(set: &Value) -> bool {
    set["spec"]["updateStrategy"]["rollingUpdate"]["partition"].as_i64().is_some_and(|it| it > 0)
}

pub(super) fn obstacle(set: &Value) -> Option<Obstacle> {
    let metadata = Object::of(set).metadata();
    if let Some(owner) = metadata.controller() {
        Some(Obstacle::Owner(format!("{} {}", owner.kind(), owner.name())))
    } else if metadata.is_terminating() {
        Some(Obstacle::Terminating)
    } else if let Some(finalizer) = set.pointer("/metadata/finalizers/0").and_then(Value::as_str) {
        Some(Obstacle::Finalizer(finalizer.to_owned()))
    } else {
        let is_updating = text(set, "/status/currentRevision") != text(set, "/status/updateRevision");
        (is_partitioned(set) && is_updating).then_some(Obstacle::Partition)
    }
}

/// The object that replaces the set. It differs only in the sizes, so it keeps what others have set, such as the
/// replicas of an autoscaler.
pub(super) fn successor(set: &Value, resizes: &[Resize]) -> Value {
    let mut successor = json::json!({"apiVersion": "apps/v1", "kind": "StatefulSet"});
    for field in ["name", "namespace", "labels", "annotations", "ownerReferences"] {
        if let Some(value) = set["metadata"].get(field) {
            successor["metadata"][field] = value.clone();
        }
    }
    successor["spec"] = set["spec"].clone();
    with_sizes(&successor, resizes, |resize| &resize.to)
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    fn claim(name: &str, size: &str) -> Value {
        json!({"metadata": {"name": name}, "spec": {"resources": {"requests": {"storage": size}}}})
    }

    #[test]
    fn only_the_smaller_claims_of_a_resized_template_grow() {
        let set =
            |data: &str, wal: &str| json!({"spec": {"volumeClaimTemplates": [claim("data", data), claim("wal", wal)]}});
        let resizes = resizes(&set("2Gi", "1024Mi"), &set("1Gi", "1Gi"));
        let small = ["data-db-0", "data-db-7", "data-db-07", "data-db-x-0", "wal-db-0"].map(|name| claim(name, "1Gi"));
        let all = [&small[..], &[claim("data-db-1", "3Gi")]].concat();
        let found = small_claims("db", &resizes, &all);
        let found: Vec<String> = found.iter().map(|(claim, size)| format!("{} {size}", name(claim))).collect();
        assert_eq!(found, ["data-db-0 2Gi", "data-db-7 2Gi"]);
    }

    #[test]
    fn a_set_is_not_recreated_if_that_would_lose_something() {
        let partitioned = |current: &str| {
            json!({"spec": {"updateStrategy": {"rollingUpdate": {"partition": 1}}},
                "status": {"currentRevision": current, "updateRevision": "new"}})
        };
        let owner = json!({"kind": "Prometheus", "name": "main", "controller": true});
        for (set, expected) in [
            (partitioned("new"), None),
            (partitioned("old"), Some(Obstacle::Partition)),
            (json!({"metadata": {"ownerReferences": [owner]}}), Some(Obstacle::Owner("Prometheus main".to_owned()))),
            (json!({"metadata": {"finalizers": ["a/b"]}}), Some(Obstacle::Finalizer("a/b".to_owned()))),
            (json!({"metadata": {"deletionTimestamp": "2027-01-01T00:00:00Z"}}), Some(Obstacle::Terminating)),
        ] {
            assert_eq!(obstacle(&set), expected, "{set}");
        }
    }
}
