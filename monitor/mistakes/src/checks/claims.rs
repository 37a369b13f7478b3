//! Claims that do not bind to the PersistentVolume that was written for them.

use semantics::claims::{self, CLASS_ANNOTATION, Mismatch, Terms};
use views::core::v1::{PersistentVolume, PersistentVolumeClaim};

use super::units;
use crate::Effect;
use crate::extract::workloads::selects;
use crate::scope::{MAX_ITEMS, Scope, checks};

checks! {
    MISMATCH = "claim-does-not-fit-volume", Contradiction, NotScheduled;
    IGNORED = "claim-ignores-volume", Contradiction, Ignored;
}

/// Checks a claim, or a StatefulSet's template for one.
pub fn claim(scope: &Scope<'_>, claim: PersistentVolumeClaim<'_>) {
    let spec = claim.spec();
    units::size(scope, &spec.resources().requests().json()["storage"], "the storage request", Effect::Ignored);
    let volumes = || scope.context.list("PersistentVolume", "").into_iter().take(MAX_ITEMS).map(PersistentVolume::of);
    let report = |volume: PersistentVolume<'_>| {
        let (problem, fix) = mismatch(scope, claim, volume)?;
        let text = format!("the PersistentVolume {} {problem}, so the claim does not bind", volume.metadata().name());
        Some(scope.report(MISMATCH, spec.json(), text, fix))
    };
    if !spec.volume_name().is_empty() {
        let named = scope.context.get("PersistentVolume", "", spec.volume_name()).map(PersistentVolume::of);
        if let Some(volume) = named
            && let Some(reported) = report(volume)
        {
            reported.field("volumeName").certain_if(!volume.spec().claim_ref().is_set());
        }
    } else if !volumes().any(|volume| mismatch(scope, claim, volume).is_none()) {
        let class = spec.storage_class_name();
        let is_of_class =
            |volume: &PersistentVolume<'_>| !class.is_empty() && volume.spec().storage_class_name() == class;
        let meant = volumes().find(|volume| is_meant(scope, claim, *volume));
        let is_static = scope
            .context
            .get("StorageClass", "", class)
            .is_none_or(|class| class["provisioner"].as_str() == Some("kubernetes.io/no-provisioner"));
        let similar = volumes().filter(is_of_class).min_by_key(|volume| volume.spec().claim_ref().is_set());
        if let Some(reported) = meant.or(similar.filter(|_| is_static)).and_then(report) {
            reported.possible();
        }
    }
    let is_free = |volume: &PersistentVolume<'_>| !volume.spec().claim_ref().is_set();
    if spec.volume_name().starts_with("pvc-")
        && let Some(volume) = volumes().filter(is_free).find(|volume| is_meant(scope, claim, *volume))
        && volume.spec().storage_class_name() != spec.storage_class_name()
    {
        let (name, class) = (volume.metadata().name(), spec.storage_class_name());
        let text = format!("it got a new volume of the class {class}, so the PersistentVolume {name} is not used");
        let class = volume.spec().storage_class_name();
        let fix =
            format!("save its data, and create it again with storageClassName: \"{class}\" and volumeName: {name}");
        scope.report(IGNORED, spec.json(), text, fix).field("storageClassName").possible();
    }
}

fn is_reserved_for(scope: &Scope<'_>, claim: PersistentVolumeClaim<'_>, volume: PersistentVolume<'_>) -> bool {
    let holder = volume.spec().claim_ref();
    holder.name() == claim.metadata().name() && holder.namespace() == scope.namespace
}

/// Whether a reservation, the claim's selector or the names pair the two, as in `db-pv` and `db-pvc`.
fn is_meant(scope: &Scope<'_>, claim: PersistentVolumeClaim<'_>, volume: PersistentVolume<'_>) -> bool {
    if volume.spec().claim_ref().is_set() {
        return is_reserved_for(scope, claim, volume);
    }
    let stem = |name: &str| -> String {
        name.split('-').filter(|word| !matches!(*word, "pv" | "pvc" | "volume" | "vol" | "claim")).collect()
    };
    stem(claim.metadata().name()) == stem(volume.metadata().name())
        || selects(&claim.spec().json()["selector"], volume.metadata().labels().json())
}

/// What keeps a volume from a claim, and the fix.
fn mismatch(
    scope: &Scope<'_>,
    claim: PersistentVolumeClaim<'_>,
    volume: PersistentVolume<'_>,
) -> Option<(String, String)> {
    let (spec, holder, uid) = (claim.spec(), volume.spec().claim_ref(), claim.metadata().uid());
    let (is_reserved, is_named) = (holder.is_set(), !spec.volume_name().is_empty());
    if is_reserved && !is_reserved_for(scope, claim, volume) {
        let problem = format!("is reserved for the claim {}/{}", holder.namespace(), holder.name());
        return Some((problem, "create another PersistentVolume, since each serves only one claim".to_owned()));
    }
    if !holder.uid().is_empty() && !uid.is_empty() && holder.uid() != uid {
        let fix = "to use its data again, remove spec.claimRef from the PersistentVolume";
        return Some(("is still reserved for an earlier claim of this name".to_owned(), fix.to_owned()));
    }
    // Two that name each other bind without a comparison. A claim from a file lacks the UID and `volumeName` that it
    // has in the cluster, so the UID in the reservation shows that it is bound already.
    if is_reserved && (is_named || (uid.is_empty() && !holder.uid().is_empty())) {
        return None;
    }
    let (wanted, offer) = (Terms::of_claim(claim), Terms::of_volume(volume));
    // A claim without a class may still get the default one.
    let has_class = spec.json()["storageClassName"].as_str().is_some()
        || claim.metadata().annotations().contains_key(CLASS_ANNOTATION);
    let found = if has_class && !is_reserved {
        claims::mismatch(&wanted, &offer)
    } else {
        claims::mismatch_in_any_class(&wanted, &offer)
    };
    if let Some(found) = found {
        return Some(explain(found, &offer));
    }
    let selector = &spec.json()["selector"];
    (!is_reserved && !is_named && !selector.is_null() && !selects(selector, volume.metadata().labels().json()))
        .then(|| ("lacks the labels of the claim's selector".to_owned(), "add those labels to the volume".to_owned()))
}

/// The problem in words, and the fix.
fn explain(mismatch: Mismatch<'_>, offer: &Terms<'_>) -> (String, String) {
    let other = |field: &str, value: &str| (format!("has another {field}"), format!("write {field}: \"{value}\""));
    match mismatch {
        Mismatch::TooSmall => {
            ("is smaller than the request".to_owned(), "request no more than the volume's capacity".to_owned())
        }
        Mismatch::Class => other("storageClassName", offer.class),
        Mismatch::AttributesClass => other("volumeAttributesClassName", offer.attributes_class),
        Mismatch::VolumeMode => other("volumeMode", offer.mode()),
        Mismatch::AccessMode(mode) => {
            (format!("lacks the access mode {mode}"), format!("add {mode} to the volume, or remove it from the claim"))
        }
    }
}
