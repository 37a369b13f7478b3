//! Lists and unmounts the mounts below a directory.

use std::path::Path;

use anyhow::{Context as _, Result};
use util::sort::Sort;

/// The mount points below a directory. It does not access them, so a hung mount cannot block it.
pub fn mounts_below(dir: &Path) -> Result<Vec<String>> {
    let table = std::fs::read_to_string("/proc/self/mountinfo").context("read the mounts")?;
    // The table writes blanks and the like as octal.
    let unescape = |path: &str| path.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\");
    Ok(table
        .lines()
        .filter_map(|line| line.split(' ').nth(4).map(unescape))
        .filter(|path| Path::new(path).starts_with(dir) && Path::new(path) != dir)
        .collect())
}

/// Detaches every mount below a directory, the innermost first: volumes that no kubelet tore down.
pub fn detach_mounts(dir: &Path) -> Result<()> {
    let mut below = mounts_below(dir)?;
    below.order_by_key(|path| std::cmp::Reverse(path.len()));
    for real in below {
        match nix::mount::umount2(real.as_str(), nix::mount::MntFlags::MNT_DETACH) {
            // An earlier unmount has propagated to it.
            Ok(()) | Err(nix::errno::Errno::EINVAL | nix::errno::Errno::ENOENT) => {}
            Err(error) => return Err(error).with_context(|| format!("unmount {real}")),
        }
    }
    Ok(())
}
