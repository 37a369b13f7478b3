//! Secret files: written whole or not at all, readable by their owner alone.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use util::file::{Durability, Replace, Staged, Temporary};

use super::certificate::PkiError;

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> PkiError {
    let path = path.display().to_string();
    move |source| PkiError::File { operation, path, source }
}

/// Makes a directory, mode 0700, and those above it.
pub fn make_dir(path: &Path) -> Result<(), PkiError> {
    util::fs::create_dir_all_with_mode(path, 0o700).map_err(failed("create directory", path))
}

/// Content of a file; `None` when there is none.
pub fn read(path: &Path) -> Result<Option<String>, PkiError> {
    match util::text::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed("read", path)(error)),
    }
}

/// Writes a file, mode 0600: after a crash it has the old content or the new, never a part.
pub fn write(path: &Path, content: &str) -> Result<(), PkiError> {
    write_together(&[(path, content)])
}

/// As [`write`], for files that belong together: all are on the disk before the first is replaced, so that a disk
/// without room for them leaves all as they were.
pub fn write_together(files: &[(&Path, &str)]) -> Result<(), PkiError> {
    let mut staged: Vec<(&Path, Staged)> = Vec::new();
    for (path, content) in files {
        staged.push((path, stage(path, content).map_err(failed("write", path))?));
    }
    staged.into_iter().try_for_each(|(path, staged)| staged.commit().map_err(failed("write", path)))
}

fn temporary(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.tmp", std::process::id()));
    path.with_file_name(name)
}

fn stage(path: &Path, content: &str) -> io::Result<Staged> {
    let mut staged = Replace::private(Temporary::Reused(temporary(path)), Durability::FileAndDirectory).stage(path)?;
    staged.file().write_all(content.as_bytes())?;
    staged.sync()?;
    Ok(staged)
}
