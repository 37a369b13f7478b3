//! Discards a server's own client certificates once they are revoked, so that it issues new ones. That happens to a
//! removed server that has rejoined, and to one that was restored from a removed server's files.

use std::time::Duration;

use anyhow::Result;
use datadir::layout::Layout;
use revocation::{Certificate, Gate, List};

/// The names in `pki/` of the client certificates that a server issues for itself.
pub const CLIENTS: [&str; 4] = ["node-client", "apiserver-kubelet-client", "front-proxy-client", crate::peer::OWN];

const RETRY: Duration = Duration::from_secs(10);

/// Removes the certificate with this name, if it exists.
pub fn discard(layout: &Layout, name: &str) -> Result<()> {
    kubelet_runtime::remove_tree(&layout.pki().join(name).with_extension("crt"))?;
    Ok(())
}

/// Returns whether the certificate was revoked, and so is gone now.
fn discard_if_revoked(layout: &Layout, name: &str, list: &List) -> Result<bool> {
    let text = util::fs::read(layout.pki().join(name).with_extension("crt"))?.unwrap_or_default();
    let certificate =
        x509_parser::pem::parse_x509_pem(&text).ok().and_then(|(_, pem)| Certificate::from_der(&pem.contents));
    if !certificate.is_some_and(|it| list.certificates.contains_key(&it.id)) {
        return Ok(false);
    }
    discard(layout, name).map(|()| true)
}

/// Returns once it has discarded a revoked certificate.
pub(crate) async fn until_discarded(layout: &Layout, gate: &Gate) {
    loop {
        let (current, mut has_discarded, mut has_failed) = (gate.current(), false, false);
        for name in CLIENTS.into_iter().filter(|_| !current.list.certificates.is_empty()) {
            match discard_if_revoked(layout, name, &current.list) {
                Ok(is_discarded) => has_discarded |= is_discarded,
                Err(error) => {
                    tracing::error!("cannot check the certificate {name} against the revocations: {error:#}");
                    has_failed = true;
                }
            }
        }
        if has_discarded {
            return;
        }
        if has_failed {
            tokio::time::sleep(RETRY).await;
        } else {
            gate.until(|digest| digest != current.digest).await;
        }
    }
}
