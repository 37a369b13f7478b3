//! Finds network namespaces, and runs code in them.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use nix::errno::Errno;
use nix::sched::{CloneFlags, setns};

use super::signals::processes;

/// An open network namespace. Hold it briefly: it keeps a deleted Pod's link and address alive.
#[derive(Debug)]
pub(super) struct Namespace {
    file: File,
    pub inode: u64,
}

impl Namespace {
    fn open(process: &Path) -> std::io::Result<Self> {
        let file = File::open(process.join("ns/net"))?;
        Ok(Self { inode: file.metadata()?.ino(), file })
    }

    pub fn own() -> Result<Self> {
        Self::open(Path::new("/proc/self")).context("open the node's network namespace")
    }

    /// `None` if the process has ended, or belongs to somebody whom we may not inspect.
    fn of_process(pid: i32) -> Result<Option<Self>> {
        let is_out_of_reach =
            |errno| matches!(Errno::from_raw(errno), Errno::ENOENT | Errno::ESRCH | Errno::EACCES | Errno::EPERM);
        match Self::open(Path::new(&format!("/proc/{pid}"))) {
            Err(error) if error.raw_os_error().is_some_and(is_out_of_reach) => Ok(None),
            opened => opened.map(Some).with_context(|| format!("open the network namespace of process {pid}")),
        }
    }

    /// That of a process in one of the cgroups.
    pub fn of(cgroups: &[PathBuf]) -> Result<Option<Self>> {
        for cgroup in cgroups {
            for pid in processes(cgroup)? {
                // The ID may have passed to another process before it was opened.
                if let Some(namespace) = Self::of_process(pid)?
                    && processes(cgroup)?.contains(&pid)
                {
                    return Ok(Some(namespace));
                }
            }
        }
        Ok(None)
    }

    /// The one with this inode, if a process is in it. A Pod's shim or pause container outlives its other containers.
    pub fn find(inode: u64) -> Result<Option<Self>> {
        for pid in util::fs::list("/proc")?.into_iter().filter_map(|entry| entry.name.to_str()?.parse().ok()) {
            if let Some(namespace) = Self::of_process(pid)?.filter(|namespace| namespace.inode == inode) {
                return Ok(Some(namespace));
            }
        }
        Ok(None)
    }

    /// Runs `work` on a new thread in the namespace.
    pub fn enter(&self, work: &(dyn Fn() -> Result<()> + Sync)) -> Result<()> {
        std::thread::scope(|scope| {
            let inside = || {
                setns(&self.file, CloneFlags::CLONE_NEWNET).context("enter a network namespace").and_then(|()| work())
            };
            let thread = std::thread::Builder::new().spawn_scoped(scope, inside).context("start a thread")?;
            thread.join().map_err(|_| anyhow!("the thread in the network namespace panicked"))?
        })
    }
}
