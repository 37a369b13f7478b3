//! Request and response bodies. Both are streamed, unless a route asks to buffer requests.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use task::shares::{Permit, Pool};

use super::backend::{self, Failure};
use super::client::Client;
use super::compression::Gzip;
use super::inbound::Inbound;
use super::mirror::Tap;
use super::record::Record;

/// A request can be retried until this much of its body was sent.
const MAX_REPLAY_BYTES: u64 = 64 * 1024;
/// What is buffered of one request body. The rest is streamed.
const MAX_BUFFERED_BYTES: u64 = 8 << 20;
const BLOCK_BYTES: usize = 4096;
/// One permit for each block that this node may hold in buffered request bodies.
static BUFFER_SPACE: LazyLock<Pool> = LazyLock::new(|| super::shared_by_namespaces((64 << 20) / BLOCK_BYTES));

/// A client's request body, limited in size, whose start can be sent again. Its trailers are dropped, because they
/// would bypass the filter for headers.
pub(super) struct RequestBody {
    incoming: Inbound,
    client: Arc<Client>,
    /// The declared length.
    pub length: Option<u64>,
    limit: Option<u64>,
    received: u64,
    is_complete: bool,
    /// All data so far, or `None` once that is too much.
    replay: Option<Vec<Bytes>>,
    /// The number of pieces that the current attempt has taken.
    position: usize,
    /// Set if the request is mirrored.
    pub tap: Option<Box<Tap>>,
    /// For the data that [`Self::buffer`] has read.
    space: Vec<Permit>,
}

impl RequestBody {
    /// `None` if the request has no body.
    pub fn new(incoming: Inbound, client: &Arc<Client>, limit: Option<u64>) -> Option<Box<Self>> {
        (!incoming.is_end_stream()).then(|| Self::unread(incoming, client, limit))
    }

    fn unread(incoming: Inbound, client: &Arc<Client>, limit: Option<u64>) -> Box<Self> {
        let (length, client, replay) = (incoming.size_hint().exact(), client.clone(), Some(Vec::new()));
        let (received, is_complete, position, tap, space) = (0, false, 0, None, Vec::new());
        Box::new(Self { incoming, client, length, limit, received, is_complete, replay, position, tap, space })
    }

    /// A body that has been received already. `None` if it is empty.
    pub fn buffered(data: Bytes, client: &Arc<Client>) -> Option<Box<Self>> {
        (!data.is_empty()).then(|| {
            let (mut body, length) = (Self::unread(Inbound::default(), client, None), data.len() as u64);
            (body.length, body.received, body.replay) = (Some(length), length, Some(vec![data]));
            body
        })
    }

    /// Receives an unread body, or as much as the limits allow. If that is all, it has a length. `None` if it is empty.
    pub async fn buffer(mut self: Box<Self>, namespace: &str) -> Result<Option<Box<Self>>, Failure> {
        let (mut buffered, stall) = (Vec::new(), self.client.shared.limits.stall);
        self.replay = None;
        while !self.is_complete && self.received <= MAX_BUFFERED_BYTES {
            let next = tokio::time::timeout(stall, poll_fn(|cx| self.poll_data(cx))).await;
            let Some(data) = next.map_err(|_| Failure::RequestTimedOut)?? else { break };
            let held = buffered.len().div_ceil(BLOCK_BYTES);
            buffered.extend_from_slice(&data);
            let needed = u32::try_from(buffered.len().div_ceil(BLOCK_BYTES) - held).unwrap_or(u32::MAX);
            if needed > 0 {
                let Ok(more) = BUFFER_SPACE.try_acquire_many(namespace, needed) else { break };
                self.space.push(more);
            }
        }
        if buffered.is_empty() {
            return Ok(None);
        }
        if self.is_complete {
            self.length = Some(self.received);
        }
        self.replay = Some(vec![buffered.into()]);
        self.rewind();
        Ok(Some(self))
    }

    /// Whether [`Self::rewind`] would succeed.
    pub fn can_rewind(&self) -> bool {
        self.replay.is_some()
    }

    /// Starts over for another attempt. Returns false if that is no longer possible.
    pub fn rewind(&mut self) -> bool {
        (self.position, self.is_complete) = (0, false);
        self.can_rewind()
    }

