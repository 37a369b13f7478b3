//! What a client connection is doing, and the watchdog that closes it when it is too slow.
//!
//! Requests and the socket only set flags. One periodic timer per connection reads them, so no request sets a timer.

use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use server::lenient::{Filter, HashInPath, Input};
use server::proxy::Io;
use server::strangers::Standing;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::proxy_protocol::Proxied;
use super::{Limits, Scheme, Shared};
use crate::table::Backend;
use crate::table::gateway::Listener;

/// One client connection. Only one thread uses it; the fields are atomic because hyper requires `Send`.
pub(super) struct Client {
    pub shared: Arc<Shared>,
    /// The peer, or the client that its PROXY protocol header names. A request's `Origin` may be another.
    pub address: IpAddr,
    pub address_text: String,
    /// The listener's scheme and port.
    pub scheme: Scheme,
    pub port: u16,
    /// The scheme and port that `address` connected to. They differ by the PROXY protocol, or a Gateway's own address.
    pub public_scheme: Scheme,
    pub public_port: u16,
    pub is_http2: bool,
    /// The Gateway's listener that answered the TLS handshake.
    pub listener: Option<Arc<Listener>>,
    /// Set if the connection is relayed whole, and carries no requests for this proxy.
    pub relay: Option<Arc<Backend>>,
    /// The TLSRoute that a relayed connection counts for.
    pub relay_route: Option<Arc<crate::table::Route>>,
    /// Set if the TLS handshake asked for a certificate.
    pub certificate: Option<Box<super::client_certificate::Presented>>,
    standing: Arc<Standing>,
    /// Requests that have begun.
    requests: AtomicUsize,
    /// Requests whose response is not complete.
    active: AtomicUsize,
    /// Part of an HTTP/1 request head has arrived.
    in_head: AtomicBool,
    /// The HTTP/1 requests that are known not to have both `Content-Length` and `Transfer-Encoding`.
    checked_heads: AtomicUsize,
    /// The latest HTTP/1 request has a body that was not read to its end.
    pub has_unread_body: AtomicBool,
    /// An HTTP/2 request with a body got a redirect or an error, so the client may stop sending it.
    pub has_refused_upload: AtomicBool,
    /// Responses that wait for the client to take their latest data.
    pub waiting_responses: AtomicUsize,
    is_write_blocked: AtomicBool,
    /// The client took response data since the last check.
    pub made_progress: AtomicBool,
    /// The listener has stopped, so the next HTTP/1 response is the last.
    pub is_draining: AtomicBool,
}

impl Client {
    pub fn new(shared: Arc<Shared>, address: IpAddr, scheme: Scheme, port: u16, standing: Arc<Standing>) -> Self {
        shared.open_connections.fetch_add(1, Relaxed);
        let address = address.to_canonical();
        let public_port = shared.table.load().frontend(port).map_or(port, |frontend| frontend.public_port);
        Self {
            shared,
            address,
            address_text: address.to_string(),
            scheme,
            port,
            public_scheme: scheme,
            public_port,
            is_http2: false,
            listener: None,
            relay: None,
            relay_route: None,
            certificate: None,
            standing,
            requests: AtomicUsize::new(0),
            active: AtomicUsize::new(0),
            in_head: AtomicBool::new(false),
            checked_heads: AtomicUsize::new(0),
            has_unread_body: AtomicBool::new(false),
            has_refused_upload: AtomicBool::new(false),
            waiting_responses: AtomicUsize::new(0),
            is_write_blocked: AtomicBool::new(false),
            made_progress: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
        }
    }

    /// Takes the client from a trusted load balancer's header. As in ingress-nginx, port 443 means HTTPS.
    pub fn set_proxied(&mut self, proxied: &Proxied) {
        self.address = proxied.client.to_canonical();
        self.address_text = self.address.to_string();
        self.public_port = proxied.port;
        if proxied.has_tls || proxied.port == 443 {
            self.public_scheme = Scheme::Https;
        }
    }

    pub fn begin_request(&self) {
        self.standing.vouch();
        self.in_head.store(false, Relaxed);
        self.requests.fetch_add(1, Relaxed);
        self.active.fetch_add(1, Relaxed);
    }

    /// Whether no response is in progress.
    pub fn is_idle(&self) -> bool {
        self.active.load(Relaxed) == 0
    }

    pub fn end_request(&self) {
        self.active.fetch_sub(1, Relaxed);
    }

    /// Whether the current HTTP/1 request had a `Content-Length` beside its `Transfer-Encoding`, which hyper removes.
    /// Also true if the filter could not check the request.
    pub fn may_have_sent_content_length(&self) -> bool {
        self.checked_heads.load(Relaxed) < self.requests.load(Relaxed)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.shared.open_connections.fetch_sub(1, Relaxed);
    }
}

#[derive(Debug, Eq, PartialEq)]
pub(super) enum Verdict {
    Healthy,
    /// Close after sending what is buffered.
    Idle,
    /// Close at once.
    TimedOut,
}

pub(super) struct Watchdog {
    timer: Pin<Box<Sleep>>,
    period: Duration,
    requests: usize,
    idle: Duration,
    in_head: Duration,
    stalled: Duration,
}

