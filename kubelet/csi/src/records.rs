//! The `vol_data.json` files, which say what a driver may have staged or published. All functions block.
//!
//! They are synced: a power cut ends the mount, but the driver must still be told to release the volume.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use util::file::{Durability, Replace, Temporary};

use crate::paths::{self, Target};

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub driver: String,
    pub handle: String,
    /// The escaped name of the PersistentVolume, or of an inline volume.
    pub name: String,
    pub node: String,
    pub is_attached: bool,
    pub is_inline: bool,
}

/// A record's file. Its keys are upstream's, which some drivers and backup tools read.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    #[serde(rename = "attachmentID", skip_serializing_if = "Option::is_none")]
    attachment_id: Option<String>,
    driver_name: String,
    node_name: String,
    #[serde(rename = "specVolID")]
    name: String,
    volume_handle: String,
    #[serde(default)]
    volume_lifecycle_mode: Lifecycle,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
enum Lifecycle {
    Ephemeral,
    #[default]
    #[serde(other)]
    Persistent,
}

/// A record that an earlier process left.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Found {
    pub record: Record,
    pub is_block: bool,
    /// The Pod that the volume is published for; `None` in the record of its staging.
    pub pod_uid: Option<String>,
}

impl Record {
    /// Writes the record, and creates the directory that the target is in.
    pub fn write(&self, root: &Path, target: &Target) -> Result<(), String> {
        let stored = Stored {
            attachment_id: self
                .is_attached
                .then(|| client::csi::attachment_name(&self.driver, &self.handle, &self.node)),
            driver_name: self.driver.clone(),
            node_name: self.node.clone(),
            name: self.name.clone(),
            volume_handle: self.handle.clone(),
            volume_lifecycle_mode: if self.is_inline { Lifecycle::Ephemeral } else { Lifecycle::Persistent },
        };
        let file = root.join(&target.record);
        create_parent(&file)?;
        create_parent(&root.join(&target.path))?;
        let replace = Replace::private(Temporary::Reused(temporary(&file)), Durability::FileAndDirectory);
        let written = serde_json::to_vec(&stored).map_err(io::Error::from).and_then(|bytes| {
            if fs::read(&file).is_ok_and(|old| old == bytes) { Ok(()) } else { replace.write(&file, &bytes) }
        });
        written.map_err(|error| format!("write {}: {error}", file.display()))
    }

    fn parse(file: &Path, bytes: &[u8]) -> Option<Self> {
        let parsed = serde_json::from_slice(bytes);
        let stored: Stored =
            parsed.inspect_err(|error| tracing::warn!(file = %file.display(), %error, "invalid volume record")).ok()?;
        Some(Self {
            driver: stored.driver_name,
            handle: stored.volume_handle,
            name: stored.name,
            node: stored.node_name,
            is_attached: stored.attachment_id.is_some(),
            is_inline: stored.volume_lifecycle_mode == Lifecycle::Ephemeral,
        })
    }
}

fn temporary(record: &Path) -> PathBuf {
    record.with_extension("tmp")
}

pub(crate) fn create_parent(path: &Path) -> Result<(), String> {
    path.parent().map_or(Ok(()), create_directory)
}

pub(crate) fn create_directory(path: &Path) -> Result<(), String> {
    util::fs::create_dir_all(path).map_err(|error| format!("create {}: {error}", path.display()))
}

/// Removes a target that the driver has released, and then its record. Nothing is removed recursively.
///
/// # Errors
/// The target is still mounted or holds files. It and the record are then kept.
pub(crate) fn remove(root: &Path, target: &Target) -> Result<(), String> {
    let path = root.join(&target.path);
    let removed = match fs::remove_dir(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => fs::remove_file(&path),
        other => other,
    };
    match removed.map_err(|error| (error.kind(), error)) {
        Ok(()) | Err((io::ErrorKind::NotFound, _)) => {}
        Err((io::ErrorKind::ResourceBusy, _)) => return Err(format!("{} is still mounted", path.display())),
        Err((io::ErrorKind::DirectoryNotEmpty, _)) => return Err(format!("{} still holds files", path.display())),
        Err((_, error)) => return Err(format!("remove {}: {error}", path.display())),
    }
    let record = root.join(&target.record);
    for file in [temporary(&record), record.clone()] {
        match fs::remove_file(&file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(format!("remove {}: {error}", file.display()));
            }
            _ => {}
        }
    }
    // Directories that belong to this volume alone. Those that other Pods still use are not empty.
    let data = record.parent().filter(|directory| directory.ends_with("data") && !target.record.starts_with("pods"));
    let publish = path.parent().filter(|_| target.path.starts_with(Path::new(paths::BLOCK_PLUGIN).join("publish")));
    for directory in [record.parent(), data.and_then(Path::parent), publish].into_iter().flatten() {
        drop(fs::remove_dir(directory));
    }
    Ok(())
}

