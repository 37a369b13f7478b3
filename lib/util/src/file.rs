//! Atomic file replacement: write a temporary file in the same directory, then rename it over the target.
//!
//! A reader sees the old content or the new, never a part. A failure removes the temporary file; a killed process
//! leaves it behind. If the target is a symbolic link, the link itself is replaced. Errors do not name the path, so
//! callers add it.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, TempPath};

/// How the temporary file is named. An explicit path must be on the target's file system.
#[derive(Clone, Debug)]
pub enum Temporary {
    /// This prefix and random characters, beside the target. Safe for concurrent writers.
    Random(&'static str),
    /// This path, truncated if it exists, so leftovers of crashes do not pile up. For one writer at a time.
    Reused(PathBuf),
    /// This path, which must not exist: otherwise the error is [`io::ErrorKind::AlreadyExists`].
    Exclusive(PathBuf),
}

/// What a power failure can leave behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Nothing is synced: the file may be empty or partial.
    Unsynced,
    /// The file is synced before the rename: it has the old content or the new.
    File,
    /// The directory is also synced, after the rename: the file has the new content.
    FileAndDirectory,
}

/// How to replace a file.
#[derive(Clone, Debug)]
pub struct Replace {
    temporary: Temporary,
    durability: Durability,
    mode: u32,
}

impl Replace {
    /// The new file has mode 0600 from its creation on.
    pub fn private(temporary: Temporary, durability: Durability) -> Self {
        Self { temporary, durability, mode: 0o600 }
    }

    /// The new file has mode 0666 less the umask, as with [`std::fs::write`].
    pub fn with_umask(temporary: Temporary, durability: Durability) -> Self {
        Self { temporary, durability, mode: 0o666 }
    }

    /// Replaces `target` with `content`.
    ///
    /// # Errors
    /// As [`Replace::stage`] and [`Staged::commit`], or the content cannot be written.
    pub fn write(self, target: &Path, content: &[u8]) -> io::Result<()> {
        let staged = self.stage(target)?;
        staged.file().write_all(content)?;
        staged.commit()
    }

    /// Creates the temporary file, for a caller that streams the content, verifies it or sets its owner.
    ///
    /// # Errors
    /// The temporary file cannot be created.
    pub fn stage(self, target: &Path) -> io::Result<Staged> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(self.mode);
        let temporary = match self.temporary {
            Temporary::Random(prefix) => tempfile::Builder::new()
                .prefix(prefix)
                .make_in(directory_of(target), |path| options.create_new(true).open(path))?,
            Temporary::Reused(path) => open(path, options.create(true).truncate(true))?,
            Temporary::Exclusive(path) => open(path, options.create_new(true))?,
        };
        Ok(Staged { temporary, target: target.to_owned(), durability: self.durability, is_synced: false })
    }
}

/// The next content of a file. Dropping it removes the temporary file and leaves the target unchanged.
#[derive(Debug)]
pub struct Staged {
    temporary: NamedTempFile,
    target: PathBuf,
    durability: Durability,
    is_synced: bool,
}

impl Staged {
    /// The temporary file, open for reading and writing. It stays open, and keeps its locks, until it has been renamed
    /// or removed.
    pub fn file(&self) -> &File {
        self.temporary.as_file()
    }

    /// The path of the temporary file.
    pub fn path(&self) -> &Path {
        self.temporary.path()
    }

    /// Syncs the complete content now, if the durability requires it. The commit does not sync it again.
    ///
    /// # Errors
    /// The disk reports a failure, or is full.
    pub fn sync(&mut self) -> io::Result<()> {
        if self.durability != Durability::Unsynced && !self.is_synced {
            self.file().sync_all()?;
            self.is_synced = true;
        }
        Ok(())
    }

    /// Renames the file over the target.
    ///
    /// # Errors
    /// A sync or the rename fails. The target is then unchanged, unless it was the directory's sync that failed.
    pub fn commit(self) -> io::Result<()> {
        self.rename(|file, target| file.persist(target))
    }

    /// As [`Staged::commit`], but never replaces an existing target.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if the target exists.
    pub fn commit_new(self) -> io::Result<()> {
        self.rename(|file, target| file.persist_noclobber(target))
    }

