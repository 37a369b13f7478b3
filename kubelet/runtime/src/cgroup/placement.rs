//! How a process gets into a group. Whoever writes a pid to `cgroup.procs` takes a lock against all forks of the node,
//! for which the kernel waits out an RCU grace period: 5 to 20 ms each time. Both ways here do without it.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Layout;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// Version 1: the process, which must be single-threaded, moves itself through these `tasks` files.
    Joins(Vec<PathBuf>),
    /// Version 2: it is born in the group of this directory (`CLONE_INTO_CGROUP`).
    BornIn(PathBuf),
}

impl Default for Placement {
    /// The process stays in its parent's group.
    fn default() -> Self {
        Self::Joins(Vec::new())
    }
}

impl Layout {
    /// The way into the group of this path.
    pub fn placement(&self, path: &str) -> Placement {
        match self {
            Layout::V1 { .. } => {
                Placement::Joins(self.directories(path).into_iter().map(|directory| directory.join("tasks")).collect())
            }
            Layout::V2 { root } => Placement::BornIn(root.join(path.trim_start_matches('/'))),
        }
    }

    /// Creates the group also in cgroup v1's hierarchies without controllers, such as `name=systemd`.
    pub fn create_named(&self, path: &str) -> io::Result<()> {
        self.named_directories(path).iter().try_for_each(util::fs::create_dir_all)
    }

    /// Like [`Self::placement`], for a group that [`Self::create_named`] has completed.
    pub fn placement_with_named(&self, path: &str) -> Placement {
        let mut placement = self.placement(path);
        if let Placement::Joins(files) = &mut placement {
            files.extend(self.named_directories(path).iter().map(|directory| directory.join("tasks")));
        }
        placement
    }

    /// The unified hierarchy of a hybrid layout is left out, because joining it takes the slow lock.
    fn named_directories(&self, path: &str) -> Vec<PathBuf> {
        let Layout::V1 { named, .. } = self else { return Vec::new() };
        let mounts = named.iter().filter(|mount| util::fs::exists(mount.join("tasks")).unwrap_or(true));
        mounts.map(|mount| mount.join(path.trim_start_matches('/'))).collect()
    }
}

impl Placement {
    /// Where a process has to be born.
    pub fn birthplace(&self) -> io::Result<Option<OwnedFd>> {
        let Placement::BornIn(directory) = self else { return Ok(None) };
        let opened = File::open(directory);
        let named = |error: io::Error| io::Error::new(error.kind(), format!("open {}: {error}", directory.display()));
        opened.map(|file| Some(file.into())).map_err(named)
    }

    /// Where an additional process goes. On cgroup v2, a container that delegates controllers to groups of its own, as
    /// systemd and Docker do, can have no process in its top group. The process then joins the first one, `pid`.
    pub fn beside(&self, pid: i32) -> Placement {
        let nested = || {
            let Placement::BornIn(directory) = self else { return None };
            let control = fs::read_to_string(directory.join("cgroup.subtree_control")).ok();
            control.filter(|controllers| !controllers.trim().is_empty())?;
            nested_group(directory, &fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?)
        };
        nested().map_or_else(|| self.clone(), Placement::BornIn)
    }

    /// Moves this process; one that was born there has nothing to do.
    pub fn join(&self) -> io::Result<()> {
        let Placement::Joins(files) = self else { return Ok(()) };
        for file in files {
            fs::write(file, "0").map_err(|error| {
                io::Error::new(error.kind(), format!("join control group {}: {error}", file.display()))
            })?;
        }
        Ok(())
    }
}

/// The group below `directory` that the content of /proc/PID/cgroup names.
fn nested_group(directory: &Path, groups: &str) -> Option<PathBuf> {
    let path = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    let (_, below) = path.split_once(&format!("/{}/", directory.file_name()?.to_str()?))?;
    Some(directory.join(below))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_group_below_the_containers_is_nested() {
        let nested = |groups| nested_group(Path::new("/sys/fs/cgroup/cox/abc"), groups);
        assert_eq!(nested("1:net_cls:/\n0::/cox/abc/init\n"), Some("/sys/fs/cgroup/cox/abc/init".into()));
        assert_eq!([nested("0::/cox/abc\n"), nested("0::/other/init\n")], [None, None]);
    }
}
