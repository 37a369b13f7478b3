//! TLS of the listener: our certificate, which is renewed while the server runs, and a look at the client's.

use std::sync::Arc;

use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use rustls::{CipherSuite, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use server::tls::{Certificate, Settings};
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use apiserver_auth::pki::Pair;

/// A certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("read the certificate: {0}")]
    Pem(#[from] rustls_pki_types::pem::Error),
    #[error("set up TLS: {0}")]
    Rustls(#[from] rustls::Error),
}

/// Certificates and key of PEM texts.
pub fn parse(certificate: &Pair) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    let chain = CertificateDer::pem_slice_iter(certificate.certificate.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(certificate.key.as_bytes())?;
    Ok((chain, key))
}

/// The certificate and key of PEM texts, ready for handshakes.
pub fn certified(pair: &Pair) -> Result<Arc<CertifiedKey>, TlsError> {
    let (chain, key) = parse(pair)?;
    Ok(server::tls::certified_key(chain, key)?)
}

/// The listener's TLS: HTTP/2 and 1.1, client certificates asked for but judged later, by authentication.
#[derive(Clone)]
pub struct Acceptor {
    client_order: Arc<ServerConfig>,
    aes_128_first: Arc<ServerConfig>,
}

impl Acceptor {
    pub fn new(
        serving: Arc<Certificate>,
        clients: Arc<dyn ClientCertVerifier>,
        crate::TlsPolicy { versions, mut suites }: crate::TlsPolicy,
    ) -> Result<Self, TlsError> {
        if let Some(at) = suites.iter().position(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256) {
            suites[..=at].rotate_right(1);
        }
        let client_order = Settings { versions, suites, clients, ..Settings::default() }.server_config(serving)?;
        let mut aes_128_first = client_order.clone();
        aes_128_first.ignore_client_order = true;
        Ok(Self { client_order: client_order.into(), aes_128_first: aes_128_first.into() })
    }

    /// Performs the handshake. As with kube-apiserver, a client that prefers AES-256 gets AES-128 if it offers that:
    /// encryption is most of what a list costs. Other clients, such as those without AES in hardware, get their choice.
    pub async fn accept(&self, stream: TcpStream) -> std::io::Result<TlsStream<TcpStream>> {
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
        let first = start.client_hello().cipher_suites().first().copied();
        let is_aes_256 = first == Some(CipherSuite::TLS13_AES_256_GCM_SHA384);
        start.into_stream(if is_aes_256 { &self.aes_128_first } else { &self.client_order }.clone()).await
    }
}
