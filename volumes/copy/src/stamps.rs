//! When an unchanged ctime proves that a file's content is unchanged.
//!
//! By itself it does not. A store to a mapped page that is already dirty leaves it alone, a long write sets it only at
//! its start, and two writes within one clock tick set the same value. So a ctime counts only if it was [`is_settled`]
//! and the file was then [`arm`]ed. Content that is read before the instant must also wait for
//! [direct writes](crate::direct). What is read after it need not: a write that is still in flight was not confirmed.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use nix::libc;
use nix::unistd::{Whence, lseek};
use volume_archive::NANOS;
use volume_archive::source::change_time;

/// Far more than a clock tick.
pub const SETTLE_TIME: Duration = Duration::from_secs(1);
/// A clock tick takes at most 10 ms, and the coarse clock can be two behind.
const TICK_WAIT: Duration = Duration::from_micros(500);
const MAX_TICK_WAITS: usize = 40;
/// The magic numbers of ext4, XFS, btrfs, F2FS, ZFS and bcachefs.
const DISK_FILE_SYSTEMS: [u32; 6] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x2fc1_2fc1, 0xca45_1a4e];
const OVERLAYFS: u32 = 0x794c_7630;

/// What makes a file system report the next store to a mapped file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tracking {
    WriteBack,
    /// The pages belong to another file, which only `fdatasync` reaches.
    Sync,
    /// Nothing is known to, as on tmpfs. Every file must be read during the pause.
    None,
}

impl Tracking {
    pub fn of(dir: &File) -> io::Result<Self> {
        // The magic number has 32 bits, in a field whose type depends on the platform.
        Ok(match nix::sys::statfs::fstatfs(dir)?.filesystem_type().0 as u32 {
            magic if DISK_FILE_SYSTEMS.contains(&magic) => Self::WriteBack,
            OVERLAYFS => Self::Sync,
            _ => Self::None,
        })
    }
}

/// What changes with every write to an armed file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    pub device: u64,
    pub inode: u64,
    pub changed: i128,
    pub size: u64,
}

impl Stamp {
    pub fn of(metadata: &Metadata) -> Self {
        Self { device: metadata.dev(), inode: metadata.ino(), changed: change_time(metadata), size: metadata.len() }
    }
}

/// The wall clock, in the unit of a ctime.
pub fn now() -> i128 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, nanos)
}

/// Returns the present time, once every later write gets a later ctime. Older kernels take that from a coarse clock.
pub fn await_next_tick() -> i128 {
    let (now, mut coarse) = (now(), libc::timespec { tv_sec: 0, tv_nsec: 0 });
    for _ in 0..MAX_TICK_WAITS {
        // SAFETY: the kernel writes one `timespec`.
        unsafe { libc::clock_gettime(libc::CLOCK_REALTIME_COARSE, &raw mut coarse) };
        if i128::from(coarse.tv_sec) * NANOS + i128::from(coarse.tv_nsec) > now {
            break;
        }
        std::thread::sleep(TICK_WAIT);
    }
    now
}

pub fn nanos(duration: Duration) -> i128 {
    duration.as_nanos().cast_signed()
}

/// Whether a write at `now` or later would set another ctime than `changed`. That may be in the future, after the clock
/// was set back.
pub fn is_settled(changed: i128, now: i128) -> bool {
    // Some file systems store whole seconds, or only even ones.
    let resolution = if changed % NANOS == 0 { 2 * NANOS } else { 0 };
    (now - changed).abs() > nanos(SETTLE_TIME) + resolution
}

/// Waits for a buffered write in progress, and makes the next store to any mapping of the file change its ctime.
pub fn arm(file: &File, tracking: Tracking) -> io::Result<()> {
    // This takes the lock that a write holds. Where it does not, reading the file does. It fails for an empty file.
    let _ = lseek(file, 0, Whence::SeekData);
    if tracking == Tracking::Sync {
        return file.sync_data();
    }
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointer, and the descriptor is open.
    Errno::result(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) })?;
    Ok(())
}
