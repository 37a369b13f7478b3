//! Packs a list of files as an image layer.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::{Digest as _, Sha256};
use tar::{EntryType, Header};

enum Entry {
    Directory { mode: u32 },
    Copy { source: PathBuf, mode: u32 },
    Text(String),
    Link(String),
}

/// The content of a layer, by absolute path. Parent directories are implied, and root owns everything.
#[derive(Default)]
pub struct Files(BTreeMap<PathBuf, Entry>);

/// A packed layer. The same files give the same bytes, so an upgrade pulls only the layers that changed.
pub struct Layer {
    pub gzip: Vec<u8>,
    /// The digest before compression.
    pub diff_id: String,
}

impl Files {
    pub fn contains(&self, path: &str) -> bool {
        self.0.contains_key(Path::new(path))
    }

    pub fn directory(&mut self, path: &str, mode: u32) {
        self.insert(path, Entry::Directory { mode });
    }

    pub fn text(&mut self, path: &str, text: &str) {
        self.insert(path, Entry::Text(text.to_owned()));
    }

    pub fn link(&mut self, path: &str, target: &str) {
        self.insert(path, Entry::Link(target.to_owned()));
    }

    /// Adds a file of this machine as an executable. It is read by [`Self::pack`].
    pub fn program(&mut self, path: &str, source: &Path) {
        self.insert(path, Entry::Copy { source: source.to_owned(), mode: 0o755 });
    }

    /// Adds a file of this machine, which stays executable if it is, but loses a setuid bit.
    pub fn copy(&mut self, path: &str, source: &Path) -> Result<()> {
        let metadata = fs::metadata(source).with_context(|| format!("read {}", source.display()))?;
        let mode = if metadata.permissions().mode() & 0o100 == 0 { 0o644 } else { 0o755 };
        self.insert(path, Entry::Copy { source: source.to_owned(), mode });
        Ok(())
    }

    fn insert(&mut self, path: &str, entry: Entry) {
        for parent in Path::new(path).ancestors().skip(1).filter(|parent| parent.parent().is_some()) {
            self.0.entry(parent.to_owned()).or_insert(Entry::Directory { mode: 0o755 });
        }
        self.0.insert(path.into(), entry);
    }

    pub fn pack(&self) -> Result<Layer> {
        let mut tar = tar::Builder::new(Vec::new());
        for (path, entry) in &self.0 {
            append(&mut tar, path, entry).with_context(|| format!("add {} to the image", path.display()))?;
        }
        let tar = tar.into_inner().context("finish a layer")?;
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        let gzip = encoder.write_all(&tar).and_then(|()| encoder.finish()).context("compress a layer")?;
        Ok(Layer { gzip, diff_id: digest(&tar) })
    }
}

fn append(tar: &mut tar::Builder<Vec<u8>>, path: &Path, entry: &Entry) -> Result<()> {
    let name = path.strip_prefix("/")?;
    let mut data = |kind, mode, content: &[u8]| tar.append_data(&mut header(kind, mode, content.len()), name, content);
    match entry {
        Entry::Directory { mode } => data(EntryType::Directory, *mode, &[])?,
        Entry::Copy { source, mode } => data(EntryType::Regular, *mode, &fs::read(source)?)?,
        Entry::Text(text) => data(EntryType::Regular, 0o644, text.as_bytes())?,
        Entry::Link(target) => tar.append_link(&mut header(EntryType::Symlink, 0o777, 0), name, target)?,
    }
    Ok(())
}

/// A tar header with a fixed owner and time.
pub fn header(kind: EntryType, mode: u32, size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size as u64);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

/// `sha256:HEX`.
pub fn digest(content: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}
