//! Starts a backup as an isolated lab, and reports which of its workloads become ready.
//!
//! The lab closes the network, and the kubelet holds back Pods with host access; see the crate `isolation`. This crate
//! removes what names the original's machines from the backup, and gives each node its data.

mod data;
mod plan;
mod pulls;
pub mod report;
mod space;
mod start;

pub use start::{Copied, Request, start};
