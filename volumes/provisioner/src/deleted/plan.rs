//! Pure: what is recorded about a volume's claim, how long its files are kept, and the steps of an undo.

use std::time::Duration;

use api::local_path::{CLAIM_ORIGIN, ERASE, PROVISIONER, UNDO_DELETION};
use client::volumes::{self, BIND_COMPLETED, BOUND_BY_CONTROLLER, PROVISIONED_BY, SELECTED_NODE};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use volume_api::{CLAIM_PROVISIONER, DEFAULT_KEEP_SECONDS, Origin, Record};

/// A claim's annotations do not return beyond this, because they must fit into one of the volume's.
const MAX_ANNOTATION_BYTES: usize = 100 << 10;

/// The value of [`UNDO_DELETION`]. While a volume has it, its files are kept for at least a day.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Undo {
    /// The namespace in which the claim of the same name gets the volume. If it is empty, no claim does.
    pub namespace_uid: String,
    /// The claim to create if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<Value>,
}

impl Undo {
    /// The request that a claim is waiting for. A damaged one only keeps the files.
    pub fn pending(volume: &PersistentVolume) -> Option<Self> {
        let undo: Self = serde_json::from_str(volume.annotations().get(UNDO_DELETION)?).ok()?;
        (!undo.namespace_uid.is_empty()).then_some(undo)
    }

    pub fn encode(&self) -> String {
        json!(self).to_string()
    }
}

/// The namespace and the name of a volume's claim.
pub fn claim_name(volume: &PersistentVolume) -> (&str, &str) {
    let Some(claim) = volumes::claimant(volume) else { return ("", "") };
    (claim.namespace.as_deref().unwrap_or_default(), claim.name.as_deref().unwrap_or_default())
}

fn claim_uid(volume: &PersistentVolume) -> &str {
    volumes::claimant(volume).and_then(|claim| claim.uid.as_deref()).unwrap_or_default()
}

pub fn is_bound_to(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.uid.as_deref() == Some(claim_uid(volume))
}

/// The recorded origin, if it is that of the volume's present claim.
pub fn origin(volume: &PersistentVolume) -> Option<Origin> {
    let origin: Origin = serde_json::from_str(volume.annotations().get(CLAIM_ORIGIN)?).ok()?;
    (origin.claim_uid == claim_uid(volume)).then_some(origin)
}

/// The origin of a claim's volume. `None` if the namespace is a later one, because the claim was read from a cache.
pub fn origin_of(claim: &PersistentVolumeClaim, namespace: &Namespace) -> Option<Origin> {
    let ephemeral = claim.owner_references().iter().any(|owner| owner.kind == "Pod" && owner.controller == Some(true));
    let origin = Origin { claim_uid: claim.uid()?, namespace_uid: namespace.uid()?, ephemeral };
    (namespace.metadata.creation_timestamp <= claim.metadata.creation_timestamp).then_some(origin)
}

pub fn set_origin(volume: &mut PersistentVolume, origin: &Origin) {
    volume.annotations_mut().insert(CLAIM_ORIGIN.to_owned(), json!(origin).to_string());
}

/// Whether a user has asked to erase the files of the volume's present claim.
pub fn is_to_be_erased(volume: &PersistentVolume) -> bool {
    volume.annotations().get(ERASE).is_some_and(|uid| uid == claim_uid(volume))
}

/// How long the files of a released volume stay, if the cluster keeps them for `setting`.
pub fn keep_for(volume: &PersistentVolume, setting: Duration) -> Duration {
    if is_to_be_erased(volume) {
        Duration::ZERO
    } else if volume.annotations().contains_key(UNDO_DELETION) {
        setting.max(Duration::from_secs(DEFAULT_KEEP_SECONDS))
    } else if origin(volume).is_some_and(|origin| origin.ephemeral) {
        // Like an emptyDir, it ends with its Pod. It would also push out volumes that someone may want back.
        Duration::ZERO
    } else {
        setting
    }
}

