//! Keeps layers that belong to no image on disk, and removes the layers that nothing uses.
//!
//! Holding, retaining and removing all happen under the index lock. A layer that was found when it was held therefore
//! stays until the hold ends, whatever other processes do.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use super::trash::Trash;
use super::{Images, Store, digest_of, durability, index, is_digest};
use crate::files;

/// The owner whose layers can be built again, and so may be removed when the disk is full.
pub const BUILD_CACHE: &str = "build-cache";
const HELD: &str = "held";
const RETAINED: &str = "retained";
const SCRATCH_ATTEMPTS: usize = 8;

/// A private directory on the store's file system. It is removed on drop, or after a crash by the next [`Store::open`].
#[derive(Debug)]
pub struct Scratch {
    pub(super) path: PathBuf,
    _lock: Flock<File>,
}

impl Scratch {
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // What is left is cleared when the store is next opened.
        drop(files::remove(&self.path));
    }
}

/// Keeps layers on disk until it is dropped or its process ends.
#[derive(Debug)]
pub struct Hold {
    root: PathBuf,
    scratch: Scratch,
}

impl Hold {
    /// # Errors
    /// `NotFound` if one of the layers is not in the store.
    pub fn add(&self, chain_ids: &[String]) -> io::Result<()> {
        self.reserve(chain_ids)?;
        require(&self.root, chain_ids)
    }

    /// Also covers layers that do not exist yet.
    pub(super) fn reserve(&self, chain_ids: &[String]) -> io::Result<()> {
        if chain_ids.is_empty() {
            return Ok(());
        }
        let _lock = index::lock(&self.root)?;
        let mut list = File::options().create(true).append(true).open(self.scratch.path.join(HELD))?;
        list.write_all((chain_ids.join("\n") + "\n").as_bytes())
    }
}

#[derive(Deserialize, Serialize)]
struct Retained {
    key: String,
    layers: Vec<String>,
}

fn require(root: &Path, chain_ids: &[String]) -> io::Result<()> {
    match durability::first_missing(root, chain_ids)? {
        Some(gone) => Err(io::Error::new(io::ErrorKind::NotFound, format!("layer {gone} is not in the image store"))),
        None => Ok(()),
    }
}

/// The paths in a directory, or none if it is missing.
pub(super) fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(util::fs::list(directory)?.into_iter().map(|entry| entry.path).collect())
}

fn file_name(key: &str) -> String {
    digest_of(key.as_bytes()).trim_start_matches("sha256:").to_owned()
}

fn read_retained(owner: &Path) -> io::Result<Vec<Retained>> {
    let mut all = Vec::new();
    for path in entries(owner)?.into_iter().filter(|path| path.extension().is_none()) {
        match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // A power cut may have left the file empty.
            other => all.extend(serde_json::from_slice::<Retained>(&other?).ok()),
        }
    }
    Ok(all)
}

