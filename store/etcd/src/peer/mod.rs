//! How members of a cluster reach each other: raft's messages on a stream for each direction, the leader's snapshots,
//! and questions that only the leader answers. Members speak this among themselves only; clients speak etcd's API.

mod bootstrap;
mod enroll;
mod messages;
mod post;
mod rejoin;
mod relocate;
mod server;
mod snapshot;

pub use self::bootstrap::{BeginError, Membership, Start};
pub use self::enroll::Reach;
pub use self::relocate::Addresses;
pub use self::server::PeerServer;
pub(crate) use self::server::Revoked;

/// Headers of every request between members: the cluster that the sender is in, itself, and whom it means.
const CLUSTER: &str = "cox-cluster";
const FROM: &str = "cox-from";
const TO: &str = "cox-to";
/// Optional header: the peer URL at which the sender is now. Members that do not know the header ignore it.
const AT: &str = "cox-at";
/// What a member is told that is one no more.
const REMOVED: &str = "the member has been permanently removed from the cluster";

#[cfg(test)]
mod tests;
