//! Mounts and resizes the ext4 file system on a device.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::MsFlags;

/// `discard` returns the space of deleted files to the node. `noinit_itable` keeps the image sparse.
const OPTIONS: [&CStr; 2] = [c"discard", c"noinit_itable"];
const CLOEXEC: libc::c_uint = 1;
const FSCONFIG_SET_FLAG: libc::c_uint = 0;
const FSCONFIG_SET_STRING: libc::c_uint = 1;
const FSCONFIG_CMD_CREATE: libc::c_uint = 6;
const EXT4_IOC_RESIZE_FS: libc::Ioctl = 0x4008_6610;

fn failed(device: &Path, errno: Errno) -> io::Error {
    io::Error::other(format!("mount the ext4 file system on {}: {}", device.display(), errno.desc()))
}

pub fn at(device: &Path, target: &Path) -> io::Result<()> {
    let options = OPTIONS.map(CStr::to_string_lossy).join(",");
    let mounted = nix::mount::mount(Some(device), target, Some("ext4"), MsFlags::empty(), Some(options.as_str()));
    mounted.map_err(|errno| failed(device, errno))
}

/// A mount that is in no mount table, and ends when its descriptor is closed.
pub fn detached(device: &Path) -> io::Result<OwnedFd> {
    let source = CString::new(device.as_os_str().as_bytes())?;
    let owned = |result: libc::c_long| {
        // SAFETY: both callers pass the result of a call that returns a new descriptor.
        Errno::result(result).map(|fd| unsafe { OwnedFd::from_raw_fd(fd as i32) })
    };
    let mount = || {
        // SAFETY: a C string and flags.
        let context = owned(unsafe { libc::syscall(libc::SYS_fsopen, c"ext4".as_ptr(), CLOEXEC) })?;
        let configure = |command: libc::c_uint, key: Option<&CStr>, value: Option<&CStr>| {
            let [key, value] = [key, value].map(|text| text.map_or(std::ptr::null(), CStr::as_ptr));
            // SAFETY: the strings are null or outlive the call.
            Errno::result(unsafe { libc::syscall(libc::SYS_fsconfig, context.as_raw_fd(), command, key, value, 0) })
        };
        configure(FSCONFIG_SET_STRING, Some(c"source"), Some(&source))?;
        for option in OPTIONS {
            configure(FSCONFIG_SET_FLAG, Some(option), None)?;
        }
        configure(FSCONFIG_CMD_CREATE, None, None)?;
        // SAFETY: a descriptor and flags.
        owned(unsafe { libc::syscall(libc::SYS_fsmount, context.as_raw_fd(), CLOEXEC, 0) })
    };
    mount().map_err(|errno| failed(device, errno))
}

/// Grows the mounted file system that has this directory. It takes `CAP_SYS_RESOURCE`.
pub fn resize(directory: &Path, blocks: u64) -> io::Result<()> {
    let directory = File::open(directory)?;
    // SAFETY: the kernel reads one 64-bit number.
    Errno::result(unsafe { libc::ioctl(directory.as_raw_fd(), EXT4_IOC_RESIZE_FS, &raw const blocks) })?;
    Ok(())
}
