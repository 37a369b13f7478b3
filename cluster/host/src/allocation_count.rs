//! Counts a debug build's allocations for the test of their budget.
//!
//! The count is the first eight bytes of the file that `COX_COUNTS_ALLOCATIONS` names, in the machine's byte order.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::libc;

static COUNT: OnceLock<&AtomicU64> = OnceLock::new();

/// Starts to count, if this is a debug build and the variable is set.
///
/// # Errors
/// The file cannot be opened or mapped.
pub fn start() -> io::Result<()> {
    let Some(path) = std::env::var_os("COX_COUNTS_ALLOCATIONS").filter(|_| cfg!(debug_assertions)) else {
        return Ok(());
    };
    let (file, length) = (File::options().read(true).write(true).open(path)?, size_of::<AtomicU64>());
    file.set_len(length as u64)?;
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: it creates a new mapping, and changes no existing one.
    let page = unsafe { libc::mmap(std::ptr::null_mut(), length, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    if page == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the page is aligned and never unmapped, and every process changes it atomically.
    COUNT.get_or_init(|| unsafe { AtomicU64::from_ptr(page.cast()) });
    Ok(())
}

/// Counts one allocation. It does not allocate, and compiles to nothing in an optimized build.
#[inline]
pub(crate) fn add_one() {
    if cfg!(debug_assertions)
        && let Some(count) = COUNT.get()
    {
        count.fetch_add(1, Ordering::Relaxed);
    }
}
