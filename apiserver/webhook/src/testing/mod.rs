//! An HTTPS server on loopback, for tests of code that calls webhooks. Setup failures panic.
#![allow(clippy::unwrap_used)]

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response, header};
use http_body::Body;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsAcceptor;

use crate::BoxError;

const LOOPBACK: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

type Responding = Pin<Box<dyn Future<Output = Response<UnsyncBoxBody<Bytes, BoxError>>> + Send>>;
type Handler = Arc<dyn Fn(Request<Incoming>) -> Responding + Send + Sync>;

/// A response with a JSON body.
pub fn json(status: u16, body: impl Into<Bytes>) -> Response<Bytes> {
    Response::builder().status(status).header(header::CONTENT_TYPE, "application/json").body(body.into()).unwrap()
}

/// A generated certificate authority.
#[derive(Clone)]
pub struct Authority {
    issuer: Arc<Issuer<'static, KeyPair>>,
    pem: String,
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

impl Authority {
    pub fn new() -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "test webhook CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Self { issuer: Arc::new(Issuer::new(params, key)), pem }
    }

    pub fn pem(&self) -> String {
        self.pem.clone()
    }

    /// A certificate and its key in PEM, for a server or a client. The first name is also the common name.
    pub fn issue(&self, names: &[&str]) -> (String, String) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
        params.distinguished_name.push(DnType::CommonName, names[0]);
        (params.signed_by(&key, &*self.issuer).unwrap().pem(), key.serialize_pem())
    }
}

/// A request extension that describes the client.
#[derive(Clone)]
pub struct Peer {
    /// The client's certificate in DER, if the server has a client CA.
    pub certificate: Option<Vec<u8>>,
}

/// The options of a [`Server`].
#[derive(Default)]
pub struct Builder {
    names: Vec<String>,
    http1_only: bool,
    client_ca: Option<String>,
    authority: Option<Authority>,
    address: Option<SocketAddr>,
    listener: Option<std::net::TcpListener>,
}

impl Builder {
    /// Adds a DNS name or an address to the certificate, which always has `localhost` and `127.0.0.1`.
    pub fn name(mut self, name: &str) -> Self {
        self.names.push(name.to_owned());
        self
    }

    pub fn http1_only(self) -> Self {
        Self { http1_only: true, ..self }
    }

    /// Requires a client certificate from this CA.
    pub fn client_ca(self, pem: impl Into<String>) -> Self {
        Self { client_ca: Some(pem.into()), ..self }
    }

    /// Issues the server's certificate from this CA instead of a new one.
    pub fn authority(self, authority: &Authority) -> Self {
        Self { authority: Some(authority.clone()), ..self }
    }

    pub fn bind(self, address: SocketAddr) -> Self {
        Self { address: Some(address), ..self }
    }

    /// Uses an existing listener, such as one in another network namespace.
    pub fn listener(self, listener: std::net::TcpListener) -> Self {
        Self { listener: Some(listener), ..self }
    }

    /// Starts a server whose handler gets and returns whole bodies.
    pub async fn start<H, F>(self, handler: H) -> Server
    where
        H: Fn(Request<Bytes>) -> F + Send + Sync + 'static,
        F: Future<Output = Response<Bytes>> + Send + 'static,
    {
        let handler = Arc::new(handler);
        self.start_streaming(move |request: Request<Incoming>| {
            let handler = Arc::clone(&handler);
            async move {
                let (head, body) = request.into_parts();
                match body.collect().await {
                    Ok(body) => handler(Request::from_parts(head, body.to_bytes())).await.map(Full::new),
                    Err(error) => json(400, error.to_string()).map(Full::new),
                }
            }
        })
        .await
    }

