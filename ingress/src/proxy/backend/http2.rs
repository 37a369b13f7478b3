//! HTTP/2 towards a backend, for gRPC. Requests share a connection, which hyper's client runs in a task of its own.

use std::error::Error as _;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderName, HeaderValue, Request, Response, Uri, Version, header};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep};

use super::connect::{Connected, connect};
use super::pool::{self, Key};
use super::{Attempt, Failure, Payload};
use crate::proxy::body::{Content, RequestBody};
use crate::proxy::headers::{Outgoing, is_hop_by_hop};
use crate::table::Protocol;

/// Streams per connection: the least that RFC 9113 recommends that a server allow.
const MAX_STREAMS: usize = 100;
const STREAM_WINDOW: u32 = 256 * 1024;

/// The pool holds one clone, and each request in progress another.
#[derive(Clone)]
pub(super) struct Connection {
    sender: SendRequest<Upload>,
    clones: Arc<()>,
}

impl Connection {
    pub fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    pub fn streams(&self) -> usize {
        Arc::strong_count(&self.clones) - 1
    }

    pub fn has_room(&self) -> bool {
        self.is_open() && self.streams() < MAX_STREAMS
    }

    async fn open(attempt: &Attempt<'_>, key: Key) -> Result<Self, Failure> {
        let Connected { stream, slot, .. } = connect(attempt).await?;
        let mut builder = Builder::new(TokioExecutor::new());
        // Clients that stop reading must not use up the window that other clients' streams need.
        builder.initial_stream_window_size(STREAM_WINDOW);
        builder.initial_connection_window_size(STREAM_WINDOW * MAX_STREAMS as u32).max_send_buf_size(64 * 1024);
        let failed = |_| Failure::ConnectFailed(std::io::ErrorKind::Other);
        let (sender, task) = builder.handshake(TokioIo::new(stream)).await.map_err(failed)?;
        client::spawn(async {
            if let Err(error) = task.await {
                tracing::debug!(%error, "an HTTP/2 connection to a backend failed");
            }
            drop(slot);
        });
        let connection = Self { sender, clones: Arc::new(()) };
        pool::add_http2(key, attempt.endpoint, connection.clone());
        Ok(connection)
    }
}

/// The request body, shared with hyper's task so that a failed attempt can take it back.
#[derive(Clone)]
struct Upload(Arc<Mutex<UploadState>>);

struct UploadState {
    body: Option<Box<RequestBody>>,
    is_empty: bool,
    last_data: Instant,
    failure: Option<Failure>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Failure>>> {
        let mut state = self.0.lock();
        let data = match &mut state.body {
            Some(body) => ready!(body.poll_data(cx)),
            None => Err(Failure::Closed),
        };
        (state.last_data, state.failure) = (Instant::now(), data.as_ref().err().copied());
        Poll::Ready(data.map(|data| data.map(Frame::data)).transpose())
    }

    fn is_end_stream(&self) -> bool {
        let state = self.0.lock();
        state.is_empty || state.body.as_ref().is_some_and(|body| body.is_complete())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().body.as_ref().and_then(|body| body.length).map(SizeHint::with_exact).unwrap_or_default()
    }
}

/// Expires when no data has passed in either direction for the read timeout.
struct Deadline {
    timer: Pin<Box<Sleep>>,
    timeout: Duration,
    upload: Upload,
    has_received: bool,
}

impl Deadline {
    fn poll<T>(&mut self, cx: &mut Context<'_>) -> Poll<Result<T, Failure>> {
        if std::mem::take(&mut self.has_received) {
            self.timer.as_mut().reset(Instant::now() + self.timeout);
        }
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let extended = self.upload.0.lock().last_data + self.timeout;
            if extended <= Instant::now() {
                return Poll::Ready(Err(Failure::TimedOut));
            }
            self.timer.as_mut().reset(extended);
        }
    }
}

fn request(outgoing: &Outgoing<'_>, body: Upload) -> Option<Request<Upload>> {
    let uri = Uri::builder()
        .scheme(if outgoing.route.options.protocol == Protocol::Grpcs { Scheme::HTTPS } else { Scheme::HTTP })
        .authority(Authority::try_from(outgoing.host()).ok()?)
        .path_and_query(PathAndQuery::try_from(outgoing.target).ok()?);
    let builder = Request::builder().version(Version::HTTP_2).method(outgoing.request.method.clone());
    let mut request = builder.uri(uri.build().ok()?).body(body).ok()?;
    let headers = request.headers_mut();
    outgoing.headers(|name, value| {
        if let (Ok(name), Ok(value)) = (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_bytes(value)) {
            headers.append(name, value);
        }
    });
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    Some(request)
}

/// A stream that was refused, or that lies beyond a GOAWAY's last one, was not processed (RFC 9113 section 8.7).
fn classify(error: &mut hyper::client::conn::TrySendError<Request<Upload>>) -> Failure {
    let cause = error.error().source().and_then(|cause| cause.downcast_ref::<h2::Error>());
    let is_refused = cause.is_some_and(|cause| {
        cause.is_remote() && (cause.is_go_away() || cause.reason() == Some(h2::Reason::REFUSED_STREAM))
    });
    if is_refused || error.take_message().is_some() { Failure::NotProcessed } else { Failure::Closed }
}

pub(super) async fn send(attempt: Attempt<'_>) -> Result<Response<Payload>, Failure> {
    let options = &attempt.outgoing.route.options;
    let key = Key::new(attempt.endpoint, options);
    let mut connection = match attempt.may_reuse.then(|| pool::share_http2(key)).flatten() {
        Some(connection) => connection,
        None => Connection::open(&attempt, key).await?,
    };
    let body = attempt.body.take();
    let state = UploadState { is_empty: body.is_none(), body, last_data: Instant::now(), failure: None };
    let upload = Upload(Arc::new(Mutex::new(state)));
    let request = request(attempt.outgoing, upload.clone()).ok_or(Failure::BadRequestBody)?;
    let timeout = options.timeouts.read;
    let mut deadline = Deadline { timer: Box::pin(tokio::time::sleep(timeout)), timeout, upload, has_received: false };
    let result = {
        let mut sending = pin!(connection.sender.try_send_request(request));
        poll_fn(|cx| match sending.as_mut().poll(cx) {
            Poll::Ready(result) => Poll::Ready(result.map_err(|mut error| classify(&mut error))),
            Poll::Pending => deadline.poll(cx),
        })
        .await
    };
    let mut response = result.map_err(|failure| {
        let mut state = deadline.upload.0.lock();
        *attempt.body = state.body.take();
        state.failure.unwrap_or(failure)
    })?;
    if attempt.repeats(response.status()) {
        *attempt.body = deadline.upload.0.lock().body.take_if(|body| body.can_rewind());
    }
    let hop_by_hop: Vec<_> = response.headers().keys().filter(|name| is_hop_by_hop(name)).cloned().collect();
    for name in hop_by_hop {
        response.headers_mut().remove(name);
    }
    *response.version_mut() = Version::default();
    deadline.has_received = true;
    Ok(response
        .map(|body| Payload::Body(Content::Http2(Box::new(Exchange { body, deadline, _connection: connection })))))
}

/// A response body in progress. Dropping it early resets the stream.
pub(in crate::proxy) struct Exchange {
    body: Incoming,
    deadline: Deadline,
    _connection: Connection,
}

impl Exchange {
    pub fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Failure>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else { return self.deadline.poll(cx) };
        self.deadline.has_received = true;
        Poll::Ready(frame.transpose().map_err(|_| Failure::BadResponse))
    }
}
