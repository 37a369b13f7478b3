//! Freezes and thaws the processes of a cgroup.

use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use super::{Layout, named};

/// A process in uninterruptible sleep delays a freeze.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);
/// Cgroup v1 does not report the end of a freeze, so it is polled for.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Layout {
    /// Whether all processes of the group are frozen. A group that is gone is not frozen.
    pub fn is_frozen(&self, path: &str) -> io::Result<bool> {
        let (file, line) = match self {
            Layout::V1 { .. } => ("freezer.state", "FROZEN"),
            Layout::V2 { .. } => ("cgroup.events", "frozen 1"),
        };
        let Some(directory) = self.directory("freezer", path) else { return Ok(false) };
        let file = directory.join(file);
        match fs::read_to_string(&file) {
            Ok(text) => Ok(text.lines().any(|found| found == line)),
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) => Ok(false),
            Err(error) => Err(named(error, "read", &file)),
        }
    }

    /// Blocks until the group is frozen, or thaws it.
    ///
    /// # Errors
    /// The kernel has no freezer, or the freeze timed out. The group is thawed in that case.
    pub fn set_frozen(&self, path: &str, frozen: bool) -> io::Result<()> {
        self.set_frozen_by(path, frozen, Instant::now() + FREEZE_TIMEOUT)
    }

    /// As [`Self::set_frozen`], with the caller's deadline for a freeze.
    ///
    /// # Errors
    /// The same.
    pub fn set_frozen_by(&self, path: &str, frozen: bool, deadline: Instant) -> io::Result<()> {
        let missing = || io::Error::new(io::ErrorKind::Unsupported, "the freezer cgroup controller is not mounted");
        let directory = self.directory("freezer", path).ok_or_else(missing)?;
        loop {
            // Cgroup v1 can miss a process that forks meanwhile, so the request is repeated.
            self.request_freeze(&directory, frozen)?;
            let is_done = if frozen { self.is_frozen(path) } else { Ok(true) };
            if matches!(is_done, Ok(true)) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                self.request_freeze(&directory, false)?;
                is_done?;
                return Err(io::Error::new(io::ErrorKind::TimedOut, format!("freeze control group {path}: timed out")));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn request_freeze(&self, directory: &Path, frozen: bool) -> io::Result<()> {
        let (file, value) = match self {
            Layout::V1 { .. } => (directory.join("freezer.state"), if frozen { "FROZEN" } else { "THAWED" }),
            Layout::V2 { .. } => (directory.join("cgroup.freeze"), if frozen { "1" } else { "0" }),
        };
        fs::write(&file, value).map_err(|error| named(error, "write", &file))
    }

    /// Thaws a group and all below it, as far as possible.
    pub(super) fn thaw_tree(&self, path: &str) {
        let mut remaining = Vec::from_iter(self.directory("freezer", path));
        while let Some(directory) = remaining.pop() {
            drop(self.request_freeze(&directory, false));
            remaining.extend(super::end::children(&directory).unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn cgroup_v2_freezes_through_its_own_files() {
        let root = tempfile::tempdir().unwrap();
        let (layout, group) = (Layout::V2 { root: root.path().to_owned() }, root.path().join("g"));
        fs::create_dir(&group).unwrap();
        fs::write(group.join("cgroup.events"), "populated 1\nfrozen 0\n").unwrap();
        assert!(!layout.is_frozen("g").unwrap() && !layout.is_frozen("gone").unwrap());
        fs::create_dir_all(root.path().join("unreadable/cgroup.events")).unwrap();
        assert!(layout.is_frozen("unreadable").is_err());
        fs::write(group.join("cgroup.events"), "populated 1\nfrozen 1\n").unwrap();
        for (frozen, written) in [(true, "1"), (false, "0")] {
            layout.set_frozen("g", frozen).unwrap();
            assert_eq!(fs::read_to_string(group.join("cgroup.freeze")).unwrap(), written);
        }
    }
}