    /// Starts a server whose handler streams bodies or upgrades connections.
    pub async fn start_streaming<H, F, B>(self, handler: H) -> Server
    where
        H: Fn(Request<Incoming>) -> F + Send + Sync + 'static,
        F: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        self.listen(Arc::new(move |request| {
            let response = handler(request);
            Box::pin(async move { response.await.map(|body| body.map_err(Into::into).boxed_unsync()) })
        }))
    }

    fn listen(self, handler: Handler) -> Server {
        let authority = self.authority.clone().unwrap_or_default();
        let acceptor = TlsAcceptor::from(Arc::new(self.tls(&authority)));
        let bind = || std::net::TcpListener::bind(self.address.unwrap_or(LOOPBACK)).unwrap();
        let listener = self.listener.unwrap_or_else(bind);
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let counts = Arc::new(Counts::default());
        let listener = TcpListener::from_std(listener).unwrap();
        let task = tokio::spawn(accept(listener, acceptor, handler, Arc::clone(&counts)));
        Server { address, ca_pem: authority.pem, counts, task }
    }

    fn tls(&self, authority: &Authority) -> ServerConfig {
        let provider = Arc::new(tls_provider::ring());
        let builder =
            ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions().unwrap();
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(pem) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                builder.with_client_cert_verifier(verifier.build().unwrap())
            }
        };
        let names: Vec<&str> = self.names.iter().map(String::as_str).chain(["localhost", "127.0.0.1"]).collect();
        let (certificate, key) = authority.issue(&names);
        let pair = crate::tls::parse_pair(certificate.as_bytes(), key.as_bytes()).unwrap();
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        if !self.http1_only {
            config.alpn_protocols.insert(0, b"h2".to_vec());
        }
        config
    }
}

#[derive(Default)]
struct Counts {
    connections: AtomicUsize,
    requests: AtomicUsize,
}

async fn accept(listener: TcpListener, acceptor: TlsAcceptor, handler: Handler, counts: Arc<Counts>) {
    // Dropping the set closes every connection.
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        counts.connections.fetch_add(1, Ordering::SeqCst);
        connections.spawn(serve(stream, acceptor.clone(), Arc::clone(&handler), Arc::clone(&counts)));
        while connections.try_join_next().is_some() {}
    }
}

async fn serve(stream: TcpStream, acceptor: TlsAcceptor, handler: Handler, counts: Arc<Counts>) {
    drop(stream.set_nodelay(true));
    let Ok(stream) = acceptor.accept(stream).await else { return };
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).map(|der| der.to_vec());
    let service = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        counts.requests.fetch_add(1, Ordering::SeqCst);
        request.extensions_mut().insert(Peer { certificate: certificate.clone() });
        let response = handler(request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
    drop(builder.serve_connection_with_upgrades(TokioIo::new(stream), service).await);
}

/// A running server for HTTP/2 and HTTP/1.1. Dropping it closes its port and its connections.
pub struct Server {
    address: SocketAddr,
    ca_pem: String,
    counts: Arc<Counts>,
    task: JoinHandle<()>,
}

impl Server {
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts a server on a free port of 127.0.0.1, with a new CA.
    pub async fn start<H, F>(handler: H) -> Self
    where
        H: Fn(Request<Bytes>) -> F + Send + Sync + 'static,
        F: Future<Output = Response<Bytes>> + Send + 'static,
    {
        Self::builder().start(handler).await
    }

    /// Returns when the port is closed.
    pub async fn stop(mut self) {
        self.task.abort();
        drop((&mut self.task).await);
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    pub fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.address)
    }

    pub fn ca_pem(&self) -> String {
        self.ca_pem.clone()
    }

    /// The CA in base64, for a `caBundle` field.
    pub fn ca_bundle(&self) -> String {
        STANDARD.encode(&self.ca_pem)
    }

    /// A webhook's `clientConfig`, as JSON.
    pub fn client_config(&self, path: &str) -> String {
        format!(r#"{{"url":"{}","caBundle":"{}"}}"#, self.url(path), self.ca_bundle())
    }

    /// A webhook kubeconfig without credentials.
    pub fn kubeconfig(&self, path: &str) -> String {
        format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: webhook\n\
             clusters:\n- name: webhook\n  cluster:\n    server: {}\n    certificate-authority-data: {}\n\
             contexts:\n- name: webhook\n  context: {{cluster: webhook, user: apiserver}}\n\
             users:\n- name: apiserver\n  user: {{}}\n",
            self.url(path),
            self.ca_bundle()
        )
    }

    /// How many requests have arrived.
    pub fn requests(&self) -> usize {
        self.counts.requests.load(Ordering::SeqCst)
    }

    /// How many TCP connections have been accepted.
    pub fn connections(&self) -> usize {
        self.counts.connections.load(Ordering::SeqCst)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A loopback port that refuses connections. It stays bound, so no other test can take it.
pub struct Refusing(TcpSocket);

pub fn refusing() -> Refusing {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(LOOPBACK).unwrap();
    Refusing(socket)
}

impl Refusing {
    pub fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    pub fn port(&self) -> u16 {
        self.address().port()
    }

    pub fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.address())
    }

    /// Turns the port into a listener, for [`Builder::listener`]: a webhook that comes up late.
    pub fn into_listener(self) -> std::net::TcpListener {
        self.0.listen(128).unwrap().into_std().unwrap()
    }
}
