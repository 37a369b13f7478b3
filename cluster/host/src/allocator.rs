//! Which allocator serves the process: mimalloc, but the system's in a shim.
//!
//! Under load the process makes and drops millions of small values on several threads. glibc grows a thread's arena
//! page by
//! page, each time with a system call that stops the other threads' page faults: with mimalloc, Pods are created one
//! and
//! a half times as fast. A shim (one for each Pod) allocates next to nothing, and mimalloc's own tables would be most
//! of its memory. Huge pages are off: an idle process would hold 25 MB more.
//!
//! Two values of `COX_ALLOCATOR` are for measurements. `system` selects the system's allocator, which heap profilers
//! can intercept. `counted` keeps mimalloc, and counts the live heap.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ffi::CStr;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use libmimalloc_sys::{mi_collect, mi_malloc, mi_realloc, mi_zalloc};
use mimalloc::MiMalloc;
use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::sys::stat::Mode;
use nix::unistd::read;
use tokio::runtime::{Builder, Runtime};

use crate::{allocation_count, live_heap};

/// Asks the allocator that suits the process, always the same one.
pub struct Allocator;

const UNDECIDED: u8 = 0;
const SYSTEM: u8 = 1;
const MIMALLOC: u8 = 2;
const COUNTED: u8 = 3;

/// The shortest time between two collections of a worker thread.
const COLLECT_INTERVAL: Duration = Duration::from_secs(5);

static CHOICE: AtomicU8 = AtomicU8::new(UNDECIDED);

/// Whether the system's allocator is in use. The arguments are by how much the caller changes the live heap.
#[inline]
fn is_system(bytes: isize, allocations: i64) -> bool {
    CHOICE.load(Ordering::Relaxed) != MIMALLOC && count_and_choose(bytes, allocations) == SYSTEM
}

#[cold]
fn count_and_choose(bytes: isize, allocations: i64) -> u8 {
    if CHOICE.load(Ordering::Relaxed) == UNDECIDED {
        CHOICE.store(decide(), Ordering::Relaxed);
    }
    live_heap::add(bytes, allocations);
    CHOICE.load(Ordering::Relaxed)
}

/// Runs at the first allocation, before `main` and before there are threads. Must not allocate.
fn decide() -> u8 {
    match requested() {
        _ if is_shim() => SYSTEM,
        Some(COUNTED) if live_heap::start() => COUNTED,
        Some(SYSTEM) => SYSTEM,
        _ => MIMALLOC,
    }
}

/// What `COX_ALLOCATOR` asks for, or `None` for an unknown value. It does not allocate.
fn requested() -> Option<u8> {
    // SAFETY: no other thread changes the environment, so the result is null or a valid C string.
    let value = unsafe {
        let value = libc::getenv(c"COX_ALLOCATOR".as_ptr());
        if value.is_null() { c"" } else { CStr::from_ptr(value) }
    };
    match value.to_bytes() {
        b"" => Some(MIMALLOC),
        b"system" => Some(SYSTEM),
        b"counted" => Some(COUNTED),
        _ => None,
    }
}

/// Checks `COX_ALLOCATOR`. Call it before the process has threads.
///
/// # Errors
/// The variable has an unknown value.
pub fn check_variable() -> Result<(), &'static str> {
    requested().map(drop).ok_or("COX_ALLOCATOR must be `system`, `counted` or empty")
}

/// Whether the command line's second word is `shim`.
fn is_shim() -> bool {
    let mut line = [0; 256];
    let Ok(file) = open(c"/proc/self/cmdline", OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty()) else { return false };
    let length = read(&file, &mut line).unwrap_or(0);
    line[..length].split(|byte| *byte == 0).nth(1) == Some(b"shim")
}

/// Gives the system back what is free, which mimalloc does by itself only while somebody allocates.
pub fn give_back() {
    if !is_system(0, 0) {
        // SAFETY: it looks at mimalloc's own tables, and may be called at any time.
        unsafe { mi_collect(true) }
    }
}

