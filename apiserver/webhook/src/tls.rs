//! The TLS configuration of a client.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, ClientConfig, OtherError, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use trust::{Rejected, Verifier};

use crate::credentials::read_file;
use crate::{Config, Identity};

/// Offers HTTP/2 and HTTP/1.1.
pub(crate) fn client_config(config: &Config) -> Result<ClientConfig, String> {
    let verifier =
        if config.insecure_skip_verify { Verifier::insecure() } else { Verifier::from_bundle(&config.ca_bundle)? };
    let builder = verifier.client_config().map_err(|error| error.to_string())?;
    let mut tls = match &config.identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(ClientCertificate::new(identity)?)),
        None => builder.with_no_client_auth(),
    };
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would skip verification and keep a client certificate that has been replaced.
    tls.resumption = Resumption::disabled();
    Ok(tls)
}

#[derive(Debug)]
struct ClientCertificate {
    files: Option<(PathBuf, PathBuf)>,
    current: Mutex<Arc<CertifiedKey>>,
}

impl ClientCertificate {
    fn new(identity: &Identity) -> Result<Self, String> {
        let (files, current) = match identity {
            Identity::Pem { certificate, key } => (None, parse_pair(certificate, key)?),
            Identity::Files { certificate, key } => {
                (Some((certificate.clone(), key.clone())), parse_pair(&read_file(certificate)?, &read_file(key)?)?)
            }
        };
        Ok(Self { files, current: Mutex::new(current) })
    }
}

impl ResolvesClientCert for ClientCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        if let Some((certificate, key)) = &self.files {
            match read_file(certificate).and_then(|certificate| parse_pair(&certificate, &read_file(key)?)) {
                Ok(pair) => *self.current.lock() = pair,
                // The two files do not match while they are being replaced.
                Err(error) => tracing::warn!(%error, "using the previous client certificate"),
            }
        }
        Some(Arc::clone(&self.current.lock()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

pub(crate) fn parse_pair(certificate: &[u8], key: &[u8]) -> Result<Arc<CertifiedKey>, String> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(certificate).flatten().collect();
    if chain.is_empty() {
        return Err("tls: failed to find any PEM data in certificate input".to_owned());
    }
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| "tls: failed to find any PEM data in key input")?;
    let key = (tls_provider::ring().key_provider.load_private_key(key))
        .map_err(|_| "tls: the private key must be RSA (2048 to 4096 bits), P-256, P-384 or Ed25519")?;
    let pair = CertifiedKey::new(chain, key);
    // Any other error means that webpki cannot parse the certificate, as with X.509 v1. The server decides on those.
    if matches!(pair.keys_match(), Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch))) {
        return Err("tls: private key does not match public key".to_owned());
    }
    Ok(Arc::new(pair))
}

/// A TLS error in Go's words.
pub(crate) fn describe(error: &rustls::Error) -> String {
    match error {
        rustls::Error::Other(OtherError(cause)) if cause.is::<Rejected>() => cause.to_string(),
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => {
            "http: server gave HTTP response to HTTPS client".to_owned()
        }
        rustls::Error::AlertReceived(alert) => format!("remote error: tls: {}", describe_alert(*alert)),
        other => format!("tls: {other}"),
    }
}

fn describe_alert(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::InternalError => "internal error",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::UnrecognisedName => "unrecognized name",
        other => return format!("alert({})", u8::from(other)),
    };
    text.to_owned()
}
