//! Measures the CPU time of this process and of all that it starts, including daemons and containers.

use std::os::fd::{AsRawFd as _, BorrowedFd};

use anyhow::{Context, Result};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use perf_event::events::Software;
use perf_event::{Builder, Counter};

/// Covers the processes that start after its creation.
pub enum Clock {
    /// A counter that all descendants inherit, whichever cgroup, namespace or parent they move to.
    Descendants(Counter),
    /// Only processes whose parents waited for them. Debian denies counters to ordinary users, and some kernels have
    /// none.
    Children,
}

impl Clock {
    /// The best clock that the kernel allows.
    pub fn start() -> Self {
        counter().map_or(Self::Children, Self::Descendants)
    }

    /// User and system time so far.
    pub fn seconds(&mut self) -> Result<f64> {
        let nanoseconds = match self {
            Self::Descendants(counter) => counter.read().context("read the CPU time counter")? as f64,
            Self::Children => {
                let usage = getrusage(UsageWho::RUSAGE_CHILDREN).context("read the CPU time of child processes")?;
                (usage.user_time() + usage.system_time()).num_nanoseconds() as f64
            }
        };
        Ok(nanoseconds / 1e9)
    }
}

fn counter() -> std::io::Result<Counter> {
    let mut builder = Builder::new().kind(Software::TASK_CLOCK);
    builder.inherit(true);
    let mut counter = builder.build()?;
    // SAFETY: the counter keeps its descriptor open beyond this call.
    fcntl(unsafe { BorrowedFd::borrow_raw(counter.as_raw_fd()) }, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    counter.enable()?;
    Ok(counter)
}
