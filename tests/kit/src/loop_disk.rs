//! A machine's volumes on a disk of their own: an ext4 on a loop device, which can fail as a real one does.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::kubectl::PATIENCE as TIMEOUT;
use crate::machines::Machine;
use crate::net::run;
use crate::wait_for;

const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;

/// A mounted disk. It stays mounted while this exists, also when its machine is off.
pub struct Disk(File);

/// Where the test sees a path of a machine, whose mounts are its own.
pub fn visible(machine: &Machine, path: &std::path::Path) -> Result<PathBuf> {
    Ok(machine.root()?.join(path.strip_prefix("/")?))
}

impl Disk {
    /// Mounts the machine's disk at `storage/` in its data directory, which replays the journal. The first call
    /// makes the disk.
    pub fn mount(machine: &Machine) -> Result<Self> {
        let (image, storage) = (machine.dir.join("disk"), machine.data().join("storage"));
        // The same loop device would bring back the file system that was shut down.
        let is_detached = || Ok(run(Command::new("losetup").arg("-j").arg(&image))?.is_empty().then_some(()));
        wait_for("the disk to be detached", TIMEOUT, is_detached)?;
        let script = r#"[ -e "$0" ] || mkfs.ext4 -q "$0" 2G; mkdir -p -m 700 "${1%/*}" "$1"; mount -o loop "$0" "$1""#;
        run(machine.command("sh")?.args(["-ec", script]).args([&image, &storage])).context("mount the disk")?;
        Ok(Self(File::open(visible(machine, &storage)?).context("open the disk")?))
    }

    /// Fails all further reads and writes. What is only in the page cache, or in the running transaction, is lost.
    pub fn shut_down(&self) -> Result<()> {
        let mut flags = EXT4_GOING_FLAGS_NOLOGFLUSH;
        // SAFETY: the kernel reads one `u32`.
        unsafe { crate::disk::shut_down(self.0.as_raw_fd(), &raw mut flags) }.map(drop).context("shut the disk down")
    }
}