pub fn record(volume: &PersistentVolume) -> Record {
    let ((namespace, claim), spec) = (claim_name(volume), volume.spec.clone().unwrap_or_default());
    Record {
        volume: volume.name_any(),
        namespace: namespace.to_owned(),
        claim: claim.to_owned(),
        origin: origin(volume).unwrap_or(Origin { claim_uid: claim_uid(volume).to_owned(), ..Origin::default() }),
        class: volumes::class_of_volume(volume),
        capacity: spec.capacity.and_then(|mut sizes| sizes.remove("storage")).unwrap_or_default().0,
        access_modes: spec.access_modes.unwrap_or_default(),
        mount_options: spec.mount_options.unwrap_or_default(),
        enforced: crate::plan::is_enforced(volume),
        ..Record::default()
    }
}

/// The PersistentVolume of a record, as it was when its claim had just been deleted.
pub fn volume_of(record: &Record, hostname: &str, path: &str) -> serde_json::Result<PersistentVolume> {
    let mut annotations = json!({PROVISIONED_BY: PROVISIONER, CLAIM_ORIGIN: json!(record.origin).to_string()});
    if record.enforced {
        annotations[api::local_path::ENFORCE_SIZE] = json!("true");
    }
    serde_json::from_value(json!({
        "metadata": {"name": record.volume, "annotations": annotations, "finalizers": [crate::plan::FINALIZER]},
        "spec": {
            "capacity": {"storage": record.capacity},
            "accessModes": record.access_modes,
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": record.namespace,
                "name": record.claim, "uid": record.origin.claim_uid},
            "persistentVolumeReclaimPolicy": "Delete",
            "storageClassName": record.class,
            "mountOptions": record.mount_options,
            "local": {"path": path},
            "nodeAffinity": client::local_volumes::affinity(hostname, false),
        },
    }))
}

