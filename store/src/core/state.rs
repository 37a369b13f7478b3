//! Everything that the replicated log determines: keys and history, leases, members, and how far the log is applied.
//! Cloning is cheap; a published clone is what readers, watchers and snapshots see.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};

use super::auth::Auth;
use super::change::Key;
use super::cluster::Cluster;
use super::mvcc::Mvcc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Seconds, as granted.
    pub ttl: i64,
    /// Seconds that were left at the last checkpoint; 0 when there was none since the last renewal.
    pub remaining: i64,
}

#[derive(Clone, Default)]
pub struct State {
    pub mvcc: Mvcc,
    pub leases: OrdMap<i64, Lease>,
    /// (lease, key) of every living key that has a lease.
    pub attached: OrdSet<(i64, Key)>,
    /// The last log entry that this state includes.
    pub applied_index: u64,
    pub applied_term: u64,
    /// Seldom changed, and cloned with each turn.
    pub cluster: Arc<Cluster>,
    /// Who may do what; seldom changed as well.
    pub auth: Arc<Auth>,
}

impl fmt::Debug for State {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "State(entry {}, revision {})", self.applied_index, self.mvcc.revision())
    }
}

impl State {
    /// Keys that die with `lease`, in order.
    pub fn keys_of(&self, lease: i64) -> impl Iterator<Item = &[u8]> {
        self.attached.range((lease, Key::default())..).take_while(move |(id, _)| *id == lease).map(|(_, key)| &**key)
    }

    /// Recomputes [`State::attached`] after the history was read from disk.
    pub fn attach_all(&mut self) {
        let all = crate::keys::KeyRange::From(Bytes::new());
        let leased = self.mvcc.live(&all).filter(|change| change.lease != 0);
        self.attached = leased.map(|change| (change.lease, change.key.clone())).collect();
    }
}