impl Watchdog {
    pub fn new(limits: &Limits) -> Self {
        let (period, zero) = (limits.header / 4, Duration::ZERO);
        let timer = Box::pin(tokio::time::sleep(period));
        Self { timer, period, requests: 0, idle: zero, in_head: zero, stalled: zero }
    }

    pub async fn tick(&mut self) {
        self.timer.as_mut().await;
        self.timer.as_mut().reset(Instant::now() + self.period);
    }

    /// Call after each tick. While the proxy `is_crowded`, idle connections close early to make room.
    pub fn check(&mut self, client: &Client, is_crowded: bool) -> Verdict {
        let (limits, period) = (&client.shared.limits, self.period);
        let count =
            |elapsed: &mut Duration, holds: bool| *elapsed = if holds { *elapsed + period } else { Duration::ZERO };
        let requests = client.requests.load(Relaxed);
        let is_idle = std::mem::replace(&mut self.requests, requests) == requests && client.active.load(Relaxed) == 0;
        let is_blocked = client.is_write_blocked.load(Relaxed) || client.waiting_responses.load(Relaxed) > 0;
        count(&mut self.idle, is_idle);
        count(&mut self.in_head, is_idle && (requests == 0 || client.in_head.load(Relaxed)));
        count(&mut self.stalled, !client.made_progress.swap(false, Relaxed) && is_blocked);
        if self.in_head > limits.header || self.stalled > limits.stall || self.idle > limits.idle + limits.stall {
            Verdict::TimedOut
        } else if self.idle > limits.idle || (is_crowded && self.idle > period) {
            Verdict::Idle
        } else {
            Verdict::Healthy
        }
    }
}

/// A client's socket, which reports to its [`Client`].
pub(super) struct ClientIo {
    stream: Box<dyn Io>,
    client: Arc<Client>,
    input: Input,
    is_shut_down: bool,
}

impl ClientIo {
    pub fn new(stream: Box<dyn Io>, client: Arc<Client>) -> Self {
        let input = Input::new(Filter::new(client.is_http2, HashInPath::EndsTarget));
        Self { stream, client, input, is_shut_down: false }
    }

    fn note_write<T>(&self, poll: Poll<T>) -> Poll<T> {
        let client = &self.client;
        if poll.is_ready() && client.is_write_blocked.load(Relaxed) {
            client.made_progress.store(true, Relaxed);
        }
        client.is_write_blocked.store(poll.is_pending(), Relaxed);
        poll
    }
}

/// Reads what has arrived. Returns whether that is anything.
fn poll_receive(stream: &mut Box<dyn Io>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<bool>> {
    let start = buffer.filled().len();
    ready!(Pin::new(&mut *stream).poll_read(cx, buffer))?;
    let mut count = buffer.filled().len() - start;
    // TLS returns one record at a time. After an error, the next read reports it or the end of the stream.
    while count >= 4096 && buffer.remaining() > 0 {
        let before = buffer.remaining();
        let is_ready = matches!(Pin::new(&mut *stream).poll_read(cx, buffer), Poll::Ready(Ok(())));
        count = if is_ready { before - buffer.remaining() } else { 0 };
    }
    Poll::Ready(Ok(buffer.filled().len() > start))
}

impl AsyncRead for ClientIo {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, client, input, .. } = self.get_mut();
        let poll = input.poll_read(buffer, |filter, buffer| {
            let has_data = ready!(poll_receive(stream, cx, buffer))?;
            match filter {
                Filter::Http1(filter) if has_data && client.active.load(Relaxed) == 0 => {
                    client.in_head.store(true, Relaxed);
                    filter.set_idle(client.requests.load(Relaxed));
                }
                Filter::Http1(_) => {}
                Filter::Http2(filter) => filter.allows_short_uploads = client.has_refused_upload.load(Relaxed),
            }
            Poll::Ready(Ok(()))
        });
        if let Filter::Http1(filter) = &input.filter {
            client.checked_heads.store(filter.checked_heads(), Relaxed);
        }
        poll
    }
}

impl AsyncWrite for ClientIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(cx, data);
        self.note_write(poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write_vectored(cx, data);
        self.note_write(poll)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_flush(cx);
        self.note_write(poll)
    }

    /// Closing a socket with unread data resets the connection, and the client may lose the response that says why its
    /// request was refused. So the rest of such a request is read and discarded, until the header timeout.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, client, is_shut_down, .. } = self.get_mut();
        if !*is_shut_down {
            ready!(Pin::new(&mut *stream).poll_shutdown(cx))?;
            *is_shut_down = true;
        }
        if client.is_http2 || !(client.has_unread_body.load(Relaxed) || client.in_head.load(Relaxed)) {
            return Poll::Ready(Ok(()));
        }
        client.in_head.store(true, Relaxed);
        let mut discarded = [0; 8192];
        loop {
            let mut buffer = ReadBuf::new(&mut discarded);
            if ready!(Pin::new(&mut *stream).poll_read(cx, &mut buffer)).is_err() || buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}
