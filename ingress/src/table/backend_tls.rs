//! TLS towards a backend with more than the defaults: a server name, verification, or a client certificate.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::extensions::GeneralName;

use super::short_hash;

/// The default sends no server name, and accepts any certificate.
#[derive(Clone, Debug, Default)]
pub struct BackendTlsSettings {
    /// The name for SNI.
    pub server_name: Option<String>,
    pub verify: Option<Verify>,
    /// The client certificate.
    pub identity: Option<Arc<CertifiedKey>>,
}

/// What a backend's certificate must prove.
#[derive(Clone, Debug)]
pub struct Verify {
    pub authorities: Authorities,
    /// It must be valid for one of these DNS names or URIs. A URI needs [`Authorities::Pem`].
    pub names: Vec<String>,
    /// The most intermediate certificates that the backend may add.
    pub depth: Option<usize>,
}

/// The trusted CA certificates.
#[derive(Clone, Debug)]
pub enum Authorities {
    System,
    Pem(Vec<u8>),
}

/// [`BackendTlsSettings`], ready for connections.
#[derive(Debug)]
pub struct BackendTls {
    /// Equal for equal settings. Routes share connections only if it is.
    pub id: u128,
    pub server_name: Option<ServerName<'static>>,
    pub http1: Arc<ClientConfig>,
    pub http2: Arc<ClientConfig>,
}

impl PartialEq for BackendTls {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl BackendTls {
    /// Fails if a name is invalid, or the PEM text has no certificate.
    pub fn new(settings: BackendTlsSettings) -> Result<Arc<Self>, String> {
        let BackendTlsSettings { server_name, verify, identity } = settings;
        let id = short_hash(&format!("{server_name:?} {verify:?} {:?}", identity.as_ref().map(|key| &key.cert)));
        let verifier: Arc<dyn ServerCertVerifier> = match verify {
            Some(verify) => Arc::new(Verifier::new(verify)?),
            None => client::tls::any_server(),
        };
        let builder = ClientConfig::builder_with_provider(Arc::new(tls_provider::ring()));
        let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let config = match identity {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        let with_protocol = |protocol: &[u8]| {
            let mut config = config.clone();
            config.alpn_protocols = vec![protocol.to_vec()];
            Arc::new(config)
        };
        let server_name = server_name.map(parse_name).transpose()?;
        Ok(Arc::new(Self { id, server_name, http1: with_protocol(b"http/1.1"), http2: with_protocol(b"h2") }))
    }
}

fn parse_name(name: String) -> Result<ServerName<'static>, String> {
    ServerName::try_from(name.clone()).map_err(|_| format!("{name:?} is not a valid server name"))
}

/// Verifies against its own names instead of the one in SNI.
#[derive(Debug)]
struct Verifier {
    by_name: trust::Verifier,
    names: Vec<ServerName<'static>>,
    uris: Vec<String>,
    /// For `uris`.
    roots: RootCertStore,
    depth: usize,
}

impl Verifier {
    fn new(Verify { authorities, names, depth }: Verify) -> Result<Self, String> {
        let pem = match authorities {
            Authorities::System => Vec::new(),
            Authorities::Pem(pem) if pem.is_empty() => return Err("the CA bundle is empty".to_owned()),
            Authorities::Pem(pem) => pem,
        };
        let by_name = trust::Verifier::from_bundle(&pem).map_err(|_| "the CA bundle has no valid PEM certificate")?;
        let (uris, names): (Vec<String>, Vec<String>) = names.into_iter().partition(|name| name.contains("://"));
        let mut roots = RootCertStore::empty();
        if !uris.is_empty() {
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
        }
        let names = names.into_iter().map(parse_name).collect::<Result<_, _>>()?;
        Ok(Self { by_name, names, uris, roots, depth: depth.unwrap_or(usize::MAX) })
    }

    fn has_uri(&self, leaf: &[u8]) -> bool {
        let Ok((_, leaf)) = x509_parser::parse_x509_certificate(leaf) else { return false };
        let Ok(Some(names)) = leaf.subject_alternative_name() else { return false };
        let mut names = names.value.general_names.iter();
        names.any(|name| matches!(name, GeneralName::URI(uri) if self.uris.iter().any(|own| own == uri)))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let intermediates = &intermediates[..intermediates.len().min(self.depth)];
        let mut result = Err(rustls::CertificateError::NotValidForName.into());
        for name in &self.names {
            result = result.or_else(|_| self.by_name.verify_server_cert(leaf, intermediates, name, ocsp, now));
        }
        if result.is_err() && self.has_uri(leaf) {
            let algorithms = tls_provider::ring().signature_verification_algorithms.all;
            let leaf = ParsedCertificate::try_from(leaf)?;
            verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, intermediates, now, algorithms)?;
            return Ok(ServerCertVerified::assertion());
        }
        result
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.by_name.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.by_name.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.by_name.supported_verify_schemes()
    }
}
