//! The temporary copy on the node's own disk: a directory with one file for each file of the replica.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use nix::fcntl::{FallocateFlags, fallocate};
use tempfile::TempDir;

use crate::blocks::{Change, Replica};
use crate::{Failure, Host};

/// In the volumes' directory. It has a directory for each copy, which its process keeps locked.
const COPIES: &str = ".copies";
/// The spare space is checked each time this many bytes have been written.
const CHECK_BYTES: u64 = 8 << 20;
/// A file's space is freed each time this many bytes of it have been sent.
const RELEASE_BYTES: u64 = 64 << 20;
/// What a file costs at least.
const FILE_BYTES: u64 = 4 << 10;

/// Removed on drop.
pub(crate) struct Staging {
    dir: Option<TempDir>,
    path: PathBuf,
    storage: PathBuf,
    _lock: File,
}

impl Staging {
    pub fn create(storage: &Path) -> Result<Self> {
        remove_abandoned(storage);
        let copies = storage.join(COPIES);
        let create = || -> io::Result<Self> {
            let _creating = lock(storage)?;
            util::fs::create_dir_all_with_mode(&copies, 0o700)?;
            let dir = tempfile::tempdir_in(&copies)?;
            let (path, storage) = (dir.path().to_owned(), storage.to_owned());
            Ok(Self { _lock: lock(&path)?, dir: Some(dir), path, storage })
        };
        create().with_context(|| format!("create a directory in {}", copies.display()))
    }

    /// Writes to it for as long as the host has spare space. `needed` is the estimate for the error.
    pub fn replica<'a>(&'a self, host: &'a dyn Host, needed: u64) -> impl Replica + 'a {
        Writer { staging: self, host, needed, open: None, unchecked: 0 }
    }

    /// Opens a file. With `is_last`, its space is freed when it is closed.
    pub fn open(&self, file: u64, is_last: bool) -> io::Result<File> {
        let opened = File::options().read(true).write(true).open(self.path_of(file))?;
        if is_last {
            fs::remove_file(self.path_of(file))?;
        }
        Ok(opened)
    }

    fn path_of(&self, file: u64) -> PathBuf {
        self.path.join(file.to_string())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        drop(self.dir.take());
        remove_abandoned(&self.storage);
    }
}

fn lock(dir: &Path) -> io::Result<File> {
    let file = File::open(dir)?;
    file.lock().map(|()| file)
}

/// Removes the temporary copies of processes that were killed, as far as possible. The next copy retries the rest.
pub fn remove_abandoned(storage: &Path) {
    let copies = storage.join(COPIES);
    let Ok(entries) = util::fs::list(&copies) else { return };
    for path in entries.into_iter().map(|entry| entry.path) {
        // With the outer lock, no other process is between creating its directory and locking it.
        let owned = lock(storage).and_then(|_creating| File::open(&path).map(|dir| dir.try_lock().map(|()| dir)));
        if let Ok(Ok(_owned)) = owned {
            drop(fs::remove_dir_all(&path));
        }
    }
    // This fails, as it should, while another copy runs.
    drop(lock(storage).and_then(|_creating| fs::remove_dir(&copies)));
}

struct Writer<'a> {
    staging: &'a Staging,
    host: &'a dyn Host,
    needed: u64,
    /// The file of the last change.
    open: Option<(u64, File)>,
    unchecked: u64,
}

impl Writer<'_> {
    fn open(&mut self, file: u64) -> io::Result<&File> {
        let opened = match self.open.take() {
            Some((number, opened)) if number == file => opened,
            _ => File::options().write(true).create(true).truncate(false).open(self.staging.path_of(file))?,
        };
        Ok(&self.open.insert((file, opened)).1)
    }
}

impl Replica for Writer<'_> {
    fn apply(&mut self, change: Change) -> Result<()> {
        self.unchecked += if let Change::Write { bytes, .. } = &change { bytes.len() as u64 } else { FILE_BYTES };
        if self.unchecked >= CHECK_BYTES {
            self.unchecked = 0;
            ensure!(self.host.spare()?.at_most >= CHECK_BYTES, Failure::NoSpace(self.needed));
        }
        let applied = match change {
            Change::Resize { file, size } => self.open(file).and_then(|file| file.set_len(size)),
            Change::Write { file, offset, bytes } => self.open(file).and_then(|file| file.write_all_at(&bytes, offset)),
            Change::Remove { file } => fs::remove_file(self.staging.path_of(file)),
            Change::Name { .. } => Ok(()),
        };
        applied.with_context(|| format!("write the temporary copy in {}", self.staging.path.display()))
    }
}

/// Reads a staged file's content, and frees what it has read. So a copy to the same disk does not need the space twice.
pub(crate) struct Releasing<'a, R> {
    /// `None` if it will be read again.
    pub file: Option<&'a File>,
    pub content: R,
    pub read: u64,
}

impl<R: Read> Read for Releasing<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.content.read(buffer)?;
        self.read += read as u64;
        if let Some(file) = self.file.filter(|_| self.read % RELEASE_BYTES < read as u64) {
            // The content skips holes, so the position in the file is at least this. Not all file systems can do it.
            let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
            let _ = fallocate(file, flags, 0, self.read.cast_signed());
        }
        Ok(read)
    }
}
