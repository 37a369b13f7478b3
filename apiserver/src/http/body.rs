//! Request and response bodies.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use api::{Reason, Status};

/// Any error of a transport.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The largest request body that is read, in bytes (upstream's `MaxRequestBodyBytes`).
pub const MAX_REQUEST_BODY: usize = 3 * 1024 * 1024;

/// A request's body, whichever transport it came over.
pub enum ReqBody {
    Empty,
    Stream(UnsyncBoxBody<Bytes, BoxError>),
}

impl ReqBody {
    pub fn new<B>(body: B) -> Self
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        if body.is_end_stream() { Self::Empty } else { Self::Stream(body.map_err(Into::into).boxed_unsync()) }
    }

    /// The whole body, refused with 413 when it is larger than [`MAX_REQUEST_BODY`]. How long it may take is the
    /// request's affair. One that comes in pieces gets its room, in KiB, from `share`; 429 when there is none for
    /// `patience`.
    pub async fn collect(
        self,
        share: impl FnOnce() -> Arc<Semaphore>,
        patience: Duration,
    ) -> Result<Collected, Status> {
        let Self::Stream(mut body) = self else { return Ok(Collected::default()) };
        let collected = Self::read(&mut body, share, patience).await;
        if collected.as_ref().is_err_and(|status| status.reason == Some(Reason::RequestEntityTooLarge)) {
            super::discard::in_background(body);
        }
        collected
    }

    async fn read(
        body: &mut UnsyncBoxBody<Bytes, BoxError>,
        share: impl FnOnce() -> Arc<Semaphore>,
        patience: Duration,
    ) -> Result<Collected, Status> {
        if body.size_hint().lower() > MAX_REQUEST_BODY as u64 {
            return Err(too_large());
        }
        let Some(first) = next(body, MAX_REQUEST_BODY).await? else { return Ok(Collected::default()) };
        if body.is_end_stream() {
            return Ok(Collected { bytes: first, _room: None });
        }
        let left = body.size_hint().upper().and_then(|left| usize::try_from(left).ok()).unwrap_or(usize::MAX);
        let most = first.len().saturating_add(left).min(MAX_REQUEST_BODY);
        let room = share().acquire_many_owned(u32::try_from(most >> 10).unwrap_or(u32::MAX) + 1);
        let Ok(Ok(room)) = tokio::time::timeout(patience, room).await else {
            return Err(Status::too_many_requests("Too many requests, please try again later.", 1));
        };
        let mut all = BytesMut::from(&*first);
        drop(first);
        while let Some(data) = next(body, MAX_REQUEST_BODY - all.len()).await? {
            all.extend_from_slice(&data);
        }
        Ok(Collected { bytes: all.freeze(), _room: Some(room) })
    }
}

/// A body that was read, and the room that it takes.
#[derive(Default)]
pub struct Collected {
    pub bytes: Bytes,
    _room: Option<OwnedSemaphorePermit>,
}

/// The next data of a body, which may be so long.
async fn next(body: &mut UnsyncBoxBody<Bytes, BoxError>, most: usize) -> Result<Option<Bytes>, Status> {
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|e| Status::bad_request(format!("error reading the request body: {e}")))?;
        match frame.into_data() {
            Ok(data) if data.len() > most => return Err(too_large()),
            Ok(data) => return Ok(Some(data)),
            Err(_) => {}
        }
    }
    Ok(None)
}

impl http_body::Body for ReqBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            Self::Empty => Poll::Ready(None),
            Self::Stream(body) => Pin::new(body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Stream(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Stream(body) => body.size_hint(),
        }
    }
}

fn too_large() -> Status {
    let message = format!("Request entity too large: limit is {MAX_REQUEST_BODY}");
    Status::failure(Reason::RequestEntityTooLarge, message)
}

/// A response's body.
pub enum Body {
    /// One piece, or nothing when it was taken.
    Full(Bytes),
    /// Anything that is made while it is sent.
    Stream(Pin<Box<dyn http_body::Body<Data = Bytes, Error = BoxError> + Send>>),
}

impl Body {
    pub fn empty() -> Self {
        Self::Full(Bytes::new())
    }

    pub fn stream<B>(body: B) -> Self
    where
        B: http_body::Body<Data = Bytes, Error = BoxError> + Send + 'static,
    {
        Self::Stream(Box::pin(body))
    }
}

/// Bodies larger than this are not written at once, in bytes.
const AT_ONCE: usize = 64 * 1024;

impl Body {
    /// The body, which keeps `guard` until it was written, or for small ones at least until it is taken.
    pub fn with<G: Send + Unpin + 'static>(self, guard: G) -> Self {
        match self {
            Self::Full(bytes) if bytes.len() <= AT_ONCE => Self::Full(bytes),
            body => Self::stream(Guarded { body, _guard: guard }),
        }
    }
}

/// A body that keeps something as long as it lives.
struct Guarded<G> {
    body: Body,
    _guard: G,
}

impl<G: Unpin> http_body::Body for Guarded<G> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut self.get_mut().body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            Self::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Stream(body) => body.as_mut().poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Full(bytes) => bytes.is_empty(),
            Self::Stream(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Stream(body) => body.size_hint(),
        }
    }
}
