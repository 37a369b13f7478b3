//! Deleted volumes, which stay in `storage/.deleted/` until they expire or the disk needs room. All calls block.
//!
//! A volume `NAME` counts only while its record `NAME.json` is beside it. The record is written before the volume
//! arrives, and removed before its first file is. So after a power cut a volume is either whole or has no record, and
//! [`sweep`] removes what is incomplete.

pub(crate) mod reclaim;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use kubelet::local_storage::{directory_bytes, remove_tree};
use nix::sys::statvfs::{FsFlags, statvfs};
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;
use util::file::{Durability, Replace, Temporary, sync_parent};
use volume_api::{DEFAULT_KEEP_SECONDS, DELETED_DIRECTORY, Record};

/// Beyond this many, the oldest are erased.
const MAX_VOLUMES: usize = 1000;
const RECORD: &str = "json";

/// Held while volumes and records are renamed, written or unlinked, but not while a tree is removed.
static CHANGING: Mutex<()> = Mutex::new(());
/// The trees that are being removed.
static ERASING: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
static ERASED: Condvar = Condvar::new();
/// The sizes of deleted volumes, which do not change.
static SIZES: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());
/// Whether the last attempt to erase a volume unasked has failed. The kubelet must then protect the disk itself.
static IS_FAILING: AtomicBool = AtomicBool::new(false);
/// Wakes [`reclaim::run`] when a volume is deleted.
static ADDED: Notify = Notify::const_new();

