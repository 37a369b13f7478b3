//! Monitoring on real clusters: Prometheus, history, alerts, and the evidence that nodes give.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)]

mod alerts;
mod changes;
mod evidence;
mod logs;
mod node_metrics;
mod prometheus;
mod routes;
mod undo;
mod usage;
mod why;

const COX: &str = env!("CARGO_BIN_EXE_cox");
