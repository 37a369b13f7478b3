//! Coxswain on one machine: in a container, as a lab of several nodes, and as a copy of a cluster.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::disallowed_methods)]

mod compose;
mod container;
mod copy;
mod host;
mod lab;
