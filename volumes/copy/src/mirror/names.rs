//! The paths of the files of a first copy, with which it resumes after an interruption.
//!
//! They need no sync and may be wrong, because a feed gets the hashes of what each file really has.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

use super::files::Files;
use crate::tree::MAX_FILE;
use crate::wire::{HEADER, Record, read_each};

/// Enough for about a million files. Further ones are sent again.
const MAX_BYTES: u64 = 64 << 20;

/// Adds a [`Record::Name`] to the file `names`.
pub(super) fn append(names: &Path, name: Record<'_>) -> Result<()> {
    let mut file = File::options().append(true).create(true).mode(0o600).open(names)?;
    if file.metadata()?.len() < MAX_BYTES { Ok(name.write(&mut file)?) } else { Ok(()) }
}

/// Returns the latest path of each file that exists. No two have the same.
pub(super) fn recover(names: &Path, files: &Files) -> Result<BTreeMap<u64, PathBuf>> {
    let Some(opened) = util::fs::optional(File::options().write(true).open(names))? else { return Ok(BTreeMap::new()) };
    let (mut paths, mut length) = (BTreeMap::new(), 0);
    // A power cut can leave a torn record.
    drop(read_each(names, |record| {
        let Record::Name { file, path } = record else { bail!("a record is not a name") };
        if file <= MAX_FILE && util::fs::exists(files.path(file))? {
            paths.insert(file, PathBuf::from(OsStr::from_bytes(path)));
        }
        length += (HEADER + path.len()) as u64;
        Ok(())
    }));
    opened.set_len(length)?;
    let mut seen = HashSet::new();
    Ok(paths.into_iter().rev().filter(|(_, path)| seen.insert(path.clone())).collect())
}
