//! A repository's files in a local or mounted directory.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use util::fs::optional;

use crate::{Listed, Store, lock};

/// Files are written here, and renamed when they are complete.
const PARTIAL: &str = ".partial";
const MAX_FILE_BYTES: u64 = crate::MAX_READ_BYTES as u64;

/// Fails unless a file of this many bytes may be written.
type Room = Box<dyn Fn(u64) -> io::Result<()> + Send + Sync>;

/// The directory is created with the first file.
pub struct Directory {
    root: PathBuf,
    room: Option<Room>,
}

impl Directory {
    pub fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), room: None }
    }

    /// Asks `room` before each pack is written. The other files are small, and a prune needs them to free space.
    pub fn with_room(self, room: Room) -> Self {
        Self { room: Some(room), ..self }
    }
}

fn list_into(directory: &Path, depth: usize, found: &mut Vec<Listed>) -> io::Result<()> {
    for entry in util::fs::list(directory)? {
        let Some(metadata) = util::fs::metadata(&entry.path)? else { continue };
        if metadata.is_file() {
            found.push(Listed { name: entry.name.to_string_lossy().into_owned(), bytes: metadata.len() });
        } else if metadata.is_dir() && depth > 0 {
            list_into(&entry.path, depth - 1, found)?;
        }
    }
    Ok(())
}

/// Creates a private directory and its parents, durably.
fn create(directory: &Path) -> io::Result<()> {
    let (Some(parent), false) = (directory.parent(), util::fs::is_dir(directory)?) else { return Ok(()) };
    create(parent)?;
    util::fs::create_dir_all_with_mode(directory, 0o700)?;
    File::open(parent.join("."))?.sync_all()
}

impl Store for Directory {
    fn list(&self, directory: &str) -> Result<Vec<Listed>> {
        let mut found = Vec::new();
        list_into(&self.root.join(directory), 1, &mut found)?;
        Ok(found)
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let Some(mut file) = optional(File::open(self.root.join(name)))? else { return Ok(None) };
        let Range { start, end } = range.unwrap_or(0..file.metadata()?.len());
        ensure!(end - start <= MAX_FILE_BYTES, "it is larger than {}", util::size::display(MAX_FILE_BYTES));
        let mut bytes = Vec::with_capacity(usize::try_from(end - start)?);
        file.seek(SeekFrom::Start(start))?;
        file.take(end - start).read_to_end(&mut bytes)?;
        Ok(Some(bytes.into()))
    }

    fn write(&self, name: &str, content: Bytes) -> Result<()> {
        let (path, partial) = (self.root.join(name), self.root.join(PARTIAL));
        let (parent, kind) = (path.parent().context("it has no directory")?, name.split('/').next().unwrap_or(name));
        create(parent)?;
        create(&partial)?;
        if let Some(room) = self.room.as_ref().filter(|_| kind == rustic_core::FileType::Pack.dirname()) {
            room(content.len() as u64)?;
        }
        let mut file = tempfile::Builder::new().prefix(kind).tempfile_in(partial)?;
        file.as_file_mut().write_all(&content)?;
        file.as_file().sync_all()?;
        file.persist(&path).map_err(|failure| failure.error)?;
        Ok(File::open(parent)?.sync_all()?)
    }

    fn remove(&self, name: &str) -> Result<()> {
        let path = self.root.join(name);
        // A prune removes an index before its packs, and a power cut must not reverse that.
        if let (Some(()), Some(parent)) = (optional(fs::remove_file(&path))?, path.parent()) {
            File::open(parent)?.sync_all()?;
        }
        Ok(())
    }

    fn clean_up(&self) -> Result<()> {
        // Locks are written without a lock.
        let mut abandoned = self.list(PARTIAL)?.into_iter().filter(|file| !file.name.starts_with(lock::DIRECTORY));
        abandoned.try_for_each(|file| self.remove(&format!("{PARTIAL}/{}", file.name)))
    }
}
