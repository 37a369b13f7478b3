//! Waits for direct writes (`O_DIRECT`) that are in flight.
//!
//! Such a write sets the ctime when it starts, and an I/O limit can then hold it for any length of time. Reads do not
//! wait for it, and its end changes no stamp. Only a few system calls wait for it, and they need a scratch file. So
//! they are used only for the files that a process has open for direct writes.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use nix::sys::statfs::{EXT4_SUPER_MAGIC, fstatfs};
use volume_archive::within;

use crate::stamps::{self, Stamp};
use crate::tracker::Key;
use crate::{Survey, writers};

/// A multiple of every file system's block size.
const SCRATCH_BYTES: u64 = 64 << 10;
const FILE_DEDUPE_RANGE_DIFFERS: u32 = 1;
const MAX_OPEN_FILES: usize = 1 << 20;

/// The files that were open for direct writes at one time.
pub struct DirectFiles {
    /// When the scan began.
    time: i128,
    /// `None` if they are unknown, so that any file may be one.
    keys: Option<HashSet<Key>>,
}

impl DirectFiles {
    /// Scans the processes of the Pods that can write to the volumes, or all processes if there is no such Pod.
    pub fn scan(survey: &Survey) -> Self {
        Self { time: stamps::now(), keys: open_files(survey).ok() }
    }

    /// Returns true once the direct writes that led to `stamp` have ended, and false if one may still be in flight.
    /// `file` is in `dir`. Neither its content nor its ctime changes.
    pub fn drain(&self, stamp: Stamp, file: &File, dir: &File) -> bool {
        // The scan may have missed this write. A ctime that is still in the future is from before a step of the clock.
        if !stamps::is_settled(stamp.changed, self.time) || (self.time..=stamps::now()).contains(&stamp.changed) {
            return false;
        }
        let is_other = self.keys.as_ref().is_some_and(|keys| !keys.contains(&(stamp.device, stamp.inode)));
        // The end of a write to an empty file changes its size.
        is_other || stamp.size == 0 || barrier(file, dir, stamp.size.min(SCRATCH_BYTES)).unwrap_or(false)
    }
}

fn open_files(survey: &Survey) -> io::Result<HashSet<Key>> {
    let names: Vec<String> = survey.volumes.iter().map(|volume| volume.name.clone()).collect();
    let (pods, mut keys) = (writers(&survey.pods, &names)?, HashSet::new());
    for process in util::fs::list("/proc")? {
        if !process.name.as_encoded_bytes().iter().all(u8::is_ascii_digit) {
            continue;
        }
        // The systemd driver replaces the dashes of a UID.
        let cgroup = read(&process.path.join("cgroup"))?.replace('_', "-");
        if pods.is_empty() || pods.iter().any(|uid| cgroup.contains(uid)) {
            add_open_files(&process.path, &mut keys)?;
        }
    }
    Ok(keys)
}

#[expect(clippy::disallowed_methods, reason = "a process can have millions of descriptors")]
fn add_open_files(process: &Path, keys: &mut HashSet<Key>) -> io::Result<()> {
    for descriptor in unless_closed(fs::read_dir(process.join("fdinfo")))?.into_iter().flatten() {
        let Some(descriptor) = unless_closed(descriptor)? else { break };
        let info = read(&descriptor.path())?;
        let field = |name: &str| info.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
        // The files that are registered with an io_uring need no descriptor.
        if field("UserFiles:").is_some_and(|count| count != "0") || keys.len() >= MAX_OPEN_FILES {
            return Err(io::Error::other("not all open files can be listed"));
        }
        let flags = field("flags:").map_or(Ok(0), |it| i32::from_str_radix(it, 8)).map_err(io::Error::other)?;
        if flags & libc::O_DIRECT != 0 && flags & libc::O_ACCMODE != libc::O_RDONLY {
            let file = unless_closed(fs::metadata(process.join("fd").join(descriptor.file_name())))?;
            keys.extend(file.map(|file| (file.dev(), file.ino())));
        }
    }
    Ok(())
}

/// The text of a file in `/proc`, which is empty if its process or descriptor is gone.
fn read(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&unless_closed(fs::read(path))?.unwrap_or_default()).into_owned())
}

fn unless_closed<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => Ok(None),
        other => other.map(Some),
    }
}

/// Makes a request that the kernel refuses only after its `inode_dio_wait`. Returns whether it got that far.
fn barrier(file: &File, dir: &File, length: u64) -> io::Result<bool> {
    let open = |path: &Path, flags| File::options().read(true).write(true).custom_flags(flags).mode(0o600).open(path);
    // In the same directory it has the same file system and flags. It has no name, so no ctime changes.
    let scratch = open(&within(dir, "."), libc::O_TMPFILE)?;
    scratch.set_len(length)?;
    let descriptor = scratch.as_raw_fd();
    if fstatfs(file)?.filesystem_type() == EXT4_SUPER_MAGIC {
        let writable = open(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd())), libc::O_NONBLOCK)?;
        let mut beyond_any_file = MoveExtent { reserved: 0, donor: descriptor, ranges: [1 << 40, 1 << 40, 1, 0] };
        // SAFETY: the kernel reads and writes one `move_extent`.
        return Ok(unsafe { move_extents(writable.as_raw_fd(), &raw mut beyond_any_file) } == Err(Errno::EINVAL));
    }
    let mut first = [0];
    file.read_exact_at(&mut first, 0)?;
    scratch.write_all_at(&[!first[0]], 0)?;
    let mut range = DedupeRange { length, count: 1, target: descriptor.into(), ..DedupeRange::default() };
    // SAFETY: the kernel reads and writes one `file_dedupe_range` with one target.
    unsafe { dedupe_range(file.as_raw_fd(), &raw mut range) }?;
    Ok(range.status == FILE_DEDUPE_RANGE_DIFFERS)
}

/// The kernel's `move_extent`. `ranges` has both first blocks, their number, and how many were moved.
#[repr(C)]
struct MoveExtent {
    reserved: u32,
    donor: i32,
    ranges: [u64; 4],
}

/// The kernel's `file_dedupe_range`, followed by one `file_dedupe_range_info`.
#[derive(Default)]
#[repr(C)]
struct DedupeRange {
    offset: u64,
    length: u64,
    count: u16,
    reserved: [u16; 3],
    target: i64,
    target_offset_and_bytes: [u64; 2],
    status: u32,
    padding: u32,
}

nix::ioctl_readwrite!(move_extents, b'f', 15, MoveExtent);
nix::ioctl_readwrite_bad!(dedupe_range, nix::request_code_readwrite!(0x94, 54, 24), DedupeRange);
