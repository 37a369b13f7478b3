//! The proxy on loopback, between real clients and backends. This file has what the tests share.

#![allow(clippy::unwrap_used, clippy::panic)]

mod activity;
mod annotations;
mod forwarding;
mod gateway;
mod limits;
mod options;
mod retries;
mod rollout;
mod sites;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::sign::CertifiedKey;
use server::proxy::Io;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

use super::{Config, Limits, Proxy, RouteActivity, Scheme};
use crate::table::{Backend, Host, Options, PathMatch, Route, SharedTable, Source, Table};

const HOST: &str = "app.test";

type Body = BoxBody<Bytes, Infallible>;

fn full(data: impl Into<Bytes>) -> Body {
    Full::new(data.into()).boxed()
}

/// A body of unknown length, which ends when the sender is dropped.
fn streamed() -> (mpsc::UnboundedSender<Frame<Bytes>>, Body) {
    let (sender, mut frames) = mpsc::unbounded_channel();
    let frames = futures::stream::poll_fn(move |cx| frames.poll_recv(cx).map(|frame| frame.map(Ok)));
    (sender, StreamBody::new(frames).boxed())
}

fn certificate() -> Arc<CertifiedKey> {
    let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    server::tls::certified_key(vec![made.cert.der().clone()], key).unwrap()
}

async fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(120), "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn endpoints(addresses: &[SocketAddr]) -> Arc<Backend> {
    let backend = Backend::new("default/app:80".to_owned());
    backend.set_endpoints(addresses.to_vec());
    Arc::new(backend)
}

/// A prefix route of an Ingress of its own, which is named like the prefix.
fn route(name: &str, addresses: &[SocketAddr], mut options: Options) -> Route {
    options.timeouts.connect = Duration::from_secs(120);
    Route {
        source: Arc::new(Source { namespace: "default".into(), name: name.into(), ..Source::default() }),
        path: format!("/{name}").into(),
        matcher: PathMatch::Prefix,
        backend: endpoints(addresses),
        options: Arc::new(options),
        auth: None,
        canary: None,
        rank: 0,
        shared_with: Arc::from([]),
        activity: Arc::new(RouteActivity::new(HOST)),
    }
}

/// A running proxy with one host.
struct Fixture {
    proxy: Proxy,
    table: SharedTable,
    http: SocketAddr,
    https: SocketAddr,
    stop: CancellationToken,
    serving: Vec<JoinHandle<std::io::Result<()>>>,
}

impl Fixture {
    fn start(routes: Vec<Route>) -> Self {
        Self::with(routes, |_| {})
    }

    fn with(routes: Vec<Route>, adjust: impl FnOnce(&mut Config)) -> Self {
        let (table, stop) = (SharedTable::default(), CancellationToken::new());
        let long = Duration::from_secs(600);
        let mut config = Config {
            table: table.clone(),
            fallback_certificate: certificate(),
            access_log: None,
            source: None,
            limits: Limits { header: long, idle: long, stall: long, drain: long, ..Limits::default() },
        };
        adjust(&mut config);
        let proxy = Proxy::new(config).unwrap();
        let mut serving = Vec::new();
        let [http, https] = [Scheme::Http, Scheme::Https].map(|scheme| {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let (address, proxy, stop) = (listener.local_addr().unwrap(), proxy.clone(), stop.clone());
            serving.push(client::spawn(async move { proxy.serve(listener, scheme, stop).await }));
            address
        });
        let fixture = Self { proxy, table, http, https, stop, serving };
        fixture.publish(routes, None);
        fixture
    }

    fn publish(&self, routes: Vec<Route>, certificate: Option<Arc<CertifiedKey>>) {
        let mut host = Host { has_tls: certificate.is_some(), certificate, ..Host::default() };
        routes.into_iter().for_each(|route| host.paths.insert(Arc::new(route)));
        let mut table = Table::default();
        table.set_host(HOST, Some(host));
        self.table.store(Arc::new(table));
    }

    /// Writes text on a new connection. `|` stands for a line break.
    async fn write(&self, text: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.http).await.unwrap();
        stream.write_all(text.replace('|', "\r\n").as_bytes()).await.unwrap();
        stream
    }

    /// Sends a request as text, and returns all that arrives until the connection closes.
    async fn raw(&self, text: &str) -> String {
        read_to_end(&mut self.write(text).await).await
    }

    async fn http1(&self) -> Client {
        Client::http1(Box::new(TcpStream::connect(self.http).await.unwrap())).await
    }

    async fn http2(&self) -> Client {
        let stream = self.tls(HOST, b"h2").await;
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(b"h2".as_slice()));
        let io = TokioIo::new(Box::new(stream) as Box<dyn Io>);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
        client::spawn(connection);
        Client::Http2(sender)
    }

    async fn tls(&self, name: &'static str, protocol: &[u8]) -> TlsStream<TcpStream> {
        let mut config = rustls::ClientConfig::clone(&client::tls::to_anyone());
        config.alpn_protocols = vec![protocol.to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        let stream = TcpStream::connect(self.https).await.unwrap();
        TlsConnector::from(Arc::new(config)).connect(ServerName::try_from(name).unwrap(), stream).await.unwrap()
    }

    async fn wait_for_metric(&self, line: &str) {
        wait_for(line, || self.proxy.metrics().lines().any(|found| found == line)).await;
    }
}

