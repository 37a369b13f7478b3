//! TLS for listeners: PEM files, a certificate that can change while the server runs, and the handshake.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig, SignatureScheme, SupportedCipherSuite, SupportedProtocolVersion};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// A certificate, key or CA cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("read {path}: {source}")]
    Pem { path: PathBuf, source: pem::Error },
    #[error("read {0}: no certificate found")]
    Empty(PathBuf),
    #[error("load the CA from {path}: {source}")]
    Authority { path: PathBuf, source: rustls::Error },
    #[error("set up TLS: {0}")]
    Rustls(#[from] rustls::Error),
}

fn unreadable(path: &Path) -> impl Fn(pem::Error) -> Error {
    move |source| Error::Pem { path: path.to_owned(), source }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    util::text::read_bytes(path).map_err(pem::Error::Io).map_err(unreadable(path))
}

fn parse_chain(path: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let chain = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>().map_err(unreadable(path))?;
    if chain.is_empty() { Err(Error::Empty(path.to_owned())) } else { Ok(chain) }
}

/// The certificates of a PEM file; at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    parse_chain(path, &read(path)?)
}

/// The private key of a PEM file.
pub fn key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_file(path).map_err(unreadable(path))
}

/// The CA certificates of a PEM file.
pub fn authorities(path: &Path) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|source| Error::Authority { path: path.to_owned(), source })?;
    }
    Ok(roots)
}

/// Pairs a certificate chain with its key. Fails if the key is unsupported or belongs to another certificate.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, rustls::Error> {
    CertifiedKey::from_der(chain, key, &tls_provider::ring()).map(Arc::new)
}

/// A certificate that can change while it is in use. A new one applies from the next handshake on.
#[derive(Debug)]
pub struct Certificate {
    current: ArcSwap<CertifiedKey>,
    files: Option<Files>,
}

#[derive(Debug)]
struct Files {
    certificate: PathBuf,
    key: PathBuf,
    /// The contents that were parsed last, whether or not they were valid.
    parsed: Mutex<Option<Contents>>,
}

#[derive(PartialEq)]
struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

/// Leaves out the key.
impl std::fmt::Debug for Contents {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Contents").finish_non_exhaustive()
    }
}

impl Files {
    fn new(certificate: &Path, key: &Path) -> Self {
        Self { certificate: certificate.to_owned(), key: key.to_owned(), parsed: Mutex::default() }
    }

    fn read(&self) -> Result<Contents, Error> {
        Ok(Contents { certificate: read(&self.certificate)?, key: read(&self.key)? })
    }

    fn parse(&self, contents: &Contents) -> Result<Arc<CertifiedKey>, Error> {
        let chain = parse_chain(&self.certificate, &contents.certificate)?;
        let key = PrivateKeyDer::from_pem_slice(&contents.key).map_err(unreadable(&self.key))?;
        Ok(certified_key(chain, key)?)
    }

    /// Stores the files' pair in `current` if they changed since the last call.
    fn reload(&self, current: &ArcSwap<CertifiedKey>) -> Result<(), Error> {
        let mut parsed = self.parsed.lock();
        let contents = self.read()?;
        if parsed.as_ref() != Some(&contents) {
            current.store(self.parse(parsed.insert(contents))?);
        }
        Ok(())
    }
}

impl Certificate {
    /// A certificate that changes only through [`Certificate::replace`].
    pub fn new(initial: Arc<CertifiedKey>) -> Arc<Self> {
        Arc::new(Self { current: ArcSwap::new(initial), files: None })
    }

    /// A certificate whose files are checked at each handshake, and must be valid now. While they are invalid, as when
    /// only one has been renewed yet, the last valid pair stays in use.
    pub fn from_files(certificate: &Path, key: &Path) -> Result<Arc<Self>, Error> {
        let files = Files::new(certificate, key);
        Ok(Self::from_files_or(certificate, key, files.parse(&files.read()?)?))
    }

    /// Like [`Certificate::from_files`], but `fallback` is used until the files hold a valid pair.
    pub fn from_files_or(certificate: &Path, key: &Path, fallback: Arc<CertifiedKey>) -> Arc<Self> {
        Arc::new(Self { current: ArcSwap::new(fallback), files: Some(Files::new(certificate, key)) })
    }

    pub fn replace(&self, new: Arc<CertifiedKey>) {
        self.current.store(new);
    }

    fn current(&self) -> Arc<CertifiedKey> {
        match self.files.as_ref().map(|files| files.reload(&self.current)) {
            None | Some(Ok(())) => {}
            Some(Err(Error::Pem { source: pem::Error::Io(error), .. })) if error.kind() == io::ErrorKind::NotFound => {}
            Some(Err(error)) => tracing::warn!(%error, "failed to reload a certificate; the previous one stays in use"),
        }
        self.current.load_full()
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for Certificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A listener's TLS settings. The default is TLS 1.2 and 1.3, no client certificates, and HTTP/2 beside HTTP/1.1.
pub struct Settings {
    pub versions: Vec<&'static SupportedProtocolVersion>,
    pub suites: Vec<SupportedCipherSuite>,
    pub clients: Arc<dyn ClientCertVerifier>,
    pub http2: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            versions: rustls::ALL_VERSIONS.to_vec(),
            suites: tls_provider::ring().cipher_suites,
            clients: WebPkiClientVerifier::no_client_auth(),
            http2: true,
        }
    }
}

impl Settings {
    /// Fails if no cipher suite fits the versions.
    pub fn server_config(self, certificate: Arc<dyn ResolvesServerCert>) -> Result<ServerConfig, rustls::Error> {
        let provider = CryptoProvider { cipher_suites: self.suites, ..tls_provider::ring() };
        let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&self.versions)?
            .with_client_cert_verifier(self.clients)
            .with_cert_resolver(certificate);
        config.alpn_protocols.extend(self.http2.then(|| b"h2".to_vec()));
        config.alpn_protocols.push(b"http/1.1".to_vec());
        Ok(config)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error(transparent)]
    Failed(io::Error),
    #[error("the TLS handshake timed out")]
    TimedOut,
}

/// Performs the server's side of the handshake.
pub async fn handshake(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    timeout: Duration,
) -> Result<TlsStream<TcpStream>, HandshakeError> {
    let finished = tokio::time::timeout(timeout, acceptor.accept(stream)).await;
    finished.map_err(|_| HandshakeError::TimedOut)?.map_err(HandshakeError::Failed)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_last_valid_pair_stays_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let (chain_file, key_file) = (directory.path().join("tls.crt"), directory.path().join("tls.key"));
        let [fallback, first, second] = [(); 3].map(|()| rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap());
        let key = PrivateKeyDer::try_from(fallback.signing_key.serialize_der()).unwrap();
        let initial = certified_key(vec![fallback.cert.der().clone()], key).unwrap();
        assert!(Certificate::from_files(&chain_file, &key_file).unwrap_err().to_string().contains("tls.crt"));
        let certificate = Certificate::from_files_or(&chain_file, &key_file, initial);
        for (previous, new) in [(&fallback, &first), (&first, &second)] {
            std::fs::write(&key_file, new.signing_key.serialize_pem()).unwrap();
            assert_eq!(&certificate.current().cert[0], previous.cert.der());
            std::fs::write(&chain_file, new.cert.pem()).unwrap();
            assert_eq!(&certificate.current().cert[0], new.cert.der());
        }
    }
}