impl Store {
    /// Creates a private directory from which [`Store::commit_directory`] can take a layer.
    pub fn scratch(&self) -> io::Result<Scratch> {
        // Until the directory is locked, another process may take it for a leftover and remove it.
        for _ in 0..SCRATCH_ATTEMPTS {
            let path = self.root.join("tmp").join(uuid::Uuid::new_v4().simple().to_string());
            files::private_directory(&path)?;
            let directory = match File::open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                other => other?,
            };
            let lock = Flock::lock(directory, FlockArg::LockShared).map_err(|(_, errno)| errno)?;
            if lock.metadata()?.nlink() > 0 {
                return Ok(Scratch { path, _lock: lock });
            }
        }
        Err(io::Error::other("create a temporary directory in the image store: another process keeps removing it"))
    }

    /// Removes the scratch directories of processes that have ended, and with them their holds.
    pub(super) fn clear_scratch(&self) -> io::Result<()> {
        for path in entries(&self.root.join("tmp"))? {
            let Ok(directory) = File::open(&path) else { continue };
            if let Ok(_lock) = Flock::lock(directory, FlockArg::LockExclusiveNonblock) {
                files::remove(&path)?;
            }
        }
        Ok(())
    }

    /// An empty hold.
    pub fn hold(&self) -> io::Result<Hold> {
        Ok(Hold { root: self.root.clone(), scratch: self.scratch()? })
    }

    /// Keeps layers until [`Store::release`], across restarts. It replaces what `owner` retained under `key`.
    ///
    /// The record is forced to disk only when an image with these layers is removed. An owner that must survive a
    /// power cut repeats the call when it starts.
    ///
    /// # Errors
    /// `NotFound` if one of the layers is not in the store.
    pub fn retain(&self, owner: &str, key: &str, chain_ids: &[String]) -> io::Result<()> {
        let record = serde_json::to_vec(&Retained { key: key.to_owned(), layers: chain_ids.to_vec() })?;
        files::private_directory(&self.root.join(RETAINED).join(owner))?;
        let _lock = index::lock(&self.root)?;
        require(&self.root, chain_ids)?;
        let path = self.retained_path(owner, key);
        if fs::read(&path).is_ok_and(|old| old == record) { Ok(()) } else { files::replace(&path, &record) }
    }

    /// Ends a [`Store::retain`], if there was one. The layers stay until [`Store::collect_layers`].
    pub fn release(&self, owner: &str, key: &str) -> io::Result<()> {
        files::remove(&self.retained_path(owner, key))
    }

    /// The keys under which `owner` retains layers.
    pub fn retained(&self, owner: &str) -> io::Result<Vec<String>> {
        Ok(read_retained(&self.root.join(RETAINED).join(owner))?.into_iter().map(|record| record.key).collect())
    }

    fn retained_path(&self, owner: &str, key: &str) -> PathBuf {
        self.root.join(RETAINED).join(owner).join(file_name(key))
    }

    /// The owners other than the build cache, with their records.
    fn retained_by_containers(&self) -> io::Result<Vec<(PathBuf, Vec<Retained>)>> {
        let owners = entries(&self.root.join(RETAINED))?.into_iter().filter(|owner| !owner.ends_with(BUILD_CACHE));
        owners.map(|owner| read_retained(&owner).map(|records| (owner, records))).collect()
    }

    /// The layers of each Docker container.
    pub(super) fn retained_roots(&self) -> io::Result<BTreeSet<Vec<String>>> {
        let records = self.retained_by_containers()?.into_iter().flat_map(|(_, records)| records);
        Ok(records.map(|record| record.layers).collect())
    }

    /// Forces the records of containers with any of these layers to disk, before they become their only protection.
    pub(super) fn sync_retained(&self, chain_ids: &[String]) -> io::Result<()> {
        let mut paths = BTreeSet::new();
        for (owner, records) in self.retained_by_containers()? {
            for record in records.iter().filter(|record| record.layers.iter().any(|layer| chain_ids.contains(layer))) {
                paths.extend([owner.join(file_name(&record.key)), owner.clone(), self.root.join(RETAINED)]);
            }
        }
        paths.iter().try_for_each(|path| match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other?.sync_all(),
        })
    }

    /// Like [`Store::collect_layers`], but also removes the layers that only the build cache uses.
    pub fn collect_layers_and_build_cache(&self) -> io::Result<u64> {
        // The builder treats an entry whose layer is gone as a miss.
        self.collect(false)
    }

    /// Removes the layers that no image, container, hold or owner uses, and returns the size of their files.
    pub fn collect_layers(&self) -> io::Result<u64> {
        self.collect(true)
    }

    fn collect(&self, keep_cache: bool) -> io::Result<u64> {
        self.clear_scratch()?;
        let trash = Trash::new(self)?;
        let _lock = index::lock(&self.root)?;
        let names = entries(&self.root.join("layers"))?;
        let chain_ids = names.iter().filter_map(|path| Some(format!("sha256:{}", path.file_name()?.to_str()?)));
        let chain_ids: Vec<String> = chain_ids.filter(|chain_id| is_digest(chain_id)).collect();
        self.discard(&chain_ids, &self.used_layers(&*self.index.read()?, keep_cache)?, &trash)
    }

    /// Moves those of `chain_ids` that nothing uses to `trash`. The caller has the index lock.
    pub(super) fn discard_unused(&self, chain_ids: &[String], images: &Images, trash: &Trash) -> io::Result<u64> {
        self.discard(chain_ids, &self.used_layers(images, true)?, trash)
    }

    fn discard(&self, chain_ids: &[String], used: &BTreeSet<String>, trash: &Trash) -> io::Result<u64> {
        let mut freed = 0;
        for chain_id in chain_ids.iter().filter(|chain_id| !used.contains(*chain_id)) {
            freed += self.layer_size(chain_id);
            trash.discard(&self.layer_path(chain_id))?;
        }
        Ok(freed)
    }

    fn used_layers(&self, images: &Images, keep_cache: bool) -> io::Result<BTreeSet<String>> {
        let mut used = self.layers_of_containers()?;
        used.extend(images.by_id.values().flat_map(|record| record.layers.iter().cloned()));
        for scratch in entries(&self.root.join("tmp"))? {
            match fs::read_to_string(scratch.join(HELD)) {
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
                other => used.extend(other?.lines().map(str::to_owned)),
            }
        }
        for owner in entries(&self.root.join(RETAINED))? {
            if keep_cache || !owner.ends_with(BUILD_CACHE) {
                used.extend(read_retained(&owner)?.into_iter().flat_map(|record| record.layers));
            }
        }
        Ok(used)
    }
}
