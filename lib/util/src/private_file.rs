//! Files and directories that only their owner may read. Errors name the path.

use std::path::Path;
use std::{fs, io};

use crate::file::{Durability, Replace, Temporary};

/// Replaces the file's content; a reader, or a restart after a kill, sees the old or the new. Not forced to disk: what
/// is kept so describes running processes, which a power cut ends too.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    write(path, content, Durability::Unsynced)
}

/// As [`replace`], and on disk when it returns.
pub fn replace_durably(path: &Path, content: &[u8]) -> io::Result<()> {
    write(path, content, Durability::FileAndDirectory)
}

fn write(path: &Path, content: &[u8], durability: Durability) -> io::Result<()> {
    match Replace::private(Temporary::Reused(path.with_extension("tmp")), durability).write(path, content) {
        // There is no room for another copy, and none is needed.
        Err(error) if is_full(&error) && fs::read(path).is_ok_and(|there| there == content) => Ok(()),
        other => other.map_err(|error| io::Error::new(error.kind(), format!("write {}: {error}", path.display()))),
    }
}

/// Whether an error is that of a full disk.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Makes a directory for root alone, with its parents; there already is fine.
pub fn private_directory(path: &Path) -> io::Result<()> {
    crate::fs::create_dir_all_with_mode(path, 0o700)
        .map_err(|error| io::Error::new(error.kind(), format!("make directory {}: {error}", path.display())))
}
