//! A machine is itself: no other machine gets its node name, and it stays the same node when its host name, address,
//! clock or data directory changes.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)]

mod changes;
mod deleted;
mod expiry;
mod kubeconfigs;
mod late_network;
mod names;
mod servers;
mod support;
