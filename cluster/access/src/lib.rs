//! The cluster's records of issued client certificates, and its revocations.
//!
//! Both are keys of the store and not API objects, so no RBAC rule can grant the right to change them. The crate
//! `revocation` enforces the resulting list.

pub mod ledger;
mod own;
pub mod pending;
mod plan;
mod record;
pub mod service;
#[cfg(test)]
mod tests;

pub use record::{Listed, Record, Source};

/// The directory of this crate's files, in the data directory.
pub const DIR: &str = "access";
