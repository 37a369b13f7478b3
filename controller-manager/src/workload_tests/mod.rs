//! Tests of the StatefulSet, DaemonSet, Job and CronJob controllers against an API server that refuses some writes,
//! and the simulated cache of their property tests.

#![allow(clippy::unwrap_used)]

mod cached;
mod plane;
mod refusals;

pub use cached::Cached;
