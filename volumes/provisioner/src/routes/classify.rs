//! Pure: which PersistentVolumes, and which of a node's files, no claim uses.

use api::local_path::{TRANSFER, is_volume_name};
use client::volumes;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use volume_api::{DELETED_DIRECTORY, Inventory, Record, State, Unused};

use crate::deleted::hostname_of;
use crate::deleted::plan::{Undo, record};

/// `has_claim` is whether the claim that the volume is bound to exists.
pub(super) fn volume(volume: &PersistentVolume, has_claim: bool, node: &str) -> Option<Unused> {
    let (spec, is_ours) = (volume.spec.as_ref()?, volumes::is_local_path(volume));
    let path = spec.local.as_ref().map(|it| &it.path).or(spec.host_path.as_ref().map(|it| &it.path))?;
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let was_bound = spec.claim_ref.as_ref().is_some_and(|claim| claim.uid.is_some());
    let state = match spec.persistent_volume_reclaim_policy.as_deref() {
        _ if !is_ours => matches!(phase, Some("Released" | "Failed")).then_some(State::Retained)?,
        _ if Undo::pending(volume).is_some() => State::Restoring,
        _ if has_claim => return None,
        Some("Delete") if was_bound => State::Deleting,
        _ => State::Retained,
    };
    let (record, node) = (record(volume), node.to_owned());
    Some(Unused {
        state,
        restorable: is_ours && !record.claim.is_empty(),
        record,
        node,
        path: path.clone(),
        bytes: None,
    })
}

/// The unused files of the node with this name and `hostname`. `find` returns a PersistentVolume by its name.
pub(super) fn files<'a>(
    inventory: &Inventory,
    node: &str,
    hostname: &str,
    find: impl Fn(&str) -> Option<&'a PersistentVolume>,
) -> Vec<Unused> {
    let unused = |state, record, path: &str| {
        let path = format!("{}/{path}", inventory.storage);
        Unused { state, record, node: node.to_owned(), path, ..Unused::default() }
    };
    let mut all = Vec::new();
    for record in inventory.deleted.iter().filter(|record| is_volume_name(&record.volume)) {
        let deleted = unused(State::Deleted, record.clone(), &format!("{DELETED_DIRECTORY}/{}", record.volume));
        all.push(Unused { restorable: !record.claim.is_empty(), ..deleted });
    }
    for path in &inventory.paths {
        let file = path.rsplit('/').next().unwrap_or_default();
        let name = file.split('.').next().filter(|name| is_volume_name(name)).unwrap_or_default();
        let volume = find(name);
        let is_moving = volume.is_some_and(|volume| volume.annotations().contains_key(TRANSFER));
        let state = match volume {
            _ if path.starts_with("replaced-") => State::Replaced,
            _ if is_moving => continue,
            _ if path != name => State::Leftover,
            Some(volume) if hostname_of(volume) == hostname => continue,
            _ => State::Orphaned,
        };
        let unknown = || Record { volume: name.to_owned(), ..Record::default() };
        all.push(unused(state, volume.map_or_else(unknown, record), path));
    }
    all
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::deleted::plan::volume_of;

    fn on(name: &str, hostname: &str) -> PersistentVolume {
        let record = Record { volume: name.into(), claim: "data".into(), ..Record::default() };
        volume_of(&record, hostname, "/d").unwrap()
    }

    #[test]
    fn files_are_unused_unless_a_volume_points_to_them() {
        let mut volumes = [on("pvc-moving", "b"), on("pvc-here", "a"), on("pvc-there", "b")];
        volumes[0].annotations_mut().insert(TRANSFER.to_owned(), String::new());
        for (path, expected) in [
            ("pvc-here", None),
            ("pvc-moving", None),
            (".transfers/pvc-moving.new", None),
            ("pvc-there", Some(State::Orphaned)),
            ("pvc-unknown", Some(State::Orphaned)),
            ("replaced-1/pvc-here", Some(State::Replaced)),
            (".transfers/pvc-here.new", Some(State::Leftover)),
            ("notes", Some(State::Leftover)),
        ] {
            let inventory = Inventory { paths: vec![path.to_owned()], ..Inventory::default() };
            let found = files(&inventory, "node", "a", |name| volumes.iter().find(|it| it.name_any() == name));
            assert_eq!(found.first().map(|it| it.state), expected, "{path}");
        }
    }

    #[test]
    fn a_volume_without_its_claim_is_listed_by_its_policy() {
        let mut released = on("pvc-a", "a");
        let state = |it: &PersistentVolume, has_claim| volume(it, has_claim, "a").map(|it| it.state);
        assert_eq!([state(&released, true), state(&released, false)], [None, Some(State::Deleting)]);
        released.spec.as_mut().unwrap().persistent_volume_reclaim_policy = Some("Retain".to_owned());
        assert_eq!(state(&released, false), Some(State::Retained));
    }
}
