//! Files that are private and replaced whole.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

pub use util::private_file::{is_full, private_directory, replace, replace_durably};

use crate::syscall::tree;
pub use crate::syscall::tree_size::usage;

/// Forces a file's content, or the names in a directory, to disk.
pub fn sync(path: &Path) -> io::Result<()> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(|error| io::Error::new(error.kind(), format!("sync {}: {error}", path.display())))
}

/// Reads a JSON file. `None` if it is absent, or does not parse, as after a power cut.
pub fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    Ok(util::fs::read(path)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

/// Writes a file for root alone that nobody looks at before it is named elsewhere.
pub fn private(path: &Path, content: &[u8]) -> io::Result<()> {
    let written = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
        .and_then(|mut file| file.write_all(content));
    written.map_err(|error| io::Error::new(error.kind(), format!("write {}: {error}", path.display())))
}

/// Removes a file, or a directory with all in it, as [`tree::remove`] does; gone already is fine.
pub fn remove(path: &Path) -> io::Result<()> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("remove {}: {error}", path.display()));
    let kind = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(named(error)),
    };
    let removed = if kind.is_dir() { tree::remove(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(named),
    }
}

/// A file that containers read as whoever they are.
pub fn public(path: &Path, content: &[u8]) -> io::Result<()> {
    // ext4 starts writing a file to disk when it is closed after a truncation to zero, and its removal waits for that.
    let overwrite = |mut file: File| {
        let was_longer = file.metadata()?.len() > content.len() as u64;
        file.write_all(content)?;
        if was_longer { file.set_len(content.len() as u64) } else { Ok(()) }
    };
    let opened = OpenOptions::new().write(true).create(true).truncate(false).open(path);
    opened
        .and_then(overwrite)
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o644)))
        .map_err(|error| io::Error::new(error.kind(), format!("write {}: {error}", path.display())))
}

/// Lets everyone enter the directory and list it.
pub fn open_to_all(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_public_file_is_overwritten_in_place() {
        let directory = tempfile::tempdir().unwrap();
        let (path, link) = (directory.path().join("hosts"), directory.path().join("link"));
        public(&path, b"").unwrap();
        fs::hard_link(&path, &link).unwrap();
        for content in ["first", "much longer", "short", ""] {
            public(&path, content.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&link).unwrap(), content);
        }
    }
}
