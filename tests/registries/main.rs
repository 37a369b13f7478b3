//! The image store, and pulls and pushes with mock registries: request counts, retries, credentials, mirrors and TLS.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::disallowed_methods)]

mod containerd;
mod layers;
mod mock;
mod node;
mod providers;
mod pulls;
mod pushes;
mod removal;
mod shared_layers;
mod store;
mod tls;
mod unreachable;
