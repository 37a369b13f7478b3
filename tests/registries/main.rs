//! The image store, and pulls and pushes with mock registries: request counts, retries, credentials, mirrors and TLS.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod containerd;
mod mock;
mod node;
mod providers;
mod pulls;
mod pushes;
mod removal;
mod store;
mod tls;
mod unreachable;
