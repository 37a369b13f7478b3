//! The kernel's WireGuard as the tunnel between nodes: the node's key pair, and the peers of its device.

mod device;
mod key;
pub(super) mod plan;

use std::path::Path;

use anyhow::{Context, Result};

pub(super) use device::Device;
pub use key::PublicKey;

/// Whether the kernel has WireGuard. Asking loads its module.
pub fn is_supported() -> bool {
    device::Netlink::open().is_ok()
}

/// The key that this node publishes. Creates the private key in `key_file` if there is none, and fails where the kernel
/// has no WireGuard.
pub fn prepare(key_file: &Path) -> Result<PublicKey> {
    device::Netlink::open()?;
    let key = key::PrivateKey::read_or_create(key_file);
    Ok(key.with_context(|| format!("load the WireGuard key {}", key_file.display()))?.public())
}
