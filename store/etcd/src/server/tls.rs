//! TLS of the client port: our certificate, and the client's when clients must show one.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::server::WebPkiClientVerifier;
use rustls::{ProtocolVersion, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};
use rustls_pki_types::CertificateDer;
use server::tls::{Certificate, Settings};
pub use server::tls::{authorities, certificates, key};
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
        let suites = tls_provider::ring().cipher_suites;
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
    #[error(transparent)]
    Files(#[from] server::tls::Error),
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

/// Whom a certificate is for; of several names the last one, as in Go.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<Arc<str>> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let name = certificate.subject().iter_common_name().last()?;
    name.as_str().ok().map(Into::into)
}

/// The port's TLS: HTTP/2 and 1.1.
pub fn server_config(files: &Files, policy: &Policy) -> Result<Arc<ServerConfig>, TlsError> {
    let mut settings =
        Settings { versions: policy.versions.clone(), suites: policy.suites.clone(), ..Settings::default() };
    if let Some(path) = &files.trusted_ca_file {
        let provider = Arc::new(tls_provider::ring());
        let roots = Arc::new(authorities(path)?);
        settings.clients = WebPkiClientVerifier::builder_with_provider(roots, provider).build()?;
    }
    Ok(Arc::new(settings.server_config(Certificate::from_files(&files.cert_file, &files.key_file)?)?))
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
