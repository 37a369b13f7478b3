//! One client connection, from accept to close: TLS, then HTTP/1.1 or HTTP/2, then perhaps a tunnel.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use server::strangers::Strangers;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::batch::Batched;
use super::client::{Client, ClientIo, Verdict, Watchdog};
use super::socket::Socket;
use super::tunnel::Tunnel;
use super::workers::Workers;
use super::{Scheme, Shared, handshake, request};

/// The request line and headers, in bytes. A larger request gets 431.
const MAX_HEADERS: usize = 64 * 1024;
/// The most that an HTTP/1 connection reads at once, and the response data that it buffers.
const MAX_BUFFER: usize = 128 * 1024;
const MAX_STREAMS: u32 = 128;
/// HTTP/2 streams that a client reset before they were accepted. More close the connection (CVE-2023-44487).
const MAX_RESETS: usize = 50;
/// How long a stopped listener keeps a connection that has no request in progress, because one may be on its way.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// An open listener.
pub(super) struct Port {
    pub shared: Arc<Shared>,
    pub workers: Arc<Workers>,
    pub scheme: Scheme,
    pub number: u16,
    pub new_connections: Strangers,
    /// Connections close once their requests are done.
    pub stop: CancellationToken,
    /// Connections close at once.
    pub abort: CancellationToken,
}

impl Port {
    /// Hands a connection to a worker. The returned future waits for it to end and passes on the signals to close, so
    /// that the worker polls no shared token for each request.
    pub fn start(&self, stream: TcpStream) -> BoxFuture<'static, ()> {
        let (Ok(peer), Ok(stream)) = (stream.peer_addr(), stream.into_std()) else {
            return Box::pin(std::future::ready(()));
        };
        let (standing, _) = self.new_connections.enter(self.shared.limits.new_connections);
        let client = Client::new(self.shared.clone(), peer.ip(), self.scheme, self.number, standing.clone());
        let (close, closing) = oneshot::channel::<()>();
        let mut task = AbortOnDropHandle::new(self.workers.spawn(Box::pin(async move {
            if let Err(error) = serve(client, stream, closing).await {
                tracing::debug!(%error, %peer, "an Ingress connection failed");
            }
        })));
        let (stop, abort) = (self.stop.clone(), self.abort.clone());
        Box::pin(async move {
            let stopped = async {
                stop.cancelled().await;
                drop(close);
                std::future::pending().await
            };
            tokio::select! {
                _ = &mut task => {}
                () = standing.cut.cancelled() => {}
                () = abort.cancelled() => {}
                () = stopped => {}
            }
        })
    }
}

async fn serve(mut client: Client, stream: std::net::TcpStream, mut closing: oneshot::Receiver<()>) -> io::Result<()> {
    let (socket, timeout) = (Socket::new(TcpStream::from_std(stream)?), client.shared.limits.header);
    let stream = tokio::select! {
        biased;
        opened = Box::pin(tokio::time::timeout(timeout, handshake::open(&mut client, socket))) => opened??,
        () = grace_ended(&mut closing) => return Ok(()),
    };
    *client.is_draining.get_mut() = closing.is_terminated();
    if let Some(backend) = &client.relay {
        return Box::pin(super::backend::relay(&client, stream, backend)).await;
    }
    let (client, tunnel) = (Arc::new(client), Arc::new(Tunnel::default()));
    let service = service_fn(|request| request::handle(&client, &tunnel, request).map(Ok::<_, Infallible>));
    if client.is_http2 {
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.max_concurrent_streams(MAX_STREAMS)
            .max_header_list_size(MAX_HEADERS as u32)
            .initial_stream_window_size(256 * 1024)
            .initial_connection_window_size(1 << 20)
            .max_send_buf_size(64 * 1024)
            .max_pending_accept_reset_streams(MAX_RESETS);
        let io = TokioIo::new(ClientIo::new(Box::new(Batched::new(stream)), client.clone()));
        let mut connection = Box::pin(http.serve_connection(io, service));
        return supervise(&client, connection.as_mut(), |it| it.graceful_shutdown(), &mut closing).await;
    }
    let mut http = http1::Builder::new();
    http.max_header_size(MAX_HEADERS).max_buf_size(MAX_BUFFER).title_case_headers(true);
    let io = TokioIo::new(ClientIo::new(stream, client.clone()));
    let connection = pin!(http.serve_connection(io, service).with_upgrades());
    supervise(&client, connection, |connection| connection.graceful_shutdown(), &mut closing).await?;
    // A tunnel has no end to wait for, and new clients wait as long as a restart does.
    tokio::select! {
        biased;
        () = tunnel.run() => {}
        () = grace_ended(&mut closing) => {}
    }
    Ok(())
}

/// Returns when the listener has stopped, also if it has returned before.
async fn stopped(closing: &mut oneshot::Receiver<()>) {
    if !closing.is_terminated() {
        let _ = closing.await;
    }
}

async fn grace_ended(closing: &mut oneshot::Receiver<()>) {
    stopped(closing).await;
    Box::pin(tokio::time::sleep(CLOSE_GRACE)).await;
}

/// Returns when the listener has stopped, and shutting the connection down is unlikely to lose a request.
///
/// HTTP/2 has GOAWAY for that. An HTTP/1 client can only be told in a response, so it gets time for one more request.
async fn drained(client: &Client, closing: &mut oneshot::Receiver<()>) {
    stopped(closing).await;
    client.is_draining.store(true, Relaxed);
    let mut is_done = client.is_http2;
    while !is_done {
        is_done = client.is_idle();
        Box::pin(tokio::time::sleep(CLOSE_GRACE)).await;
    }
}

/// Runs a connection to its end. Calls `shut_down` once it is idle or [`drained`], and fails if it is too slow.
async fn supervise<C: Future<Output = hyper::Result<()>>>(
    client: &Client,
    mut connection: Pin<&mut C>,
    shut_down: fn(Pin<&mut C>),
    closing: &mut oneshot::Receiver<()>,
) -> io::Result<()> {
    let shared = &client.shared;
    let mut watchdog = Watchdog::new(&shared.limits);
    let mut is_closing = false;
    let mut drained = pin!(drained(client, closing));
    loop {
        let verdict = tokio::select! {
            biased;
            ended = connection.as_mut() => return ended.map_err(io::Error::other),
            () = &mut drained, if !is_closing => Verdict::Idle,
            () = watchdog.tick() => {
                let is_crowded = shared.open_connections.load(Relaxed) > shared.limits.connections / 10 * 9;
                watchdog.check(client, is_crowded)
            }
        };
        match verdict {
            Verdict::Idle if !is_closing => {
                is_closing = true;
                shut_down(connection.as_mut());
            }
            Verdict::Idle | Verdict::Healthy => {}
            Verdict::TimedOut => return Err(io::ErrorKind::TimedOut.into()),
        }
    }
}
