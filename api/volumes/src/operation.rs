//! The names of a node's operations on volumes, and the messages that clients read of them.

use serde::{Deserialize, Serialize};

/// `POST /transfer/NAME` upgrades to a stream. `volumes/transfer/src/node` describes them.
pub const TRANSFER: [&str; 10] = [INSPECT, READ, OFFER, FETCH, MARK, WRITE, PULL, PROMOTE, KEEP, DISCARD];
pub const INSPECT: &str = "inspect";
pub const READ: &str = "read";
pub const OFFER: &str = "offer";
pub const FETCH: &str = "fetch";
pub const MARK: &str = "mark";
pub const WRITE: &str = "write";
pub const PULL: &str = "pull";
pub const PROMOTE: &str = "promote";
pub const KEEP: &str = "keep";
pub const DISCARD: &str = "discard";

/// `PUT` or `POST` `/localVolumes/standby/NAME` returns a [`Report`](crate::standby::Report). `volumes/storage`
/// describes them.
pub const STANDBY_PREFIX: &str = "standby/";
pub const STATUS: &str = "status";
pub const SEND: &str = "send";
pub const HAND_OVER: &str = "hand-over";
pub const RECEIVE: &str = "receive";
pub const REVOKE: &str = "revoke";
pub const REMOVE: &str = "remove";

/// The API server's path for one of the operations below [`STANDBY_PREFIX`]. `node` must be safe in a path.
pub fn standby_path(node: &str, operation: &str) -> String {
    format!("/api/v1/nodes/{node}/proxy/localVolumes/{STANDBY_PREFIX}{operation}")
}

/// The response to [`INSPECT`].
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Inspected {
    pub path: String,
    pub exists: bool,
    /// How the volume's disk has failed. Nothing else but `path` is known then.
    pub failure: Option<String>,
    /// This and `entries` are 0 unless the request asks to measure the volume.
    pub bytes: u64,
    pub entries: u64,
    /// The free bytes above the node's eviction threshold.
    pub free: u64,
    /// The UIDs of the Pods that have it mounted.
    pub pods: Vec<String>,
    /// Whether the node can copy at one instant.
    pub clones: bool,
    /// Whether it knows [`HAND_OVER`], which a node that is not upgraded yet does not.
    pub hands_over: bool,
}
