//! Pure: what a claim of our classes needs, what its volume looks like, and what becomes of it in the end.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::local_path::{ENFORCE_SIZE as ENFORCED, PROVISIONER};
pub use client::nodes::is_ready;
use client::volumes::{self, PROVISIONED_BY, SELECTED_NODE, is_local_path};
use k8s_openapi::api::core::v1::{
    LocalVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
    PersistentVolumeClaim, PersistentVolumeSpec, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use kube::api::ObjectMeta;

/// Keeps a volume that somebody deletes until its directory is gone; the name is that of all outside provisioners.
pub const FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
/// The parameter of a StorageClass whose volumes cannot exceed their size.
const ENFORCE_SIZE: &str = "enforceSize";
const PROTECTION: &str = "kubernetes.io/pv-protection";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// What a claim needs.
#[derive(Clone, Debug, PartialEq)]
pub enum ClaimStep {
    Nothing,
    /// A directory on this node.
    Provision(Arc<Node>),
    /// A directory on this node, with a copy of the claim `source` in the same namespace.
    Clone {
        node: Arc<Node>,
        source: String,
    },
    /// It cannot have one: why.
    Refuse(String),
    /// A populator must provide its volume, filled from this source. It does that with a second claim that has none.
    AwaitPopulator(String),
    /// The chosen node cannot have the volume, for this reason: the scheduler is to choose again.
    Reschedule(String),
    /// It is bound, and asks for a change that its volume cannot make: why.
    RefuseChange(String),
    /// Its volume is to be as large as the claim now says.
    Expand(Quantity),
}

/// What is to be done about a claim. `volume` is the one that it is bound to.
pub fn claim(
    claim: &PersistentVolumeClaim,
    class: Option<&StorageClass>,
    volume: Option<&PersistentVolume>,
    node: impl Fn(&str) -> Option<Arc<Node>>,
) -> ClaimStep {
    if claim.metadata.deletion_timestamp.is_some() {
        return ClaimStep::Nothing;
    }
    if volumes::is_bound(claim) {
        return match volume.filter(|volume| is_local_path(volume) && volumes::is_of(volume, claim)) {
            None => ClaimStep::Nothing,
            Some(volume) if volumes::has_grown(claim, volume) => {
                volumes::asked_text(claim).map_or(ClaimStep::Nothing, ClaimStep::Expand)
            }
            Some(_) => unsupported_attributes(claim).map_or(ClaimStep::Nothing, ClaimStep::RefuseChange),
        };
    }
    let is_our_class = |class: &&StorageClass| class.provisioner == PROVISIONER;
    let Some(class) = class.filter(is_our_class).filter(|_| volumes::volume_name(claim).is_empty()) else {
        return ClaimStep::Nothing;
    };
    if let Some(why) = obstacle(claim, class) {
        return ClaimStep::Refuse(why);
    }
    let chosen = match claim.annotations().get(SELECTED_NODE).map(|name| (name, node(name))) {
        Some((name, None)) => return ClaimStep::Reschedule(format!("node {name} does not exist")),
        // The scheduler checks that too, but users can choose the node.
        Some((name, Some(node))) if !volumes::allows_topology(class, |key| node.labels().get(key)) => {
            return ClaimStep::Reschedule(format!("node {name} is not in the StorageClass's allowedTopologies"));
        }
        Some((_, node)) => node,
        None if class.volume_binding_mode.as_deref() != Some(volumes::WAIT_FOR_CONSUMER) => {
            let why = "no node was chosen: the StorageClass's volumeBindingMode must be WaitForFirstConsumer";
            return ClaimStep::Refuse(why.to_owned());
        }
        None => None,
    };
    match Source::of(claim) {
        Some(source) if source.is_claim() => {
            chosen.map_or(ClaimStep::Nothing, |node| ClaimStep::Clone { node, source: source.name.to_owned() })
        }
        Some(source) => ClaimStep::AwaitPopulator(source.to_string()),
        None => chosen.map_or(ClaimStep::Nothing, ClaimStep::Provision),
    }
}

/// Why no node can give a claim what it asks for.
fn obstacle(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<String> {
    let spec = claim.spec.as_ref()?;
    if spec.volume_mode.as_deref() == Some("Block") {
        return Some("a directory cannot be a block device: volumeMode must be Filesystem".to_owned());
    }
    if enforce_size(class).is_some_and(|value| !matches!(value, "true" | "false")) {
        return Some("the StorageClass's parameter enforceSize must be \"true\" or \"false\"".to_owned());
    }
    if spec.selector.is_some() {
        return Some("claim.spec.selector is not supported".to_owned());
    }
    if let Some(source) = Source::of(claim).filter(Source::needs_driver) {
        return Some(format!(
            "cannot fill the volume from {source}: local-path has no snapshots; name a claim as the source, use the \
             StorageClass of a CSI driver, or fill the claim with `cox volume restore`"
        ));
    }
    let other = spec.data_source_ref.as_ref().and_then(|source| source.namespace.as_ref());
    let is_elsewhere = other.is_some_and(|other| !other.is_empty() && Some(other) != claim.metadata.namespace.as_ref());
    if is_elsewhere && Source::of(claim).is_some_and(|source| source.is_claim()) {
        return Some("cannot clone a claim of another namespace".to_owned());
    }
    unsupported_attributes(claim)
}

fn unsupported_attributes(claim: &PersistentVolumeClaim) -> Option<String> {
    let name = claim.spec.as_ref()?.volume_attributes_class_name.as_ref().filter(|name| !name.is_empty())?;
    Some(format!("cannot apply VolumeAttributesClass {name:?} to a directory: remove volumeAttributesClassName"))
}

/// The object that a claim's volume must be filled from.
struct Source<'a> {
    group: &'a str,
    kind: &'a str,
    name: &'a str,
}

impl<'a> Source<'a> {
    fn of(claim: &'a PersistentVolumeClaim) -> Option<Self> {
        let restored = claim.annotations().get(volumes::RESTORED);
        let spec = claim.spec.as_ref().filter(|_| restored.is_none() || restored != claim.metadata.uid.as_ref())?;
        let reference = spec.data_source_ref.as_ref().map(|it| (&it.api_group, &it.kind, &it.name));
        let older = spec.data_source.as_ref().map(|it| (&it.api_group, &it.kind, &it.name));
        let (group, kind, name) = reference.or(older)?;
        Some(Self { group: group.as_deref().unwrap_or_default(), kind, name })
    }

    /// Whether filling from it is the job of a CSI driver, and not of a populator.
    fn needs_driver(&self) -> bool {
        (self.group, self.kind) == ("snapshot.storage.k8s.io", "VolumeSnapshot")
    }

    fn is_claim(&self) -> bool {
        (self.group, self.kind) == ("", "PersistentVolumeClaim")
    }
}

impl std::fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let dot = if self.group.is_empty() { "" } else { "." };
        write!(f, "{}{dot}{} {:?}", self.kind, self.group, self.name)
    }
}

