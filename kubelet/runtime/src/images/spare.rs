//! Space that is set aside for the image index, so that an image can be removed from a full disk.
//!
//! The spare file is at least as large as the index. A smaller index is written into its blocks, and the two files then
//! exchange their names, which needs no new block or inode. The old index becomes the next spare file.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::fcntl::{AT_FDCWD, FallocateFlags, RenameFlags, fallocate, renameat2};

const EXTENSION: &str = "spare";

/// Creates or grows the spare file of `index`. It changes no content or length, so it needs no lock.
pub fn reserve(index: &Path) -> io::Result<()> {
    let length = i64::try_from(fs::metadata(index)?.len()).map_err(io::Error::other)?;
    let path = index.with_extension(EXTENSION);
    let spare = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    Ok(fallocate(&spare, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, length)?)
}

/// Replaces `index` atomically and durably. The caller has the index lock, and readers take a shared lock on the file.
///
/// # Errors
/// `content` is longer than the index, there is no spare file, or the file system cannot overwrite it in place.
pub fn replace(index: &Path, content: &[u8]) -> io::Result<()> {
    if content.len() as u64 > fs::metadata(index)?.len() {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let path = index.with_extension(EXTENSION);
    let mut spare = File::options().write(true).open(&path)?;
    // A reader may have opened this file while it was the index.
    spare.lock()?;
    spare.write_all(content)?;
    spare.set_len(content.len() as u64)?;
    spare.sync_all()?;
    renameat2(AT_FDCWD, &path, AT_FDCWD, index, RenameFlags::RENAME_EXCHANGE)?;
    util::file::sync_parent(index)
}
