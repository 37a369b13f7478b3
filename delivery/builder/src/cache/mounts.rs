//! The directories of `RUN --mount=type=cache`.
//!
//! `mounts/KEY-N/` holds `data/`, a record, and a marker for each use whose writes may not be on disk yet. A step locks
//! that directory while it runs. The lock on `mounts/` is held briefly, to take and to remove directories.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Result;
use kubelet_runtime::files;
use serde::{Deserialize, Serialize};

use super::{Cache, children, lock_directory, read_json, replace};
use crate::plan::Sharing;

/// The most directories for one `sharing=private` cache. Further users wait.
const MAX_PRIVATE: usize = 16;
const MARKER: &str = "unsynced-";
pub(super) const RECORD: &str = "record.json";

/// The modification time of its file is the time of the last use.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub id: String,
    pub bytes: u64,
    pub created: SystemTime,
    /// The share of the cache that it counts against.
    #[serde(default)]
    pub share: String,
}

/// A cache directory that a step asks for.
pub struct Wanted {
    pub key: String,
    /// The ID in the Dockerfile.
    pub id: String,
    pub sharing: Sharing,
    /// Start empty unless it is in use, as with `--no-cache`.
    pub fresh: bool,
}

/// A cache directory in use.
pub struct Lease {
    pub key: String,
    id: String,
    directory: PathBuf,
    marker: PathBuf,
    _lock: File,
}

impl Lease {
    /// The directory to mount.
    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Records the new size. Returns a marker for [`Cache::sync_mounts`].
    pub fn release(self, share: String) -> io::Result<PathBuf> {
        let path = self.directory.join(RECORD);
        let created = read_json::<Record>(&path)?.map_or_else(SystemTime::now, |record| record.created);
        let bytes = files::usage(&self.data()).0;
        replace(&path, &serde_json::to_vec(&Record { id: self.id, bytes, created, share })?)?;
        Ok(self.marker)
    }
}

fn is_locked(attempt: Result<(), TryLockError>) -> io::Result<bool> {
    match attempt {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Empties a directory. `data/` is renamed first, so that an interruption cannot leave a part of it in use.
fn clear(directory: &Path) -> io::Result<()> {
    files::remove(&directory.join("old"))?;
    if util::fs::exists(directory.join("data"))? {
        fs::rename(directory.join("data"), directory.join("old"))?;
    }
    children(directory)?.iter().try_for_each(|path| files::remove(path))
}

impl Cache {
    pub(super) fn mounts(&self) -> PathBuf {
        self.directory.join("mounts")
    }

    /// Takes all of the directories or none, so that two steps cannot wait for each other. `None` means to retry.
    /// `create` makes the initial content for a key, at a path that does not exist.
    pub fn lease(&self, all: &[Wanted], create: impl Fn(&str, &Path) -> Result<()>) -> Result<Option<Vec<Lease>>> {
        let _exclusive = lock_directory(&self.mounts())?;
        let Some(locks) = all.iter().map(|wanted| self.lock(wanted)).collect::<io::Result<Option<Vec<_>>>>()? else {
            return Ok(None);
        };
        let current = format!("{MARKER}{}", fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim());
        let is_from_earlier_boot = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(MARKER) && !name.starts_with(&current)
        };
        let mut leases = Vec::new();
        for (wanted, (directory, lock)) in all.iter().zip(locks) {
            if children(&directory)?.iter().any(is_from_earlier_boot) {
                clear(&directory)?;
            }
            let marker = directory.join(format!("{current}-{}", uuid::Uuid::new_v4().simple()));
            File::create(&marker)?;
            lock.sync_all()?;
            let lease = Lease { key: wanted.key.clone(), id: wanted.id.clone(), directory, marker, _lock: lock };
            if !util::fs::exists(lease.data())? {
                let new = lease.directory.join("new");
                files::remove(&new)?;
                create(&wanted.key, &new)?;
                fs::rename(new, lease.data())?;
            }
            leases.push(lease);
        }
        Ok(Some(leases))
    }

    fn lock(&self, wanted: &Wanted) -> io::Result<Option<(PathBuf, File)>> {
        for number in 0..if wanted.sharing == Sharing::Private { MAX_PRIVATE } else { 1 } {
            let directory = self.mounts().join(format!("{}-{number}", wanted.key));
            files::private_directory(&directory)?;
            let file = File::open(&directory)?;
            let is_only_user = is_locked(file.try_lock())?;
            if is_only_user && wanted.fresh {
                clear(&directory)?;
            }
            if if wanted.sharing == Sharing::Shared { is_locked(file.try_lock_shared())? } else { is_only_user } {
                return Ok(Some((directory, file)));
            }
        }
        Ok(None)
    }

    /// Writes the cache mounts to disk and removes these markers. A directory that still has a marker after a reboot
    /// may have empty files, and is discarded.
    pub fn sync_mounts(&self, markers: &[PathBuf]) -> io::Result<()> {
        if !markers.is_empty() {
            kubelet_runtime::syscall::fs::sync_filesystem(&File::open(&self.directory)?)?;
        }
        markers.iter().try_for_each(|marker| files::remove(marker))
    }

    /// Removes a directory unless it is in use. Returns whether it did.
    pub(super) fn remove_mount(&self, directory: &Path) -> io::Result<bool> {
        let _exclusive = lock_directory(&self.mounts())?;
        let Some(file) = util::fs::optional(File::open(directory))? else { return Ok(false) };
        if !is_locked(file.try_lock())? {
            return Ok(false);
        }
        clear(directory)?;
        files::remove(directory).map(|()| true)
    }
}
