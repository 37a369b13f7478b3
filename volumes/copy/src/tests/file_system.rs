//! A file system on a loop device, which a test can fill, slow down or shut down.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::process::Command;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

/// A command that makes a file system, and the size that it gets.
#[derive(Clone, Copy, Debug)]
pub struct Format(&'static str, u64);

pub const EXT4: Format = Format("mkfs.ext4 -q -b 4096 -m 0 -N 2048", 64 << 20);
/// It supports neither `fallocate` nor `EXT4_IOC_MOVE_EXT`.
pub const EXT4_WITHOUT_EXTENTS: Format = Format("mkfs.ext4 -q -b 4096 -m 0 -N 2048 -O ^extent,^64bit", 64 << 20);
pub const XFS: Format = Format("mkfs.xfs -q", 320 << 20);
pub const BTRFS: Format = Format("mkfs.btrfs -q", 320 << 20);

const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;
nix::ioctl_read!(ext4_shutdown, b'X', 125, u32);

/// The kernel removes the loop device when this is dropped, or when the test is killed.
pub struct FileSystem {
    home: TempDir,
    pub root: PathBuf,
}

impl FileSystem {
    /// Moves this thread into a private mount namespace, and mounts a new file system there.
    pub fn new(Format(command, size): Format) -> Self {
        let none = None::<&str>;
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        let home = tempfile::tempdir().unwrap();
        let this = Self { root: home.path().join("root"), home };
        fs::create_dir(&this.root).unwrap();
        File::create(this.home.path().join("image")).unwrap().set_len(size).unwrap();
        this.run(&format!("{command} image && mount -o loop image root"));
        this
    }

    fn run(&self, script: &str) {
        let output = Command::new("sh").args(["-c", script]).current_dir(&self.home).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    pub fn sync(&self) {
        nix::unistd::syncfs(File::open(&self.root).unwrap()).unwrap();
    }

    /// The bytes that are free once pending work is done.
    pub fn free(&self) -> u64 {
        self.sync();
        let space = nix::sys::statvfs::statvfs(&self.root).unwrap();
        space.blocks_available() * space.fragment_size()
    }

    /// Stops all writes to the disk. What is only in the page cache or in the running transaction is lost.
    pub fn cut_power(&self) {
        let (root, mut flags) = (File::open(&self.root).unwrap(), EXT4_GOING_FLAGS_NOLOGFLUSH);
        // SAFETY: the kernel reads one `u32`.
        unsafe { ext4_shutdown(root.as_raw_fd(), &raw mut flags) }.unwrap();
    }

    /// Mounts it again, which replays its journal.
    pub fn boot(&self) {
        self.run("umount root && mount -o loop image root");
    }
}

impl Drop for FileSystem {
    fn drop(&mut self) {
        let _ = umount2(&self.root, MntFlags::MNT_DETACH);
    }
}
