//! Which PersistentVolume a claim can have: what the binding controller and the scheduler must see alike. Pure.

use std::sync::Arc;

use api::quantity::Quantity;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use kube::{Resource, ResourceExt};
use semantics::claims::{CLASS_ANNOTATION, Mismatch, Terms, mismatch, mismatch_in_any_class};

use crate::labels::selects;

/// On a claim whose binding is complete.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On a volume or claim whose side of the binding a controller made, not a user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On a claim for which the scheduler chose a node: its volume may be made now.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// On a claim that `cox volume restore` fills, in the place of the claim's data source.
pub const RESTORED: &str = "volume.coxswain.io/restored";
/// On volumes that a provisioner made: its name.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// `volumeBindingMode` of classes whose claims wait for a Pod.
pub const WAIT_FOR_CONSUMER: &str = "WaitForFirstConsumer";

/// Whether a class's `allowedTopologies` include a node, whose labels `label` reads. An empty term includes none.
pub fn allows_topology<'a>(class: &StorageClass, label: impl Fn(&str) -> Option<&'a String>) -> bool {
    let terms = class.allowed_topologies.as_deref().unwrap_or_default();
    let mut alternatives = terms.iter().filter_map(|term| term.match_label_expressions.as_ref());
    let has = |key: &str, values: &[String]| label(key).is_some_and(|value| values.contains(value));
    terms.is_empty() || alternatives.any(|all| !all.is_empty() && all.iter().all(|one| has(&one.key, &one.values)))
}

fn class<'a>(annotations: &'a std::collections::BTreeMap<String, String>, field: Option<&'a String>) -> &'a str {
    annotations.get(CLASS_ANNOTATION).or(field).map_or("", String::as_str)
}

/// The claim's StorageClass; empty for none.
pub fn class_of_claim(claim: &PersistentVolumeClaim) -> String {
    class(claim.annotations(), claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref())).to_owned()
}

/// The volume's StorageClass; empty for none.
pub fn class_of_volume(volume: &PersistentVolume) -> String {
    class(volume.annotations(), volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref())).to_owned()
}

/// Whether the `local-path` provisioner created the volume.
pub fn is_local_path(volume: &PersistentVolume) -> bool {
    volume.annotations().get(PROVISIONED_BY).is_some_and(|by| by == api::local_path::PROVISIONER)
}

/// To whom the volume is bound or promised.
pub fn claimant(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// Whether the volume is this claim's: bound, or promised to its name.
pub fn is_of(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claimant(volume).is_some_and(|of| {
        let uid = of.uid.as_deref().unwrap_or_default();
        of.name == claim.metadata.name
            && of.namespace == claim.metadata.namespace
            && (uid.is_empty() || Some(uid) == claim.metadata.uid.as_deref())
    })
}

/// Whether a claim was made for a Pod's generic ephemeral volume.
///
/// # Errors
/// It was not, in upstream's words: somebody else's claim has the name that the Pod's would have.
pub fn is_of_pod(claim: &PersistentVolumeClaim, namespace: &str, name: &str, uid: &str) -> Result<(), String> {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    if claim.metadata.namespace.as_deref() == Some(namespace)
        && owners.any(|owner| owner.uid == uid && owner.controller == Some(true))
    {
        return Ok(());
    }
    let theirs = claim.metadata.namespace.as_deref().unwrap_or_default();
    Err(format!("PVC {theirs}/{} was not created for pod {namespace}/{name} (pod is not owner)", claim.name_any()))
}

/// The volume that the claim names; empty for none.
pub fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

/// Whether both sides of the binding were made.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    !volume_name(claim).is_empty() && claim.annotations().contains_key(BIND_COMPLETED)
}

fn storage(list: Option<&std::collections::BTreeMap<String, Text>>) -> Quantity {
    let text = list.and_then(|list| list.get("storage")).map_or("0", |text| text.0.as_str());
    // The API refuses what is no quantity.
    Quantity::parse(text).unwrap_or_default()
}

