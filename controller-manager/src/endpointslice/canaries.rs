//! Marks the endpoints of canaries in their slices, because a node may not read ReplicaSets or other nodes' Pods.

use std::collections::HashMap;
use std::sync::Arc;

use api::NamespacedName;
use canary::marks::{self, Mark};
use client::WorkQueue;
use client::informer::{Change, key_of};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kube::ResourceExt as _;

use super::is_selected;
use super::plan::Plan;
use crate::context::Context;
use crate::owner::controller_of;
use crate::pods::Pod;

/// The ID of each canary, by the UID of its Pod.
pub(super) type Canaries<'a> = HashMap<&'a str, String>;

fn id_of(set: &ReplicaSet) -> Option<&str> {
    set.annotations().get(canary::ANNOTATION).map(String::as_str).filter(|id| marks::is_id(id))
}

/// Queues the Services of a ReplicaSet's Pods when it becomes a canary or ceases to be one.
pub(super) fn watch(context: &Context, queue: &WorkQueue<NamespacedName>) {
    let (changed, services, pods) = (queue.clone(), context.services_by_selector.clone(), context.pods.clone());
    context.replica_sets.on_change(move |change| {
        let set: &ReplicaSet = change.object();
        let before = if let Change::Updated { old, .. } = change { id_of(old) } else { None };
        if before == id_of(set) {
            return;
        }
        for pod in pods.indexed(&set.namespace().unwrap_or_default(), &set.uid().unwrap_or_default()) {
            let candidates = services.candidates(&pod.namespace, pod.labels.iter());
            candidates.iter().filter(|it| is_selected(it, &pod)).for_each(|it| changed.add(key_of(&**it)));
        }
    });
}

/// The canaries among Pods of one namespace. `replica_set` finds one by its name.
///
/// The ReplicaSet controller creates Pods from the same cache, so no canary exists before its annotation is there.
pub(super) fn among(pods: &[Arc<Pod>], replica_set: impl Fn(&str) -> Option<Arc<ReplicaSet>>) -> Canaries<'_> {
    let (mut by_owner, mut canaries) = (HashMap::new(), Canaries::new());
    for pod in pods {
        let Some(owner) = controller_of(&**pod).filter(|owner| owner.kind == "ReplicaSet") else { continue };
        let id = by_owner.entry(&owner.uid).or_insert_with(|| {
            let set = replica_set(&owner.name).filter(|set| set.metadata.uid.as_ref() == Some(&owner.uid))?;
            id_of(&set).map(str::to_owned)
        });
        canaries.extend(id.clone().map(|id| (&*pod.uid, id)));
    }
    canaries
}

/// Sets the marks on the slices that a plan writes, and adds an update for each other slice whose marks are outdated.
pub(super) fn mark(plan: &mut Plan, existing: &[Arc<EndpointSlice>], canaries: &Canaries<'_>) {
    for slice in existing {
        let is_same = |other: &EndpointSlice| other.metadata.name == slice.metadata.name;
        let is_planned = || plan.update.iter().any(is_same) || plan.delete.iter().any(|other| is_same(other));
        if slice.annotations().get(marks::ANNOTATION) != annotation(slice, canaries).as_ref() && !is_planned() {
            plan.update.push(EndpointSlice::clone(slice));
        }
    }
    for slice in plan.create.iter_mut().chain(&mut plan.update) {
        if let Some(value) = annotation(slice, canaries) {
            slice.annotations_mut().insert(marks::ANNOTATION.to_owned(), value);
        } else if let Some(annotations) = &mut slice.metadata.annotations {
            annotations.remove(marks::ANNOTATION);
        }
    }
}

fn annotation(slice: &EndpointSlice, canaries: &Canaries<'_>) -> Option<String> {
    let mark = |endpoint: &Endpoint| {
        let id = canaries.get(endpoint.target_ref.as_ref()?.uid.as_deref()?)?;
        Some(Mark { address: endpoint.addresses.first()?.parse().ok()?, id: id.clone() })
    };
    marks::format(slice.endpoints.iter().flatten().filter_map(mark))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use k8s_openapi::api::core::v1::Service;
    use serde_json::{from_value, json};

    use super::*;

    /// The Pods 10.0.0.1 of the ReplicaSet `old`, and 10.0.0.2 of `new`.
    fn pods() -> Vec<Arc<Pod>> {
        let pod = |(set, address): (&str, &str)| {
            let owner =
                json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": set, "uid": set, "controller": true});
            let metadata = json!({"name": address, "namespace": "ns", "uid": address, "ownerReferences": [owner]});
            Arc::new(
                from_value(json!({"metadata": metadata, "status": {"phase": "Running", "podIP": address}})).unwrap(),
            )
        };
        [("old", "10.0.0.1"), ("new", "10.0.0.2")].map(pod).into()
    }

    /// The slices that are written while `new` has this UID and annotation.
    fn written(uid: &str, id: Option<&str>, existing: &[Arc<EndpointSlice>]) -> Vec<Arc<EndpointSlice>> {
        let service = json!({"metadata": {"name": "web", "namespace": "ns"}, "spec": {"ports": [{"port": 80}]}});
        let (service, pods): (Service, _) = (from_value(service).unwrap(), pods());
        let annotations = id.map(|id| json!({canary::ANNOTATION: id}));
        let set: ReplicaSet =
            from_value(json!({"metadata": {"uid": uid, "annotations": annotations}, "spec": {"selector": {}}}))
                .unwrap();
        let mut plan = super::super::plan::plan(&service, &pods, existing, |_| None, None);
        mark(&mut plan, existing, &among(&pods, |name| (name == "new").then(|| Arc::new(set.clone()))));
        plan.create.into_iter().chain(plan.update).map(Arc::new).collect()
    }

    fn values(slices: &[Arc<EndpointSlice>]) -> Vec<Option<&str>> {
        slices.iter().map(|slice| slice.annotations().get(marks::ANNOTATION).map(String::as_str)).collect()
    }

    #[test]
    fn a_mark_comes_with_its_endpoint_and_follows_the_replica_set() {
        let marked = written("new", Some("a1"), &[]);
        assert_eq!(values(&marked), [Some("10.0.0.2=a1")]);
        assert!(written("new", Some("a1"), &marked).is_empty());
        assert_eq!(values(&written("new", Some("b2"), &marked)), [Some("10.0.0.2=b2")]);
        let passed = written("new", None, &marked);
        assert_eq!(values(&passed), [None]);
        assert_eq!(passed[0].endpoints, marked[0].endpoints);
        assert!(written("new", None, &passed).is_empty());
    }

    #[test]
    fn other_slices_get_no_annotation() {
        let long = "a".repeat(64);
        for (uid, id) in [("new", None), ("new", Some("a,b")), ("new", Some(&*long)), ("recreated", Some("a1"))] {
            assert_eq!(written(uid, id, &[])[0].metadata.annotations, None, "{uid} {id:?}");
        }
    }
}
