//! Sends a backup's volumes to a repository instead of into its file.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result};
use config::backup_target::Location;
use jiff::Timestamp;
use json::Value;
use views::VolumePhase;
use views::core::v1::{PersistentVolume, PersistentVolumeClaim};
use volume_repository::{Description, Directory, Repository, Writer};
use volume_transfer::archive::Sink;
use volume_transfer::objects;

use super::survey::Volume;
use super::{Request, reserve};
use crate::archive::{Outcome, STORAGE};
use crate::location::Occasion;
use crate::restore::claim::template_of;
use crate::{output, repository};

/// A locked repository. It lasts for all attempts of one backup, so that a further one stores nothing twice.
pub struct Incremental {
    pub location: Location,
    writer: RefCell<Writer>,
}

/// What the snapshots of one backup record.
pub struct Origin {
    pub time: Timestamp,
    /// With the fields that are the same for all volumes.
    pub common: Description,
    pub persistent_volumes: Vec<Value>,
    /// Empty if the server is not running.
    pub claims: Vec<Value>,
}

impl Incremental {
    /// Creates the repository if there is none.
    pub fn open(request: &Request<'_>, location: &Location) -> Result<Self> {
        let open = || {
            let key = request.key.context("a repository needs a key file")?;
            let store = repository::store(location, request.s3, |directory| match location {
                Location::Path(path) if request.occasion == Occasion::Scheduled => keep_free(directory, path, request),
                _ => directory,
            })?;
            let repository = Repository::open_or_create(store, key.repository_password())?;
            Writer::new(repository, repository::wait(&|text| (request.report)(text, None)))
        };
        let writer = open().with_context(|| format!("open the repository {location}"))?;
        Ok(Self { location: location.clone(), writer: RefCell::new(writer) })
    }

    /// Lets `copy` pass volumes to the repository. The outer error is the repository's, and ends the backup.
    pub fn receive<T>(&self, copy: impl FnOnce(&mut dyn Sink) -> Result<T>) -> Result<Result<T>> {
        let mut writer = self.writer.borrow_mut();
        let copied = copy(&mut *writer).and_then(|report| writer.finish_volume().map(|()| report));
        if copied.is_err() {
            writer.discard_volume().with_context(|| format!("write to the repository {}", self.location))?;
        }
        Ok(copied)
    }

    /// Writes a snapshot of each volume that did not fail, and returns their IDs by volume.
    pub fn commit(&self, origin: &Origin, volumes: &[Volume], outcome: &Outcome) -> Result<BTreeMap<String, String>> {
        let copied = volumes.iter().filter(|volume| !outcome.failed_volumes.contains(&volume.name));
        let descriptions = copied.map(|volume| origin.describe(volume, outcome)).collect::<Result<Vec<_>>>()?;
        let committed = self.writer.borrow_mut().commit(origin.time, &descriptions);
        committed.with_context(|| format!("write to the repository {}", self.location))
    }

    /// Removes the snapshots of a backup that has failed, so that its retries do not pile them up.
    pub fn roll_back(&self) {
        if let Err(error) = self.writer.borrow_mut().roll_back() {
            tracing::warn!("failed to remove a failed backup's snapshots from {}: {error:#}", self.location);
        }
    }

    pub fn added_bytes(&self) -> u64 {
        self.writer.borrow().added_bytes()
    }
}

/// A scheduled backup must not fill the store's disk.
fn keep_free(directory: Directory, path: &Path, request: &Request<'_>) -> Directory {
    let (path, store, storage) = (path.to_owned(), request.layout.store(), request.layout.dir().join(STORAGE));
    directory.with_room(Box::new(move |bytes| {
        if !output::is_same_disk(&path, &store)? {
            return Ok(());
        }
        let disk = nix::sys::statvfs::statvfs(&path)?;
        let reserve = reserve(disk.blocks().saturating_mul(disk.fragment_size()), true);
        output::require_room(&disk, reserve, bytes, output::is_same_disk(&path, &storage)?.then_some(&*storage))
    }))
}

impl Origin {
    fn describe(&self, Volume { name, title, .. }: &Volume, outcome: &Outcome) -> Result<Description> {
        let mut description = Description {
            volume: name.clone(),
            is_damaged: outcome.damaged_volumes.iter().any(|damaged| damaged.name == *name),
            warnings: outcome.warnings.iter().filter(|line| line.starts_with(&format!("{title}: "))).cloned().collect(),
            ..self.common.clone()
        };
        let mut volumes = self.persistent_volumes.iter().map(PersistentVolume::of);
        if let Some(volume) = volumes.find(|it| it.metadata().name() == name && it.spec().claim_ref().is_set()) {
            let mut template = template_of(volume);
            let mut claims = self.claims.iter().map(PersistentVolumeClaim::of);
            if let Some(claim) = claims.find(|claim| claim.metadata().uid() == volume.spec().claim_ref().uid()) {
                template = json::json!({"metadata": {"labels": claim.metadata().labels().json()}, "spec": claim.spec().json()});
            }
            description.claim = Some(objects::claim_of(volume));
            description.is_released = volume.status().phase() == Some(VolumePhase::Released);
            description.template = serde_json::to_value(&template)?;
        }
        Ok(description)
    }
}
