//! Removes from a backup's objects what was true only on the original's machines.
//!
//! The API forbids most of these changes, so they are made before a server opens the store.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use backup::archive::Contents;
use backup::registry::{self, NODES, PODS, VOLUMES};
use backup::restore::{first_start, state};
use config::record::Record;
use jiff::Timestamp;
use join::shared_settings;
use json::{Value, json};
use store::core::state::State;
use views::core::v1::{Pod, Taint};
use views::{ConditionType, List};

use super::settings;

/// Old events would be taken for causes, and old leases and requests for signs of other machines.
const REMOVED_PREFIXES: [&str; 4] = [
    "/registry/certificatesigningrequests/",
    "/registry/events/",
    "/registry/leases/kube-node-lease/",
    "/registry/leases/kube-system/",
];
/// The marker would have the first server replace the others. Joining nodes read the servers from the endpoints.
const REMOVED_KEYS: [&str; 4] = [
    first_start::MARKER,
    shared_settings::RESTART_KEY,
    "/registry/endpointslices/default/kubernetes",
    "/registry/services/endpoints/default/kubernetes",
];
const MIRROR_POD: &str = "kubernetes.io/config.mirror";
/// What a node writes or needs in order to join, and a CEL condition that is false for those requests.
const JOIN_RESOURCES: [&str; 10] = [
    "*",
    "certificatesigningrequests",
    "configmaps",
    "endpoints",
    "endpointslices",
    "leases",
    "nodes",
    "rolebindings",
    "roles",
    "secrets",
];
const JOIN_CONDITION_NAME: &str = "coxswain.io/not-joining-a-lab";
const JOIN_CONDITION: &str = "!(request.resource.resource in ['nodes', 'certificatesigningrequests'] || \
    request.resource.resource in ['configmaps', 'leases', 'rolebindings', 'roles', 'secrets'] && \
    request.namespace in ['kube-node-lease', 'kube-public', 'kube-system'] || \
    request.resource.resource in ['endpoints', 'endpointslices'] && has(request.name) && request.name == 'kubernetes')";

views::view! {
    /// A validating or mutating webhook.
    struct Webhook<'a> {
        rules: List<'a, Rule<'a>>,
        match_conditions: List<'a, MatchCondition<'a>> = "matchConditions",
    }

    struct Rule<'a> {
        resources: List<'a, &'a str>,
    }

    struct MatchCondition<'a> {
        name: &'a str,
    }
}

/// Turns the backup's state into the copy's first one. `volumes` has the new paths of the `local-path` volumes.
pub fn prepare(
    contents: &mut Contents,
    saved: &Record,
    volumes: &BTreeMap<String, PathBuf>,
    now: Timestamp,
) -> Result<()> {
    let Contents { state, manifest, .. } = contents;
    state::prepare(state, manifest, now)?;
    let shared = serde_json::to_vec(&settings::of_cluster(state, saved, &manifest.node)?)?;
    state.mvcc.advance();
    state.mvcc.put(0, &shared_settings::KEY.into(), shared.into(), 0);
    detach(state, volumes, now);
    state::bump_revision(state, 1)
}

pub(super) fn detach(state: &mut State, volumes: &BTreeMap<String, PathBuf>, now: Timestamp) {
    let below = REMOVED_PREFIXES.iter().flat_map(|prefix| registry::below(state, prefix));
    let mut removed: Vec<Vec<u8>> = below.map(|change| change.key.to_vec()).collect();
    removed.extend(REMOVED_KEYS.map(Vec::from));
    // A backup lacks the manifests of static Pods.
    removed.extend(registry::objects(state, PODS).filter(|pod| is_mirror(&pod.value)).map(|pod| pod.key.to_vec()));
    state.mvcc.advance();
    for (position, key) in (0..).zip(&removed) {
        state.mvcc.delete(position, key);
    }
    edit(state, NODES, &reset_node);
    edit(state, PODS, &|pod| reset_pod(pod, now));
    edit(state, "/registry/services/specs/", &release_addresses);
    edit(state, "/registry/mutatingwebhookconfigurations/", &exempt_joins);
    edit(state, "/registry/validatingwebhookconfigurations/", &exempt_joins);
    edit(state, VOLUMES, &|volume| {
        let new = volumes.get(views::Object::of(volume).metadata().name());
        if let Some((path, new)) = volume.pointer_mut("/spec/local/path").zip(new) {
            *path = Value::from(&*new.to_string_lossy());
        }
    });
    state.attach_all();
}

