//! The lease without which a node runs no Pod of a volume that fails over automatically.
//!
//! It lasts [`DURATION`] from the time when the node *asked* for it. A failover first has both grantors stop, and then
//! waits [`FENCING_TIME`] by its own clock. So no clocks are compared. All times here are by the node's clock.

use std::time::Duration;

use volume_api::transfer::Transfer;

pub const DURATION: Duration = Duration::from_secs(15);
/// The rest is for the node to stop its Pods, and for clocks that differ in speed.
pub const FENCING_TIME: Duration = Duration::from_secs(17);
/// The servers are asked when no more than this is left.
const LOW: Duration = Duration::from_secs(11);
/// How much must be left for a container to start.
const START_MARGIN: Duration = Duration::from_secs(2);

/// Who renews a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grantor {
    /// The node of the standby copy, which is asked all the time, and remembers when.
    Standby,
    /// A server, by returning the volume. The node first records on its Node that it does this, so that a failover
    /// knows whether the app may have run on after the standby's last renewal.
    Server,
}

/// What a node must do about its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The standby's node renews it. The Node need not list it.
    Shared,
    /// The servers have renewed it last, so the Node must go on listing it.
    Alone,
    /// The Node must list it, and the servers must be asked.
    Low,
    /// As [`Self::Low`], and the Pods' processes are killed.
    Ended,
}

/// Until when each grantor has granted a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    pub standby: Duration,
    pub server: Duration,
}

impl Lease {
    /// Records a renewal. `asked` is the time before the request, so the lease ends no later than its grantor assumes.
    pub fn grant(&mut self, by: Grantor, asked: Duration) {
        let end = if by == Grantor::Server { &mut self.server } else { &mut self.standby };
        *end = asked.saturating_add(DURATION).max(*end);
    }

    /// Zero if it was never granted.
    pub fn end(self) -> Duration {
        self.standby.max(self.server)
    }

    pub fn state(self, now: Duration) -> State {
        match self.end().saturating_sub(now) {
            Duration::ZERO => State::Ended,
            left if left <= LOW => State::Low,
            _ if self.server > self.standby => State::Alone,
            _ => State::Shared,
        }
    }

    /// Whether a container may start.
    pub fn allows_start(self, now: Duration) -> bool {
        self.end().saturating_sub(now) > START_MARGIN
    }
}

/// Whether a volume that a server has returned renews the lease of the node that has read it.
pub fn is_renewed_by(is_home: bool, transfer: &Result<Option<Transfer>, String>) -> bool {
    // A transfer that does not parse may be a failover.
    is_home && transfer.as_ref().is_ok_and(|transfer| !transfer.as_ref().is_some_and(Transfer::is_fenced))
}
