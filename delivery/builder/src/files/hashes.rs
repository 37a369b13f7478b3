//! Digests of selected files, and the stat cache that avoids reading unchanged files of the context again.

use std::collections::HashMap;
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;

use super::select::Selection;
use super::tree::{Entry, Tree};
use super::{check_canceled, copy_content, shown, xattrs};
use crate::key::Key;

type Hash = [u8; 32];
/// Device, inode, size, and the times of the last modification and change. Users cannot set the change time.
type Stamp = [u8; 56];

/// The most files in a stored stat cache.
const MAX_STORED: usize = 1_000_000;
/// How far apart two writes can be and still get the same timestamp: a few kernel ticks, or FAT's two seconds.
const FINE_RESOLUTION: Duration = Duration::from_millis(100);
const COARSE_RESOLUTION: Duration = Duration::from_secs(3);

fn stamp(metadata: &Metadata) -> Stamp {
    let times = [metadata.mtime(), metadata.mtime_nsec(), metadata.ctime(), metadata.ctime_nsec()];
    let fields = [metadata.dev(), metadata.ino(), metadata.size()].into_iter().chain(times.map(i64::cast_unsigned));
    let mut stamp = [0; 56];
    for (place, field) in stamp.as_chunks_mut().0.iter_mut().zip(fields) {
        *place = field.to_le_bytes();
    }
    stamp
}

/// Whether every write after `now` will change the file's stamp.
fn is_settled(metadata: &Metadata, now: SystemTime) -> bool {
    let nanos = u32::try_from(metadata.ctime_nsec()).unwrap_or(0);
    let resolution = if nanos % 1_000_000 == 0 { COARSE_RESOLUTION } else { FINE_RESOLUTION };
    let changed = Duration::new(u64::try_from(metadata.ctime()).unwrap_or(0), nanos);
    now.duration_since(SystemTime::UNIX_EPOCH).is_ok_and(|now| changed + resolution < now)
}

/// Hashes of files by their stamps.
#[derive(Default)]
pub struct StatCache {
    /// The files of earlier builds, and whether this build has seen each.
    stored: HashMap<Stamp, (Hash, AtomicBool)>,
    /// The files that this build has read.
    added: Mutex<HashMap<Stamp, Hash>>,
}

impl StatCache {
    /// Reads what [`StatCache::to_bytes`] wrote.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let (records, _) = bytes.as_chunks::<{ size_of::<(Stamp, Hash)>() }>();
        let mut stored = HashMap::with_capacity(records.len());
        let parse = |record: &[u8]| Some((*record.first_chunk()?, (*record.last_chunk()?, AtomicBool::new(false))));
        stored.extend(records.iter().filter_map(|record| parse(record)));
        Self { stored, added: Mutex::default() }
    }

    /// `None` if this build has learned nothing new.
    pub fn to_bytes(&self) -> Option<Vec<u8>> {
        let added = self.added.lock();
        if added.is_empty() {
            return None;
        }
        let stored = |is_seen: bool| {
            let records = self.stored.iter().filter(move |(_, (_, seen))| seen.load(Ordering::Relaxed) == is_seen);
            records.map(|(stamp, (hash, _))| (stamp, hash))
        };
        // Another Dockerfile may use other files of the same context. The bound drops those that no longer exist.
        let others = stored(false).take(added.len() + stored(true).count() + 10_000);
        let mut bytes = Vec::new();
        for (stamp, hash) in added.iter().chain(stored(true)).chain(others).take(MAX_STORED) {
            bytes.extend_from_slice(stamp);
            bytes.extend_from_slice(hash);
        }
        Some(bytes)
    }

    fn get(&self, stamp: &Stamp) -> Option<Hash> {
        let Some((hash, seen)) = self.stored.get(stamp) else { return self.added.lock().get(stamp).copied() };
        seen.store(true, Ordering::Relaxed);
        Some(*hash)
    }
}

/// Computes the digests of one step's sources, and remembers what is needed to detect changes to them.
pub struct Hasher<'a> {
    tree: &'a Tree,
    cache: &'a StatCache,
    cancel: &'a CancellationToken,
}

/// Files that were too fresh for their stamps to prove anything, with their hashes.
#[derive(Default)]
pub struct Unsettled(HashMap<Stamp, Hash>);

impl<'a> Hasher<'a> {
    pub fn new(tree: &'a Tree, cache: &'a StatCache, cancel: &'a CancellationToken) -> Self {
        Self { tree, cache, cancel }
    }

    /// Adds names, types, modes, owners and contents to the key, but no times.
    pub fn add(&self, key: &mut Key, selection: &Selection, unsettled: &mut Unsettled) -> Result<()> {
        key.add(selection.name.as_bytes()).number(selection.items.len() as u64);
        for item in &selection.items {
            key.add(item.relative.as_os_str().as_bytes()).number(item.implied.into());
        }
        let mut first_links = HashMap::new();
        for (position, entry) in (0..).zip(selection.entries()) {
            let metadata = &entry.metadata;
            key.number(metadata.mode().into()).number(metadata.rdev());
            if !self.tree.is_context() {
                key.number(metadata.uid().into()).number(metadata.gid().into());
            }
            if let Some(target) = &entry.link {
                key.add(target.as_os_str().as_bytes());
            } else if metadata.is_file() || metadata.is_dir() {
                key.add(self.hash(entry, unsettled).with_context(|| format!("read {}", shown(&entry.path)))?);
            }
            if metadata.is_file() {
                let inode = (metadata.dev(), metadata.ino());
                key.number(if metadata.nlink() > 1 { *first_links.entry(inode).or_insert(position) } else { position });
            }
        }
        Ok(())
    }

    /// Whether the files of a selection still have the content that [`Hasher::add`] saw. Call it after copying them.
    pub fn is_unchanged(&self, selection: &Selection, unsettled: &Unsettled) -> bool {
        let is_same = |entry: &Entry| {
            let before = stamp(&entry.metadata);
            self.tree.stat(entry).is_ok_and(|now| stamp(&now) == before)
                && unsettled.0.get(&before).is_none_or(|hash| self.read(entry).is_ok_and(|now| now == *hash))
        };
        !self.tree.is_context() || selection.entries().filter(|entry| entry.metadata.is_file()).all(is_same)
    }

    fn hash(&self, entry: &Entry, unsettled: &mut Unsettled) -> Result<Hash> {
        if !self.tree.is_context() {
            return self.read(entry);
        }
        let stamp = stamp(&entry.metadata);
        if let Some(hash) = self.cache.get(&stamp) {
            return Ok(hash);
        }
        let settled = is_settled(&entry.metadata, SystemTime::now());
        let hash = self.read(entry)?;
        if settled && self::stamp(&self.tree.stat(entry)?) == stamp {
            self.cache.added.lock().insert(stamp, hash);
        } else {
            unsettled.0.insert(stamp, hash);
        }
        Ok(hash)
    }

    /// The hash of the extended attributes and the content.
    fn read(&self, entry: &Entry) -> Result<Hash> {
        check_canceled(self.cancel)?;
        let file = self.tree.read(entry)?;
        let mut attributes = Key::new("xattrs");
        for (name, value) in xattrs::read(&file)? {
            attributes.add(name.as_bytes()).add(value);
        }
        let mut hash = digest_io::IoWrapper(Sha256::new_with_prefix(attributes.finish()));
        if entry.metadata.is_file() {
            copy_content(&file, &mut hash, self.cancel)?;
        }
        Ok(hash.0.finalize().into())
    }
}
