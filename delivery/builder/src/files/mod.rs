//! The file operations of COPY, ADD, WORKDIR and bind mounts. Everything here blocks.

pub mod archive;
pub mod hashes;
pub mod owner;
mod parallel;
pub mod select;
pub mod target;
#[cfg(test)]
mod tests;
pub mod tree;
mod xattrs;

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use tokio_util::sync::CancellationToken;

/// The most entries in one source or archive.
const MAX_ENTRIES: usize = 4_000_000;
/// Bytes that are copied between two checks for cancellation.
const CHUNK: u64 = 32 << 20;

fn check_canceled(cancel: &CancellationToken) -> Result<()> {
    ensure!(!cancel.is_cancelled(), crate::Error::Canceled);
    Ok(())
}

fn copy_content(mut from: impl Read, to: &mut impl io::Write, cancel: &CancellationToken) -> Result<()> {
    while io::copy(&mut (&mut from).take(CHUNK), to)? == CHUNK {
        check_canceled(cancel)?;
    }
    Ok(())
}

/// A path that leads to an open file, wherever it has moved.
pub(crate) fn descriptor_path(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// A relative path as messages show it.
fn shown(path: &Path) -> String {
    format!("\"/{}\"", path.display())
}

/// Removes `.`, `..` and the leading slash, without looking at the file system. `..` stops at the root.
pub fn clean(path: &Path) -> PathBuf {
    kubelet_runtime::paths::resolve(path, |_| None).unwrap_or_default()
}

/// Resolves the links in `path`. `None` if there are too many. A link that cannot be read is an error.
fn resolve(
    path: &Path,
    read_link: impl Fn(&Path) -> std::io::Result<Option<PathBuf>>,
) -> std::io::Result<Option<PathBuf>> {
    let failure = std::cell::Cell::new(None);
    let read_link = |path: &Path| read_link(path).map_err(|error| failure.set(Some(error))).ok().flatten();
    let resolved = kubelet_runtime::paths::resolve(path, read_link);
    failure.take().map_or(Ok(resolved), Err)
}
