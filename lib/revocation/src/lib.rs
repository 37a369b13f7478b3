//! Enforces revocations at a TLS port: the [`List`] of what is revoked, and the [`Gate`] that applies it to
//! connections. The crate `access` decides what goes on the list.

mod gate;
mod list;
#[cfg(test)]
mod tests;

pub use gate::{Connection, Gate, Guarded, Snapshot};
pub use list::{Certificate, Exception, List, NodeCredentials, RevokedCertificate, RevokedName, sha256};

/// The API server's route for the list. With the query `known=DIGEST` of the current list, the response is empty and
/// ends when the list changes.
pub const PATH: &str = "/cox/revocations";
/// A machine's copy of the list, relative to its data directory.
pub const FILE: &str = "access/revocations.json";
/// The reason of the cause in the API server's 401 for a revoked certificate.
pub const CAUSE: &str = "CertificateRevoked";
/// The message of that response, and of the kubelet's.
pub const MESSAGE: &str = "Unauthorized: the client certificate was revoked";
/// The keys of a user's `extra` that identify the node to which a service account token was issued.
pub const TOKEN_NODE_NAME: &str = "authentication.kubernetes.io/node-name";
pub const TOKEN_NODE_UID: &str = "authentication.kubernetes.io/node-uid";
