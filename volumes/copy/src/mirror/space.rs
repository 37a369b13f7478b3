//! The disk space that applying a log takes. It is reserved before the commit, which cannot be undone.

use std::collections::HashSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, statfs};
use nix::unistd::{Whence, lseek};

use super::files::Files;
use crate::wire::{Record, read_each};

const KEEP_SIZE: FallocateFlags = FallocateFlags::FALLOC_FL_KEEP_SIZE;

/// Allocates the blocks that the log writes to. No file's size or content changes. Where the file system cannot do
/// that, or may copy on write, it only checks that the space is free.
pub(super) fn reserve(log: &Path, files: &Files) -> Result<()> {
    let (writes_in_place, mut unreserved) =
        (matches!(statfs(log)?.filesystem_type(), EXT4_SUPER_MAGIC | XFS_SUPER_MAGIC), 0);
    read_each(log, |change| {
        let Record::Write { file, offset, bytes: bytes @ [_, ..] } = change else { return Ok(()) };
        let file = File::options().write(true).open(files.path(file))?;
        match writes_in_place.then(|| fallocate(&file, KEEP_SIZE, offset.cast_signed(), bytes.len() as i64)) {
            None | Some(Err(Errno::EOPNOTSUPP)) => unreserved += bytes.len() as u64,
            Some(reserved) => reserved?,
        }
        Ok(())
    })?;
    let disk = statfs(log)?;
    ensure!(unreserved <= disk.blocks_available().saturating_mul(disk.block_size() as u64), Errno::ENOSPC);
    // The free space that btrfs reports is only an estimate.
    if unreserved > 0 {
        let trial = fallocate(tempfile::tempfile_in(log.with_file_name(""))?, KEEP_SIZE, 0, unreserved.cast_signed());
        ensure!(trial != Err(Errno::ENOSPC), Errno::ENOSPC);
    }
    Ok(())
}

/// Removes a log that has no commit, and frees what was reserved for it as far as possible.
pub(super) fn discard(log: &Path, files: &Files) -> Result<()> {
    let mut seen = HashSet::new();
    // A log that is cut off has no reservation, and a failure here must not keep the last commit from being used.
    drop(read_each(log, |change| match change {
        Record::Write { file, .. } if seen.insert(file) => {
            release(&File::options().write(true).open(files.path(file))?)
        }
        _ => Ok(()),
    }));
    Ok(util::fs::remove_file(log)?)
}

fn release(file: &File) -> Result<()> {
    let (metadata, mut offset) = (file.metadata()?, 0);
    ensure!(metadata.nlink() == 1, "the file is part of a volume");
    // This frees the blocks beyond the end. Those before it count as holes unless they are cached.
    file.set_len(metadata.len())?;
    posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    while let Ok(hole) = lseek(file, offset, Whence::SeekHole) {
        offset = match lseek(file, hole, Whence::SeekData) {
            Err(Errno::ENXIO) => metadata.len().cast_signed().saturating_add(1),
            data => data?,
        };
        fallocate(file, KEEP_SIZE | FallocateFlags::FALLOC_FL_PUNCH_HOLE, hole, offset - hole)?;
    }
    Ok(())
}
