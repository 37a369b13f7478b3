//! End-to-end tests of the commands for operators: members and quorum, key rotation, certificates and kubeconfigs.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod access;
mod allocations;
mod audit;
mod ca_rotation;
mod churn;
mod guides;
mod intermediate_ca;
mod late_node;
mod login;
mod members;
#[path = "../faults/preload.rs"]
#[allow(dead_code, reason = "the fault tests use the rest")]
mod preload;
mod refused_rules;
mod rejoin;
mod rotation;
mod slow_disk;
mod support;
