//! A Pod's cgroup with its files held open, so that the guard can kill its processes when it can open nothing.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use util::fs::optional;

/// A container may create any number of cgroups. Only the topmost are held open.
const MAX_LISTS: usize = 16;
/// With cgroup v1, an open file repeats its old list of processes until nothing has read it for a second.
const LIST_LIFETIME: Duration = Duration::from_secs(2);

/// The default, like a cgroup that is gone, has no processes.
#[derive(Default)]
pub struct Group {
    /// `cgroup.kill`, which cgroup v1 and older kernels lack.
    kill: Option<File>,
    /// `cgroup.procs` of the cgroup, and of those below it.
    lists: Vec<File>,
    listed: Option<Instant>,
}

impl Group {
    pub fn open(directory: &Path) -> io::Result<Self> {
        let kill = optional(File::options().write(true).open(directory.join("cgroup.kill")))?;
        let (mut lists, mut level) = (Vec::new(), vec![directory.to_owned()]);
        while !level.is_empty() {
            let mut below: Vec<PathBuf> = Vec::new();
            for directory in level.iter().take(MAX_LISTS - lists.len()) {
                lists.extend(optional(File::open(directory.join("cgroup.procs")))?);
                below.extend(util::fs::list(directory)?.into_iter().filter(|it| it.kind.is_dir()).map(|it| it.path));
            }
            level = below;
        }
        Ok(Self { kill, lists, listed: None })
    }

    /// False unless all of it was read.
    pub fn is_empty(&self) -> bool {
        self.lists.len() < MAX_LISTS && self.lists.iter().all(|list| processes(list).is_ok_and(|it| it.is_empty()))
    }

    /// Kills what it can reach. The caller repeats this.
    pub fn kill(&mut self) {
        let is_killed = self.kill.as_ref().is_some_and(|file| file.write_at(b"1", 0).is_ok());
        if is_killed || self.listed.is_some_and(|time| time.elapsed() < LIST_LIFETIME) {
            return;
        }
        for pid in self.lists.iter().flat_map(processes).flatten() {
            // It may have exited since.
            let _ = kill(pid, Signal::SIGKILL);
        }
        self.listed = Some(Instant::now());
    }
}

fn processes(mut list: &File) -> io::Result<Vec<Pid>> {
    let text = match list.rewind().and_then(|()| io::read_to_string(list)) {
        // The cgroup was removed.
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => return Ok(Vec::new()),
        text => text?,
    };
    Ok(text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).map(Pid::from_raw).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn it_kills_without_opening_a_file() {
        let (dir, mut child) = (tempfile::tempdir().unwrap(), std::process::Command::new("sleep"));
        let (pod, mut child) = (dir.path().join("pod"), child.arg("30").spawn().unwrap());
        util::fs::create_dir_all(pod.join("container")).unwrap();
        fs::write(pod.join("container/cgroup.procs"), child.id().to_string()).unwrap();
        let mut group = Group::open(&pod).unwrap();
        fs::remove_dir_all(&pod).unwrap();
        assert!(!group.is_empty());
        group.kill();
        assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));
        assert!(Group::open(&pod).unwrap().is_empty());
    }
}