fn path_of(storage: &Path, volume: &str) -> PathBuf {
    storage.join(DELETED_DIRECTORY).join(volume)
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn is_kept(path: &Path) -> bool {
    exists(&path.with_extension(RECORD)) && exists(path)
}

fn entries(storage: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(storage.join(DELETED_DIRECTORY)).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn kept(storage: &Path) -> impl Iterator<Item = PathBuf> {
    entries(storage).filter(|path| path.extension().is_none() && is_kept(path))
}

/// The deleted volumes in a node's `storage/`, oldest first. A damaged record lacks its claim.
pub fn list(storage: &Path) -> Vec<Record> {
    let read = |path: PathBuf| {
        let file = path.with_extension(RECORD);
        let written = file.metadata().ok()?;
        let parsed = fs::read(&file).ok().and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok());
        let mut record = parsed.unwrap_or_default();
        record.volume = path.file_name()?.to_str()?.to_owned();
        let deleted = *record.deleted.get_or_insert(written.mtime());
        record.expires.get_or_insert(deleted.saturating_add_unsigned(DEFAULT_KEEP_SECONDS));
        Some(((deleted, written.mtime_nsec(), record.volume.clone()), record))
    };
    kept(storage).filter_map(read).collect::<BTreeMap<_, _>>().into_values().collect()
}

/// Turns a volume into a deleted one. If it does not exist, an earlier call has done that.
pub(crate) fn keep(storage: &Path, record: &Record) -> io::Result<()> {
    let (from, to) = (storage.join(&record.volume), path_of(storage, &record.volume));
    if !exists(&from) {
        return Ok(());
    }
    // An earlier copy is there if the volume has come back from a backup since.
    erase(storage, &record.volume)?;
    let _changing = CHANGING.lock();
    if exists(&to) || ERASING.lock().contains(&to) {
        return Err(io::Error::other("an earlier copy of it is still being erased"));
    }
    let directory = storage.join(DELETED_DIRECTORY);
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    sync_parent(&directory)?;
    let replace = Replace::private(Temporary::Reused(to.with_extension("tmp")), Durability::FileAndDirectory);
    replace.write(&to.with_extension(RECORD), &serde_json::to_vec(record)?)?;
    let renamed = rename(&from, &to);
    ADDED.notify_one();
    renamed
}

/// Puts a deleted volume back. If an older copy from a backup has its place, it goes to `replaced-TIME/` instead,
/// as it would have without the deletion. Returns whether the volume is there now. Blocks.
pub fn restore(storage: &Path, volume: &str) -> io::Result<bool> {
    let (from, to) = (path_of(storage, volume), storage.join(volume));
    let _changing = CHANGING.lock();
    if is_kept(&from) {
        let mut place = to.clone();
        if exists(&to) {
            let aside = storage.join(format!("replaced-{}", jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ")));
            DirBuilder::new().recursive(true).mode(0o700).create(&aside).and_then(|()| sync_parent(&aside))?;
            place = aside.join(volume);
        }
        rename(&from, &place)?;
        SIZES.lock().remove(&from);
        fs::remove_file(from.with_extension(RECORD))?;
        remove_if_empty(storage);
        tracing::info!(volume, path = %place.display(), "restored a deleted volume");
    }
    Ok(exists(&to))
}

/// Erases a deleted volume, if there is one.
pub(crate) fn erase(storage: &Path, volume: &str) -> io::Result<()> {
    erase_if(storage, &path_of(storage, volume), |_| true)
}

/// `applies` is asked while nothing else can change the volume.
fn erase_if(storage: &Path, path: &Path, applies: impl FnOnce(&Path) -> bool) -> io::Result<()> {
    let changing = CHANGING.lock();
    if !applies(path) || !ERASING.lock().insert(path.to_owned()) {
        return Ok(());
    }
    let _erasing = task::defer(|| {
        ERASING.lock().remove(path);
        ERASED.notify_all();
    });
    drop(fs::remove_file(path.with_extension("tmp")));
    match fs::remove_file(path.with_extension(RECORD)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed.and_then(|()| sync_parent(path))?,
    }
    SIZES.lock().remove(path);
    drop(changing);
    remove_tree(path).map_err(io::Error::other)?;
    // Of a volume that is a link to another disk, the link is left.
    drop(fs::remove_file(path));
    let _changing = CHANGING.lock();
    remove_if_empty(storage);
    Ok(())
}

fn remove_if_empty(storage: &Path) {
    drop(fs::remove_dir(storage.join(DELETED_DIRECTORY)));
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to).and_then(|()| sync_parent(to)).and_then(|()| sync_parent(from))
}

/// Erases a volume unasked. Returns whether that worked.
fn discard(storage: &Path, record: &Record, reason: &str) -> bool {
    let Record { volume, namespace, claim, .. } = record;
    let erased = erase(storage, volume);
    match &erased {
        Ok(()) => tracing::info!(volume, namespace, claim, reason, "erased a deleted volume"),
        Err(error) => tracing::warn!(volume, %error, "failed to erase a deleted volume"),
    }
    IS_FAILING.store(erased.is_err(), Relaxed);
    erased.is_ok()
}

/// Erases what has expired at `now`, is beyond [`MAX_VOLUMES`] or is incomplete. Returns the next expiry.
fn sweep(storage: &Path, now: i64) -> Option<i64> {
    for path in entries(storage).map(|path| path.with_extension("")).collect::<BTreeSet<_>>() {
        if let Err(error) = erase_if(storage, &path, |path| !is_kept(path)) {
            tracing::warn!(path = %path.display(), %error, "failed to erase the rest of a deleted volume");
        }
    }
    let mut records = list(storage);
    for record in records.extract_if(.., |record| record.expires <= Some(now)) {
        discard(storage, &record, "expired");
    }
    for record in records.drain(..records.len().saturating_sub(MAX_VOLUMES)) {
        discard(storage, &record, "too many");
    }
    records.iter().filter_map(|record| record.expires).min()
}

/// The disk space of a file or tree. Sizes of deleted volumes are measured once.
pub(crate) fn size(path: &Path) -> io::Result<u64> {
    if let Some(bytes) = SIZES.lock().get(path) {
        return Ok(*bytes);
    }
    let metadata = path.symlink_metadata()?;
    let bytes = if metadata.is_dir() { directory_bytes(path)? } else { metadata.blocks().saturating_mul(512) };
    let _changing = CHANGING.lock();
    if path.parent().is_some_and(|parent| parent.ends_with(DELETED_DIRECTORY)) && is_kept(path) {
        SIZES.lock().insert(path.to_owned(), bytes);
    }
    Ok(bytes)
}

/// How many bytes [`free_space`] can free in a node's `storage/`. Blocks.
pub fn deleted_bytes(storage: &Path) -> u64 {
    kept(storage).filter_map(|path| size(&path).ok()).sum()
}

/// Erases deleted volumes in a node's `storage/`, oldest first, until at least `bytes` are freed or none is left.
/// Returns the bytes that it freed. Blocks, also until the erasures of other threads have ended.
pub fn free_space(storage: &Path, bytes: u64) -> u64 {
    let mut freed = 0_u64;
    for record in list(storage) {
        if freed >= bytes {
            break;
        }
        let size = size(&path_of(storage, &record.volume)).unwrap_or(0);
        if discard(storage, &record, "disk space") {
            freed = freed.saturating_add(size);
        }
    }
    ERASED.wait_while(&mut ERASING.lock(), |paths| paths.iter().any(|path| path.starts_with(storage)));
    freed
}

/// Whether erasing deleted volumes is freeing space on the file system of `disk`, or can.
pub(crate) fn holds_space(storage: &Path, disk: &Path) -> bool {
    let is_erasing = || ERASING.lock().iter().any(|path| path.starts_with(storage));
    // On a disk that has failed, nothing can be erased.
    let is_writable = || statvfs(storage).is_ok_and(|disk| !disk.flags().contains(FsFlags::ST_RDONLY));
    !IS_FAILING.load(Relaxed)
        && (kept(storage).next().is_some() || is_erasing())
        && is_same_disk(storage, disk)
        && is_writable()
}

fn is_same_disk(left: &Path, right: &Path) -> bool {
    matches!((left.metadata(), right.metadata()), (Ok(left), Ok(right)) if left.dev() == right.dev())
}

/// The trees in the directory of deleted volumes that could not be erased.
pub(crate) fn remains(storage: &Path) -> Vec<PathBuf> {
    let _changing = CHANGING.lock();
    let is_left = |path: &PathBuf| path.extension().is_none() && !is_kept(path) && !ERASING.lock().contains(path);
    entries(storage).filter(is_left).collect()
}
