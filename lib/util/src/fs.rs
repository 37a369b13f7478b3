//! File-system calls that return absence as a value, and every other failure as an error.
//!
//! [`Path::exists`] and its relatives return `false` after any error, so one `EIO` looks like a missing file.
//! `clippy.toml` bans them in favour of these. A path is absent if the kernel reports that it, or a directory above it,
//! is not there. An error keeps its [`ErrorKind`], and names the operation and the path unless the function says not.

#![allow(clippy::disallowed_methods, reason = "these are the replacements")]

use std::ffi::OsString;
use std::fs::{self, FileType, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// An entry of a directory.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The directory joined with the name.
    pub path: PathBuf,
    pub name: OsString,
    /// A symbolic link is not followed.
    pub kind: FileType,
}

/// Turns [`ErrorKind::NotFound`] into `None`, for a call that this module lacks. Other errors pass unchanged.
pub fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Whether something is at `path`. A symbolic link is followed.
pub fn exists(path: impl AsRef<Path>) -> io::Result<bool> {
    Ok(metadata(path)?.is_some())
}

/// Whether a directory is at `path`. A symbolic link is followed.
pub fn is_dir(path: impl AsRef<Path>) -> io::Result<bool> {
    Ok(metadata(path)?.is_some_and(|found| found.is_dir()))
}

/// Whether a regular file is at `path`. A symbolic link is followed.
pub fn is_file(path: impl AsRef<Path>) -> io::Result<bool> {
    Ok(metadata(path)?.is_some_and(|found| found.is_file()))
}

/// The metadata of what is at `path`, or `None` if it is absent. A symbolic link is followed.
pub fn metadata(path: impl AsRef<Path>) -> io::Result<Option<Metadata>> {
    unless_absent("inspect", path.as_ref(), |path| fs::metadata(path))
}

/// As [`metadata`], but of a symbolic link itself.
pub fn symlink_metadata(path: impl AsRef<Path>) -> io::Result<Option<Metadata>> {
    unless_absent("inspect", path.as_ref(), |path| fs::symlink_metadata(path))
}

/// The content of a file, or `None` if it is absent.
pub fn read(path: impl AsRef<Path>) -> io::Result<Option<Vec<u8>>> {
    unless_absent("read", path.as_ref(), |path| fs::read(path))
}

/// The text of a file, or `None` if it is absent.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<Option<String>> {
    unless_absent("read", path.as_ref(), |path| fs::read_to_string(path))
}

/// All entries of a directory, sorted by name. An absent directory has none. The list is never partial.
pub fn list(dir: impl AsRef<Path>) -> io::Result<Vec<Entry>> {
    let read = |dir: &Path| {
        let mut entries = Vec::new();
        for entry in optional(fs::read_dir(dir))?.into_iter().flatten() {
            let entry = entry?;
            // Some file systems need a further call for the type, and the entry may be gone by then.
            let kind = optional(entry.file_type())?;
            entries.extend(kind.map(|kind| Entry { path: entry.path(), name: entry.file_name(), kind }));
        }
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    };
    read(dir.as_ref()).map_err(|error| named("list", dir.as_ref(), &error))
}

/// Removes a file. An absent one is no error.
pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    unless_absent("remove", path.as_ref(), |path| fs::remove_file(path)).map(drop)
}

/// Removes a directory with its content. An absent one is no error.
pub fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    optional(fs::remove_dir_all(&path)).map(drop).map_err(|error| named("remove", path.as_ref(), &error))
}

/// As [`fs::create_dir_all`], which reports "File exists" if it cannot inspect an existing directory. This reports the
/// real error. The error does not name the path, so callers add it.
pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    create_dir_with(fs::DirBuilder::new().recursive(true), path)
}

/// As [`create_dir_all`], with this mode for each new directory.
pub fn create_dir_all_with_mode(path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
    create_dir_with(std::os::unix::fs::DirBuilderExt::mode(fs::DirBuilder::new().recursive(true), mode), path)
}

fn create_dir_with(builder: &fs::DirBuilder, path: impl AsRef<Path>) -> io::Result<()> {
    match builder.create(&path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => match optional(fs::metadata(&path))? {
            Some(found) if found.is_dir() => Ok(()),
            _ => Err(error),
        },
        result => result,
    }
}

fn unless_absent<T>(verb: &str, path: &Path, call: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<Option<T>> {
    match call(path) {
        // Nothing can be below a file.
        Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(None),
        result => optional(result).map_err(|error| named(verb, path, &error)),
    }
}

fn named(verb: &str, path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{verb} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn absence_is_a_value() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "text").unwrap();
        for path in [dir.path().join("none"), dir.path().join("none/below"), dir.path().join("file/below")] {
            assert!(!exists(&path).unwrap() && !is_dir(&path).unwrap() && !is_file(&path).unwrap());
            assert_eq!(read(&path).unwrap(), None);
            remove_file(&path).unwrap();
        }
        assert!(list(dir.path().join("none")).unwrap().is_empty());
        remove_dir_all(dir.path().join("none")).unwrap();
        assert_eq!(read_to_string(dir.path().join("file")).unwrap().as_deref(), Some("text"));
    }

    #[test]
    fn any_other_failure_is_an_error_with_the_path_and_its_cause() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("loop");
        std::os::unix::fs::symlink(&path, &path).unwrap();
        let cause = fs::metadata(&path).unwrap_err().to_string();
        let errors = [exists(&path).err(), is_dir(&path).err(), read(&path).err(), list(&path).err()];
        for error in errors {
            assert!(error.unwrap().to_string().ends_with(&format!(" {}: {cause}", path.display())));
        }
        assert_eq!(fs::create_dir_all(&path).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(create_dir_all(&path).unwrap_err().to_string(), cause);
    }

    #[test]
    fn a_list_is_sorted_and_follows_no_link() {
        let dir = tempfile::tempdir().unwrap();
        create_dir_all(dir.path().join("b/c")).unwrap();
        std::os::unix::fs::symlink("b", dir.path().join("a")).unwrap();
        let found: Vec<_> = list(dir.path()).unwrap().into_iter().map(|it| (it.name, it.kind.is_dir())).collect();
        assert_eq!(found, [("a".into(), false), ("b".into(), true)]);
    }
}
