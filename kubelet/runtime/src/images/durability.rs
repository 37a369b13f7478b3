//! Lets a build add layers without waiting for the disk.
//!
//! Such a layer has an `unsynced` file with the boot ID until an image uses it. If that ID is of an earlier boot, a
//! power cut may have truncated the layer's files, so they are checked against its digest before use.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::{Store, is_digest, recipe};
use crate::transient::is_transient;
use crate::{files, syscall};

const UNSYNCED: &str = "unsynced";
/// Up to this many files are synced one by one. Syncing the file system also waits for every other process's writes.
const FEW_FILES: usize = 64;

fn boot_id() -> io::Result<Vec<u8>> {
    fs::read("/proc/sys/kernel/random/boot_id")
}

/// Marks a layer before it is moved into the store.
pub fn mark_unsynced(layer: &Path) -> io::Result<()> {
    fs::write(layer.join(UNSYNCED), boot_id()?)
}

/// Whether the store at `root` has the whole layer. A layer that a power cut damaged is removed.
pub fn is_intact(root: &Path, chain_id: &str) -> io::Result<bool> {
    let layer = root.join("layers").join(chain_id.trim_start_matches("sha256:"));
    if !is_digest(chain_id) || !util::fs::exists(layer.join("size"))? {
        return Ok(false);
    }
    let marker = layer.join(UNSYNCED);
    let is_suspect =
        || -> io::Result<bool> { util::fs::read(&marker)?.map_or(Ok(false), |boot| Ok(boot_id()? != boot)) };
    if !is_suspect()? {
        return Ok(true);
    }
    // If removing fails, the next call checks the layer again.
    match recipe::replay(&layer, &mut io::sink()) {
        Ok(()) => {
            drop(fs::remove_file(&marker));
            return Ok(true);
        }
        Err(error) if is_transient(&error) => return Err(error),
        Err(_) => {}
    }
    let trash = root.join("tmp").join(uuid::Uuid::new_v4().simple().to_string());
    if is_suspect()? && fs::rename(&layer, &trash).is_ok() {
        drop(files::remove(&trash));
    }
    Ok(false)
}

/// The first of these layers that is not [intact](is_intact).
pub fn first_missing<'a>(root: &Path, chain_ids: &'a [String]) -> io::Result<Option<&'a String>> {
    for chain_id in chain_ids {
        if !is_intact(root, chain_id)? {
            return Ok(Some(chain_id));
        }
    }
    Ok(None)
}

/// The directories and regular files in `roots`, or `None` if there are many or they cannot be listed.
#[expect(clippy::disallowed_methods, reason = "stops early in a directory of any size")]
fn few_files(roots: &[PathBuf]) -> Option<Vec<PathBuf>> {
    let (mut found, mut pending) = (roots.to_vec(), roots.to_vec());
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).ok()? {
            let entry = entry.ok()?;
            let kind = entry.file_type().ok()?;
            if kind.is_dir() {
                pending.push(entry.path());
            }
            if kind.is_dir() || kind.is_file() {
                found.push(entry.path());
            }
            if found.len() > FEW_FILES {
                return None;
            }
        }
    }
    Some(found)
}

/// Forces directories of one file system to disk, with everything in them.
pub fn sync_trees(roots: &[PathBuf]) -> io::Result<()> {
    match few_files(roots) {
        Some(paths) => paths.iter().try_for_each(|path| match files::sync(path) {
            // Another process has synced the same layer and removed its marker.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }),
        None => roots.first().map_or(Ok(()), |root| syscall::fs::sync_filesystem(&File::open(root)?)),
    }
}

impl Store {
    /// Forces layers to disk, unless they are there already. [`Store::add_image`] does this for its layers.
    pub fn sync_layers(&self, chain_ids: &[String]) -> io::Result<()> {
        let mut layers = Vec::new();
        for chain_id in chain_ids {
            let layer = self.layer_path(chain_id);
            if self.has_layer(chain_id)? && util::fs::exists(layer.join(UNSYNCED))? {
                layers.push(layer);
            }
        }
        sync_trees(&layers)?;
        layers.iter().try_for_each(|layer| files::remove(&layer.join(UNSYNCED)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_layer_whose_marker_cannot_be_read_is_neither_intact_nor_removed() {
        let (root, chain_id) = (tempfile::tempdir().unwrap(), super::super::digest_of(b"layer"));
        let layer = Store::open(root.path(), Vec::new()).unwrap().layer_path(&chain_id);
        util::fs::create_dir_all(layer.join(UNSYNCED)).unwrap();
        fs::write(layer.join("size"), "0").unwrap();
        assert!(is_intact(root.path(), &chain_id).is_err());
        assert!(util::fs::exists(&layer).unwrap());
    }
}
