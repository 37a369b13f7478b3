//! Removes what a lab has on the host. Each step finds its objects by the lab's ID, so it can be repeated.

use anyhow::Result;

use crate::cgroups::Group;
use crate::files::Files;
use crate::uplink;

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