/// The parameters of a class that have no effect.
pub fn unknown_parameters(class: &StorageClass) -> Vec<&str> {
    let known = [ENFORCE_SIZE, volume_api::standby::PARAMETER, volume_api::standby::INTERVAL_PARAMETER];
    class.parameters.iter().flatten().map(|(key, _)| key.as_str()).filter(|key| !known.contains(key)).collect()
}

fn enforce_size(class: &StorageClass) -> Option<&str> {
    class.parameters.as_ref()?.get(ENFORCE_SIZE).map(String::as_str)
}

/// Whether the volumes of a class cannot exceed their size.
pub fn enforces_size(class: &StorageClass) -> bool {
    enforce_size(class) == Some("true")
}

/// Whether a volume cannot exceed its size.
pub fn is_enforced(volume: &PersistentVolume) -> bool {
    volume.annotations().get(ENFORCED).is_some_and(|value| value == "true")
}

/// The claim's access mode that lets Pods of several nodes use it, which a local volume cannot offer.
pub fn shared_mode(claim: &PersistentVolumeClaim) -> Option<&str> {
    let modes = claim.spec.as_ref()?.access_modes.as_ref()?;
    modes.iter().map(String::as_str).find(|mode| mode.ends_with("Many"))
}

/// The name of a claim's volume, as outside provisioners name theirs; also its directory's.
pub fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.metadata.uid.as_deref().unwrap_or_default())
}

