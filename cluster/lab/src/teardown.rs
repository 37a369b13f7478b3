//! Removes what a lab has on the host. Each step finds its objects by the lab's ID, so it can be repeated.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use namespaces::Process;

use crate::cgroups::{Group, KILL_TIMEOUT};
use crate::files::Files;
use crate::uplink;

const KILL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until a process that was killed has ended.
pub fn wait_for_exit(process: &Process) -> Result<()> {
    let deadline = Instant::now() + KILL_TIMEOUT;
    while process.is_running() {
        ensure!(Instant::now() < deadline, "process {} does not end", process.pid());
        std::thread::sleep(KILL_POLL_INTERVAL);
    }
    Ok(())
}

/// Removes the processes, cgroups, links and rules.
pub fn switch_off(files: &Files) -> Result<()> {
    // The kernel removes the rules of a dying namespace before its links, and nodes may outlive the router.
    uplink::disconnect(files)?;
    Group::of_lab(&files.id)?.remove()?;
    uplink::remove(files)
}

/// Removes the files too. The caller holds the lab's lock.
pub fn destroy(files: &Files) -> Result<()> {
    switch_off(files)?;
    files.remove()
}
