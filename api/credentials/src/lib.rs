//! The credentials that the controller manager issues and the API server accepts: certificates, ServiceAccount tokens,
//! and the users that they name.
//!
//! Nothing here reads a file or the clock. Authenticating a request is the API server's job.

pub mod certificate;
pub mod claims;
pub mod csr;
mod der;
pub mod keys;
pub mod legacy;
pub mod machine_key;
pub mod possession;
pub mod user;

use jiff::SignedDuration;

pub use certificate::{Authority, Profile};
pub use keys::Keys;

/// The lifetime of the certificates that a cluster issues for itself.
pub const LIFETIME: SignedDuration = SignedDuration::from_hours(365 * 24);