    /// The next piece of data, which is never empty, or `None` at the end.
    pub fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        if let Some(data) = self.replay.as_ref().and_then(|replay| replay.get(self.position)) {
            self.position += 1;
            let is_last = self.replay.as_ref().is_some_and(|replay| self.position == replay.len());
            self.is_complete = is_last && self.length == Some(self.received);
            return Poll::Ready(Ok(Some(data.clone())));
        }
        let data = loop {
            let Some(frame) = ready!(Pin::new(&mut self.incoming).poll_frame(cx)) else {
                // hyper ends the body without an error if the client resets its stream with NO_ERROR.
                if self.client.is_http2 && !self.incoming.is_end_stream() {
                    return Poll::Ready(Err(Failure::BadRequestBody));
                }
                self.end();
                return Poll::Ready(Ok(None));
            };
            match frame.map_err(|_| Failure::BadRequestBody)?.into_data() {
                Ok(data) if !data.is_empty() => break data,
                _ => {}
            }
        };
        self.received += data.len() as u64;
        if self.limit.is_some_and(|limit| self.received > limit) {
            return Poll::Ready(Err(Failure::RequestTooLarge));
        }
        self.tap = self.tap.take().and_then(|tap| tap.push(&data));
        if self.length == Some(self.received) {
            self.end();
        }
        match &mut self.replay {
            // Many tiny pieces could each keep a whole read buffer alive.
            Some(replay) if self.received <= MAX_REPLAY_BYTES && replay.len() < 16 => replay.push(data.clone()),
            _ => self.replay = None,
        }
        self.position += 1;
        Poll::Ready(Ok(Some(data)))
    }

    fn end(&mut self) {
        if let Some(tap) = self.tap.take() {
            tap.finish();
        }
        self.is_complete = true;
        self.client.has_unread_body.store(false, Relaxed);
    }

    /// Whether the current attempt has taken all data and, if no length was declared, the end.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }
}

/// Where a response body comes from.
pub(super) enum Content {
    /// Empty once it is sent.
    Fixed(Bytes),
    Http1(backend::http1::Exchange),
    Http2(Box<backend::http2::Exchange>),
    Compressed(Box<Gzip>),
}

impl Content {
    /// The next frame, or `None` at the end.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Failure>> {
        match self {
            Self::Fixed(data) => Poll::Ready(Ok((!data.is_empty()).then(|| Frame::data(std::mem::take(data))))),
            Self::Http1(exchange) => exchange.poll_frame(cx),
            Self::Http2(exchange) => exchange.poll_frame(cx),
            Self::Compressed(gzip) => gzip.poll_frame(cx),
        }
    }

    pub fn is_end_stream(&self) -> bool {
        match self {
            Self::Fixed(data) => data.is_empty(),
            Self::Http1(exchange) => exchange.remaining() == Some(0),
            Self::Http2(exchange) => exchange.is_end_stream(),
            Self::Compressed(gzip) => gzip.is_end_stream(),
        }
    }
}

/// The body that the client gets. Dropping it ends the request.
pub(super) struct ResponseBody {
    content: Content,
    /// `None` if the request continues as a tunnel.
    record: Option<Record>,
    /// Data was returned, and the client has not asked for more yet.
    is_waiting: bool,
}

impl ResponseBody {
    pub fn new(content: Content, record: Option<Record>) -> Self {
        Self { content, record, is_waiting: false }
    }

    fn set_waiting(&mut self, is_waiting: bool) {
        let Some(record) = self.record.as_ref().filter(|_| self.is_waiting != is_waiting) else { return };
        self.is_waiting = is_waiting;
        if is_waiting {
            record.client.waiting_responses.fetch_add(1, Relaxed);
        } else {
            record.client.waiting_responses.fetch_sub(1, Relaxed);
            record.client.made_progress.store(true, Relaxed);
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.set_waiting(false);
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Failure>>> {
        self.set_waiting(false);
        if let Some(record) = &mut self.record {
            record.deadline.check(cx)?;
        }
        let frame = ready!(self.content.poll_frame(cx))?;
        if let (Some(record), Some(data)) = (&mut self.record, frame.as_ref().and_then(Frame::data_ref)) {
            record.response_bytes += data.len() as u64;
            self.set_waiting(true);
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Fixed(data) => SizeHint::with_exact(data.len() as u64),
            Content::Http1(exchange) => exchange.remaining().map(SizeHint::with_exact).unwrap_or_default(),
            Content::Http2(_) | Content::Compressed(_) => SizeHint::default(),
        }
    }
}