/// The claim that succeeds one that is being deleted. It has no owner, who may be why that one is deleted.
pub fn successor(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> PersistentVolumeClaim {
    let mut annotations = claim.annotations().clone();
    annotations.retain(|key, _| ![BIND_COMPLETED, SELECTED_NODE, api::local_path::TRANSFER].contains(&key.as_str()));
    if json!(annotations).to_string().len() > MAX_ANNOTATION_BYTES {
        annotations.clear();
    }
    let ObjectMeta { name, namespace, labels, .. } = claim.metadata.clone();
    let metadata = ObjectMeta { name, namespace, labels, annotations: Some(annotations), ..ObjectMeta::default() };
    let mut spec = claim.spec.clone().unwrap_or_default();
    spec.storage_class_name = Some(volumes::class_of_volume(volume));
    naming(&PersistentVolumeClaim { metadata, spec: Some(spec), status: None }, volume)
}

/// The claim as it must be to bind to this volume, and to no other.
pub fn naming(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> PersistentVolumeClaim {
    let mut claim = claim.clone();
    claim.spec.get_or_insert_default().volume_name = Some(volume.name_any());
    claim.annotations_mut().insert(BOUND_BY_CONTROLLER.to_owned(), "yes".to_owned());
    claim.annotations_mut().insert(CLAIM_PROVISIONER.to_owned(), PROVISIONER.to_owned());
    claim
}

/// Why a claim that is not being deleted cannot take the volume.
pub fn obstacle(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<String> {
    match volumes::volume_name(claim) {
        name if !name.is_empty() && name != volume.name_any() => Some(format!("has the volume {name}")),
        _ if !volumes::has_mode(volume, claim) => Some("asks for a block device".to_owned()),
        _ => None,
    }
}

/// What a pending undo needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndoStep {
    /// For a claim of that name to go, or for the binder.
    Wait,
    /// The volume goes to the claim, which is created if there is none.
    HandOver,
    /// The claim is bound.
    Finish,
    /// No claim can get the volume, for this reason.
    Cancel(String),
}

/// `namespace` and `claim` are the objects that have the names of the volume's claim now.
pub fn undo_step(
    volume: &PersistentVolume,
    undo: &Undo,
    namespace: Option<&Namespace>,
    claim: Option<&PersistentVolumeClaim>,
) -> UndoStep {
    let namespace = namespace.filter(|it| it.metadata.deletion_timestamp.is_none());
    if namespace.and_then(|it| it.metadata.uid.as_ref()) != Some(&undo.namespace_uid) {
        return UndoStep::Cancel("its namespace was deleted".to_owned());
    }
    if volume.metadata.deletion_timestamp.is_some() {
        return UndoStep::Cancel("the PersistentVolume was deleted".to_owned());
    }
    match claim {
        None if undo.claim.is_some() => UndoStep::HandOver,
        None => UndoStep::Cancel("the new claim was deleted".to_owned()),
        Some(claim) if claim.metadata.deletion_timestamp.is_some() => UndoStep::Wait,
        Some(claim) if is_bound_to(volume, claim) => {
            // Until the binder has changed its phase, only the request keeps the volume from being deleted again.
            let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
            if phase == Some("Bound") && volumes::is_bound(claim) { UndoStep::Finish } else { UndoStep::Wait }
        }
        Some(claim) => obstacle(claim, volume)
            .map_or(UndoStep::HandOver, |why| UndoStep::Cancel(format!("a new claim of that name {why}"))),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const TIME: &str = "2026-01-01T00:00:00Z";

    fn deleted() -> Record {
        let origin = Origin { claim_uid: "old".into(), namespace_uid: "ns".into(), ephemeral: false };
        let [volume, namespace, claim, class, capacity] = ["pvc-old", "shop", "data", "c", "1Gi"].map(str::to_owned);
        let (access_modes, mount_options) = (vec!["ReadWriteOnce".to_owned()], vec!["noexec".to_owned()]);
        let rest = Record { enforced: true, ..Record::default() };
        Record { volume, namespace, claim, origin, class, capacity, access_modes, mount_options, ..rest }
    }

    fn volume() -> PersistentVolume {
        volume_of(&deleted(), "n1", "/d/pvc-old").unwrap()
    }

    #[test]
    fn a_volume_returns_as_it_was_recorded() {
        let mut volume = volume();
        assert_eq!(record(&volume), deleted());
        volume.spec.as_mut().unwrap().claim_ref.as_mut().unwrap().uid = Some("another".into());
        assert_eq!(record(&volume).origin.namespace_uid, "", "the origin was that of an earlier claim");
    }

    #[test]
    fn files_are_kept_unless_they_are_ephemeral_or_erased() {
        let ephemeral = json!(Origin { ephemeral: true, ..deleted().origin }).to_string();
        for (annotation, value, setting, expected) in [
            ("other", "", 60, 60),
            ("other", "", 0, 0),
            (UNDO_DELETION, "damaged", 0, DEFAULT_KEEP_SECONDS),
            (CLAIM_ORIGIN, &ephemeral, 60, 0),
            (ERASE, "old", 60, 0),
            (ERASE, "an earlier claim", 60, 60),
        ] {
            let mut volume = volume();
            volume.annotations_mut().insert(annotation.to_owned(), value.to_owned());
            assert_eq!(keep_for(&volume, Duration::from_secs(setting)).as_secs(), expected, "{annotation}={value}");
        }
    }

    #[test]
    fn only_a_free_claim_in_the_same_namespace_gets_the_volume() {
        let undo = Undo { namespace_uid: "ns".into(), claim: Some(json!({})) };
        let same = json!({"uid": "ns"});
        let bound = json!({"uid": "old", "annotations": {BIND_COMPLETED: "yes"}});
        for (namespace, claim, expected) in [
            (&same, json!(null), "HandOver"),
            (&same, json!({"metadata": {"uid": "new"}, "spec": {}}), "HandOver"),
            (&same, json!({"metadata": {"uid": "old", "deletionTimestamp": TIME}}), "Wait"),
            (&same, json!({"metadata": bound, "spec": {"volumeName": "pvc-old"}}), "Wait"),
            (&same, json!({"metadata": {"uid": "new"}, "spec": {"volumeName": "pvc-new"}}), "Cancel"),
            (&same, json!({"metadata": {"uid": "new"}, "spec": {"volumeMode": "Block"}}), "Cancel"),
            (&json!({"uid": "later"}), json!({"metadata": {"uid": "new"}, "spec": {}}), "Cancel"),
            (&json!({"uid": "ns", "deletionTimestamp": TIME}), json!(null), "Cancel"),
        ] {
            let namespace: Namespace = serde_json::from_value(json!({"metadata": namespace})).unwrap();
            let parsed: Option<PersistentVolumeClaim> = serde_json::from_value(claim.clone()).unwrap();
            let step = format!("{:?}", undo_step(&volume(), &undo, Some(&namespace), parsed.as_ref()));
            assert!(step.starts_with(expected), "{claim}: {step}");
        }
    }
}
