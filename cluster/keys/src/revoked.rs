//! Discards a server's own client certificates once they are revoked, so that it issues new ones. That happens to a
//! removed server that has rejoined, and to one that was restored from a removed server's files.

use anyhow::Result;
use datadir::layout::Layout;
use revocation::{Certificate, Gate};

/// The names in `pki/` of the client certificates that a server issues for itself.
pub const CLIENTS: [&str; 4] = ["node-client", "apiserver-kubelet-client", "front-proxy-client", crate::peer::OWN];

/// Removes the certificate with this name, if it exists.
pub fn discard(layout: &Layout, name: &str) -> Result<()> {
    kubelet_runtime::remove_tree(&layout.pki().join(name).with_extension("crt"))?;
    Ok(())
}

fn id(layout: &Layout, name: &str) -> Option<String> {
    let text = std::fs::read(layout.pki().join(name).with_extension("crt")).ok()?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(&text).ok()?;
    Some(Certificate::from_der(&pem.contents)?.id)
}

/// Returns once it has discarded a revoked certificate.
pub(crate) async fn until_discarded(layout: &Layout, gate: &Gate) {
    loop {
        let (current, mut has_discarded) = (gate.current(), false);
        let revoked = &current.list.certificates;
        for name in CLIENTS {
            if !revoked.is_empty() && id(layout, name).is_some_and(|id| revoked.contains_key(&id)) {
                match discard(layout, name) {
                    Ok(()) => has_discarded = true,
                    Err(error) => tracing::error!("failed to replace the revoked certificate {name}: {error:#}"),
                }
            }
        }
        if has_discarded {
            return;
        }
        gate.until(|digest| digest != current.digest).await;
    }
}
