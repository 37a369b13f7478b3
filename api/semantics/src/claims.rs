//! Whether a PersistentVolume offers what a claim requests.

use api::quantity::Quantity;
use views::core::v1::{PersistentVolume, PersistentVolumeClaim};

/// The deprecated way to name a StorageClass. It takes precedence over `spec.storageClassName`.
pub const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// How many access modes are read from a view. Only four exist, but a file can list any number.
const MAX_MODES: usize = 8;

/// What a claim requests, or what a volume offers. Absent fields are empty.
#[derive(Clone, Debug, Default)]
pub struct Terms<'a> {
    pub storage: Quantity,
    pub class: &'a str,
    pub attributes_class: &'a str,
    pub volume_mode: &'a str,
    pub access_modes: Vec<&'a str>,
}

/// Why a volume does not fit a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch<'a> {
    TooSmall,
    Class,
    AttributesClass,
    VolumeMode,
    /// The volume lacks this one.
    AccessMode(&'a str),
}

impl<'a> Terms<'a> {
    /// An invalid size counts as zero.
    pub fn of_claim(claim: PersistentVolumeClaim<'a>) -> Self {
        let spec = claim.spec();
        Self {
            storage: Quantity::from_value(&spec.resources().requests().json()["storage"]).unwrap_or_default(),
            class: claim.metadata().annotations().get(CLASS_ANNOTATION).unwrap_or(spec.storage_class_name()),
            attributes_class: spec.volume_attributes_class_name(),
            volume_mode: spec.volume_mode(),
            access_modes: spec.access_modes().iter().take(MAX_MODES).collect(),
        }
    }

    /// An invalid size counts as zero.
    pub fn of_volume(volume: PersistentVolume<'a>) -> Self {
        let spec = volume.spec();
        Self {
            storage: Quantity::from_value(&spec.capacity().json()["storage"]).unwrap_or_default(),
            class: volume.metadata().annotations().get(CLASS_ANNOTATION).unwrap_or(spec.storage_class_name()),
            attributes_class: spec.volume_attributes_class_name(),
            volume_mode: spec.volume_mode(),
            access_modes: spec.access_modes().iter().take(MAX_MODES).collect(),
        }
    }

    /// The volume mode, with its default.
    pub fn mode(&self) -> &'a str {
        if self.volume_mode.is_empty() { "Filesystem" } else { self.volume_mode }
    }
}

/// The first reason, in upstream's order, why a free volume does not fit a claim.
pub fn mismatch<'a>(claim: &Terms<'a>, volume: &Terms<'_>) -> Option<Mismatch<'a>> {
    if volume.storage < claim.storage {
        Some(Mismatch::TooSmall)
    } else if volume.class != claim.class {
        Some(Mismatch::Class)
    } else if volume.attributes_class != claim.attributes_class {
        Some(Mismatch::AttributesClass)
    } else if volume.mode() != claim.mode() {
        Some(Mismatch::VolumeMode)
    } else {
        claim.access_modes.iter().copied().find(|mode| !volume.access_modes.contains(mode)).map(Mismatch::AccessMode)
    }
}

/// As [`mismatch`], but any class fits. That is the rule for a volume whose `claimRef` reserves it for the claim.
pub fn mismatch_in_any_class<'a>(claim: &Terms<'a>, volume: &Terms<'_>) -> Option<Mismatch<'a>> {
    mismatch(claim, &Terms { class: claim.class, ..volume.clone() })
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn the_first_mismatch_is_reported() {
        let volume = json!({"spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}});
        let volume = Terms::of_volume(PersistentVolume::of(&volume));
        for (spec, expected) in [
            (json!({"volumeMode": "Filesystem", "accessModes": ["ReadWriteOnce"]}), None),
            (json!({"resources": {"requests": {"storage": "2Gi"}}, "storageClassName": "x"}), Some(Mismatch::TooSmall)),
            (json!({"storageClassName": "x"}), Some(Mismatch::Class)),
            (json!({"volumeAttributesClassName": "x"}), Some(Mismatch::AttributesClass)),
            (json!({"volumeMode": "Block"}), Some(Mismatch::VolumeMode)),
            (json!({"accessModes": ["ReadWriteOnce", "ReadOnlyMany"]}), Some(Mismatch::AccessMode("ReadOnlyMany"))),
        ] {
            let value = json!({"spec": spec});
            let claim = Terms::of_claim(PersistentVolumeClaim::of(&value));
            assert_eq!(mismatch(&claim, &volume), expected, "{value}");
            assert_eq!(mismatch_in_any_class(&claim, &volume), expected.filter(|it| *it != Mismatch::Class), "{value}");
        }
    }

    #[test]
    fn the_class_annotation_takes_precedence() {
        let value = json!({
            "metadata": {"annotations": {"volume.beta.kubernetes.io/storage-class": "old"}},
            "spec": {"storageClassName": "new"},
        });
        assert_eq!(Terms::of_claim(PersistentVolumeClaim::of(&value)).class, "old");
        assert_eq!(Terms::of_volume(PersistentVolume::of(&value)).class, "old");
    }
}