/// Reads all records. It does not look into any mount, which might hang.
pub(crate) fn load(root: &Path) -> io::Result<Vec<Found>> {
    let mut found = Vec::new();
    let mut read = |directory: PathBuf, is_block: bool, pod_uid: Option<String>| -> io::Result<()> {
        let file = directory.join(paths::RECORD);
        let record = util::fs::read(&file)?.and_then(|bytes| Record::parse(&file, &bytes));
        found.extend(record.map(|record| Found { record, is_block, pod_uid }));
        Ok(())
    };
    for pod in entries(&root.join("pods"))? {
        let uid = pod.file_name().map(|name| name.to_string_lossy().into_owned());
        for (directory, is_block) in [(paths::POD_VOLUMES, false), (paths::POD_BLOCK_RECORDS, true)] {
            entries(&pod.join(directory))?.into_iter().try_for_each(|volume| read(volume, is_block, uid.clone()))?;
        }
    }
    let block = root.join(paths::BLOCK_PLUGIN);
    for driver in entries(&root.join(paths::PLUGIN))?.into_iter().filter(|driver| *driver != block) {
        entries(&driver)?.into_iter().try_for_each(|volume| read(volume, false, None))?;
    }
    entries(&block)?.into_iter().try_for_each(|volume| read(volume.join("data"), true, None))?;
    Ok(found)
}

/// A stray file has no entries.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match util::fs::list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(Vec::new()),
        listed => Ok(listed?.into_iter().map(|entry| entry.path).collect()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    fn record() -> Record {
        let [driver, handle, name, node] = ["d", "h", "pv", "n"].map(str::to_owned);
        Record { driver, handle, name, node, is_attached: true, is_inline: false }
    }

    #[test]
    fn every_kind_of_record_is_found_until_it_is_removed() {
        let root = tempfile::tempdir().unwrap();
        for (is_block, pod_uid) in [(false, None), (true, None), (false, Some("u")), (true, Some("u"))] {
            let staging = || Target::staging("d", "h", "pv", is_block);
            let target = pod_uid.map_or_else(staging, |uid| Target::publish(uid, "pv", is_block));
            record().write(root.path(), &target).unwrap();
            assert_eq!(
                load(root.path()).unwrap(),
                [Found { record: record(), is_block, pod_uid: pod_uid.map(str::to_owned) }]
            );
            remove(root.path(), &target).unwrap();
            assert_eq!(load(root.path()).unwrap(), []);
        }
        assert!(!root.path().join(paths::BLOCK_PLUGIN).join("pv").exists());
    }

    #[test]
    fn files_in_a_target_are_never_deleted() {
        let (root, target) = (tempfile::tempdir().unwrap(), Target::publish("u", "pv", false));
        record().write(root.path(), &target).unwrap();
        let data = root.path().join(&target.path).join("data");
        create_parent(&data).unwrap();
        fs::write(&data, "kept").unwrap();
        assert!(remove(root.path(), &target).unwrap_err().ends_with("mount still holds files"));
        assert!(data.exists() && load(root.path()).unwrap().len() == 1);
    }

    #[test]
    fn an_unreadable_record_is_an_error_and_a_stray_file_is_not() {
        let root = tempfile::tempdir().unwrap();
        create_directory(&root.path().join("pods")).unwrap();
        fs::write(root.path().join("pods/stray"), "").unwrap();
        assert_eq!(load(root.path()).unwrap(), []);
        create_directory(&root.path().join(Target::publish("u", "pv", false).record)).unwrap();
        assert!(load(root.path()).is_err());
    }
}
