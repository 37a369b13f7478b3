//! Records on disk which claim each `local-path` volume belongs to, so that `cox reset` can name it without the API.

use std::path::Path;
use std::{fs, io};

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use kubelet::{Config, local_storage};
use util::file::{Durability, Replace, Temporary};

use super::blocking;

/// In the kubelet's directory. It has a file for each volume, which contains `NAMESPACE/NAME`.
const FOLDER: &str = "claim-names";

/// `NAMESPACE/NAME` of the claim through which the kubelet in `root_dir` last mounted a volume.
pub fn recorded_claim(root_dir: &Path, volume: &str) -> Option<String> {
    fs::read_to_string(root_dir.join(FOLDER).join(volume)).ok().filter(|claim| !claim.is_empty())
}

/// Records the claim of a `local-path` volume. A failure is only logged, because Pods must start on a full disk.
pub(super) async fn record(config: &Config, volume: &PersistentVolume) {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let claim = claim.and_then(|claim| Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?)));
    let Some(claim) = claim.filter(|_| local_storage::directory(config, volume).is_some()) else { return };
    let (root_dir, storage, name) = (config.root_dir.clone(), config.storage_dir.clone(), volume.name_any());
    let written = blocking(move || write(&root_dir, &storage, &name, &claim).map_err(|error| error.to_string()));
    if let Err(error) = written.await {
        tracing::warn!(volume = volume.name_any(), error, "failed to record the name of a volume's claim");
    }
}

/// Writes a record if it has changed, and then removes those of volumes that were deleted or moved away.
fn write(root_dir: &Path, storage: &Path, volume: &str, claim: &str) -> io::Result<()> {
    if recorded_claim(root_dir, volume).as_deref() == Some(claim) {
        return Ok(());
    }
    let folder = root_dir.join(FOLDER);
    util::fs::create_dir_all(&folder)?;
    let replace = Replace::private(Temporary::Random("."), Durability::FileAndDirectory);
    replace.write(&folder.join(volume), claim.as_bytes())?;
    for name in util::fs::list(&folder)?.into_iter().map(|entry| entry.name) {
        if !name.as_encoded_bytes().starts_with(b".") && !util::fs::exists(storage.join(&name))? {
            // Another Pod's start may have removed it already.
            drop(fs::remove_file(folder.join(name)));
        }
    }
    Ok(())
}
