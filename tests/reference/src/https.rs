//! An HTTPS server on loopback for an API server to call, as a webhook or an aggregated API.

use std::sync::Arc;

use anyhow::{Context, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;
use rustls_pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

/// Serves HTTP/2 and HTTP/1.1. Dropping it closes its port.
pub struct Server {
    pub port: u16,
    /// The CA's certificate in PEM and then base64, as a `caBundle` holds it.
    ca_bundle: String,
    listener: JoinHandle<()>,
}

impl Server {
    /// `respond` gets each request's URI and body. It returns JSON, or `None` for status 404.
    pub async fn start<F, R>(respond: F) -> Result<Self>
    where
        F: Fn(Uri, Bytes) -> R + Clone + Send + Sync + 'static,
        R: Future<Output = Option<String>> + Send + 'static,
    {
        let (acceptor, ca) = tls().context("create the server's certificate")?;
        let listener = TcpListener::bind("127.0.0.1:0").await.context("listen on loopback")?;
        let port = listener.local_addr()?.port();
        let listener = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, respond) = (acceptor.clone(), respond.clone());
                let service = hyper::service::service_fn(move |request| handle(request, respond.clone()));
                // A failure here fails the API request, which the caller of that reports.
                tokio::spawn(async move {
                    stream.set_nodelay(true)?;
                    let stream = TokioIo::new(acceptor.accept(stream).await?);
                    auto::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
                });
            }
        });
        Ok(Self { port, ca_bundle: STANDARD.encode(ca), listener })
    }

    /// The `clientConfig` of a webhook at `path`.
    pub fn client_config(&self, path: &str) -> Value {
        json!({"url": format!("https://127.0.0.1:{}{path}", self.port), "caBundle": self.ca_bundle})
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

async fn handle<R: Future<Output = Option<String>>>(
    request: Request<Incoming>,
    respond: impl Fn(Uri, Bytes) -> R,
) -> Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let body = respond(head.uri, body).await;
    let status = if body.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
    let response = Response::builder().status(status).header("content-type", "application/json");
    Ok(response.body(Full::from(body.unwrap_or_default()))?)
}

/// The acceptor, and its CA in PEM.
fn tls() -> Result<(TlsAcceptor, String)> {
    let (ca_key, key, mut ca) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        CertificateParams::default(),
    );
    ca.distinguished_name.push(DnType::CommonName, "test server CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let pem = ca.self_signed(&ca_key)?.pem();
    let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &Issuer::new(ca, ca_key))?;
    let mut config = ServerConfig::builder_with_provider(Arc::new(tls_provider::ring()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok((TlsAcceptor::from(Arc::new(config)), pem))
}
