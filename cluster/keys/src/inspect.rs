//! Reads the facts that commands print or compare from a PEM certificate.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use apiserver_auth::pki::LIFETIME;
use apiserver_auth::pki::certificate::EARLIEST;
use config::mode::Mode;
use config::record::Record;
use datadir::layout::Layout;
use jiff::Timestamp;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
pub use trust::certificate::Certificate;

/// The certificates that this machine uses from `pki/`, by their path below the data directory.
pub fn stored(layout: &Layout) -> Result<Vec<(String, Result<Certificate>)>> {
    // Without the directory, an empty list would read as "no certificate has a problem".
    std::fs::metadata(layout.pki()).with_context(|| format!("list {}", layout.pki().display()))?;
    let mut all = Vec::new();
    for file in util::fs::list(layout.pki())? {
        if file.path.extension().is_some_and(|extension| extension == "crt") {
            let certificate = std::fs::read(&file.path).map_err(Into::into).and_then(|pem| Certificate::from_pem(&pem));
            all.push((format!("pki/{}", file.name.display()), certificate));
        }
    }
    // An agent that became a server no longer uses or renews this one, so it would raise a false alarm.
    if Record::read(layout).is_ok_and(|record| record.command == Some(Mode::Server)) {
        all.retain(|(file, _)| file != "pki/kubelet-client.crt");
    }
    Ok(all)
}

/// When a certificate is due for renewal: with a third of its lifetime left, or a fifth for a CA.
pub fn renewal_time(certificate: &Certificate) -> Timestamp {
    // The cluster's own certificates are backdated, so their dates do not show their lifetime.
    let lifetime = match (certificate.not_before == EARLIEST, certificate.is_ca) {
        (true, true) => LIFETIME * 10,
        (true, false) => LIFETIME,
        (false, _) => certificate.not_before.duration_until(certificate.not_after),
    };
    let due = certificate.not_after.checked_sub(lifetime / if certificate.is_ca { 5 } else { 3 });
    due.and_then(|due| Timestamp::from_second(due.as_second())).unwrap_or(certificate.not_after)
}

/// How long the server may take to show its certificates.
const GREETING_LIMIT: Duration = Duration::from_secs(10);

/// The certificates that a server shows, unverified.
pub async fn shown(server: &str) -> Result<Vec<CertificateDer<'static>>> {
    let uri: http::Uri = server.parse().with_context(|| format!("{server:?} is not a valid URL"))?;
    let host = uri.host().with_context(|| format!("{server:?} has no host"))?.trim_matches(['[', ']']).to_owned();
    if uri.scheme_str() != Some("https") {
        bail!("{server:?} must begin with https://");
    }
    let port = uri.port_u16().unwrap_or(6443);
    // Any server is accepted, once, to see its chain, which is what counts. Nothing is said on this connection.
    let seen = client::tls::Chain::default();
    let connector = tokio_rustls::TlsConnector::from(client::tls::witness(&seen));
    let name = ServerName::try_from(host.clone()).with_context(|| format!("{host:?} is not a valid server name"))?;
    let greet = async {
        let stream = TcpStream::connect((host.as_str(), port)).await.with_context(|| format!("connect to {server}"))?;
        connector.connect(name, stream).await.with_context(|| format!("TLS handshake with {server}"))
    };
    let Ok(greeted) = tokio::time::timeout(GREETING_LIMIT, greet).await else {
        bail!("{server} did not respond within {} s", GREETING_LIMIT.as_secs());
    };
    greeted?;
    let chain = std::mem::take(&mut *seen.lock());
    Ok(chain)
}