/// The volume of a claim whose directory was made.
pub fn volume(claim: &PersistentVolumeClaim, class: &StorageClass, node: &Node, path: &str) -> PersistentVolume {
    let spec = claim.spec.clone().unwrap_or_default();
    let hostname = node.labels().get(HOSTNAME).cloned().unwrap_or_else(|| node.name_any());
    let here =
        NodeSelectorRequirement { key: HOSTNAME.to_owned(), operator: "In".to_owned(), values: Some(vec![hostname]) };
    let terms = vec![NodeSelectorTerm { match_expressions: Some(vec![here]), match_fields: None }];
    let mut annotations = BTreeMap::from([(PROVISIONED_BY.to_owned(), PROVISIONER.to_owned())]);
    annotations.extend(enforces_size(class).then(|| (ENFORCED.to_owned(), "true".to_owned())));
    PersistentVolume {
        metadata: ObjectMeta {
            name: Some(volume_name(claim)),
            annotations: Some(annotations),
            finalizers: Some(vec![FINALIZER.to_owned()]),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            capacity: volumes::asked_text(claim).map(|size| BTreeMap::from([("storage".to_owned(), size)])),
            access_modes: spec.access_modes,
            claim_ref: Some(client::events::reference(claim)),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: class.metadata.name.clone(),
            local: Some(LocalVolumeSource { path: path.to_owned(), fs_type: None }),
            node_affinity: Some(VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: terms }) }),
            volume_mode: spec.volume_mode,
            mount_options: class.mount_options.clone(),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    }
}

/// What becomes of a volume.
#[derive(Clone, Debug, PartialEq)]
pub enum VolumeStep {
    Nothing,
    /// Its directory goes from this node, then the volume.
    Clean(String),
    /// As above, but the node is away: once it is back.
    Await(String),
    /// The volume goes; its directory went with its node, or is to be kept.
    Forget,
}

/// What is to be done about a volume, by the nodes that there are.
pub fn release(volume: &PersistentVolume, nodes: &[Arc<Node>]) -> VolumeStep {
    let deleting = volume.metadata.deletion_timestamp.is_some();
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
    let spec = volume.spec.as_ref();
    let keep = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()) != Some("Delete");
    let is_free = match deleting {
        // Who uses it still protects it.
        true => !volume.finalizers().iter().any(|one| one == PROTECTION) || matches!(phase, "Released" | "Failed"),
        false => !keep && matches!(phase, "Released" | "Failed"),
    };
    if !is_local_path(volume) || !is_free || (deleting && !volume.finalizers().iter().any(|one| one == FINALIZER)) {
        return VolumeStep::Nothing;
    }
    // Its transfer is undone first, and may still change its node.
    if volume.annotations().contains_key(api::local_path::TRANSFER) {
        return VolumeStep::Nothing;
    }
    if keep {
        return VolumeStep::Forget;
    }
    match nodes.iter().find(|node| is_on(volume, node)) {
        None => VolumeStep::Forget,
        Some(node) if is_ready(node) => VolumeStep::Clean(node.name_any()),
        Some(node) => VolumeStep::Await(node.name_any()),
    }
}

