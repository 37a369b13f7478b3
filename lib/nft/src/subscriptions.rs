//! Pauses this process's [`crate::Monitor`]s during its large transactions.
//!
//! While anybody is subscribed, the kernel allocates about 8 KiB for each object of a transaction, and frees it at
//! the end: hundreds of megabytes for the rules of a large cluster. The ruleset's generation shows afterwards whether
//! another program made a change during the pause.

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, PoisonError, RwLock, Weak};

use tokio::sync::Notify;

use crate::batch::Outcome;
use crate::{Connection, Error};

/// `NFNLGRP_NFTABLES`.
pub const GROUP: i32 = 7;
const SO_NETNS_COOKIE: i32 = 71;
/// A transaction of this many bytes has about a thousand objects.
const LARGE: usize = 128 * 1024;

/// Every transaction holds this lock, so a paused one is the only one of this process.
static STATE: RwLock<State> = RwLock::new(State { subscriptions: Vec::new(), missed_change: false });

struct State {
    subscriptions: Vec<Weak<Subscription>>,
    /// The last pause missed a change, which causes another large transaction. That one must not pause, or a program
    /// that changes its rules all the time would cause one after another.
    missed_change: bool,
}

/// A socket that receives notifications.
#[derive(Debug)]
pub struct Subscription {
    pub fd: OwnedFd,
    /// Signalled when a change happened during a pause.
    pub missed: Notify,
}

impl AsRawFd for Subscription {
    fn as_raw_fd(&self) -> i32 {
        self.fd.as_raw_fd()
    }
}

impl Subscription {
    pub fn register(fd: OwnedFd) -> Arc<Self> {
        let subscription = Arc::new(Self { fd, missed: Notify::new() });
        let mut state = STATE.write().unwrap_or_else(PoisonError::into_inner);
        state.subscriptions.retain(|other| other.strong_count() > 0);
        state.subscriptions.push(Arc::downgrade(&subscription));
        subscription
    }

    /// It cannot fail for a socket that has been a member.
    fn set_membership(&self, option: i32) {
        let group = GROUP;
        // SAFETY: the pointer and length describe one i32 that outlives the call.
        unsafe { libc::setsockopt(self.as_raw_fd(), libc::SOL_NETLINK, option, (&raw const group).cast(), 4) };
    }
}

/// Identifies a socket's network namespace. It is 0 before Linux 5.14.
fn namespace(fd: &impl AsRawFd) -> u64 {
    let (mut cookie, mut len) = (0u64, 8);
    // SAFETY: the pointer and `len` describe one u64 that outlives the call.
    unsafe {
        libc::getsockopt(fd.as_raw_fd(), libc::SOL_SOCKET, SO_NETNS_COOKIE, (&raw mut cookie).cast(), &raw mut len)
    };
    cookie
}

impl Connection {
    /// Sends a transaction, and returns what the kernel refused.
    pub(crate) fn transact(&mut self, bytes: &[u8], outcome: Outcome) -> Result<Vec<crate::netlink::Refusal>, Error> {
        let send = |conn: &mut Self| conn.socket.send(bytes).and_then(|()| conn.socket.refusals());
        if bytes.len() < LARGE {
            let _shared = STATE.read().unwrap_or_else(PoisonError::into_inner);
            return send(self);
        }
        let mut state = STATE.write().unwrap_or_else(PoisonError::into_inner);
        if std::mem::take(&mut state.missed_change) {
            return send(self);
        }
        let own = namespace(self.socket.inner.fd());
        let live = state.subscriptions.iter().filter_map(Weak::upgrade);
        let paused: Vec<_> = live.filter(|subscription| namespace(subscription) == own).collect();
        let before = self.generation()?;
        paused.iter().for_each(|subscription| subscription.set_membership(libc::NETLINK_DROP_MEMBERSHIP));
        let result = send(self);
        paused.iter().for_each(|subscription| subscription.set_membership(libc::NETLINK_ADD_MEMBERSHIP));
        let committed = u32::from(outcome == Outcome::Commit && result.as_ref().is_ok_and(Vec::is_empty));
        if !self.generation().is_ok_and(|after| after.wrapping_sub(before) <= committed) {
            state.missed_change = true;
            paused.iter().for_each(|subscription| subscription.missed.notify_one());
        }
        result
    }
}
