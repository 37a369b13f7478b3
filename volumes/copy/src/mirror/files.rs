//! The numbered files of a mirror.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use volume_archive::start_writing;

use crate::wire::Record;

/// Up to this many files are synced one by one. A sync of the file system also waits for what other apps have written.
const MAX_SINGLE_SYNCS: usize = 256;
/// The disk starts on a file's data after this many bytes, so that it works while the rest arrives.
const WRITE_BACK: usize = 8 << 20;

pub(super) struct Files {
    dir: PathBuf,
    /// The file of the last change.
    open: Option<(u64, File)>,
    /// The bytes that it has got since the disk started on it.
    waiting: usize,
    /// The files that have changed since the last sync, until there are too many.
    changed: BTreeSet<u64>,
}

impl Files {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, open: None, waiting: 0, changed: BTreeSet::new() }
    }

    pub fn path(&self, file: u64) -> PathBuf {
        self.dir.join(file.to_string())
    }

    /// The numbers of all files.
    #[expect(clippy::disallowed_methods, reason = "the names of millions of files would take too much memory")]
    pub fn list(&self) -> io::Result<impl Iterator<Item = io::Result<u64>> + use<>> {
        let number = |entry: fs::DirEntry| entry.file_name().to_str()?.parse().ok();
        Ok(fs::read_dir(&self.dir)?.filter_map(move |entry| entry.map(number).transpose()))
    }

    /// Applying a sequence of changes again, after any part of it, gives the same files.
    pub fn apply(&mut self, change: Record<'_>) -> io::Result<()> {
        match change {
            // Setting the same size would free the blocks that are reserved beyond it. The file is still synced, as one
            // that a resumed first copy has kept must be.
            Record::Resize { file, size } if self.open(file)?.metadata()?.len() == size => Ok(()),
            Record::Resize { file, size } => self.open(file)?.set_len(size),
            Record::Write { file, offset, bytes } => {
                self.waiting += bytes.len();
                let is_due = self.waiting >= WRITE_BACK;
                self.waiting %= WRITE_BACK;
                let file = self.open(file)?;
                file.write_all_at(bytes, offset)?;
                if is_due {
                    start_writing(file, 0, 0);
                }
                Ok(())
            }
            Record::Remove { file } => {
                self.open = None;
                unless_missing(fs::remove_file(self.path(file)))
            }
            _ => Err(io::Error::other("a record is not a change of a file")),
        }
    }

    fn open(&mut self, file: u64) -> io::Result<&File> {
        let opened = match self.open.take() {
            Some((number, opened)) if number == file => opened,
            _ => File::options().write(true).create(true).truncate(false).mode(0o600).open(self.path(file))?,
        };
        if self.changed.len() <= MAX_SINGLE_SYNCS {
            self.changed.insert(file);
        }
        Ok(&self.open.insert((file, opened)).1)
    }

    /// Returns when all changes are on the disk.
    pub fn sync(&mut self) -> io::Result<()> {
        let (dir, changed) = (File::open(&self.dir)?, std::mem::take(&mut self.changed));
        self.open = None;
        if changed.len() > MAX_SINGLE_SYNCS {
            return Ok(nix::unistd::syncfs(&dir)?);
        }
        // The disk starts on all before the first is awaited.
        for file in changed.iter().flat_map(|file| File::open(self.path(*file))) {
            start_writing(&file, 0, 0);
        }
        for file in changed {
            unless_missing(File::open(self.path(file)).and_then(|file| file.sync_data()))?;
        }
        dir.sync_all()
    }
}

fn unless_missing(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
