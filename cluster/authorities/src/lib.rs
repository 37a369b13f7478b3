//! The cluster's certificate authorities: replacing them, and running under a supplied one.
//!
//! A rotation goes through the [`Phase`]s, and each begins only when all machines have finished the one before.
//!
//! - The command creates a [`Staged`] rotation and sends it to the servers. Its keys never enter the store, and no
//!   request returns them, because the old keys may have leaked.
//! - The [`record`] in the store holds the phase, so that any server can resume.
//! - The command puts a signed [`order`] on each Node. The machine changes its [`Directory`] in one transaction,
//!   restarts `cox`, and reports the phase on its Node.

pub mod bundle;
mod directory;
pub mod names;
pub mod order;
pub mod plan;
pub mod record;
mod rotation;
pub mod supplied;
#[cfg(test)]
mod tests;

pub use directory::Directory;
pub use rotation::{Files, Phase, Rotation, Staged, State};
