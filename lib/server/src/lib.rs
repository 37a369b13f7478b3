//! What every HTTP server in Coxswain shares: the accept loop, connection limits, TLS with certificate reload,
//! lenient request targets, and reverse proxying.
//!
//! The crate depends on no other crate of the workspace, so it compiles alongside `api`.

pub mod lenient;
pub mod listener;
pub mod proxy;
pub mod router;
pub mod strangers;
pub mod tls;
