//! TLS towards servers that nobody vouches for: probed and proxied Pods, as upstream; and a server that is about to be
//! joined, whose chain is looked at afterwards.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

/// Accepts any certificate. The handshake's signature is verified only if the chain is kept for a later check.
/// Otherwise it would prove nothing, and would reject certificates that webpki cannot read, such as X.509 v1.
#[derive(Debug)]
struct Anyone {
    provider: Arc<CryptoProvider>,
    /// Where the last server's chain is kept, when somebody wants it.
    seen: Option<Chain>,
}

/// The chain that a server showed, its own certificate first.
pub type Chain = Arc<Mutex<Vec<CertificateDer<'static>>>>;

impl ServerCertVerifier for Anyone {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(seen) = &self.seen {
            let all = std::iter::once(end_entity).chain(intermediates);
            *seen.lock() = all.map(|certificate| certificate.clone().into_owned()).collect();
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.seen.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.seen.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.provider.signature_verification_algorithms.supported_schemes();
        if self.seen.is_none() {
            schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
        }
        schemes
    }
}

fn config(seen: Option<Chain>) -> Arc<ClientConfig> {
    let provider = Arc::new(tls_provider::ring());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .unwrap_or_else(|_| unreachable!("ring speaks the default versions"));
    let verifier = Arc::new(Anyone { provider, seen });
    Arc::new(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// Lets any server pass, for clients that show a certificate of their own.
pub fn any_server() -> Arc<dyn ServerCertVerifier> {
    Arc::new(Anyone { provider: Arc::new(tls_provider::ring()), seen: None })
}

/// Takes any server.
pub fn to_anyone() -> Arc<ClientConfig> {
    config(None)
}

/// Takes any server, and leaves its chain where it is told to.
pub fn witness(chain: &Chain) -> Arc<ClientConfig> {
    config(Some(Arc::clone(chain)))
}