    fn rename(mut self, persist: fn(NamedTempFile, &Path) -> Result<File, tempfile::PersistError>) -> io::Result<()> {
        self.sync()?;
        persist(self.temporary, &self.target)?;
        if self.durability == Durability::FileAndDirectory { sync_parent(&self.target) } else { Ok(()) }
    }
}

/// Syncs the directory that holds `path`, so that its creation, rename or removal survives a power failure.
///
/// # Errors
/// The directory cannot be opened or synced.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(directory_of(path))?.sync_all()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn open(path: PathBuf, options: &OpenOptions) -> io::Result<NamedTempFile> {
    // Opened first: a file that this process could not open is not its own to remove.
    let file = options.open(&path)?;
    Ok(NamedTempFile::from_parts(file, TempPath::try_from_path(path)?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn random() -> Replace {
        Replace::private(Temporary::Random(".tmp"), Durability::Unsynced)
    }

    #[test]
    fn the_target_changes_only_at_the_commit() {
        let dir = tempfile::tempdir().unwrap();
        let (target, draft) = (dir.path().join("a"), dir.path().join("a.tmp"));
        for temporary in [Temporary::Random(".tmp"), Temporary::Reused(draft.clone()), Temporary::Exclusive(draft)] {
            fs::write(&target, "old").unwrap();
            let stage = || Replace::private(temporary.clone(), Durability::FileAndDirectory).stage(&target).unwrap();
            drop(stage());
            assert_eq!(names(dir.path()), ["a"]);

            let staged = stage();
            assert_eq!(fs::metadata(staged.path()).unwrap().mode() & 0o777, 0o600);
            staged.file().write_all(b"new").unwrap();
            assert_eq!(fs::read(&target).unwrap(), b"old");
            staged.commit().unwrap();
            assert_eq!(fs::read(&target).unwrap(), b"new");
            assert_eq!(names(dir.path()), ["a"]);
        }
    }

    #[test]
    fn an_existing_temporary_file_is_refused_or_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let (target, draft) = (dir.path().join("a"), dir.path().join("a.tmp"));
        fs::write(&draft, "left over").unwrap();
        let write = |temporary| Replace::private(temporary, Durability::File).write(&target, b"new");
        assert_eq!(write(Temporary::Exclusive(draft.clone())).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&draft).unwrap(), b"left over");
        write(Temporary::Reused(draft)).unwrap();
        assert_eq!(fs::read(&target).unwrap(), b"new");
    }

    #[test]
    fn a_failed_commit_removes_the_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let (file, directory) = (dir.path().join("a"), dir.path().join("b"));
        fs::write(&file, "old").unwrap();
        fs::create_dir(&directory).unwrap();
        assert_eq!(random().stage(&file).unwrap().commit_new().unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(random().write(&directory, b"new").unwrap_err().kind(), io::ErrorKind::IsADirectory);
        assert_eq!(fs::read(&file).unwrap(), b"old");
        assert_eq!(names(dir.path()), ["a", "b"]);
    }

    #[test]
    fn concurrent_writers_with_random_names_do_not_mix() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("a");
        let (first, second) = (random().stage(&target).unwrap(), random().stage(&target).unwrap());
        first.file().write_all(b"the first").unwrap();
        second.file().write_all(b"second").unwrap();
        second.commit().unwrap();
        assert_eq!(fs::read(&target).unwrap(), b"second");
        first.commit().unwrap();
        assert_eq!(fs::read(&target).unwrap(), b"the first");
    }

    #[test]
    fn with_umask_gives_the_mode_of_an_ordinary_file() {
        let dir = tempfile::tempdir().unwrap();
        let (target, ordinary) = (dir.path().join("a"), dir.path().join("b"));
        Replace::with_umask(Temporary::Random(".tmp"), Durability::Unsynced).write(&target, b"").unwrap();
        fs::write(&ordinary, "").unwrap();
        assert_eq!(fs::metadata(target).unwrap().mode(), fs::metadata(ordinary).unwrap().mode());
    }
}