/// Whether a Pod stands for a static one.
pub fn is_mirror(pod: &Value) -> bool {
    Pod::of(pod).metadata().annotations().contains_key(MIRROR_POD)
}

fn edit(state: &mut State, prefix: &str, change: &dyn Fn(&mut Value)) {
    let changed = registry::objects(state, prefix).filter(|stored| stored.value.is_object()).map(|mut stored| {
        change(&mut stored.value);
        (stored.key, first_start::encode(&stored.value))
    });
    for (key, text) in changed.collect::<Vec<_>>() {
        state.mvcc.advance();
        state.mvcc.put(0, &key, text.into(), 0);
    }
}

fn remove_fields(object: &mut Value, pointer: &str, is_removed: impl Fn(&str) -> bool) {
    if let Some(fields) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        fields.retain(|name, _| !is_removed(name.as_str()));
    }
}

/// Makes it a Node that no machine has yet. Without the annotations that list them, its labels and taints stay although
/// the new machine has no flags for them.
fn reset_node(node: &mut Value) {
    remove_fields(node, "/metadata/annotations", |name| name.starts_with("coxswain/"));
    if let Some(taints) = node.pointer_mut("/spec/taints").and_then(Value::as_array_mut) {
        let is_kept = |key: &str| key.strip_prefix("node.kubernetes.io/").is_none_or(|state| state == "unschedulable");
        taints.retain(|taint| is_kept(Taint::of(taint).key()));
    }
    node["status"] = json!({});
}

/// Makes it a Pod that was scheduled just now, and has never started. A finished one must not run again.
fn reset_pod(pod: &mut Value, now: Timestamp) {
    if Pod::of(pod).is_finished() {
        return;
    }
    let scheduled = Pod::of(pod).status().conditions().find(ConditionType::PodScheduled).map(|it| it.json().clone());
    remove_fields(pod, "/spec", |name| name == "ephemeralContainers");
    remove_fields(pod, "/status", |name| name != "qosClass");
    pod["status"]["phase"] = "Pending".into();
    pod["status"]["conditions"] = scheduled.into_iter().collect();
    if let Some(since) = pod.pointer_mut("/status/conditions/0/lastTransitionTime") {
        *since = format!("{now:.0}").as_str().into();
    }
}

/// Lets a LoadBalancer Service get an address of the lab's range.
fn release_addresses(service: &mut Value) {
    remove_fields(service, "/spec", |name| name == "loadBalancerIP");
    remove_fields(service, "/metadata/annotations", |name| name.ends_with("/loadBalancerIPs"));
    service["status"] = json!({"loadBalancer": {}});
}

/// A webhook is unreachable until the node with its Pod has joined, and one outside the cluster for good.
fn exempt_joins(configuration: &mut Value) {
    for webhook in configuration.get_mut("webhooks").and_then(Value::as_array_mut).into_iter().flatten() {
        let (rules, conditions) = (Webhook::of(webhook).rules(), Webhook::of(webhook).match_conditions());
        let is_needed = |resource: &str| JOIN_RESOURCES.contains(&resource.split('/').next().unwrap_or_default());
        if rules.iter().any(|rule| rule.resources().iter().any(is_needed))
            && conditions.iter().all(|condition| condition.name() != JOIN_CONDITION_NAME)
        {
            let exemption = json!({"name": JOIN_CONDITION_NAME, "expression": JOIN_CONDITION});
            webhook["matchConditions"] = conditions.as_slice().iter().cloned().chain([exemption]).collect();
        }
    }
}
