//! Incremental backups of volumes, in a restic repository.
//!
//! A [`Writer`] takes the entries of volumes and stores one snapshot for each, and a [`Reader`] yields them again.
//! `rustic_core` provides the format's types, opens the repository and prunes it. Packs are written and read here,
//! because its archiver skips files that fail, has one chunk size for all files, and hashes a file on one thread.
//! It has no locks either, so [`lock`] implements restic's. All calls block.

mod backend;
mod cipher;
mod directory;
mod index;
mod keys;
mod lock;
mod packer;
mod reader;
mod snapshot;
#[cfg(test)]
mod tests;
mod tree;
pub mod untrusted;
mod writer;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use rustic_core::repofile::{SnapshotFile, SnapshotId};
use rustic_core::{FileType, LimitOption, OpenStatus, PruneOptions, RepairIndexOptions};

use self::backend::{Backend, explain};
use self::cipher::Cipher;
pub use self::directory::Directory;
use self::lock::{Lock, Mode};
pub use self::reader::Reader;
pub use self::snapshot::{Description, Snapshot};
pub use self::writer::Writer;

/// The share of unused data that a prune leaves. A database's changes are spread over all packs, so a lower value
/// would rewrite most of the repository every few backups.
const MAX_UNUSED_PERCENT: u64 = 20;
/// The share of the repository that one prune rewrites at most. It needs that much spare room.
const MAX_REPACK_PERCENT: u64 = 25;

/// The most that a [`Store`] returns at once. A pack can hold the largest tree, beside some smaller blobs.
pub const MAX_READ_BYTES: usize = tree::MAX_TREE_BYTES + (64 << 20);

/// Holds the files of a repository. Names are relative, such as `config` or `data/0a/0a1b…`.
pub trait Store: Send + Sync {
    /// The files in a top directory and its subdirectories. There are none if it does not exist.
    fn list(&self, directory: &str) -> Result<Vec<Listed>>;

    /// A file, or a part of it. `None` if it does not exist.
    fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>>;

    /// Creates a file. It is durable when this returns, and is never visible in part.
    fn write(&self, name: &str, content: Bytes) -> Result<()>;

    /// Succeeds also if the file is gone already.
    fn remove(&self, name: &str) -> Result<()>;

    /// Removes what interrupted writes have left. The caller holds the exclusive lock.
    fn clean_up(&self) -> Result<()> {
        Ok(())
    }
}

/// A file of a [`Store`].
pub struct Listed {
    /// Without its directories.
    pub name: String,
    pub bytes: u64,
}

/// How to wait for a process that has locked the repository exclusively.
#[derive(Clone, Copy)]
pub struct Wait<'a> {
    pub timeout: Duration,
    /// Called with a message when the wait begins.
    pub report: &'a dyn Fn(&str),
}

/// What [`Repository::prune`] did.
#[derive(Debug, PartialEq, Eq)]
pub enum Pruned {
    Done,
    /// Nothing, because the process that the text names is using the repository.
    InUse(String),
}

/// An open repository. It holds no lock.
pub struct Repository {
    backend: Arc<Backend>,
    rustic: rustic_core::Repository<OpenStatus>,
    cipher: Cipher,
}

/// Whether the store holds a repository.
pub fn exists(store: &dyn Store) -> Result<bool> {
    Ok(store.read(FileType::Config.dirname(), None)?.is_some())
}

impl Repository {
    /// Fails if there is no repository, or if the password is wrong.
    pub fn open(store: Arc<dyn Store>, password: &[u8]) -> Result<Self> {
        let backend = Arc::new(Backend::new(store));
        if !exists(backend.store())? {
            keys::require_empty(&backend)?;
            bail!("there is no repository");
        }
        let key = keys::unlock(&backend, password)?;
        let cipher = Cipher::new(&key)?;
        let opened = backend.rustic()?.open(&rustic_core::Credentials::Masterkey(key));
        Ok(Self { backend, rustic: opened.map_err(explain).context("read its config")?, cipher })
    }

    /// Creates the repository first if there is none. Several processes may do that at once.
    pub fn open_or_create(store: Arc<dyn Store>, password: &[u8]) -> Result<Self> {
        keys::create_if_absent(&Arc::new(Backend::new(Arc::clone(&store))), password)?;
        Self::open(store, password)
    }

    /// The snapshots of volumes, in no order. Those that restic itself took are left out.
    pub fn snapshots(&self) -> Result<Vec<Snapshot>> {
        let mut snapshots = Vec::new();
        for id in self.backend.ids(FileType::Snapshot)?.into_keys() {
            snapshots.extend(self.snapshot_file(id.into())?.and_then(|file| Snapshot::of(id, &file)));
        }
        Ok(snapshots)
    }

    /// The snapshot of a volume with this full ID.
    pub fn snapshot(&self, id: &str) -> Result<Snapshot> {
        let parsed: rustic_core::Id = id.parse().ok().context("a snapshot's ID is invalid")?;
        let found = self.snapshot_file(parsed.into())?.and_then(|file| Snapshot::of(parsed, &file));
        found.with_context(|| format!("it has no snapshot {parsed}\nhint: it was forgotten; use a later backup"))
    }

    fn snapshot_file(&self, id: SnapshotId) -> Result<Option<SnapshotFile>> {
        let sealed = self.backend.read(FileType::Snapshot, &id, None)?;
        sealed.map(|it| self.cipher.decrypt_json(&it).with_context(|| format!("snapshot {id} is damaged"))).transpose()
    }

    /// Removes snapshots. Their data stays until the next [`Self::prune`], so a running restore is not disturbed.
    pub fn forget(&self, snapshots: &[Snapshot]) -> Result<()> {
        let ids: Vec<SnapshotId> = snapshots.iter().map(|snapshot| snapshot.id.into()).collect();
        self.rustic.delete_snapshots(&ids).map_err(explain)
    }

    /// Removes data that no snapshot uses. It may be interrupted at any point.
    pub fn prune(&self) -> Result<Pruned> {
        let _lock = match Lock::try_acquire(&self.backend, &self.cipher, Mode::Exclusive)? {
            Ok(lock) => lock,
            Err(holder) => return Ok(Pruned::InUse(holder.to_string())),
        };
        self.backend.store().clean_up()?;
        if self.prune_with(MAX_REPACK_PERCENT).is_err() {
            // The index may name a lost pack. If the disk is full instead, the packs that are wholly unused go first.
            drop(self.rustic.repair_index(&RepairIndexOptions::default(), false));
            self.prune_with(0)?;
        }
        Ok(Pruned::Done)
    }

    fn prune_with(&self, max_repack_percent: u64) -> Result<()> {
        // restic does not know rustic's deletion in two phases, and the lock makes it unnecessary.
        let options = PruneOptions::default()
            .instant_delete(true)
            .fast_repack(true)
            .max_unused(LimitOption::Percentage(MAX_UNUSED_PERCENT))
            .max_repack(LimitOption::Percentage(max_repack_percent));
        let plan = self.rustic.prune_plan(&options).map_err(explain)?;
        self.rustic.prune(&options, plan).map_err(explain)
    }
}
