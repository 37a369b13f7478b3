//! The behaviour that the Ingress API requires of every controller, tested through the plan and the real proxy on
//! loopback. It covers the subjects of kubernetes-sigs/ingress-controller-conformance: path rules, host rules, the
//! default backend and load balancing. Classes and status addresses are in `plan::tests` and `tests/ingress.rs`.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use bytes::Bytes;
use http::{Response, Version};
use http_body_util::{BodyExt as _, Empty};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::controller::fallback_certificate;
use crate::plan::BackendKind;
use crate::plan::secrets::Usage;
use crate::plan::testing::{Cluster, With as _, certificate, ingress};
use crate::proxy::{Config, Limits, Proxy, Scheme};

/// Starts a backend that describes each request as JSON. It listens on a port of 127.0.0.1.
async fn echo(name: String) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = Router::new().fallback(move |request: Request| {
        let header = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap());
        let seen = json!({
            "backend": name, "method": request.method().as_str(), "target": request.uri().to_string(),
            "host": header("host"), "agent": header("user-agent"), "http11": request.version() == Version::HTTP_11,
        });
        std::future::ready(seen.to_string())
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = TowerToHyperService::new(router.clone());
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    address
}

struct Site {
    cluster: Cluster,
    http: SocketAddr,
    https: SocketAddr,
    _serving: DropGuard,
}

impl Site {
    /// Serves an Ingress, with an [`echo`] behind each Service that it names.
    async fn serve(ingress: Value) -> Self {
        let mut cluster = Cluster::with([ingress]);
        cluster.allow(&[BackendKind::Loopback]);
        for name in cluster.planner.services().map(|service| service.name.clone()).collect::<Vec<_>>() {
            cluster.endpoints(&name, &[echo(name.clone()).await]);
        }
        let proxy = Proxy::new(Config {
            table: Arc::clone(&cluster.table),
            fallback_certificate: fallback_certificate().unwrap(),
            access_log: None,
            source: None,
            limits: Limits::default(),
        });
        let (proxy, stop) = (proxy.unwrap(), CancellationToken::new());
        let [http, https] = [Scheme::Http, Scheme::Https].map(|scheme| {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let (address, proxy, stop) = (listener.local_addr().unwrap(), proxy.clone(), stop.clone());
            tokio::spawn(async move { proxy.serve(listener, scheme, stop).await.unwrap() });
            address
        });
        Self { cluster, http, https, _serving: stop.drop_guard() }
    }

    async fn send(&self, method: &str, url: &str) -> Response<Value> {
        send(TcpStream::connect(self.http).await.unwrap(), method, url).await
    }

    /// Checks which backend gets each `HOST/PATH`, unchanged. `None` means 404.
    async fn expect(&self, cases: &[(&str, Option<&str>)]) {
        for (url, backend) in cases {
            let response = self.send("GET", url).await;
            let seen = response.body();
            assert_eq!(response.status(), if backend.is_some() { 200 } else { 404 }, "{url}");
            assert_eq!(seen["backend"].as_str(), *backend, "{url}");
            let received = seen["host"].as_str().zip(seen["target"].as_str()).map(|(host, path)| [host, path].concat());
            assert_eq!(received.as_deref(), backend.map(|_| *url));
        }
    }
}

