//! Lists the `local-path` volumes in a data directory with their claims, without the API.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::Result;
use datadir::layout::Layout;
use views::core::v1::PersistentVolume;
use volume_transfer::objects::claim_of;

use crate::archive::STORAGE;
use crate::{capture, registry, volume_names};

/// A volume's data on this machine.
pub struct LocalVolume {
    /// The name of its PersistentVolume.
    pub name: String,
    /// `NAMESPACE/NAME`. `None` on an agent where no Pod has mounted the volume.
    pub claim: Option<String>,
    pub path: PathBuf,
}

impl fmt::Display for LocalVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match &self.claim {
            Some(claim) => write!(f, "claim {claim} ({path})"),
            None => write!(f, "an unknown claim ({path}); see `kubectl get pv {}`", self.name),
        }
    }
}

/// The names of the volumes that a restored cluster finds in `storage`. It gets the deleted ones back too.
pub(crate) fn available(storage: &Path) -> Result<Vec<String>> {
    let deleted = volume_storage::deleted_volumes(storage)?.into_iter().map(|record| record.volume);
    Ok(volume_names(storage)?.into_iter().chain(deleted).collect())
}

/// The volumes in `storage/`, followed by the copies that moves and restores have set aside, and the deleted ones.
///
/// The claims come from the kubelet's records, or else from a server's store if that can be read.
pub fn list(layout: &Layout) -> Result<Vec<LocalVolume>> {
    let storage = layout.dir().join(STORAGE);
    let entries = util::fs::list(&storage)?.into_iter();
    let set_aside = entries.filter(|it| it.name.to_string_lossy().starts_with("replaced-")).map(|it| it.path);
    let mut volumes = Vec::new();
    for folder in std::iter::once(storage.clone()).chain(set_aside) {
        for name in volume_names(&folder)? {
            let claim = volume_storage::recorded_claim(&layout.kubelet(), &name);
            volumes.push(LocalVolume { path: folder.join(&name), name, claim });
        }
    }
    for record in volume_storage::deleted_volumes(&storage)? {
        let claim = Some(format!("{}/{}, which is deleted", record.namespace, record.claim));
        let path = storage.join(volume_api::DELETED_DIRECTORY).join(&record.volume);
        volumes.push(LocalVolume { name: record.volume, claim: claim.filter(|_| !record.claim.is_empty()), path });
    }
    if volumes.iter().any(|volume| volume.claim.is_none())
        && let Ok(member) = capture::read_store_files(layout)
    {
        for stored in registry::objects(&member.state, registry::VOLUMES) {
            let object = PersistentVolume::of(&stored.value);
            for volume in volumes.iter_mut().filter(|it| it.claim.is_none() && it.name == stored.name()) {
                volume.claim = object.spec().claim_ref().is_set().then(|| claim_of(object));
            }
        }
    }
    Ok(volumes)
}
