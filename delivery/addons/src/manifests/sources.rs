//! The parsed content of the manifests folder.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use jiff::Timestamp;

use super::plan::{self, Key, Object};
use crate::folder::{File, Folder};

const EXTENSIONS: [&str; 3] = [".yaml", ".yml", ".json"];
/// As in k3s, `NAME.skip` turns the file `NAME` off.
const SKIP: &str = ".skip";
const MAX_BYTES: u64 = 64 << 20;

/// What is known of one file.
pub enum Source {
    Parsed(Vec<Object>),
    Invalid(String),
    /// A new file that is still being written.
    Incomplete,
}

/// The manifests of one server.
pub struct Sources {
    pub folder: Folder,
    /// The node name of this server.
    pub server: String,
    /// By relative path. A file without objects counts as removed, because it may have been truncated by accident.
    pub files: BTreeMap<String, Source>,
    /// Whether a file is being written.
    is_changing: bool,
}

impl Sources {
    pub fn new(dir: PathBuf, server: &str) -> Self {
        let accepts = |name: &str| EXTENSIONS.iter().any(|suffix| name.trim_end_matches(SKIP).ends_with(suffix));
        Self {
            folder: Folder::new(dir, accepts),
            server: server.to_owned(),
            files: BTreeMap::new(),
            is_changing: false,
        }
    }

    /// Reads all files again. One that is being written keeps its previous content. Blocks.
    pub fn read(&mut self) {
        let listed = self.folder.scan();
        let mut previous = std::mem::take(&mut self.files);
        self.is_changing = false;
        for (name, file) in &listed {
            if name.ends_with(SKIP) || listed.contains_key(&format!("{name}{SKIP}")) {
                continue;
            }
            let source = match file {
                File::Unreadable(error) => Source::Invalid(error.clone()),
                File::Complete(stamp) if !self.folder.is_too_fresh(*stamp) => {
                    let modified = Timestamp::try_from(stamp.modified).unwrap_or_default();
                    let read = read_file(&self.folder.path_of(name));
                    if read.as_ref().is_err_and(anyhow::Error::is::<std::io::Error>) {
                        self.folder.retry();
                    }
                    match read.and_then(|bytes| plan::parse(&bytes, &self.server, name, modified)) {
                        Ok(objects) if objects.is_empty() => continue,
                        Ok(objects) => Source::Parsed(objects),
                        Err(error) => Source::Invalid(client::error::message(&*error)),
                    }
                }
                File::Complete(_) | File::BeingWritten => {
                    self.is_changing = true;
                    previous.remove(name).unwrap_or(Source::Incomplete)
                }
            };
            self.files.insert(name.clone(), source);
        }
    }

    /// Whether the objects of every file are known. Otherwise one that left its file may have moved to an unread one.
    pub fn is_complete(&self) -> bool {
        !self.is_changing && self.files.values().all(|source| matches!(source, Source::Parsed(_)))
    }

    fn all_objects(&self) -> impl Iterator<Item = &Object> {
        self.files.values().flat_map(|source| match source {
            Source::Parsed(objects) => objects.as_slice(),
            Source::Invalid(_) | Source::Incomplete => &[],
        })
    }

    /// The objects to apply. Of several definitions the last one counts, as with `kubectl apply -f DIR`.
    pub fn objects(&self) -> BTreeMap<&Key, &Object> {
        let mut objects = BTreeMap::new();
        for object in self.all_objects() {
            objects.insert(&object.key, object);
        }
        objects
    }

    /// Invalid files, and definitions that a different one overrides.
    pub fn problems(&self) -> Vec<String> {
        let invalid = self.files.iter().filter_map(|(name, source)| match source {
            Source::Invalid(error) => Some(format!("manifests/{name} is not applied: {error}")),
            Source::Parsed(_) | Source::Incomplete => None,
        });
        let winners = self.objects();
        let overridden = self.all_objects().filter_map(|Object { key, origin, .. }| {
            let winner = &winners.get(key).filter(|winner| winner.origin.digest != origin.digest)?.origin.file;
            Some(format!("manifests/{}: {key}: overridden by a later definition in {winner}", origin.file))
        });
        invalid.chain(overridden).collect()
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= MAX_BYTES, "the file is larger than {} MiB", MAX_BYTES >> 20);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[tokio::test]
    async fn a_file_that_does_not_parse_may_hold_any_object() {
        for (text, is_complete) in [("{apiVersion: v1, kind: Pod, metadata: {name: p}}", true), ("kind: [", false)] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("a.yaml");
            fs::write(&path, text).unwrap();
            fs::File::open(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
            let mut sources = Sources::new(dir.path().to_owned(), "m1");
            sources.read();
            assert_eq!(sources.is_complete(), is_complete, "{text}");
        }
    }
}
