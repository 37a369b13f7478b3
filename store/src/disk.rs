//! The file system as the store needs it, behind a trait so that tests can fill, break and cut the power of it.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;

use bytes::Bytes;

use self::pages::Pages;
use crate::kv::Error;

const PAGE: usize = 4096;

/// Files are private to their owner. Paths are whole paths.
pub trait Disk: Send + Sync {
    /// Makes a directory and its parents, mode 0700, if they are not there.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Names in a directory, sorted.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// A new file, mode 0600, replacing one of this name.
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// A whole file as it is now.
    fn read(&self, path: &Path) -> io::Result<Bytes>;
    /// A file as memory, in which appears what is written to it later; `None` where there is no such thing.
    fn map(&self, _path: &Path) -> io::Result<Option<Bytes>> {
        Ok(None)
    }
    /// Gives back memory that only shows what is on disk. To be called after much was read.
    fn rest(&self) {}
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
}

pub trait DiskFile: Send {
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// As [`DiskFile::write_at`], for bytes that will be overwritten and synced in small parts.
    fn write_pages_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(bytes, offset)
    }
    /// `fdatasync`. After a failure the file's content is unknown: never try again.
    fn sync(&mut self) -> io::Result<()>;
}

/// The machine's file system.
#[derive(Default)]
pub struct RealDisk {
    pages: Pages,
}

impl Disk for RealDisk {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        match DirBuilder::new().recursive(true).mode(0o700).create(path) {
            // The builder also reports this if it cannot inspect an existing directory.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && fs::metadata(path)?.is_dir() => Ok(()),
            result => result,
        }
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        let mut names = fs::read_dir(path)?.map(name).collect::<io::Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?;
        Ok(Box::new(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn read(&self, path: &Path) -> io::Result<Bytes> {
        let mut file = File::open(path)?;
        if let Some(pages) = self.pages.map(&file)? {
            return Ok(pages);
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(bytes.into())
    }

    fn map(&self, path: &Path) -> io::Result<Option<Bytes>> {
        self.pages.map(&File::open(path)?)
    }

    fn rest(&self) {
        self.pages.rest();
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }
}

impl DiskFile for File {
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    /// The page cache keeps a large write as one folio, and marks all of that dirty for each later change. A sync of
    /// one record would then count as 64 KiB written.
    fn write_pages_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        bytes.chunks(PAGE).zip((offset..).step_by(PAGE)).try_for_each(|(page, at)| self.write_all_at(page, at))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.flush()?;
        self.sync_data()
    }
}

/// Why a file of ours is not read.
#[derive(Debug)]
pub enum Fault {
    /// What is wrong, and at which offset.
    Damaged(usize, String),
    /// It is whole, but its format is of this later version.
    Newer(u32),
}

impl Fault {
    pub fn new(at: usize, what: impl ToString) -> Self {
        Fault::Damaged(at, what.to_string())
    }

    /// The error of whoever wanted to read `path`.
    pub fn of(self, path: &Path) -> Error {
        match self {
            Fault::Damaged(at, what) => Error::Corrupt(format!("{} at offset {at}: {what}", path.display())),
            Fault::Newer(version) => Error::NewerFormat { file: path.display().to_string(), version },
        }
    }
}

/// As [`Path::is_dir`], but a failed probe is an error.
pub(crate) fn is_dir(path: &Path) -> Result<bool, Error> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(metadata.is_dir()),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(false),
        Err(error) => Err(Error::Io { operation: format!("inspect {}", path.display()), source: error.into() }),
    }
}

pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether a file could not be opened for lack of descriptors. The disk is intact, so the call may be retried.
pub(crate) fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

mod pages;
pub(crate) use pages::note_read;
#[cfg(test)]
pub mod sim;
