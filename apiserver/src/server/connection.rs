//! One connection: TLS handshake, then HTTP/1.1 or HTTP/2 requests into the pipeline.

use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::TryFutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls_pki_types::CertificateDer;
use server::strangers::{DRAIN, Standing};
use tokio::io::AsyncBufReadExt as _;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::Shared;
use super::tls::Acceptor;
use crate::http::body::{Body, ReqBody};
use crate::metrics::Cut;
use crate::pipeline::entry::{self, Peer};

/// HTTP/2 streams a connection (upstream's default).
const MAX_STREAMS: u32 = 250;

/// The largest headers of a request, in bytes: HTTP/1 with its request line, HTTP/2 as its list. Larger ones are
/// answered with 431.
const MAX_HEADERS_1: usize = 64 * 1024;
const MAX_HEADERS_2: u32 = 64 * 1024;

/// Streams that a client opened and reset at once and that wait to be let go; more end the connection (CVE-2023-44487).
const MAX_RESETS: usize = 50;

/// How often a quiet HTTP/2 connection is asked whether it is alive, and how long it may take to answer.
const PING: Duration = Duration::from_secs(45);

/// Serves a connection until it ends or `stop` is cancelled.
pub async fn serve(
    server: Arc<Shared>,
    stream: TcpStream,
    tls: Acceptor,
    standing: Arc<Standing>,
    stop: CancellationToken,
) {
    let limits = &server.settings.limits;
    // This fails only if the client has disconnected already.
    let Ok(address) = stream.peer_addr().map(|address| address.ip().to_canonical()) else { return };
    let handshake = async {
        let mut stream = tokio::select! {
            done = tokio::time::timeout(limits.handshake, tls.accept(stream)) => match done {
                Ok(Ok(stream)) => Box::new(stream),
                Ok(Err(error)) => {
                    server.metrics.handshake_failed();
                    tracing::debug!(%error, "TLS handshake");
                    return Err(None);
                }
                Err(_) => return Err(Some(Cut::Handshake)),
            },
            () = standing.cut.cancelled() => return Err(Some(Cut::Crowded)),
        };
        let is_http2 = tokio::select! {
            biased;
            is_http2 = speaks_http2(&mut stream) => is_http2.map_err(|_| None)?,
            () = stop.cancelled() => return Err(None),
            () = standing.cut.cancelled() => return Err(Some(Cut::Crowded)),
            () = standing.idle(limits.stranger_idle, limits.known_idle) => return Err(Some(Cut::Idle)),
        };
        Ok((stream, is_http2))
    };
    // Boxed, so that an open connection does not keep the handshake's memory.
    let (stream, is_http2) = match Box::pin(handshake).await {
        Ok(accepted) => accepted,
        Err(cut) => return cut.into_iter().for_each(|cut| server.metrics.cut(cut)),
    };
    let certificates: Arc<[CertificateDer<'static>]> =
        stream.get_ref().1.peer_certificates().unwrap_or(&[]).to_vec().into();
    let socket = stream.get_ref().0.as_raw_fd();
    let leaf = certificates.first().and_then(|der| revocation::Certificate::from_der(der));
    let stream = server.access.authenticator.revocations().guard(stream, socket, leaf);
    let peer = Peer::Connection { certificates, standing: standing.clone(), address, credentials: stream.connection() };
    let shared = server.clone();
    let service = service_fn(move |request: http::Request<Incoming>| {
        let (mut parts, body) = request.into_parts();
        crate::proxy::note_client(&mut parts, address);
        // hyper omits the body of a response to HEAD only in HTTP/1. HTTP/2 clients treat one as a protocol error.
        let omits_body = parts.method == http::Method::HEAD && parts.version == http::Version::HTTP_2;
        entry::handle(shared.clone(), parts, ReqBody::new(body), peer.clone())
            .map_ok(move |response| if omits_body { response.map(|_| Body::empty()) } else { response })
    });
    let (stream, service) = server::lenient::wrap(stream, is_http2, service);
    let io = TokioIo::new(stream);
    // Boxed, so that a connection has the state of its own protocol only.
    let mut connection: Pin<Box<dyn Connection>> = if is_http2 {
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.timer(TokioTimer::new())
            .max_concurrent_streams(MAX_STREAMS)
            .keep_alive_interval(PING)
            .keep_alive_timeout(PING)
            .initial_stream_window_size(256 * 1024)
            .initial_connection_window_size(1 << 20)
            .max_send_buf_size(256 * 1024)
            .max_header_list_size(MAX_HEADERS_2)
            .max_pending_accept_reset_streams(MAX_RESETS)
            .max_local_error_reset_streams(MAX_RESETS);
        let connection = http.serve_connection(io, service);
        Box::pin(Graceful { connection: Box::pin(connection), shutdown: http2::Connection::graceful_shutdown })
    } else {
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(limits.known_idle).max_buf_size(MAX_HEADERS_1);
        let connection = Box::pin(http.serve_connection(io, service).with_upgrades());
        Box::pin(Graceful { connection, shutdown: http1::UpgradeableConnection::graceful_shutdown })
    };
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop.cancelled() => {
            connection.as_mut().shut_down();
            connection.await
        }
        () = standing.cut.cancelled() => return server.metrics.cut(Cut::Crowded),
        () = standing.idle(limits.stranger_idle, limits.known_idle) => {
            server.metrics.cut(Cut::Idle);
            connection.as_mut().shut_down();
            match tokio::time::timeout(DRAIN, connection).await {
                Ok(ended) => ended,
                Err(_) => return tracing::debug!("a connection that was to close did not"),
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "connection");
    }
}

/// Whether the client speaks HTTP/2. Without ALPN, its first bytes tell.
///
/// hyper can detect that too, but then doubles the read buffer of every HTTP/1 connection.
async fn speaks_http2(stream: &mut TlsStream<TcpStream>) -> std::io::Result<bool> {
    match stream.get_ref().1.alpn_protocol() {
        Some(protocol) => Ok(protocol == b"h2"),
        None => Ok(stream.fill_buf().await?.starts_with(b"PRI ")),
    }
}

/// A served connection of either protocol, which completes when it ends.
trait Connection: Future<Output = hyper::Result<()>> + Send {
    /// Ends it once the requests in flight have their responses.
    fn shut_down(self: Pin<&mut Self>);
}

struct Graceful<C> {
    connection: Pin<Box<C>>,
    shutdown: fn(Pin<&mut C>),
}

impl<C: Future<Output = hyper::Result<()>>> Future for Graceful<C> {
    type Output = hyper::Result<()>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.connection.as_mut().poll(cx)
    }
}

impl<C: Future<Output = hyper::Result<()>> + Send> Connection for Graceful<C> {
    fn shut_down(mut self: Pin<&mut Self>) {
        (self.shutdown)(self.connection.as_mut());
    }
}
