//! Signals all processes of containers.
//!
//! A freeze is SIGSTOP and not the cgroup freezer. A process in a frozen cgroup of version 1 cannot be killed, and an
//! exec into one blocks the runtime. Signals work alike on both cgroup versions and with every runtime.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A process can fork between the listing and its signal.
const MAX_ROUNDS: usize = 20;
/// A container may create cgroups of its own.
const MAX_CGROUPS: usize = 10_000;

/// Sends the signal once to each process in the cgroups and below them. A cgroup that is gone has none.
pub(super) fn send(cgroups: &[PathBuf], signal: Signal) -> Result<()> {
    let mut signalled: HashSet<i32> = HashSet::new();
    for _ in 0..MAX_ROUNDS {
        let before = signalled.len();
        let listed = cgroups.iter().map(|cgroup| processes(cgroup)).collect::<Result<Vec<_>>>()?;
        for pid in listed.into_iter().flatten().filter(|pid| signalled.insert(*pid)) {
            match kill(Pid::from_raw(pid), signal) {
                Ok(()) | Err(Errno::ESRCH) => {}
                Err(error) => return Err(error).with_context(|| format!("send {signal} to process {pid}")),
            }
        }
        if signalled.len() == before {
            break;
        }
    }
    Ok(())
}

/// The processes in a cgroup and below it.
pub(super) fn processes(cgroup: &Path) -> Result<Vec<i32>> {
    let (mut found, mut pending) = (Vec::new(), vec![cgroup.to_owned()]);
    for _ in 0..MAX_CGROUPS {
        let Some(directory) = pending.pop() else { break };
        let listed = match fs::read_to_string(directory.join("cgroup.procs")) {
            // The cgroup is gone, is being removed, or is threaded and has its processes listed by its parent.
            Err(error)
                if matches!(
                    error.raw_os_error().map(Errno::from_raw),
                    Some(Errno::ENOENT | Errno::ENODEV | Errno::EOPNOTSUPP)
                ) =>
            {
                String::new()
            }
            listed => listed.with_context(|| format!("list the processes in {}", directory.display()))?,
        };
        // A process of another PID namespace is listed as 0, which `kill` takes for the caller's process group.
        found.extend(listed.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 1));
        pending.extend(util::fs::list(&directory)?.into_iter().filter(|it| it.kind.is_dir()).map(|it| it.path));
    }
    Ok(found)
}
