//! The build cache: the results of steps by key, cache mounts, and remembered digests.
//!
//! Several processes use it at once. Files are replaced by rename, and a file that cannot be parsed is a miss.

mod eviction;
pub mod memo;
pub mod mounts;
mod prune;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use kubelet_runtime::files;
use kubelet_runtime::images::{Hold, Store};
pub use prune::{CacheRecord, Prune, Pruned};
use serde::{Deserialize, Serialize};
use util::file::{Durability, Replace, Temporary};

/// The name under which the image store retains the cache's layers.
const OWNER: &str = kubelet_runtime::images::BUILD_CACHE;

#[derive(Clone)]
pub struct Cache {
    pub directory: PathBuf,
    pub images: Arc<Store>,
}

/// The result of a step. The modification time of its file is the time of its last use.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub description: String,
    /// `None` if the step changed no file.
    pub layer: Option<Layer>,
    /// The number of history entries before the step. An entry is useless without those before it.
    pub depth: usize,
    /// An RFC 3339 time. The image's history repeats it, so that an unchanged build gives the same image ID.
    pub created: String,
    /// The share of the cache that it counts against.
    #[serde(default)]
    pub share: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Layer {
    pub chain_id: String,
    pub diff_id: String,
    pub bytes: u64,
}

impl Cache {
    fn steps(&self) -> PathBuf {
        self.directory.join("steps")
    }

    /// Returns a step's result, with its layer added to `hold`.
    pub fn lookup(&self, key: &str, hold: &Hold) -> Option<Entry> {
        let entry: Entry = read_json(&self.steps().join(key)).ok().flatten()?;
        let is_present = |layer: &Layer| hold.add(std::slice::from_ref(&layer.chain_id)).is_ok();
        entry.layer.as_ref().is_none_or(is_present).then_some(entry)
    }

    /// Records a step's result. Nothing is synced: after a power cut the image store drops the layers that had not
    /// reached the disk, and [`Cache::lookup`] then misses.
    pub fn store(&self, key: &str, entry: &Entry) -> io::Result<()> {
        match &entry.layer {
            Some(layer) => self.images.retain(OWNER, key, std::slice::from_ref(&layer.chain_id))?,
            None => self.images.release(OWNER, key)?,
        }
        replace(&self.steps().join(key), &serde_json::to_vec(entry)?)
    }

    /// Gives these entries one time of last use, so that eviction starts with the deepest of them.
    pub fn touch(&self, keys: &[String]) {
        let now = SystemTime::now();
        keys.iter().for_each(|key| touch(&self.steps().join(key), now));
    }

    /// The limit that [`Cache::set_limit`] stored.
    pub fn limit(&self) -> io::Result<Option<u64>> {
        read_json(&self.directory.join("limit"))
    }

    pub fn set_limit(&self, bytes: u64) -> io::Result<()> {
        files::private_directory(&self.directory)?;
        files::replace_durably(&self.directory.join("limit"), bytes.to_string().as_bytes())
    }
}

fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    Ok(util::fs::read(path)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

/// Replaces a file that other processes may replace at the same time.
fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    files::private_directory(path.parent().unwrap_or(path))?;
    let temporary = path.with_extension(uuid::Uuid::new_v4().simple().to_string());
    let written = Replace::private(Temporary::Exclusive(temporary), Durability::Unsynced).write(path, content);
    written.map_err(|error| io::Error::new(error.kind(), format!("write {}: {error}", path.display())))
}

fn touch(path: &Path, time: SystemTime) {
    // A prune may have removed it.
    drop(File::open(path).and_then(|file| file.set_modified(time)));
}

/// The paths in a directory, which may be missing.
pub fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(util::fs::list(directory)?.into_iter().map(|entry| entry.path).collect())
}

/// Creates a directory if it is missing, and waits for an exclusive lock on it. The lock ends with the result.
pub fn lock_directory(path: &Path) -> io::Result<File> {
    files::private_directory(path)?;
    let file = File::open(path)?;
    file.lock()?;
    Ok(file)
}
