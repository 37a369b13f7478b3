//! Copies local-path volumes: into a backup, out of one, and from node to node, also as a standby.
//! `docs/internals/volumes.md` describes the design.

pub mod between;
pub mod channel;
pub mod messages;
pub mod node;
pub mod remote;
pub mod standby;

pub use api::local_path::is_volume_name;
pub use client::local_volumes as objects;
pub use volume_archive::{self as archive, count};

/// The error with which a node refuses a request of a transfer after its `keep` or `discard`.
pub const ENDED: &str = "the transfer has ended";
