//! Fuzzes the parsers of untrusted input with libFuzzer.
//!
//! One program holds all [`targets`]. It is the [`command`] that a developer starts, and also the process in which
//! libFuzzer runs one target; see [`run`]. A panic, even one that the product catches, a stack overflow, and an input
//! that exceeds a limit of time or memory are findings.

pub mod command;
pub mod confine;
pub mod corpus;
pub mod run;
pub mod structure;
pub mod targets;

pub use targets::{Target, all};