fn capacity(volume: &PersistentVolume) -> Quantity {
    storage(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

fn asked(claim: &PersistentVolumeClaim) -> Quantity {
    storage(claim.spec.as_ref().and_then(|s| s.resources.as_ref()).and_then(|r| r.requests.as_ref()))
}

/// How much the claim asks for, as it says so.
pub fn asked_text(claim: &PersistentVolumeClaim) -> Option<Text> {
    claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage").cloned()
}

/// Whether the claim asks for more than its volume has.
pub fn has_grown(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    asked(claim) > capacity(volume)
}

fn modes(list: Option<&Vec<String>>) -> &[String] {
    list.map_or(&[], Vec::as_slice)
}

/// A mode that is listed twice counts once.
fn count_modes(volume: &PersistentVolume) -> usize {
    let all = modes(volume.spec.as_ref().and_then(|spec| spec.access_modes.as_ref()));
    all.iter().collect::<std::collections::BTreeSet<_>>().len()
}

fn requested(claim: &PersistentVolumeClaim) -> Terms<'_> {
    let spec = claim.spec.as_ref();
    Terms {
        storage: asked(claim),
        class: class(claim.annotations(), spec.and_then(|spec| spec.storage_class_name.as_ref())),
        attributes_class: spec.and_then(|spec| spec.volume_attributes_class_name.as_deref()).unwrap_or_default(),
        volume_mode: spec.and_then(|spec| spec.volume_mode.as_deref()).unwrap_or_default(),
        access_modes: modes(spec.and_then(|spec| spec.access_modes.as_ref())).iter().map(String::as_str).collect(),
    }
}

fn offered(volume: &PersistentVolume) -> Terms<'_> {
    let spec = volume.spec.as_ref();
    Terms {
        storage: capacity(volume),
        class: class(volume.annotations(), spec.and_then(|spec| spec.storage_class_name.as_ref())),
        attributes_class: spec.and_then(|spec| spec.volume_attributes_class_name.as_deref()).unwrap_or_default(),
        volume_mode: spec.and_then(|spec| spec.volume_mode.as_deref()).unwrap_or_default(),
        access_modes: modes(spec.and_then(|spec| spec.access_modes.as_ref())).iter().map(String::as_str).collect(),
    }
}

/// Whether both are file systems, or both block devices.
pub fn has_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    offered(volume).mode() == requested(claim).mode()
}

