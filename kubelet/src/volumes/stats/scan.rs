//! Adds up the disk space of a directory tree that a container controls, with bounded time and memory.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use kubelet_runtime::syscall::tree_size::{Links, is_mount_point};

/// Each level holds two file descriptors.
const MAX_DEPTH: usize = 64;

/// What a tree occupies. Both are lower bounds if the scan reached a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Used {
    pub bytes: u64,
    pub inodes: u64,
}

struct Scan {
    used: Used,
    device: u64,
    links: Links,
    entries_left: u64,
}

/// Visits at most `max_entries`. It follows no symlink below `root`, and skips what is mounted there.
///
/// # Errors
/// A directory cannot be read. Files that vanish or are replaced during the scan are skipped.
pub(super) fn scan(root: &Path, max_entries: u64) -> io::Result<Used> {
    let root = OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(root)?;
    let metadata = root.metadata()?;
    let mut scan =
        Scan { used: Used::default(), device: metadata.dev(), links: Links::default(), entries_left: max_entries };
    scan.count(&metadata);
    scan.visit(&root, 0)?;
    Ok(scan.used)
}

impl Scan {
    fn count(&mut self, metadata: &Metadata) {
        let Some(bytes) = self.links.count(metadata) else { return };
        self.used.bytes = self.used.bytes.saturating_add(bytes);
        self.used.inodes += 1;
    }

    /// Paths start at the descriptor, so replacing a parent with a symlink cannot redirect the scan.
    #[expect(clippy::disallowed_methods, reason = "a container decides how many entries there are")]
    fn visit(&mut self, directory: &File, depth: usize) -> io::Result<()> {
        for entry in fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))? {
            let Some(entry) = util::fs::optional(entry)? else { break };
            let Some(left) = self.entries_left.checked_sub(1) else { break };
            self.entries_left = left;
            let metadata = match util::fs::optional(entry.metadata()) {
                Ok(Some(metadata)) => metadata,
                // A FUSE mount may be dead, or closed to other users.
                Err(error) if !is_mount_point(directory, entry.file_name().as_ref()) => return Err(error),
                Ok(None) | Err(_) => continue,
            };
            let may_be_mounted = metadata.is_dir() || metadata.dev() != self.device;
            if may_be_mounted && is_mount_point(directory, entry.file_name().as_ref()) {
                continue;
            }
            self.count(&metadata);
            if metadata.is_dir() && depth < MAX_DEPTH {
                let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
                match OpenOptions::new().read(true).custom_flags(flags).open(entry.path()) {
                    Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)) => {}
                    child => self.visit(&child?, depth + 1)?,
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn links_and_holes_take_no_space() {
        let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let at = |name: &str| root.path().join(name);
        fs::create_dir(at("sub")).unwrap();
        fs::write(at("sub/data"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(at("sub/data"), at("link")).unwrap();
        File::create(at("sparse")).unwrap().set_len(100 * MIB).unwrap();
        fs::write(outside.path().join("large"), vec![1; 2 << 20]).unwrap();
        std::os::unix::fs::symlink(outside.path(), at("symlink")).unwrap();
        let used = scan(root.path(), 100).unwrap();
        assert_eq!(used.inodes, 5);
        assert!((MIB..2 * MIB).contains(&used.bytes), "{used:?}");
        assert!(scan(&at("absent"), 100).is_err());
    }

    #[test]
    fn entries_and_depth_are_bounded() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("d/".repeat(MAX_DEPTH * 2))).unwrap();
        assert_eq!(scan(root.path(), 10).unwrap().inodes, 11);
        assert_eq!(scan(root.path(), 1000).unwrap().inodes, MAX_DEPTH as u64 + 2);
    }
}
