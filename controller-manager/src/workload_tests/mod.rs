//! Tests of the StatefulSet, DaemonSet, Job, CronJob and volume controllers against an API server that refuses some
//! writes, and the simulated cache of their property tests.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod cached;
mod ended_pods;
mod interrupted;
mod many_apps;
mod max_unavailable;
mod owners;
mod plane;
mod quotas;
mod refusals;
mod retention;
mod selection;
mod volumes;

pub use cached::Cached;