/// Requests `HOST/PATH`. The body is null unless it comes from an [`echo`].
async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    method: &str,
    url: &str,
) -> Response<Value> {
    let (host, path) = url.split_at(url.find('/').unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::builder().method(method).uri(path).header("host", host).header("user-agent", "test");
    let (head, body) = sender.send_request(request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap().into_parts();
    Response::from_parts(head, serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap_or_default())
}

#[tokio::test]
async fn paths_match_exactly_or_by_whole_segments() {
    let rules = [
        "exact.test Exact /cart exact",
        "prefix.test Prefix /cart cart",
        "prefix.test Prefix /shop/books books",
        "prefix.test Prefix /shop shop",
        "both.test Prefix /cart cart",
        "both.test Exact /cart exact",
        "slash.test Prefix /shop/books/ books",
        "slash.test Exact /cart/ exact",
    ];
    let cases = [
        ("exact.test/cart", Some("exact")),
        ("exact.test/cart?page=2", Some("exact")),
        ("exact.test/cart/", None),
        ("exact.test/CART", None),
        ("exact.test/shop", None),
        ("prefix.test/cart", Some("cart")),
        ("prefix.test/cart/", Some("cart")),
        ("prefix.test/CART", None),
        ("prefix.test/shop/books", Some("books")),
        ("prefix.test/shop/books/new", Some("books")),
        ("prefix.test/shop/games", Some("shop")),
        ("prefix.test/shopping", None),
        ("both.test/cart", Some("exact")),
        ("both.test/cart/1", Some("cart")),
        ("slash.test/shop/books", Some("books")),
        ("slash.test/shop/books/", Some("books")),
        ("slash.test/cart/", Some("exact")),
        ("slash.test/cart", None),
    ];
    Site::serve(ingress("paths", &rules)).await.expect(&cases).await;
}

#[tokio::test]
async fn hosts_match_exactly_or_by_one_wildcard_label_and_tls_has_their_certificate() {
    let rules = ["*.blog.test Prefix / blogs", "www.shop.test Prefix / shop:http"];
    let mut site = Site::serve(ingress("hosts", &rules).tls(&["www.shop.test"], "tls")).await;
    let secret = certificate("www.shop.test");
    site.cluster.secret("tls", Usage::Tls, &secret);
    let cases = [
        ("ann.blog.test/", Some("blogs")),
        ("www.ann.blog.test/", None),
        ("blog.test/", None),
        ("api.shop.test/", None),
    ];
    site.expect(&cases).await;
    let plain = site.send("GET", "www.shop.test/a?b").await;
    assert!(plain.status() == 308 && plain.headers()["location"] == "https://www.shop.test/a?b");

    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&secret["tls.crt"]).unwrap()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(tls_provider::ring().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config.with_no_client_auth()));
    let connect = async |name: &'static str| {
        connector.connect(name.try_into().unwrap(), TcpStream::connect(site.https).await.unwrap()).await
    };
    let secure = send(connect("www.shop.test").await.unwrap(), "GET", "www.shop.test/").await;
    assert!(secure.body()["backend"] == "shop" && secure.body()["host"] == "www.shop.test");
    let fallback = connect("ann.blog.test").await.unwrap_err().to_string();
    assert!(fallback.contains("UnknownIssuer"), "{fallback}");
}

#[tokio::test]
async fn a_default_backend_gets_every_request_as_it_was_sent() {
    let site = Site::serve(ingress("default", &[]).default_backend("all")).await;
    for (method, host, path) in [
        ("GET", "one.test", "/"),
        ("GET", "one.test", "/a/b"),
        ("POST", "two.test", "/"),
        ("PUT", "127.0.0.1", "/item"),
        ("DELETE", "two.test", "/item"),
        ("PATCH", "one.test", "/item"),
    ] {
        let response = site.send(method, &format!("{host}{path}")).await;
        let sent =
            json!({"backend": "all", "method": method, "target": path, "host": host, "agent": "test", "http11": true});
        assert_eq!((response.status().as_u16(), response.version(), response.body()), (200, Version::HTTP_11, &sent));
        for header in ["content-length", "content-type", "date", "server"] {
            assert!(response.headers().contains_key(header), "{header}");
        }
    }
}

#[tokio::test]
async fn requests_reach_every_endpoint() {
    const REPLICAS: usize = 10;
    let site = Site::serve(ingress("default", &[]).default_backend("all")).await;
    let mut addresses = Vec::new();
    for replica in 0..REPLICAS {
        addresses.push(echo(replica.to_string()).await);
    }
    site.cluster.route("any/").unwrap().backend.set_endpoints(addresses);
    let mut reached = BTreeSet::new();
    for _ in 0..REPLICAS * 3 {
        reached.insert(site.send("GET", "any/").await.body()["backend"].as_str().unwrap().to_owned());
    }
    assert_eq!(reached.len(), REPLICAS);
}
