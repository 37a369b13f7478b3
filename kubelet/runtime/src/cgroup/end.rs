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
                kill_group(directory);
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
        kill_group(directory);
    }
}

/// As [`kill_all`], for a caller that does not wait for the exits. Fails if a process may have been missed.
pub fn kill_all_checked(directories: &[PathBuf]) -> io::Result<()> {
    kill_all(directories);
    for pid in directories.first().map_or(Ok(Vec::new()), |directory| try_processes(directory))? {
        // It may have exited meanwhile.
        let _ = crate::syscall::process::signal(pid, libc::SIGKILL);
    }
    Ok(())
}

fn kill_group(directory: &Path) {
    if fs::write(directory.join("cgroup.kill"), "1").is_ok() {
        return;
    }
    let mut killed = std::collections::BTreeSet::new();
    for _ in 0..KILL_ROUNDS {
        let fresh: Vec<i32> = processes(directory).into_iter().filter(|pid| killed.insert(*pid)).collect();
        if fresh.is_empty() {
            return;
        }
        for pid in fresh {
            // Fails only for a signal that does not exist; a process that is gone meanwhile is as good.
            let _ = crate::syscall::process::signal(pid, libc::SIGKILL);
        }
    }
}

/// Processes in the group and below.
pub fn processes(directory: &Path) -> Vec<i32> {
    let text = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    let mut found: Vec<i32> = text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).collect();
    for child in children(directory).unwrap_or_default() {
        found.extend(processes(&child));
    }
    found
}

/// As [`processes`], but never partial. A group that is gone has none, and a threaded one has them in its parent.
pub fn try_processes(directory: &Path) -> io::Result<Vec<i32>> {
    let has_none =
        |error: &io::Error| matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV | libc::EOPNOTSUPP));
    let (text, children) = match (fs::read_to_string(directory.join("cgroup.procs")), children(directory)) {
        (Err(error), _) | (_, Err(error)) if !has_none(&error) => return Err(error),
        (text, children) => (text.unwrap_or_default(), children.unwrap_or_default()),
    };
    let mut found: Vec<i32> = text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).collect();
    for child in children {
        found.extend(try_processes(&child)?);
    }
    Ok(found)
}
