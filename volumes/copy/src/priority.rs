//! Gives the threads that work during a pause the CPU first, since the app waits for them.

use std::time::{Duration, Instant};

use nix::libc;

/// Real-time threads starve the node's other Pods and its store, so they become ordinary ones after this time.
const REAL_TIME: Duration = Duration::from_millis(400);
/// After this time they have no advantage at all, because any user can allow their own Pod a long pause.
const PREFERRED: Duration = Duration::from_secs(3);

/// Raises the priority of this thread and of those that it starts, as far as the node permits.
pub fn raise() {
    set_nice(-20);
    set_policy(libc::SCHED_RR, 1);
}

/// Lowers this thread's priority in steps, as the pause goes on.
pub fn limit(since: Instant) {
    match since.elapsed() {
        elapsed if elapsed > PREFERRED => lower(),
        elapsed if elapsed > REAL_TIME => set_policy(libc::SCHED_OTHER, 0),
        _ => {}
    }
}

/// Gives this thread the ordinary priority again.
pub fn lower() {
    set_policy(libc::SCHED_OTHER, 0);
    set_nice(0);
}

fn set_nice(nice: libc::c_int) {
    // SAFETY: the call takes no pointer. On Linux, 0 stands for the calling thread.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) };
}

/// A failure only makes the pause longer.
fn set_policy(policy: libc::c_int, sched_priority: libc::c_int) {
    // SAFETY: the kernel only reads the parameter, which outlives the call.
    unsafe { libc::sched_setscheduler(0, policy, &libc::sched_param { sched_priority }) };
}
