//! Pure: which objects of a release must exist before a hook can run.

mod backends;
mod configuration;
mod references;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use apply::Key;
use json::Value;
use views::apps::v1::StatefulSet;
use views::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, PodTemplateSpec, Service, ServiceAccount,
};
use views::meta::v1::ObjectMeta;
use views::networking::v1::NetworkPolicy;
use views::rbac::v1::RoleBinding;

pub use self::backends::backends;
pub use self::configuration::{additions, copy, is_configuration, is_copy};
pub use self::references::{redirect, template};
use crate::plan::Object;
use crate::workload::metadata;

/// `"true"` or `"false"` on an object: whether it is created before the pre hooks, whatever the rules here find.
const ANNOTATION: &str = "delivery.coxswain.io/before-hooks";
const RBAC: &str = "rbac.authorization.k8s.io";

fn choice(object: &Object) -> Option<bool> {
    metadata(&object.body).annotations().get(ANNOTATION)?.parse().ok()
}

/// A warning about an annotation that has no effect.
pub fn mistake(object: ObjectMeta<'_>) -> Option<String> {
    let value = object.annotations().get(ANNOTATION).filter(|value| value.parse::<bool>().is_err())?;
    Some(format!("the annotation {ANNOTATION} is {value:?}, but must be \"true\" or \"false\", and is ignored"))
}

/// What `user` needs among `objects`, directly or not, in their order. Workloads are left to [`backends`].
pub fn needs<'p>(objects: &[&'p Object], user: &Object) -> Vec<&'p Object> {
    let (mut found, mut open) = (BTreeSet::new(), direct_needs(objects, user));
    while let Some(object) = open.pop() {
        if choice(object) != Some(false) && found.insert(&object.key) {
            open.extend(direct_needs(objects, object));
        }
    }
    objects.iter().copied().filter(|object| found.contains(&object.key)).collect()
}

/// What `user`'s Pods cannot start without, and no object among `objects` is or provides.
pub fn external_needs(objects: &[&Object], user: &Object) -> Vec<Key> {
    let mut keys = Vec::new();
    for reference in references::of(user).iter().filter(|it| it.is_required) {
        let key = reference.key(user);
        if !keys.contains(&key) && !objects.iter().any(|object| object.key == key || provides(object, &key)) {
            keys.push(key);
        }
    }
    keys
}

/// The NetworkPolicies among `objects` that may let `users` connect, where policies of the `running` release isolate
/// them. One that would also restrict a running workload is left out.
pub fn policies<'p>(objects: &[&'p Object], users: &[&Object], running: &[&Object]) -> Vec<&'p Object> {
    let is_policy = |object: &Object| object.is("networking.k8s.io", "NetworkPolicy");
    let is_needed = |policy: &&Object| {
        let selector = NetworkPolicy::of(&policy.body).spec().pod_selector();
        let selects = |object: &&Object| has_labels(object, &policy.key.namespace, selector.match_labels());
        selector.match_expressions().is_empty() && users.iter().any(selects) && !running.iter().any(selects)
    };
    let is_isolated = running.iter().any(|object| is_policy(object));
    let candidates = objects.iter().copied().filter(|it| is_isolated && is_policy(it) && choice(it) != Some(false));
    candidates.filter(is_needed).collect()
}

/// Whether it is a ServiceAccount, role or binding that no workload of the `running` release uses.
pub fn is_unused_access(object: &Object, running: &[&Object]) -> bool {
    let uses = |workload: &&Object| needs(running, workload).iter().any(|used| used.key == object.key);
    (object.is("", "ServiceAccount") || object.key.group == RBAC)
        && !running.iter().filter(|it| it.hook.is_none() && template(it).is_some()).any(uses)
}

/// Whether its kind is an operator's, which may create other objects for it.
pub fn is_custom(object: &Object) -> bool {
    object.key.group.contains('.') && !object.key.group.ends_with(".k8s.io")
}

/// Whether `service` is a Service that selects the workload's Pods.
pub fn serves(service: &Object, workload: &Object) -> bool {
    service.is("", "Service")
        && has_labels(workload, &service.key.namespace, Service::of(&service.body).spec().selector())
}

/// Whether the workload's Pods are in `namespace`, and match a selector that is not empty.
fn has_labels<'a>(workload: &Object, namespace: &str, selector: views::Map<'a, &'a str>) -> bool {
    let matches = |pod: PodTemplateSpec<'_>| {
        semantics::selectors::map_selects(selector.iter(), &pod.metadata().labels().json().as_object())
    };
    workload.key.namespace == namespace && template(workload).is_some_and(matches)
}

