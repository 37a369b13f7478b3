//! Reads the facts that commands print or compare from a PEM certificate.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use apiserver_auth::pki::LIFETIME;
use apiserver_auth::pki::certificate::EARLIEST;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::mode::Mode;
use config::record::Record;
use datadir::layout::Layout;
use jiff::Timestamp;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use x509_parser::prelude::{FromDer as _, GeneralName, ParsedExtension, X509Certificate};

/// The certificates that this machine uses from `pki/`, by their path below the data directory.
pub fn stored(layout: &Layout) -> Result<Vec<(String, Result<Certificate>)>> {
    let failed = || format!("list {}", layout.pki().display());
    let mut all = Vec::new();
    for file in std::fs::read_dir(layout.pki()).with_context(failed)? {
        let file = file.with_context(failed)?;
        if file.path().extension().is_some_and(|extension| extension == "crt") {
            let certificate =
                std::fs::read(file.path()).map_err(Into::into).and_then(|pem| Certificate::from_pem(&pem));
            all.push((format!("pki/{}", file.file_name().display()), certificate));
        }
    }
    // An agent that became a server no longer uses or renews this one, so it would raise a false alarm.
    if Record::read(layout).is_ok_and(|record| record.command == Some(Mode::Server)) {
        all.retain(|(file, _)| file != "pki/kubelet-client.crt");
    }
    Ok(all)
}

#[derive(Clone, Debug)]
pub struct Certificate {
    pub common_name: String,
    /// The groups of a client certificate.
    pub organizations: Vec<String>,
    pub issuer: String,
    /// Tells apart CAs of the same name. Empty if the certificate has no authority key identifier.
    pub issuer_key_id: Vec<u8>,
    pub is_ca: bool,
    /// The DNS names and IP addresses.
    pub names: Vec<String>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl Certificate {
    /// Parses the first certificate in `pem`.
    pub fn from_pem(pem: &[u8]) -> Result<Self> {
        let der = CertificateDer::from_pem_slice(pem).ok().context("it holds no PEM certificate")?;
        let (_, parsed) = X509Certificate::from_der(&der).ok().context("it is not an X.509 certificate")?;
        let common_name = |name: &x509_parser::x509::X509Name<'_>| {
            name.iter_common_name().find_map(|part| part.as_str().ok()).unwrap_or_default().to_owned()
        };
        let issuer_key_id = parsed.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0.to_vec()),
            _ => None,
        });
        let alternative_names = parsed.subject_alternative_name().ok().flatten();
        let organizations = parsed.subject().iter_organization().filter_map(|part| part.as_str().ok());
        Ok(Self {
            common_name: common_name(parsed.subject()),
            organizations: organizations.map(str::to_owned).collect(),
            issuer: common_name(parsed.issuer()),
            issuer_key_id: issuer_key_id.unwrap_or_default(),
            is_ca: parsed.is_ca(),
            names: alternative_names.iter().flat_map(|found| &found.value.general_names).filter_map(name).collect(),
            not_before: Timestamp::from_second(parsed.validity().not_before.timestamp())?,
            // RFC 5280's "no expiry", the last second of 9999, is beyond the range of `Timestamp`.
            not_after: Timestamp::from_second(parsed.validity().not_after.timestamp()).unwrap_or(Timestamp::MAX),
        })
    }

    /// Parses the `client-certificate-data` of a kubeconfig.
    pub fn from_embedded(data: &str) -> Result<Self> {
        Self::from_pem(&STANDARD.decode(data).ok().context("its client certificate is not valid base64")?)
    }

    /// When it is due for renewal: with a third of its lifetime left, or a fifth for a CA.
    pub fn renewal_time(&self) -> Timestamp {
        // The cluster's own certificates are backdated, so their dates do not show their lifetime.
        let lifetime = match (self.not_before == EARLIEST, self.is_ca) {
            (true, true) => LIFETIME * 10,
            (true, false) => LIFETIME,
            (false, _) => self.not_before.duration_until(self.not_after),
        };
        let due = self.not_after.checked_sub(lifetime / if self.is_ca { 5 } else { 3 });
        due.and_then(|due| Timestamp::from_second(due.as_second())).unwrap_or(self.not_after)
    }

    /// Whether both authenticate the same user with the same groups to the same cluster.
    pub fn has_same_identity(&self, other: &Self) -> bool {
        !self.issuer_key_id.is_empty()
            && self.issuer_key_id == other.issuer_key_id
            && self.common_name == other.common_name
            && self.organizations == other.organizations
    }
}

fn name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(std::net::IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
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
