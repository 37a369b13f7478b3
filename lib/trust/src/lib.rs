//! How every TLS client that takes a CA decides whether to trust a server.
//!
//! Users make their certificates for Go programs, so a [`Verifier`] follows Go's `crypto/x509`, also in its messages.
//! Unlike webpki alone, it accepts a self-signed certificate as MinIO's `certgen` and `openssl req -x509` make it.

pub mod certificate;
mod chain;
mod constraints;
pub mod keys;
pub mod pem;
pub mod private_key;

use std::path::Path;
use std::sync::{Arc, LazyLock, OnceLock};

use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::{ClientConfig, ConfigBuilder, DigitallySignedStruct, OtherError, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

pub use crate::chain::UNKNOWN_AUTHORITY;
#[doc(hidden)]
pub use crate::chain::fuzz;
use crate::chain::{ALGORITHMS, P521_UNSUPPORTED, Root, RootDates};

/// Why a server's certificate was refused. A handshake fails with it inside [`rustls::Error::Other`].
#[derive(Debug, thiserror::Error)]
#[error("{REJECTED}{cause}")]
pub struct Rejected {
    cause: String,
    /// No trusted CA signed the certificate, so naming its CA may help.
    pub is_unknown_authority: bool,
}

impl From<String> for Rejected {
    fn from(cause: String) -> Self {
        Self { cause, is_unknown_authority: false }
    }
}

const REJECTED: &str = "tls: failed to verify certificate: x509: ";

/// The text of the [`Rejected`] at the end of an error message, if there is one. HTTP clients hide its type.
#[must_use]
pub fn rejection(message: &str) -> Option<&str> {
    message.get(message.find(REJECTED)?..)
}

/// Reads the certificates of a PEM file.
///
/// # Errors
/// The file cannot be read, is malformed, or has no certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let unreadable = |error| format!("cannot read {}: {error}", util::redact::path(path));
    let pem = util::text::read_bytes(path).map_err(unreadable)?;
    let found: Option<Vec<_>> = CertificateDer::pem_slice_iter(&pem).map(Result::ok).collect();
    let found = found.filter(|found| !found.is_empty());
    found.ok_or_else(|| format!("{} contains no certificate in PEM format", path.display()))
}

fn system_roots() -> impl Iterator<Item = Root> {
    let loaded = rustls_native_certs::load_native_certs();
    for error in loaded.errors {
        tracing::warn!(%error, "cannot load some of the system's root certificates");
    }
    loaded.certs.into_iter().filter_map(Root::parse)
}

/// Verifies the certificates of servers.
#[derive(Debug)]
pub struct Verifier {
    /// `None` accepts any certificate.
    roots: Option<Arc<[Root]>>,
    /// `roots` and the system's, if those count too. Loaded at the first handshake, so plain HTTP never reads them.
    with_system: Option<OnceLock<Vec<Root>>>,
    root_dates: RootDates,
}

impl Verifier {
    fn of(roots: Option<Arc<[Root]>>) -> Self {
        Self { roots, with_system: None, root_dates: RootDates::Checked }
    }

    /// Accepts any server.
    #[must_use]
    pub fn insecure() -> Self {
        Self::of(None)
    }

    /// Trusts only these certificates. Unparsable ones are skipped.
    #[must_use]
    pub fn only(certificates: Vec<CertificateDer<'static>>) -> Self {
        Self::of(Some(certificates.into_iter().filter_map(Root::parse).collect()))
    }

    /// Trusts only the certificates of a PEM file.
    ///
    /// # Errors
    /// The file cannot be read, or has no usable certificate.
    pub fn from_file(path: &Path) -> Result<Self, String> {
        let verifier = Self::only(read_certificates(path)?);
        if verifier.is_empty() {
            Err(format!("{} contains no valid certificate", path.display()))
        } else {
            Ok(verifier)
        }
    }

    /// Trusts the certificates of a PEM bundle, or if it is empty the system's roots, which are read once per process.
    ///
    /// # Errors
    /// The bundle has no usable certificate.
    pub fn from_bundle(bundle: &[u8]) -> Result<Self, String> {
        static SYSTEM: LazyLock<Arc<[Root]>> = LazyLock::new(|| system_roots().collect());
        if bundle.is_empty() {
            return Ok(Self::of(Some(Arc::clone(&SYSTEM))));
        }
        let verifier = Self::only(CertificateDer::pem_slice_iter(bundle).flatten().collect());
        if verifier.is_empty() {
            return Err("unable to load root certificates: unable to parse bytes as PEM block".to_owned());
        }
        Ok(verifier)
    }

    /// Trusts the system's roots, as they are at the first handshake.
    #[must_use]
    pub fn system() -> Self {
        Self::only(Vec::new()).and_system()
    }

    /// Also trusts the system's roots, as they are at the first handshake.
    #[must_use]
    pub fn and_system(self) -> Self {
        Self { with_system: Some(OnceLock::new()), ..self }
    }

    /// Does not check the dates of a root. For a cluster's own CA, which is renewed with the same key while other
    /// machines still have the old copy.
    #[must_use]
    pub fn ignoring_root_dates(self) -> Self {
        Self { root_dates: RootDates::Ignored, ..self }
    }

    /// Starts a client configuration that uses this verifier.
    ///
    /// # Errors
    /// The crypto provider supports no default TLS version.
    pub fn client_config(self) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, rustls::Error> {
        let builder = ClientConfig::builder_with_provider(Arc::new(tls_provider::ring()));
        Ok(builder.with_safe_default_protocol_versions()?.dangerous().with_custom_certificate_verifier(Arc::new(self)))
    }

    fn is_empty(&self) -> bool {
        self.roots.as_ref().is_some_and(|roots| roots.is_empty())
    }

    fn roots(&self) -> Option<&[Root]> {
        let own = self.roots.as_deref()?;
        let Some(all) = &self.with_system else { return Some(own) };
        Some(all.get_or_init(|| own.iter().cloned().chain(system_roots()).collect()))
    }

    /// If any certificate will do, its signature proves nothing. Checking it would only refuse the keys that webpki
    /// cannot use: those of X.509 v1 certificates, and RSA keys under 2,048 bits.
    fn skips_signature(&self) -> bool {
        self.roots.is_none()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = match self.roots() {
            _ if chain::has_p521_key(leaf) => Err(P521_UNSUPPORTED.to_owned().into()),
            Some(roots) => chain::verify(roots, self.root_dates, leaf, intermediates, name, now),
            None => Ok(()),
        };
        // rustls would print the cause of an `InvalidCertificate` as Debug output.
        verified.map_err(|cause| rustls::Error::Other(OtherError(Arc::new(cause))))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.skips_signature() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signature, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.skips_signature() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        // Offered last. A server with such a key then sends its certificate, and the error can name the cause.
        [ALGORITHMS.supported_schemes(), vec![SignatureScheme::ECDSA_NISTP521_SHA512]].concat()
    }
}