async fn read_to_end(stream: &mut TcpStream) -> String {
    let mut received = String::new();
    stream.read_to_string(&mut received).await.unwrap();
    received
}

/// Reads a request's or response's head and nothing more. Empty if the connection closes first.
async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else { return String::new() };
        head.push(char::from(byte));
    }
    head
}

enum Client {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

/// A complete response.
struct Reply {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Reply {
    fn header(&self, name: &str) -> String {
        self.headers.get_all(name).iter().map(|value| value.to_str().unwrap()).collect::<Vec<_>>().join(" + ")
    }
}

impl Client {
    async fn http1(stream: Box<dyn Io>) -> Self {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        client::spawn(connection);
        Self::Http1(sender)
    }

    async fn open(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: Body) -> Response<Incoming> {
        let request = Request::builder().method(method);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
        match self {
            Self::Http1(sender) => {
                sender.ready().await.unwrap();
                sender.send_request(request.uri(path).header("host", HOST).body(body).unwrap()).await.unwrap()
            }
            Self::Http2(sender) => {
                sender.send_request(request.uri(format!("https://{HOST}{path}")).body(body).unwrap()).await.unwrap()
            }
        }
    }

    async fn send(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: Body) -> Reply {
        let (head, body) = self.open(method, path, headers, body).await.into_parts();
        Reply { status: head.status, headers: head.headers, body: body.collect().await.unwrap().to_bytes() }
    }

    async fn get(&mut self, path: &str, headers: &[(&str, &str)]) -> Reply {
        self.send("GET", path, headers, full("")).await
    }
}

/// Listens on a new port, and runs `serve` for each connection.
async fn listen<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    client::spawn(async move {
        loop {
            let stream = server::listener::next(&listener).await;
            client::spawn(serve(stream));
        }
    });
    address
}

/// A backend for HTTP/1.1 and HTTP/2. It streams the request body back, followed by a trailer, and describes the
/// request in headers that start with `got-`.
async fn echo_backend(scheme: Scheme) -> SocketAddr {
    echo_backend_with(scheme, certificate()).await
}

async fn echo_backend_with(scheme: Scheme, certificate: Arc<CertifiedKey>) -> SocketAddr {
    let tls = server::tls::Settings::default().server_config(server::tls::Certificate::new(certificate)).unwrap();
    let tls = TlsAcceptor::from(Arc::new(tls));
    listen(move |stream| {
        let tls = tls.clone();
        async move {
            let (local, peer) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
            let stream: Box<dyn Io> = match scheme {
                Scheme::Http => Box::new(stream),
                Scheme::Https => match tls.accept(stream).await {
                    Ok(stream) => Box::new(stream),
                    Err(_) => return,
                },
            };
            let service = service_fn(move |request| async move { Ok::<_, Infallible>(echo(request, local, peer)) });
            let _ = auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
        }
    })
    .await
}

fn echo(request: Request<Incoming>, local: SocketAddr, peer: SocketAddr) -> Response<Body> {
    let mut response = Response::builder()
        .header("got-target", request.uri().to_string())
        .header("got-version", format!("{:?}", request.version()))
        .header("got-endpoint", local.to_string())
        .header("got-peer", peer.to_string())
        .header("trailer", "grpc-status");
    for (name, value) in request.headers() {
        response = response.header(format!("got-{name}"), value);
    }
    let (sender, body) = streamed();
    client::spawn(async move {
        let mut incoming = request.into_body();
        while let Some(Ok(frame)) = incoming.frame().await {
            let _ = sender.send(frame);
        }
        let trailer = ("grpc-status".parse().unwrap(), "0".parse().unwrap());
        let _ = sender.send(Frame::trailers(HeaderMap::from_iter([trailer])));
    });
    response.body(body).unwrap()
}

/// A backend that reads and never responds.
async fn silent_backend() -> SocketAddr {
    listen(|mut stream| async move { drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await) }).await
}

/// A backend whose connections the test handles itself.
async fn manual_backend() -> (SocketAddr, mpsc::UnboundedReceiver<TcpStream>) {
    let (sender, connections) = mpsc::unbounded_channel();
    let accept = move |stream| {
        drop(sender.send(stream));
        std::future::ready(())
    };
    (listen(accept).await, connections)
}

const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
