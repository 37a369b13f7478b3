//! TLS of the client port: our certificate, and the client's when clients must show one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    ProtocolVersion, RootCertStore, ServerConfig, SignatureScheme, SupportedCipherSuite, SupportedProtocolVersion,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Files, as etcd's flags name them.
#[derive(Clone, Debug)]
pub struct Files {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// Clients must show a certificate that this authority signed.
    pub trusted_ca_file: Option<PathBuf>,
}

/// Which versions of TLS are spoken, and with which ciphers.
#[derive(Clone, Debug)]
pub struct Policy {
    versions: Vec<&'static SupportedProtocolVersion>,
    suites: Vec<SupportedCipherSuite>,
}

impl Default for Policy {
    fn default() -> Self {
        let suites = rustls::crypto::ring::default_provider().cipher_suites;
        Policy { versions: rustls::ALL_VERSIONS.to_vec(), suites }
    }
}

impl Policy {
    /// As etcd's flags: the names of TLS 1.2's suites (all when there is none; those of 1.3 cannot be chosen), and the
    /// oldest and newest version, `TLS1.2` or `TLS1.3`, or nothing.
    pub fn new(suites: &[String], oldest: &str, newest: &str) -> Result<Policy, TlsError> {
        let all = Policy::default();
        let number = |name: &str, unset| match name {
            "" => Ok(unset),
            "TLS1.2" => Ok(ProtocolVersion::TLSv1_2),
            "TLS1.3" => Ok(ProtocolVersion::TLSv1_3),
            other => Err(TlsError::Version(other.to_owned())),
        };
        let oldest = u16::from(number(oldest, ProtocolVersion::TLSv1_2)?);
        let newest = u16::from(number(newest, ProtocolVersion::TLSv1_3)?);
        if oldest > newest {
            return Err(TlsError::Versions);
        }
        if !suites.is_empty() && oldest == u16::from(ProtocolVersion::TLSv1_3) {
            return Err(TlsError::SuitesOfTls13);
        }
        let named = |suite: &SupportedCipherSuite, name: &str| {
            // Go has a short name for some.
            suite.suite().as_str().is_some_and(|known| known == name || known.strip_suffix("_SHA256") == Some(name))
        };
        if let Some(unknown) = suites.iter().find(|name| !all.suites.iter().any(|suite| named(suite, name))) {
            return Err(TlsError::Suite(unknown.clone()));
        }
        let chosen = |suite: &SupportedCipherSuite| {
            suites.is_empty() || suite.tls13().is_some() || suites.iter().any(|name| named(suite, name))
        };
        let spoken = |version: &&SupportedProtocolVersion| (oldest..=newest).contains(&u16::from(version.version));
        Ok(Policy {
            versions: all.versions.into_iter().filter(spoken).collect(),
            suites: all.suites.into_iter().filter(chosen).collect(),
        })
    }
}

/// A certificate or key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("read {path}: {source}")]
    Pem {
        path: PathBuf,
        #[source]
        source: rustls_pki_types::pem::Error,
    },
    #[error("read {0}: no certificate found")]
    Empty(PathBuf),
    #[error("load the CA from {path}: {source}")]
    Authority {
        path: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("unexpected TLS cipher suite {0:?}: only secure cipher suites are supported")]
    Suite(String),
    #[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
    Version(String),
    #[error("the minimum TLS version is higher than the maximum")]
    Versions,
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    SuitesOfTls13,
    #[error("set up TLS: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    #[error("set up TLS: {0}")]
    Rustls(#[from] rustls::Error),
}

fn failed(path: &Path) -> impl FnOnce(rustls_pki_types::pem::Error) -> TlsError {
    move |source| TlsError::Pem { path: path.to_owned(), source }
}

/// The certificates of a PEM file; at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = CertificateDer::pem_file_iter(path).map_err(failed(path))?.collect::<Result<Vec<_>, _>>();
    let found = found.map_err(failed(path))?;
    if found.is_empty() { Err(TlsError::Empty(path.to_owned())) } else { Ok(found) }
}

/// The private key of a PEM file.
pub fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_file(path).map_err(failed(path))
}

/// Authorities of a PEM file.
pub fn authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|source| TlsError::Authority { path: path.to_owned(), source })?;
    }
    Ok(roots)
}

/// Whom a certificate is for; of several names the last one, as in Go.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<Arc<str>> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let name = certificate.subject().iter_common_name().last()?;
    name.as_str().ok().map(Into::into)
}

/// A certificate as its files have it at each handshake: they are renewed while the process runs.
#[derive(Debug)]
pub struct Shown {
    certificate: PathBuf,
    key: PathBuf,
    last: Mutex<Arc<CertifiedKey>>,
}

impl Shown {
    pub fn new(certificate: &Path, key: &Path) -> Result<Arc<Shown>, TlsError> {
        let last = Mutex::new(pair(certificate, key)?);
        Ok(Arc::new(Shown { certificate: certificate.to_owned(), key: key.to_owned(), last }))
    }

    fn now(&self) -> Arc<CertifiedKey> {
        // While only one of the files is new, the former pair goes on.
        if let Ok(new) = pair(&self.certificate, &self.key) {
            *self.last.lock() = new;
        }
        self.last.lock().clone()
    }
}

fn pair(certificate: &Path, key_file: &Path) -> Result<Arc<CertifiedKey>, TlsError> {
    let provider = rustls::crypto::ring::default_provider();
    Ok(Arc::new(CertifiedKey::from_der(certificates(certificate)?, key(key_file)?, &provider)?))
}

impl ResolvesServerCert for Shown {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.now())
    }
}

impl ResolvesClientCert for Shown {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.now())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The port's TLS: HTTP/2 and 1.1.
pub fn server_config(files: &Files, policy: &Policy) -> Result<Arc<ServerConfig>, TlsError> {
    let cipher_suites = policy.suites.clone();
    let provider = Arc::new(CryptoProvider { cipher_suites, ..rustls::crypto::ring::default_provider() });
    let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(&policy.versions)?;
    let builder = match &files.trusted_ca_file {
        Some(path) => {
            let roots = Arc::new(authorities(path)?);
            builder.with_client_cert_verifier(WebPkiClientVerifier::builder_with_provider(roots, provider).build()?)
        }
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Shown::new(&files.cert_file, &files.key_file)?);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn suites_and_versions_are_chosen_by_etcds_names() {
        let policy = |suites: &str, oldest, newest| {
            let suites: Vec<String> = suites.split_terminator(',').map(str::to_owned).collect();
            let policy = Policy::new(&suites, oldest, newest);
            policy.map(|policy| {
                (policy.versions.len(), policy.suites.iter().filter(|suite| suite.tls13().is_none()).count())
            })
        };
        let all = policy("", "TLS1.2", "").unwrap();
        assert!(all.0 == 2 && all.1 > 3, "{all:?}");
        assert_eq!(policy("", "TLS1.3", "").unwrap().0, 1);
        let two = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";
        assert_eq!(policy(two, "TLS1.2", "TLS1.3").unwrap(), (2, 2));
        for (suites, oldest, newest, why) in [
            ("TLS_RSA_WITH_RC4_128_SHA", "TLS1.2", "", "RC4"),
            (two, "TLS1.3", "", "only TLS1.3"),
            ("", "TLS1.3", "TLS1.2", "higher than the maximum"),
            ("", "TLS1.1", "", "must be one of"),
        ] {
            let refused = policy(suites, oldest, newest).unwrap_err().to_string();
            assert!(refused.contains(why), "{refused}");
        }
    }
}