/// The runtime of a process that keeps running. Its workers return free memory to the system as they go idle.
///
/// # Errors
/// The runtime cannot be started.
pub fn runtime() -> std::io::Result<Runtime> {
    Builder::new_multi_thread().enable_all().on_thread_park(collect_if_due).build()
}

/// Releases this thread's empty pages, and returns those to the system that any thread released over a second ago.
///
/// mimalloc does that after every 10,000 of a thread's slow allocations, which an idle process takes long to reach.
/// [`give_back`] is not enough, because only a page's own thread sees that other threads have emptied it.
fn collect_if_due() {
    thread_local!(static LAST: Cell<Option<Instant>> = const { Cell::new(None) });
    live_heap::update_tasks();
    let now = Instant::now();
    if LAST.get().is_none_or(|last| now.duration_since(last) >= COLLECT_INTERVAL) && !is_system(0, 0) {
        LAST.set(Some(now));
        // SAFETY: it looks at mimalloc's own tables, and may be called at any time.
        unsafe { mi_collect(false) }
    }
}

/// Up to this alignment every block of mimalloc's is aligned anyway, and asking for it only costs.
const ALIGNED: usize = 8;

// SAFETY: each call is handed to an allocator that keeps the contract. The choice never changes once it is made, so
// what one of them gave is given back to the same. mimalloc takes back what any of its functions gave.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        allocation_count::add_one();
        // SAFETY: the caller's promises are those that the allocator asks for.
        unsafe {
            match layout.align() {
                _ if is_system(layout.size().cast_signed(), 1) => System.alloc(layout),
                ..=ALIGNED => mi_malloc(layout.size()).cast(),
                _ => MiMalloc.alloc(layout),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        allocation_count::add_one();
        // SAFETY: as above.
        unsafe {
            match layout.align() {
                _ if is_system(layout.size().cast_signed(), 1) => System.alloc_zeroed(layout),
                ..=ALIGNED => mi_zalloc(layout.size()).cast(),
                _ => MiMalloc.alloc_zeroed(layout),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        let is_system = is_system(-layout.size().cast_signed(), -1);
        // SAFETY: as above; `ptr` came from the same allocator.
        unsafe { if is_system { System.dealloc(ptr, layout) } else { MiMalloc.dealloc(ptr, layout) } }
    }

    #[inline]
    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        allocation_count::add_one();
        let growth = size.cast_signed() - layout.size().cast_signed();
        // SAFETY: as above; `ptr` came from the same allocator.
        unsafe {
            match layout.align() {
                _ if is_system(growth, 0) => System.realloc(ptr, layout, size),
                ..=ALIGNED => mi_realloc(ptr.cast(), size).cast(),
                _ => MiMalloc.realloc(ptr, layout, size),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Whether the page at this address is in memory.
    fn is_resident(page: usize) -> bool {
        let mut state = 0;
        // SAFETY: the kernel writes one byte for the one page, and fails if it is not mapped.
        unsafe { libc::mincore(page as *mut libc::c_void, 1, &raw mut state) == 0 && state & 1 == 1 }
    }

    #[test]
    fn an_idle_worker_returns_freed_memory_without_allocating_again() {
        const SIZE: usize = 8 << 20;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().on_thread_park(collect_if_due).build();
        let runtime = runtime.unwrap();
        let freed = runtime.spawn(async {
            let layout = Layout::from_size_align(SIZE, 1).unwrap();
            // SAFETY: the block is written within its size, and freed with its layout.
            let page = unsafe {
                let block = Allocator.alloc(layout);
                block.write_bytes(1, SIZE);
                Allocator.dealloc(block, layout);
                (block as usize).next_multiple_of(SIZE / 2)
            };
            (page, is_resident(page))
        });
        let (page, was_resident) = runtime.block_on(freed).unwrap();
        assert!(was_resident, "mimalloc returned the memory by itself");
        let start = Instant::now();
        while is_resident(page) {
            assert!(start.elapsed() < COLLECT_INTERVAL * 12, "the memory was not returned");
            std::thread::sleep(Duration::from_millis(200));
            runtime.block_on(runtime.spawn(async {})).unwrap();
        }
    }
}
