//! What add-ons and Apps share to keep manifests applied: the identity and order of objects, what is never deleted, and
//! server-side apply with discovery.

mod cluster;
mod object;

pub use cluster::{Cluster, Resource};
pub use object::{ADDON_LABEL, Key, expires, identify};
