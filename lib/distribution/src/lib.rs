//! Images as registries know them (OCI's distribution-spec): their names, manifests and logins, and a client that reads
//! and writes them. It keeps nothing on disk, so the container runtime and a workstation can both use it.

pub mod app_image;
pub mod endpoints;
pub mod keyring;
pub mod manifest;
pub mod platform;
pub mod reference;
pub mod registries_file;
pub mod registry;
pub mod transfer;

use std::net::IpAddr;
use std::sync::Arc;

pub use endpoints::RegistrySettings;
pub use reference::{Reference, is_digest};
pub use registry::{Registries, Repository, RepositoryError};
use sha2::{Digest as _, Sha256};
pub use transfer::architecture;

/// Decides whether an address may be contacted, and may choose the local address for that. The error is the reason for
/// the user.
pub type AddressCheck = Arc<dyn Fn(IpAddr) -> Result<Option<IpAddr>, String> + Send + Sync>;

/// Credentials for one pull.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Auth {
    pub username: String,
    pub password: String,
    pub registry_token: String,
    /// An OAuth 2 refresh token, which the registry's token service exchanges for a registry token.
    pub identity_token: String,
}

impl Auth {
    /// Whether there is nothing to authenticate with.
    pub fn is_empty(&self) -> bool {
        self.username.is_empty() && self.registry_token.is_empty() && self.identity_token.is_empty()
    }
}

/// An image that a node has, as CRI describes it.
#[derive(Clone, Debug, Default)]
pub struct Image {
    /// Digest of the image's config, `sha256:…`.
    pub id: String,
    /// `docker.io/library/nginx:latest`.
    pub repo_tags: Vec<String>,
    /// `docker.io/library/nginx@sha256:…`.
    pub repo_digests: Vec<String>,
    pub size: u64,
    pub uid: Option<i64>,
    pub username: String,
    /// The runtime itself needs it: it is never removed for want of space.
    pub pinned: bool,
}

/// A place to ask before, or instead of, a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    /// `docker.io`
    pub registry: String,
    /// `http://HOST:PORT` or `https://HOST[:PORT]`.
    pub url: String,
}

impl Mirror {
    /// Reads `docker.io=http://HOST:PORT`.
    pub fn parse(text: &str) -> Result<Mirror, String> {
        let bad = || format!("invalid registry mirror {text:?}: expected REGISTRY=http[s]://HOST[:PORT]");
        let (registry, url) = text.split_once('=').ok_or_else(bad)?;
        let host = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://")).ok_or_else(bad)?;
        if registry.is_empty() || host.trim_end_matches('/').is_empty() || host.trim_end_matches('/').contains('/') {
            return Err(bad());
        }
        Ok(Mirror { registry: registry.to_owned(), url: url.trim_end_matches('/').to_owned() })
    }
}

/// `sha256:…` of the bytes.
pub fn digest_of(bytes: &[u8]) -> String {
    hex_digest(Sha256::new_with_prefix(bytes))
}

/// `sha256:…` of what was hashed.
pub fn hex_digest(hash: Sha256) -> String {
    format!("sha256:{}", hex::encode(hash.finalize()))
}
