//! The record of which file each object was applied from. It finds the objects that a file no longer has, also if the
//! file was edited while the server was stopped.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use datadir::layout::write_private;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::plan::{Key, Object};

/// A file that comes back within this time was replaced rather than removed, as some editors and tools do.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// An object that was applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub key: Key,
    pub version: String,
    pub file: String,
    pub digest: String,
}

/// All applied objects. Losing the record is safe: nothing is deleted without it.
pub struct Inventory {
    path: PathBuf,
    entries: BTreeMap<Key, Entry>,
    /// Since when each file is missing.
    missing: BTreeMap<String, Instant>,
    is_dirty: bool,
}

impl Inventory {
    /// Reads the record, without the files for which `exists` is false. One that is damaged counts as empty.
    pub fn load(path: PathBuf, exists: impl Fn(&str) -> bool) -> Result<Self> {
        let saved = util::fs::read(&path)?.and_then(|text| serde_json::from_slice::<Vec<Entry>>(&text).ok());
        let (kept, gone): (Vec<_>, Vec<_>) = saved.into_iter().flatten().partition(|entry| exists(&entry.file));
        let entries = kept.into_iter().map(|entry| (entry.key.clone(), entry)).collect();
        Ok(Self { path, entries, missing: BTreeMap::new(), is_dirty: !gone.is_empty() })
    }

    /// Whether it has changes that are not saved.
    pub fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// Whether this version of the object was applied before.
    pub fn has(&self, object: &Object) -> bool {
        self.entries.get(&object.key).is_some_and(|entry| entry.digest == object.origin.digest)
    }

    pub fn insert(&mut self, object: &Object) {
        let (file, digest) = (object.origin.file.clone(), object.origin.digest.clone());
        let entry = Entry { key: object.key.clone(), version: object.version.clone(), file, digest };
        self.is_dirty |= self.entries.insert(entry.key.clone(), entry.clone()) != Some(entry);
    }

    pub fn remove(&mut self, key: &Key) {
        self.is_dirty |= self.entries.remove(key).is_some();
    }

    /// Forgets the objects of files that have been missing for a while. Call it after each scan of the folder.
    pub fn note_files(&mut self, exists: impl Fn(&str) -> bool, now: Instant) {
        let is_removed = |file: &str| self.missing.get(file).is_some_and(|since| now - *since > REPLACEMENT_TIMEOUT);
        let before = self.entries.len();
        self.entries.retain(|_, entry| !is_removed(&entry.file));
        self.is_dirty |= self.entries.len() < before;
        let missing = self.entries.values().map(|entry| &entry.file).filter(|file| !exists(file));
        self.missing = missing.map(|file| (file.clone(), self.missing.get(file).copied().unwrap_or(now))).collect();
    }

    /// Writes the record if it has changed.
    pub fn save(&mut self) -> Result<()> {
        if self.is_dirty {
            write_private(&self.path, &serde_json::to_vec(&self.entries().collect::<Vec<_>>())?)?;
            self.is_dirty = false;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::manifests::plan;

    #[test]
    fn a_replaced_file_is_remembered_and_a_removed_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("applied.json");
        let text = b"{apiVersion: v1, kind: Pod, metadata: {name: p}}";
        let pod = plan::parse(text, "m1", "a.yaml", jiff::Timestamp::UNIX_EPOCH).unwrap().remove(0);
        let mut inventory = Inventory::load(path.clone(), |_| true).unwrap();
        inventory.insert(&pod);
        inventory.save().unwrap();
        assert!(!Inventory::load(path.clone(), |_| false).unwrap().has(&pod));
        for (absence, is_remembered) in [(1, true), (61, false)] {
            let (mut inventory, now) = (Inventory::load(path.clone(), |_| true).unwrap(), Instant::now());
            inventory.note_files(|_| false, now);
            inventory.note_files(|_| true, now + Duration::from_secs(absence));
            assert_eq!(inventory.has(&pod), is_remembered, "{absence} s");
        }
    }

    #[test]
    fn an_unreadable_record_is_not_an_empty_one() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Inventory::load(dir.path().to_owned(), |_| true).is_err());
    }
}