/// Whether a volume that the claim names will do.
///
/// # Errors
/// Why not, in upstream's words.
pub fn satisfies(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<(), String> {
    if volume.meta().deletion_timestamp.is_some() {
        return Err(format!("the volume is marked for deletion {:?}", volume.name_any()));
    }
    let why = match mismatch(&requested(claim), &offered(volume)) {
        None => return Ok(()),
        Some(Mismatch::TooSmall) => "requested PV is too small",
        Some(Mismatch::Class) => "storageClassName does not match",
        Some(Mismatch::AttributesClass) => "volumeAttributesClassName does not match",
        Some(Mismatch::VolumeMode) => "incompatible volumeMode",
        Some(Mismatch::AccessMode(_)) => "incompatible accessMode",
    };
    Err(why.to_owned())
}

/// Whether the volume's labels are those that the claim selects.
fn is_selected(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_none() || selects(selector, volume.labels())
}

/// The best volume for a claim: one that is reserved for it, or else a free one.
///
/// The scheduler passes `reaches`, which says whether a node can use a volume, and gets the smallest. The volume
/// controller gets the smallest of those with the fewest access modes, and for a claim that `waits` for its first
/// consumer only a reserved one. Upstream's two components differ in the same way.
pub fn best<'v>(
    claim: &PersistentVolumeClaim,
    volumes: &'v [Arc<PersistentVolume>],
    reaches: Option<&dyn Fn(&PersistentVolume) -> bool>,
    waits: bool,
) -> Option<&'v Arc<PersistentVolume>> {
    let wanted = requested(claim);
    let is_near = |volume: &PersistentVolume| reaches.is_none_or(|reaches| reaches(volume));
    let present = volumes.iter().filter(|volume| volume.metadata.deletion_timestamp.is_none());
    let fits = |volume: &PersistentVolume| mismatch_in_any_class(&wanted, &offered(volume)).is_none();
    let reserved = present.clone().filter(|volume| is_of(volume, claim) && fits(volume));
    // The controller binds a reserved volume without the scheduler, so both must choose the same.
    if let Some(reserved) = reserved.min_by_key(|volume| (count_modes(volume), capacity(volume), volume.name_any())) {
        return is_near(reserved).then_some(reserved);
    }
    if reaches.is_none() && waits {
        return None;
    }
    let free = present.filter(|volume| {
        claimant(volume).is_none()
            && volume.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Available"))
            && mismatch(&wanted, &offered(volume)).is_none()
            && is_selected(volume, claim)
            && is_near(volume)
    });
    free.min_by_key(|volume| {
        let modes = count_modes(volume);
        (reaches.is_none().then_some(modes), capacity(volume), modes, volume.name_any())
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use serde_json::{Value, json};

    use super::*;

    fn volume(name: &str, size: &str, extra: Value) -> Arc<PersistentVolume> {
        let mut volume = json!({"metadata": {"name": name}, "status": {"phase": "Available"},
            "spec": {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"]}});
        for (part, fields) in extra.as_object().unwrap() {
            for (field, value) in fields.as_object().unwrap() {
                volume[part][field] = value.clone();
            }
        }
        Arc::new(serde_json::from_value(volume).unwrap())
    }

    fn claim(spec: Value) -> PersistentVolumeClaim {
        let mut whole = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        for (field, value) in spec.as_object().unwrap() {
            whole[field] = value.clone();
        }
        serde_json::from_value(json!({"metadata": {"name": "c", "namespace": "ns", "uid": "u"}, "spec": whole}))
            .unwrap()
    }

    #[test]
    fn the_smallest_that_fits_is_best() {
        let many = ["ReadWriteOnce", "ReadWriteMany"];
        let mine = json!({"spec": {"claimRef": {"name": "c", "namespace": "ns"}}});
        let others = json!({"spec": {"claimRef": {"name": "c", "namespace": "ns", "uid": "old"}}});
        for (volumes, spec, expected) in [
            (vec![volume("a", "5Gi", json!({})), volume("b", "2Gi", json!({}))], json!({}), Some("b")),
            (vec![volume("a", "500Mi", json!({}))], json!({}), None),
            (
                vec![volume("a", "1Gi", json!({"spec": {"accessModes": many}})), volume("b", "9Gi", json!({}))],
                json!({}),
                Some("b"),
            ),
            (vec![volume("a", "1Gi", json!({}))], json!({"accessModes": ["ReadWriteMany"]}), None),
            (vec![volume("a", "1Gi", json!({"spec": {"storageClassName": "fast"}}))], json!({}), None),
            (
                vec![volume("a", "1Gi", json!({"spec": {"storageClassName": "fast"}}))],
                json!({"storageClassName": "fast"}),
                Some("a"),
            ),
            (vec![volume("a", "1Gi", json!({"spec": {"volumeMode": "Block"}}))], json!({}), None),
            (vec![volume("a", "1Gi", json!({"status": {"phase": "Released"}}))], json!({}), None),
            (vec![volume("a", "1Gi", json!({})), volume("b", "9Gi", mine)], json!({}), Some("b")),
            (vec![volume("a", "1Gi", others)], json!({}), None),
            (
                vec![
                    volume("a", "1Gi", json!({})),
                    volume("b", "2Gi", json!({"metadata": {"labels": {"disk": "ssd"}}})),
                ],
                json!({"selector": {"matchLabels": {"disk": "ssd"}}}),
                Some("b"),
            ),
        ] {
            let got = best(&claim(spec.clone()), &volumes, None, false).map(|volume| volume.name_any());
            assert_eq!(got.as_deref(), expected, "{spec}");
        }
    }

    #[test]
    fn a_claim_that_waits_gets_what_its_node_reaches() {
        let volumes = [volume("far", "1Gi", json!({})), volume("near", "2Gi", json!({}))];
        let name = |found: Option<&Arc<PersistentVolume>>| found.map(|volume| volume.name_any());
        assert_eq!(name(best(&claim(json!({})), &volumes, None, true)), None);
        let reaches = |volume: &PersistentVolume| volume.name_any() == "near";
        assert_eq!(name(best(&claim(json!({})), &volumes, Some(&reaches), true)).as_deref(), Some("near"));
        let promised = [volume("far", "1Gi", json!({"spec": {"claimRef": {"name": "c", "namespace": "ns"}}}))];
        assert_eq!(name(best(&claim(json!({})), &promised, None, true)).as_deref(), Some("far"));
        assert_eq!(name(best(&claim(json!({})), &promised, Some(&reaches), true)), None);
    }

    #[test]
    fn access_modes_outrank_size_only_in_the_controller() {
        let with = |name: &str, size: &str, second: &str, claim_ref: Value| {
            let spec = json!({"accessModes": ["ReadWriteOnce", second], "claimRef": claim_ref});
            volume(name, size, json!({"spec": spec}))
        };
        let reserved = json!({"name": "c", "namespace": "ns"});
        for (claim_ref, expected) in [(Value::Null, ["repeats", "small"]), (reserved, ["repeats", "repeats"])] {
            let volumes = [
                with("small", "10Gi", "ReadOnlyMany", claim_ref.clone()),
                with("repeats", "50Gi", "ReadWriteOnce", claim_ref),
                volume("large", "100Gi", json!({})),
            ];
            let claim = claim(json!({}));
            let found = [best(&claim, &volumes, None, false), best(&claim, &volumes, Some(&|_| true), true)];
            assert_eq!(found.map(|volume| volume.unwrap().name_any()), expected);
        }
    }

    #[test]
    fn what_is_wrong_with_a_volume_is_said_in_upstreams_words() {
        let said = |extra: Value, spec: Value| satisfies(&volume("v", "1Gi", extra), &claim(spec)).err();
        let none = || json!({});
        assert_eq!(said(none(), none()), None);
        assert_eq!(
            said(none(), json!({"resources": {"requests": {"storage": "2Gi"}}})).as_deref(),
            Some("requested PV is too small")
        );
        assert_eq!(said(none(), json!({"storageClassName": "x"})).as_deref(), Some("storageClassName does not match"));
        assert_eq!(said(none(), json!({"volumeMode": "Block"})).as_deref(), Some("incompatible volumeMode"));
        assert_eq!(said(none(), json!({"accessModes": ["ReadOnlyMany"]})).as_deref(), Some("incompatible accessMode"));
    }
}