pub fn is_on(volume: &PersistentVolume, node: &Node) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let terms = affinity.and_then(|affinity| affinity.required.as_ref()).map(|all| &all.node_selector_terms);
    let mut wanted = terms.into_iter().flatten().flat_map(|term| term.match_expressions.iter().flatten());
    let hostname = node.labels().get(HOSTNAME).cloned().unwrap_or_else(|| node.name_any());
    wanted.any(|one| one.key == HOSTNAME && one.values.as_ref().is_some_and(|values| values.contains(&hostname)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn node(ready: &str) -> Arc<Node> {
        Arc::new(
            serde_json::from_value(json!({"metadata": {"name": "n1", "labels": {HOSTNAME: "host-1"}},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}}))
            .unwrap(),
        )
    }

    fn class(mode: &str) -> StorageClass {
        serde_json::from_value(json!({"metadata": {"name": "local-path"}, "provisioner": PROVISIONER,
            "reclaimPolicy": "Delete", "volumeBindingMode": mode}))
        .unwrap()
    }

    fn claim_of(annotations: Value, spec: Value) -> PersistentVolumeClaim {
        let mut whole = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        for (field, value) in spec.as_object().unwrap() {
            whole[field] = value.clone();
        }
        serde_json::from_value(json!({"spec": whole,
            "metadata": {"name": "c", "namespace": "ns", "uid": "u", "annotations": annotations}}))
        .unwrap()
    }

    #[test]
    fn claims_get_a_directory_of_the_chosen_node() {
        let waits = class(volumes::WAIT_FOR_CONSUMER);
        let chosen = json!({SELECTED_NODE: "n1"});
        let find = |name: &str| (name == "n1").then(|| node("True"));
        let step = |annotations: &Value, spec: Value, class: &StorageClass| {
            claim(&claim_of(annotations.clone(), spec), Some(class), None, find)
        };
        assert_eq!(step(&json!({}), json!({}), &waits), ClaimStep::Nothing);
        assert_eq!(step(&chosen, json!({}), &waits), ClaimStep::Provision(node("True")));
        assert!(matches!(step(&json!({SELECTED_NODE: "gone"}), json!({}), &waits), ClaimStep::Reschedule(_)));
        for (host, is_allowed) in [("host-1", true), ("host-2", false)] {
            let terms = json!([{"matchLabelExpressions": [{"key": HOSTNAME, "values": [host]}]}]);
            let class = StorageClass { allowed_topologies: serde_json::from_value(terms).unwrap(), ..waits.clone() };
            assert_eq!(matches!(step(&chosen, json!({}), &class), ClaimStep::Provision(_)), is_allowed);
        }
        let shared = json!({"accessModes": ["ReadWriteMany"]});
        assert_eq!(step(&chosen, shared, &waits), ClaimStep::Provision(node("True")));
        let parameters = Some([(ENFORCE_SIZE.to_owned(), "yes".to_owned())].into());
        let misspelled = StorageClass { parameters, ..waits.clone() };
        for (spec, class) in [
            (json!({"volumeMode": "Block"}), &waits),
            (json!({"selector": {}}), &waits),
            (json!({"volumeAttributesClassName": "fast"}), &waits),
            (json!({}), &misspelled),
            (json!({}), &class("Immediate")),
        ] {
            let annotations = if class.volume_binding_mode == waits.volume_binding_mode { &chosen } else { &json!({}) };
            assert!(matches!(step(annotations, spec.clone(), class), ClaimStep::Refuse(_)), "{spec}");
        }
        let other = StorageClass { provisioner: "example.com/disk".to_owned(), ..waits };
        assert_eq!(step(&chosen, json!({}), &other), ClaimStep::Nothing);
    }

    #[test]
    fn a_claim_with_a_data_source_gets_no_empty_volume() {
        let waits = class(volumes::WAIT_FOR_CONSUMER);
        for (group, kind, is_refused) in [
            (Some("snapshot.storage.k8s.io"), "VolumeSnapshot", true),
            (None, "PersistentVolumeClaim", false),
            (Some("example.com"), "Archive", false),
        ] {
            for field in ["dataSource", "dataSourceRef"] {
                let spec = json!({field: {"apiGroup": group, "kind": kind, "name": "nightly"}});
                let from_backup = claim_of(json!({SELECTED_NODE: "n1", volumes::RESTORED: "u"}), spec.clone());
                let step = claim(&from_backup, Some(&waits), None, |_| Some(node("True")));
                assert_eq!(step, ClaimStep::Provision(node("True")));
                let restored = claim_of(json!({SELECTED_NODE: "n1", volumes::RESTORED: "another claim"}), spec);
                let text = match claim(&restored, Some(&waits), None, |_| Some(node("True"))) {
                    ClaimStep::Refuse(text) if is_refused => text,
                    ClaimStep::AwaitPopulator(text) if !is_refused => text,
                    ClaimStep::Clone { source, .. } if group.is_none() => format!("{kind} {source:?}"),
                    _ => String::new(),
                };
                assert!(text.contains(kind) && text.contains("\"nightly\""), "{field} {kind}: {text}");
            }
        }
    }

    #[test]
    fn mount_options_reach_the_volume_and_unknown_parameters_are_named() {
        let mut class = class(volumes::WAIT_FOR_CONSUMER);
        class.mount_options = Some(vec!["noexec".to_owned()]);
        class.parameters = serde_json::from_value(json!({ENFORCE_SIZE: "true", "nodePath": "/mnt"})).unwrap();
        let made = volume(&claim_of(json!({}), json!({})), &class, &node("True"), "/d/pvc-u");
        assert_eq!(made.spec.unwrap().mount_options, class.mount_options);
        assert_eq!(unknown_parameters(&class), ["nodePath"]);
    }

    #[test]
    fn a_larger_claim_enlarges_its_volume() {
        let bound = json!({volumes::BIND_COMPLETED: "yes"});
        let small = claim_of(bound.clone(), json!({"volumeName": "pvc-u"}));
        let there = volume(&small, &class(volumes::WAIT_FOR_CONSUMER), &node("True"), "/d/pvc-u");
        let grown = json!({"volumeName": "pvc-u", "resources": {"requests": {"storage": "2Gi"}}});
        let step = |of: &PersistentVolumeClaim| claim(of, None, Some(&there), |_| None);
        assert_eq!(step(&small), ClaimStep::Nothing);
        let mut grown = claim_of(bound.clone(), grown);
        assert_eq!(step(&grown), ClaimStep::Expand(Quantity("2Gi".to_owned())));
        grown.metadata.uid = Some("another".to_owned());
        assert_eq!(step(&grown), ClaimStep::Nothing, "the volume belongs to another claim");
        let modified = claim_of(bound, json!({"volumeName": "pvc-u", "volumeAttributesClassName": "fast"}));
        assert!(matches!(step(&modified), ClaimStep::RefuseChange(_)));
    }

    #[test]
    fn directories_go_with_their_volumes() {
        let (clean, wait) = (VolumeStep::Clean("n1".to_owned()), VolumeStep::Await("n1".to_owned()));
        let (up, away, none) = (vec![node("True")], vec![node("Unknown")], Vec::new());
        for (phase, policy, deleting, nodes, expected) in [
            ("Bound", "Delete", false, &up, VolumeStep::Nothing),
            ("Released", "Delete", false, &up, clean.clone()),
            ("Released", "Delete", false, &away, wait),
            ("Released", "Delete", false, &none, VolumeStep::Forget),
            ("Released", "Retain", false, &up, VolumeStep::Nothing),
            ("Released", "Retain", true, &up, VolumeStep::Forget),
            ("Released", "Delete", true, &up, clean),
            ("Bound", "Delete", true, &up, VolumeStep::Nothing),
        ] {
            let made = claim_of(json!({}), json!({}));
            let mut made = volume(&made, &class(volumes::WAIT_FOR_CONSUMER), &node("True"), "/d/pvc-u");
            made.finalizers_mut().push(PROTECTION.to_owned());
            made.status = Some(serde_json::from_value(json!({"phase": phase})).unwrap());
            made.spec.as_mut().unwrap().persistent_volume_reclaim_policy = Some(policy.to_owned());
            let now = json!("2026-01-01T00:00:00Z");
            made.metadata.deletion_timestamp = deleting.then(|| serde_json::from_value(now).unwrap());
            assert_eq!(release(&made, nodes), expected, "{phase} {policy} {deleting} {}", nodes.len());
        }
    }
}
