//! Puts the calling process under a memory limit, for one that works on untrusted input itself.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use kubelet_runtime::cgroup::{self, Layout};

use crate::cgroup::Cgroup;
use crate::limits::Limits;

const THREAD_EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// While it lives, the kernel kills this process if it and its children exceed the limit. Sandboxes and build steps
/// have cgroups of their own, and do not count.
pub struct MemoryLimit {
    cgroup: Option<Cgroup>,
    /// The directory of the cgroup that the process came from.
    origin: Option<PathBuf>,
}

impl MemoryLimit {
    /// # Errors
    /// The cgroup cannot be created or joined. That needs root.
    pub fn enter(memory_bytes: u64) -> Result<Self> {
        let layout = Layout::detect()?;
        let own = fs::read_to_string("/proc/self/cgroup").context("read this process's cgroup")?;
        let is_unified = matches!(layout, Layout::V2 { .. });
        let origin = memory_cgroup(&own, is_unified).and_then(|path| layout.directory("memory", path));
        let cgroup = Cgroup::create(Limits { memory_bytes, ..Limits::default() })?;
        let directory = cgroup.memory_directory().context("the memory controller is not mounted")?;
        fs::write(directory.join("cgroup.procs"), "0").with_context(|| format!("join {}", directory.display()))?;
        Ok(Self { cgroup: Some(cgroup), origin })
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        let has_left = self.origin.as_ref().is_some_and(|origin| fs::write(origin.join("cgroup.procs"), "0").is_ok());
        let directory = self.cgroup.as_ref().and_then(Cgroup::memory_directory);
        if !(has_left && directory.is_some_and(|directory| wait_for_own_threads(&directory))) {
            // Removing the cgroup would kill this process. A later run removes it as a leftover.
            std::mem::forget(self.cgroup.take());
        }
    }
}

/// Returns whether the cgroup has stopped listing this process. The kernel does not move a thread that is exiting, and
/// lists its whole process until it is gone.
fn wait_for_own_threads(directory: &Path) -> bool {
    let (pid, deadline) = (nix::unistd::getpid().as_raw(), Instant::now() + THREAD_EXIT_TIMEOUT);
    while !cgroup::processes(directory).is_ok_and(|listed| !listed.contains(&pid)) {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}

/// The path in the hierarchy with the memory controller, from the text of /proc/self/cgroup.
fn memory_cgroup(text: &str, is_unified: bool) -> Option<&str> {
    text.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_wanted =
            if is_unified { controllers.is_empty() } else { controllers.split(',').any(|it| it == "memory") };
        is_wanted.then_some(path)
    })
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn leaving_the_limit_while_a_thread_exits_does_not_kill_the_process() -> Result<()> {
        let before = fs::read_to_string("/proc/self/cgroup")?;
        for _ in 0..20 {
            let limit = MemoryLimit::enter(1 << 30)?;
            // Removing its mount namespace makes a thread's exit last beyond the join.
            assert_eq!(std::thread::spawn(|| unshare(CloneFlags::CLONE_NEWNS)).join().ok(), Some(Ok(())));
            drop(limit);
            assert_eq!(fs::read_to_string("/proc/self/cgroup")?, before);
        }
        Ok(())
    }

    #[test]
    fn the_origin_is_in_the_hierarchy_that_limits_memory() {
        let text = "5:cpu,cpuacct:/a\n4:memory:/b:c\n0::/d\n";
        assert_eq!([memory_cgroup(text, false), memory_cgroup(text, true)], [Some("/b:c"), Some("/d")]);
    }
}
