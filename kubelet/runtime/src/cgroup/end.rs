//! The end of a group: its processes killed, itself and those below it removed.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A killed process stays in its group until its mounts are gone, and unmounting an overlay may sync the whole disk.
/// A node that stops waits for a removal, so this is shorter than the 15 s after which `cox down` kills it.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between attempts is a tenth of the time so far, within these limits.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// Rounds of killing; a process may fork while the list is read.
const KILL_ROUNDS: u32 = 16;

/// Removes the group of this directory, and kills its processes if it has any. A missing group is no error.
/// `after_kill` runs after each kill.
pub(super) fn remove_tree(directory: &Path, after_kill: impl Fn()) -> io::Result<()> {
    let start = Instant::now();
    loop {
        match remove_once(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) && start.elapsed() < REMOVE_TIMEOUT => {
                // The next attempt shows whether it worked.
                drop(kill_group(directory));
                after_kill();
                std::thread::sleep((start.elapsed() / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
            }
            other => return other,
        }
    }
}

fn remove_once(directory: &Path) -> io::Result<()> {
    for child in children(directory)? {
        match remove_once(&child) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other?,
        }
    }
    fs::remove_dir(directory)
}

pub(super) fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Kills every process in a group, given by its directories, and in those below it. In each hierarchy they are the same
/// processes: the first says all.
pub fn kill_all(directories: &[PathBuf]) {
    if let Some(directory) = directories.first() {
        drop(kill_group(directory));
    }
}

/// Kills every process in the group of this directory and below. Fails if one may have been missed.
pub(crate) fn kill_group(directory: &Path) -> io::Result<()> {
    if fs::write(directory.join("cgroup.kill"), "1").is_ok() {
        return Ok(());
    }
    let (mut killed, mut listed) = (std::collections::BTreeSet::new(), Ok(()));
    for _ in 0..KILL_ROUNDS {
        let mut fresh = Vec::new();
        listed = collect(directory, &mut fresh);
        fresh.retain(|pid| killed.insert(*pid));
        if fresh.is_empty() && listed.is_ok() {
            return Ok(());
        }
        for pid in fresh {
            // Fails only for a signal that does not exist; a process that is gone meanwhile is as good.
            let _ = crate::syscall::process::signal(pid, libc::SIGKILL);
        }
    }
    listed?;
    Err(io::Error::other(format!("kill control group {}: its processes keep forking", directory.display())))
}

/// Processes in the group and below. A group that is gone has none, and a threaded one has them in its parent.
pub fn processes(directory: &Path) -> io::Result<Vec<i32>> {
    let mut found = Vec::new();
    collect(directory, &mut found).map(|()| found)
}

/// Adds to `found` all processes that can be read, also after an error, so that a kill reaches them.
fn collect(directory: &Path, found: &mut Vec<i32>) -> io::Result<()> {
    let mut result = Ok(());
    let mut note = |error: io::Error| {
        if !matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV | libc::EOPNOTSUPP)) {
            result = Err(super::named(error, "list the processes of", directory));
        }
    };
    let text = fs::read_to_string(directory.join("cgroup.procs")).map_err(&mut note).unwrap_or_default();
    found.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 0));
    let below = children(directory).map_err(&mut note).unwrap_or_default();
    for child in below {
        result = result.and(collect(&child, found));
    }
    result
}
