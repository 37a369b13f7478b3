//! The container's init process: it reaps orphans, and stops the Pods before the container ends.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use datadir::layout::Layout;
use host::progress::note;
use kubelet_runtime::syscall::process;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{ForkResult, Pid, alarm, fork, getpid, setsid};

use crate::detect;

const STOP_SIGNALS: [Signal; 5] = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGHUP, Signal::SIGPWR];
/// Asks the node to stop its Pods and exit. It kills a node that is still starting.
const STOP_PODS: Signal = Signal::SIGUSR1;

/// Forks, and returns in the child. The parent exits when the child and the Pods have ended, or `timeout` after a stop
/// has begun. Its exit code is the node's, or 0 after a stop signal.
pub fn fork_node(data_dir: &Path, timeout: Duration, stop_pods: &dyn Fn() -> Result<()>) -> Result<()> {
    // PID 1 does not receive a signal whose action is the default, unless it is blocked.
    signals().thread_block().context("block signals")?;
    let Some(node) = fork_child()? else { return Ok(()) };
    process::set_name(c"cox-init");
    let (code, mut running) = match wait_for_node(node) {
        // If the directory is locked, the node failed because another container uses it.
        Some(code) if !has_orphans() || may_be_locked(data_dir) => process::exit(code),
        Some(code) => (code, Vec::new()),
        None => {
            kill(node, STOP_PODS).context("signal the node")?;
            (0, vec![node])
        }
    };
    let Some(stopper) = fork_child()? else {
        if let Err(error) = stop_pods() {
            note(&format!("warning: cannot stop the Pods: {error:#}"));
        }
        process::exit(0)
    };
    running.push(stopper);
    alarm::set(u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX));
    while !running.is_empty() {
        if signals().wait() == Ok(Signal::SIGALRM) {
            note(&format!("warning: the node did not stop within {} s; killing what still runs", timeout.as_secs()));
            break;
        }
        while let Some((pid, ..)) = process::reap() {
            running.retain(|child| child.as_raw() != pid);
        }
    }
    process::exit(code)
}

fn signals() -> SigSet {
    STOP_SIGNALS.into_iter().chain([Signal::SIGCHLD, Signal::SIGALRM]).collect()
}

/// Returns the child's PID in the parent, and `None` in the child.
fn fork_child() -> Result<Option<Pid>> {
    // SAFETY: the process has no other thread.
    if let ForkResult::Parent { child } = unsafe { fork() }.context("fork the container's init process")? {
        return Ok(Some(child));
    }
    // Ctrl-C must reach only the parent: the node would exit without stopping its Pods.
    setsid().context("start a session")?;
    signals().thread_unblock().context("unblock signals")?;
    Ok(None)
}

/// Reaps children until the node exits, and returns its exit code. Returns `None` at a stop signal.
fn wait_for_node(node: Pid) -> Option<i32> {
    while !signals().wait().is_ok_and(|signal| STOP_SIGNALS.contains(&signal)) {
        while let Some((pid, code, _)) = process::reap() {
            if pid == node.as_raw() {
                return Some(code);
            }
        }
    }
    None
}

/// Whether the node has left processes behind, such as Pods' shims.
fn has_orphans() -> bool {
    // If the processes cannot be listed, Pods may still run.
    detect::children_of_init().map_or(true, |pids| pids.iter().any(|pid| *pid != getpid().as_raw()))
}

fn may_be_locked(data_dir: &Path) -> bool {
    !Layout::at(data_dir).is_ok_and(|layout| matches!(layout.is_taken(), Ok(false)))
}
