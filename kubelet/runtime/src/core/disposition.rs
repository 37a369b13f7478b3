//! What a container's main process would do with a signal, read from `/proc`.
//!
//! The kernel discards a signal for PID 1 of a namespace unless that process catches it, blocks it or waits for it.

use std::fs;

/// Programs open their signalfd at the start, so it is among their first files.
const MAX_FILES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disposition {
    /// The process is PID 1 of its namespace and the signal would have no effect.
    Discards,
    /// The signal is or would stay pending, and the process has no handler for it.
    Blocks,
    /// The signal would have an effect, or nothing is known about the process.
    Receives,
}

/// The current disposition of process `pid` for `signal`. May block while the process is in `execve`.
pub(super) fn read(pid: i32, signal: i32) -> Disposition {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    match parse(&status, signal) {
        Some(Disposition::Discards) if may_be_in_sigwait(pid) => Disposition::Receives,
        Some(Disposition::Blocks) if has_signalfd(pid) => Disposition::Receives,
        Some(disposition) => disposition,
        None => Disposition::Receives,
    }
}

fn parse(status: &str, signal: i32) -> Option<Disposition> {
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let bit = 1_u128.checked_shl(u32::try_from(signal).ok()?.checked_sub(1)?)?;
    let has = |name: &str| Some(u128::from_str_radix(field(name)?, 16).ok()? & bit != 0);
    let is_init = field("NSpid:")?.split_whitespace().skip(1).last() == Some("1");
    Some(if !is_init || has("SigCgt:")? {
        Disposition::Receives
    } else if has("SigBlk:")? || has("ShdPnd:")? {
        Disposition::Blocks
    } else {
        Disposition::Discards
    })
}

/// A signalfd takes a blocked signal without a trace, so the process could later seem to have discarded it.
#[expect(clippy::disallowed_methods, reason = "only the first of any number of descriptors are read")]
fn has_signalfd(pid: i32) -> bool {
    // In doubt the signal counts as received, so that it is never sent twice.
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return true };
    let files = files.flatten().take(MAX_FILES);
    files.filter_map(|file| fs::read_link(file.path()).ok()).any(|link| link.as_os_str() == "anon_inode:[signalfd]")
}

/// During `sigwait` the awaited signals show as neither blocked nor caught, yet the process receives them. Init
/// programs such as tini spend their whole life there.
fn may_be_in_sigwait(pid: i32) -> bool {
    let Ok(call) = fs::read_to_string(format!("/proc/{pid}/syscall")) else { return true };
    let number = call.split_whitespace().next().and_then(|number| number.parse().ok());
    // A 32-bit program has other system call numbers, but sleeps in the same kernel function.
    number == Some(libc::SYS_rt_sigtimedwait)
        || fs::read_to_string(format!("/proc/{pid}/wchan")).is_ok_and(|function| function.contains("sigtimedwait"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::time::Duration;

    use nix::sys::signal::{SigSet, Signal};

    use super::*;

    #[test]
    fn only_pid_1_without_a_handler_discards() {
        const TERM: u64 = 1 << (libc::SIGTERM - 1);
        for (name, pids, pending, blocked, caught, want) in [
            ("no handler", "700\t1", 0, 0, 0, Disposition::Discards),
            ("nested namespaces", "700\t30\t1", 0, 0, 0, Disposition::Discards),
            ("other signals only", "700\t1", !TERM, !TERM, !TERM, Disposition::Discards),
            ("handler", "700\t1", 0, 0, TERM, Disposition::Receives),
            ("blocked", "700\t1", 0, TERM, 0, Disposition::Blocks),
            ("pending", "700\t1", TERM, 0, 0, Disposition::Blocks),
            ("shared PID namespace", "700\t11", 0, 0, 0, Disposition::Receives),
            ("host PID namespace", "700", 0, 0, 0, Disposition::Receives),
        ] {
            let status =
                format!("NSpid:\t{pids}\nShdPnd:\t{pending:016x}\nSigBlk:\t{blocked:016x}\nSigCgt:\t{caught:016x}\n");
            assert_eq!(parse(&status, libc::SIGTERM), Some(want), "{name}");
        }
        assert_eq!(parse("", libc::SIGTERM), None);
    }

    #[test]
    fn a_thread_in_sigwait_is_recognized() {
        assert!(!may_be_in_sigwait(nix::unistd::gettid().as_raw()));
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let signals = SigSet::from(Signal::SIGUSR2);
            signals.thread_block().unwrap();
            sender.send(nix::unistd::gettid().as_raw()).unwrap();
            signals.wait().unwrap();
        });
        let thread = receiver.recv().unwrap();
        assert!((0..6000).any(|_| {
            std::thread::sleep(Duration::from_millis(10));
            may_be_in_sigwait(thread)
        }));
    }
}
