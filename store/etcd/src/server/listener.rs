//! Accepting connections: a bounded number, each served by a task of its own.

use std::convert::Infallible;
use std::future::poll_fn;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use revocation::{Certificate, Gate};
use server::listener::Connections;
use server::tls::{HandshakeError, handshake};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use super::socket::Gathered;
use super::streams::{Arrivals, Streams};
use super::tls;
use crate::peer::Revoked;

/// Connections at a time.
const CONNECTIONS: usize = 10_000;
/// Requests and streams of one connection at a time. Clients of etcd put all they do on one connection.
const STREAMS: u32 = 20_000;
/// A client must have finished the TLS handshake, and then sent a request's headers, by then.
const HANDSHAKE: Duration = Duration::from_secs(10);
const HEADERS: Duration = Duration::from_secs(60);
/// How often a quiet connection is asked whether it is alive, and how long it may take to answer. etcd asks every two
/// hours; half-open connections hold watches, so we ask sooner.
const PING: Duration = Duration::from_secs(600);
const PONG: Duration = Duration::from_secs(20);
/// How long requests may finish when the server stops.
const DRAIN: Duration = Duration::from_secs(5);

/// An answer on its way.
pub type Answered = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// Who answers the requests of a port.
pub trait Serve: Send + Sync + Sized + 'static {
    /// `common_name` is the user that the client's certificate names.
    fn answer(self: Arc<Self>, request: Request<Incoming>, common_name: Option<Arc<str>>) -> Answered;

    /// Whether the method of this path may take long, or much of a processor: then it does not keep the other requests
    /// of its connection waiting.
    fn is_long(&self, path: &str) -> bool;

    /// No more connections are taken: streams must end.
    fn end_streams(&self);

    /// The revocations that apply to client certificates.
    fn revocations(&self) -> Option<&Arc<Gate>> {
        None
    }

    /// Serves connections until `shutdown` is cancelled: streams then end, requests finish. Boxed, as every crate that
    /// awaits a future compiles it anew.
    fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        tls: Option<TlsAcceptor>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(Port(self).accepting(listener, tls, shutdown))
    }
}

struct Port<S>(Arc<S>);

impl<S> Clone for Port<S> {
    fn clone(&self) -> Self {
        Port(self.0.clone())
    }
}

impl<S: Serve> Port<S> {
    async fn accepting(self, listener: TcpListener, tls: Option<TlsAcceptor>, shutdown: CancellationToken) {
        let mut connections = Connections::new(CONNECTIONS);
        let accepting = connections
            .accept(&listener, |stream| Box::pin(self.clone().connection(stream, tls.clone(), shutdown.child_token())));
        shutdown.run_until_cancelled(accepting).await;
        drop(listener);
        self.0.end_streams();
        let open = connections.drain(tokio::time::sleep(DRAIN)).await;
        if open > 0 {
            tracing::info!(open, "connections were still open when the store's server stopped");
        }
    }

    async fn connection(self, stream: TcpStream, tls: Option<TlsAcceptor>, stop: CancellationToken) {
        let Some(tls) = tls else { return self.http_connection(stream, None, stop).await };
        match handshake(&tls, stream, HANDSHAKE).await {
            Ok(stream) => {
                let shown = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
                let common_name = shown.and_then(tls::common_name);
                let Some(gate) = self.0.revocations() else {
                    return self.http_connection(stream, common_name, stop).await;
                };
                // The common name is a machine's, so a revoked user of the same name must not match.
                let leaf = shown.and_then(|der| Certificate::from_der(der));
                let leaf = leaf.map(|leaf| Certificate { user: String::new(), ..leaf });
                let socket = stream.get_ref().0.as_raw_fd();
                let stream = gate.guard(stream, socket, leaf);
                if stream.connection().is_revoked() {
                    Port(Arc::new(Revoked)).http_connection(stream, None, stop).await;
                } else {
                    self.http_connection(stream, common_name, stop).await;
                }
            }
            // As etcd: an operator finds a client's wrong certificate here.
            Err(HandshakeError::Failed(error)) => tracing::warn!(%error, "rejected connection"),
            Err(HandshakeError::TimedOut) => tracing::debug!("TLS handshake timed out"),
        }
    }

    /// `common_name` is the user that the client's certificate names.
    async fn http_connection<C>(self, stream: C, common_name: Option<Arc<str>>, stop: CancellationToken)
    where
        C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (socket, arrivals) = (Gathered::new(stream), Arrivals::default());
        let mut streams = Streams::new(arrivals.clone(), socket.clone());
        let mut http = auto::Builder::new(arrivals.clone());
        let service = service_fn(move |request: Request<Incoming>| {
            arrivals.announce(self.0.is_long(request.uri().path()));
            self.0.clone().answer(request, common_name.clone())
        });
        http.http1().timer(TokioTimer::new()).header_read_timeout(HEADERS).max_buf_size(64 * 1024);
        http.http2()
            .timer(TokioTimer::new())
            .auto_date_header(false)
            .max_concurrent_streams(STREAMS)
            .keep_alive_interval(PING)
            .keep_alive_timeout(PONG)
            .initial_stream_window_size(256 * 1024)
            .initial_connection_window_size(1 << 20)
            .max_send_buf_size(256 * 1024);
        let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(socket), service));
        let ended = tokio::select! {
            ended = poll_fn(|context| streams.poll(connection.as_mut(), context)) => ended,
            () = stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                poll_fn(|context| streams.poll(connection.as_mut(), context)).await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(error, "connection");
        }
    }
}