fn direct_needs<'p>(objects: &[&'p Object], user: &Object) -> Vec<&'p Object> {
    let keys: BTreeSet<Key> = references::of(user).iter().map(|reference| reference.key(user)).collect();
    let absent: Vec<&Key> = keys.iter().filter(|key| objects.iter().all(|object| object.key != **key)).collect();
    let mentioned = if is_custom(user) { strings(&user.body["spec"]) } else { BTreeSet::new() };
    let is_needed = |other: &&Object| {
        let is_near = other.key.namespace == user.key.namespace;
        let is_mentioned = is_near && mentioned.contains(other.key.name.as_str());
        keys.contains(&other.key)
            || absent.iter().any(|key| provides(other, key))
            || (is_mentioned && (is_configuration(other) || other.is("", "ServiceAccount") || is_inert_custom(other)))
            || is_related(user, other)
    };
    objects.iter().copied().filter(|other| other.key != user.key).filter(is_needed).collect()
}

/// The needs other than those that a Pod names in its namespace.
fn is_related(user: &Object, other: &Object) -> bool {
    let (name, is_near) = (other.key.name.as_str(), other.key.namespace == user.key.namespace);
    let pod = template(user).map(|template| template.spec());
    match (&*other.key.group, &*other.key.kind) {
        ("", "Service") => user.key.group == "apps" && serves(other, user),
        ("", "Endpoints") => user.is("", "Service") && is_near && name == user.key.name,
        ("discovery.k8s.io", "EndpointSlice") => {
            let service = metadata(&other.body).labels().get("kubernetes.io/service-name");
            user.is("", "Service") && is_near && service == Some(user.key.name.as_str())
        }
        ("", "Secret") => {
            let secrets = ServiceAccount::of(&user.body).image_pull_secrets();
            is_near && secrets.iter().any(|secret| secret.name() == name)
        }
        ("", "PersistentVolume") => claims(user).iter().any(|claim| match claim.volume_name() {
            "" => claim.storage_class_name() == PersistentVolume::of(&other.body).spec().storage_class_name(),
            volume => volume == name,
        }),
        ("storage.k8s.io", "StorageClass") => claims(user).iter().any(|claim| claim.storage_class_name() == name),
        ("scheduling.k8s.io", "PriorityClass") => pod.is_some_and(|pod| pod.priority_class_name() == name),
        ("node.k8s.io", "RuntimeClass") => pod.is_some_and(|pod| pod.runtime_class_name() == name),
        (RBAC, "RoleBinding" | "ClusterRoleBinding") => pod.is_some_and(|pod| {
            RoleBinding::of(&other.body).subjects().iter().any(|subject| {
                let namespace = Some(subject.namespace()).filter(|it| !it.is_empty()).unwrap_or(&other.key.namespace);
                subject.kind() == "ServiceAccount"
                    && subject.name() == references::account(pod)
                    && namespace == user.key.namespace
            })
        }),
        (RBAC, kind) => {
            let role = RoleBinding::of(&user.body).role_ref();
            role.kind() == kind && role.name() == name && (is_near || kind == "ClusterRole")
        }
        _ => false,
    }
}

fn claims(object: &Object) -> Vec<PersistentVolumeClaimSpec<'_>> {
    if object.is("", "PersistentVolumeClaim") {
        return vec![PersistentVolumeClaim::of(&object.body).spec()];
    }
    StatefulSet::of(&object.body).spec().volume_claim_templates().iter().map(|claim| claim.spec()).collect()
}

/// A custom object with a Pod template, such as a Knative Service, may be the app itself.
fn is_inert_custom(object: &Object) -> bool {
    is_custom(object) && object.workload().spec().template().spec().containers().is_empty()
}

/// Whether an operator probably creates the Secret or ConfigMap `key` for `object`, as for a SealedSecret.
fn provides(object: &Object, key: &Key) -> bool {
    matches!(&*key.kind, "Secret" | "ConfigMap")
        && is_inert_custom(object)
        && object.key.namespace == key.namespace
        && (key.name.contains(&object.key.name) || strings(&object.body["spec"]).contains(key.name.as_str()))
}

/// All strings in a value, at any depth.
fn strings(value: &Value) -> BTreeSet<&str> {
    let (mut found, mut open) = (BTreeSet::new(), vec![value]);
    while let Some(value) = open.pop() {
        found.extend(value.as_str());
        open.extend(value.as_array().into_iter().flatten());
        open.extend(value.as_object().into_iter().flat_map(|fields| fields.values()));
    }
    found
}
