//! A minimal init process for containers: it forwards signals to the program and reaps orphans.

use std::os::fd::BorrowedFd;

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{Pid, getpid, setpgid, tcsetpgrp};

use super::process;

/// Forks. The child runs `program`; the parent supervises it, and exits with its exit code.
///
/// The caller must be single-threaded. Returns only if the fork fails.
pub fn supervise(program: impl FnOnce() -> i32) -> nix::Result<std::convert::Infallible> {
    let signals = SigSet::all();
    signals.thread_block()?;
    // SAFETY: the process is single-threaded.
    let nix::unistd::ForkResult::Parent { child } = (unsafe { nix::unistd::fork() })? else {
        take_foreground();
        process::restore_signals();
        process::exit(program())
    };
    process::set_name(c"docker-init");
    // The parent does not exec, so it must close what would have been closed then.
    process::close_descriptors_but(std::iter::empty());
    // This matters only in a shared PID namespace, and cannot fail there.
    let _ = process::become_subreaper();
    loop {
        // SAFETY: the set outlives the call, and no information is requested. nix does not know real-time signals.
        let signal = unsafe { libc::sigwaitinfo(signals.as_ref(), std::ptr::null_mut()) };
        if signal > 0 && signal != Signal::SIGCHLD as i32 {
            // It fails only if the program has become another user.
            let _ = process::signal(child.as_raw(), signal);
        }
        while let Some((pid, code, _)) = process::reap() {
            if pid == child.as_raw() {
                process::exit(code);
            }
        }
    }
}

/// With its own foreground process group, the program gets the terminal's signals once rather than twice.
fn take_foreground() {
    // SAFETY: standard input is open.
    let stdin = unsafe { BorrowedFd::borrow_raw(0) };
    // Without a terminal the second call fails.
    let _ = setpgid(Pid::from_raw(0), Pid::from_raw(0)).and_then(|()| tcsetpgrp(stdin, getpid()));
}
