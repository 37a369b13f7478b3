//! The node's swap space, and whether memory-backed volumes are kept out of it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use nix::sys::stat::{major, minor};

use super::machine;
use crate::agent::Agent;
use crate::events::Type;

/// The size of the swap space in bytes, or `None` without any. It is read each time, since `swapon` can change it.
pub fn capacity() -> Option<i64> {
    let kib = machine::field(&fs::read_to_string("/proc/meminfo").ok()?, "SwapTotal:")?;
    (kib > 0).then_some(kib * 1024)
}

/// Records upstream's warning if the node has swap, and the kernel refused `noswap` for the tmpfs of Secrets.
pub fn warn_if_volumes_can_swap(agent: &Agent) {
    let (Some(_), Ok(secrets)) = (capacity(), fs::metadata(agent.config.secrets_dir())) else { return };
    let device = format!("{}:{}", major(secrets.dev()), minor(secrets.dev()));
    let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
    if is_swappable_tmpfs(&String::from_utf8_lossy(&mounts), &device) {
        let message = "Secrets and other memory-backed volumes may be written to swap, because the tmpfs option noswap \
                       is not available. Use Linux 6.4 or newer, or encrypt or disable swap.";
        agent.recorder.node(&agent.config.node_name, Type::Warning, "PossibleMemoryBackedVolumesOnDisk", message);
    }
}

/// `device` is `MAJOR:MINOR`.
fn is_swappable_tmpfs(mountinfo: &str, device: &str) -> bool {
    let mount = mountinfo.lines().find(|line| line.split(' ').nth(2) == Some(device));
    let tmpfs = mount.and_then(|line| line.split_once(" - tmpfs "));
    tmpfs.is_some_and(|(_, options)| !options.split(',').any(|option| option == "noswap"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tmpfs_without_noswap_is_swappable() {
        let mountinfo = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
                         2 1 0:40 / /new rw shared:3 - tmpfs tmpfs rw,mode=755,noswap\n\
                         3 1 0:4 / /old,noswap rw - tmpfs tmpfs rw,mode=755\n";
        assert_eq!(["8:1", "0:40", "0:4"].map(|device| is_swappable_tmpfs(mountinfo, device)), [false, false, true]);
    }
}
