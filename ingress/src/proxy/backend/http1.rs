//! HTTP/1.1 towards a backend.
//!
//! The request's own task reads and writes the connection. hyper's client would add a task, three channels and a copy
//! of the headers to each request.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::IoSlice;
use std::os::fd::RawFd;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body::Frame;
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};
use server::proxy::Io;
use task::shares::Permit;
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::connect::{Connected, connect};
use super::decode::{self, Decoder, Head};
use super::pool::{self, Key};
use super::{Attempt, Failure, Payload};
use crate::proxy::body::{Content, RequestBody};
use crate::proxy::headers::Outgoing;
use crate::proxy::target;
use crate::proxy::tunnel::Upgraded;
use crate::table::{Endpoint, Options};

/// The bounds of one read. It grows while reads fill it.
const MIN_READ: usize = 4096;
const MAX_READ: usize = 128 * 1024;
/// More of the request body is taken while fewer bytes and pieces than these wait to be written.
const WRITE_BATCH: usize = 112 * 1024;
const MAX_PIECES: usize = 24;

pub(super) struct Connection {
    pub key: Key,
    pub endpoint: Weak<Endpoint>,
    stream: Box<dyn Io>,
    socket: RawFd,
    slot: Permit,
    input: BytesMut,
    read_size: usize,
    /// The head of the request.
    output: Vec<u8>,
    /// The part of `output` that is written.
    written: usize,
    /// What follows `output`: body data in the buffers that it was received in, and the framing of chunks.
    pieces: VecDeque<Bytes>,
    /// Shared by the connection's requests: postponing a timer is much cheaper than registering one.
    timer: Pin<Box<Sleep>>,
    // The rest describes the current request.
    upload: Upload,
    body: Option<Box<RequestBody>>,
    has_written: bool,
    made_progress: bool,
    read_timeout: Duration,
    send_timeout: Duration,
    client_timeout: Duration,
}

/// How far the request has been sent.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Upload {
    WaitingForClient,
    WaitingForBackend,
    Complete,
    /// The backend stopped reading, or another attempt has taken the body. There may still be a response.
    Failed,
}

impl Connection {
    fn new(Connected { stream, socket, slot }: Connected, key: Key, endpoint: &Arc<Endpoint>) -> Box<Self> {
        Box::new(Self {
            key,
            endpoint: Arc::downgrade(endpoint),
            stream,
            socket,
            slot,
            input: BytesMut::new(),
            read_size: MIN_READ,
            output: Vec::new(),
            written: 0,
            pieces: VecDeque::new(),
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            upload: Upload::Complete,
            body: None,
            has_written: false,
            made_progress: false,
            read_timeout: Duration::ZERO,
            send_timeout: Duration::ZERO,
            client_timeout: Duration::ZERO,
        })
    }

    /// Whether an idle connection has seen neither data nor a close. It usually takes no system call.
    pub fn is_quiet(&mut self, cx: &mut Context<'_>) -> bool {
        Pin::new(&mut self.stream).poll_read(cx, &mut ReadBuf::new(&mut [0])).is_pending()
    }

    /// Asks the kernel, which may know of a close that the runtime has not seen yet.
    fn is_quiet_now(&self) -> bool {
        recv(self.socket, &mut [0], MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT) == Err(Errno::EAGAIN)
    }

    fn begin(&mut self, outgoing: &Outgoing<'_>, body: Option<Box<RequestBody>>) {
        write_head(&mut self.output, outgoing, body.as_deref());
        let timeouts = &outgoing.route.options.timeouts;
        (self.read_timeout, self.send_timeout) = (timeouts.read, timeouts.send);
        self.client_timeout = outgoing.client.shared.limits.stall;
        (self.upload, self.body) = (Upload::WaitingForBackend, body);
        (self.has_written, self.made_progress) = (false, true);
    }

    /// Sends as much of the request as is possible now.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), Failure> {
        while matches!(self.upload, Upload::WaitingForClient | Upload::WaitingForBackend) {
            let is_complete = self.take_body(cx)?;
            let is_full = is_full(&self.pieces);
            self.upload = match self.poll_write(cx) {
                Poll::Pending => Upload::WaitingForBackend,
                Poll::Ready(Err(_)) => Upload::Failed,
                Poll::Ready(Ok(())) if is_complete => Upload::Complete,
                Poll::Ready(Ok(())) if is_full => continue,
                Poll::Ready(Ok(())) => Upload::WaitingForClient,
            };
            break;
        }
        Ok(())
    }

    /// Moves body data from the client to `pieces`. Returns whether all of it has been moved.
    fn take_body(&mut self, cx: &mut Context<'_>) -> Result<bool, Failure> {
        let Some(body) = &mut self.body else { return Ok(true) };
        while !body.is_complete() {
            if is_full(&self.pieces) {
                return Ok(false);
            }
            let Poll::Ready(data) = body.poll_data(cx)? else { return Ok(false) };
            self.made_progress = true;
            match (data, body.length) {
                (Some(data), Some(_)) => self.pieces.push_back(data),
                (Some(data), None) => self.pieces.extend([format!("{:x}\r\n", data.len()).into(), data, "\r\n".into()]),
                (None, Some(0)) => {}
                (None, Some(_)) => return Err(Failure::BadRequestBody),
                (None, None) => self.pieces.push_back("0\r\n\r\n".into()),
            }
        }
        Ok(true)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        while self.written < self.output.len() || !self.pieces.is_empty() {
            let (stream, head) = (Pin::new(&mut self.stream), &self.output[self.written..]);
            let mut count = if self.pieces.is_empty() {
                ready!(stream.poll_write(cx, head))?
            } else {
                let mut parts = [IoSlice::new(head); MAX_PIECES + 1];
                parts[1..].iter_mut().zip(&self.pieces).for_each(|(part, piece)| *part = IoSlice::new(piece));
                ready!(stream.poll_write_vectored(cx, &parts[..=self.pieces.len().min(MAX_PIECES)]))?
            };
            if count == 0 {
                return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into()));
            }
            self.written += count.min(head.len());
            count = count.saturating_sub(head.len());
            while let Some(piece) = self.pieces.front_mut().filter(|_| count > 0) {
                let taken = count.min(piece.len());
                piece.advance(taken);
                count -= taken;
                self.pieces.pop_front_if(|piece| piece.is_empty());
            }
            (self.has_written, self.made_progress) = (true, true);
        }
        self.output.clear();
        self.written = 0;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Continues the upload, and reads into `input`. Returns false at the end of the stream.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, Failure>> {
        self.send(cx)?;
        if self.input.capacity() - self.input.len() < self.read_size / 2 {
            self.input.reserve(self.read_size);
        }
        let room = self.input.capacity() - self.input.len();
        match tokio_util::io::poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.input) {
            Poll::Ready(Ok(count)) => {
                self.made_progress = true;
                if count == room {
                    self.read_size = MAX_READ.min(self.read_size * 4);
                }
                Poll::Ready(Ok(count > 0))
            }
            // Many TLS servers close without a close_notify alert.
            Poll::Ready(Err(error)) if error.kind() == std::io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(false)),
            Poll::Ready(Err(_)) => Poll::Ready(Err(Failure::Closed)),
            Poll::Pending => self.poll_timeout(cx).map(Err),
        }
    }

    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<Failure> {
        let (timeout, failure) = match self.upload {
            Upload::WaitingForClient => (self.client_timeout, Failure::RequestTimedOut),
            Upload::WaitingForBackend => (self.send_timeout, Failure::TimedOut),
            Upload::Complete | Upload::Failed => (self.read_timeout, Failure::TimedOut),
        };
        if std::mem::take(&mut self.made_progress) {
            self.timer.as_mut().reset(Instant::now() + timeout);
        }
        self.timer.as_mut().poll(cx).map(|()| failure)
    }

    /// Waits for the final response, or a 101.
    fn poll_head(&mut self, cx: &mut Context<'_>, method: &Method, limit: u32) -> Poll<Result<Head, Failure>> {
        loop {
            while !self.input.is_empty()
                && let Some(head) = decode::head(&mut self.input, method, limit)?
            {
                if !head.status.is_informational() || head.status == StatusCode::SWITCHING_PROTOCOLS {
                    return Poll::Ready(Ok(head));
                }
            }
            return Poll::Ready(Err(match ready!(self.poll_read(cx)) {
                Ok(true) => continue,
                Ok(false) | Err(Failure::Closed) if !self.input.is_empty() => Failure::BadResponse,
                Ok(false) | Err(Failure::Closed) if !self.has_written => Failure::NotProcessed,
                Ok(false) => Failure::Closed,
                Err(failure) => failure,
            }));
        }
    }

    /// Pools the connection after a complete response, unless the two sides might disagree on where the next begins.
    fn release(mut self: Box<Self>) {
        if self.upload != Upload::Complete || !self.input.is_empty() {
            return;
        }
        self.body = None;
        if self.read_size > MIN_READ {
            // The next response is probably large too, but an idle connection should hold no large buffer.
            self.input = BytesMut::new();
            self.read_size = MIN_READ.max(self.read_size / 2);
        }
        self.output.shrink_to(MIN_READ);
        pool::put_http1(self);
    }
}

fn is_full(pieces: &VecDeque<Bytes>) -> bool {
    pieces.len() >= MAX_PIECES || pieces.iter().map(Bytes::len).sum::<usize>() >= WRITE_BATCH
}

fn append(output: &mut Vec<u8>, parts: &[&[u8]]) {
    parts.iter().for_each(|part| output.extend_from_slice(part));
}

fn write_head(output: &mut Vec<u8>, outgoing: &Outgoing<'_>, body: Option<&RequestBody>) {
    let request = outgoing.request;
    let [start, end] = target::respelled(request, outgoing.target);
    append(output, &[request.method.as_str().as_bytes(), b" ", start, end]);
    append(output, &[b" HTTP/1.1\r\nHost: ", outgoing.host(), b"\r\n"]);
    outgoing.headers(|name, value| {
        // Some backends expect the customary capitals.
        let mut starts_word = true;
        output.extend(name.bytes().map(|byte| {
            if std::mem::replace(&mut starts_word, byte == b'-') { byte.to_ascii_uppercase() } else { byte }
        }));
        append(output, &[b": ", value, b"\r\n"]);
    });
    if let Some(protocol) = outgoing.upgrade {
        append(output, &[b"Connection: Upgrade\r\nUpgrade: ", protocol.as_bytes(), b"\r\n"]);
    }
    match body.map(|body| body.length) {
        Some(Some(length)) => {
            append(output, &[b"Content-Length: ", itoa::Buffer::new().format(length).as_bytes(), b"\r\n"]);
        }
        Some(None) => output.extend_from_slice(b"Transfer-Encoding: chunked\r\n"),
        None if matches!(request.method, Method::POST | Method::PUT | Method::PATCH) => {
            output.extend_from_slice(b"Content-Length: 0\r\n");
        }
        None => {}
    }
    output.extend_from_slice(b"\r\n");
}

pub(super) async fn send(attempt: Attempt<'_>) -> Result<Response<Payload>, Failure> {
    let (outgoing, method) = (attempt.outgoing, &attempt.outgoing.request.method);
    let key = Key::new(attempt.endpoint, &outgoing.route.options);
    let mut pooled = None;
    while attempt.may_reuse
        && pooled.is_none()
        && let Some(mut connection) = pool::take_http1(key)
    {
        let is_quiet = poll_fn(|cx| Poll::Ready(connection.is_quiet(cx))).await;
        // A request that cannot be retried is worth the system call.
        pooled = (is_quiet && (method.is_idempotent() || connection.is_quiet_now())).then_some(connection);
    }
    let mut connection = match pooled {
        Some(connection) => connection,
        None => Connection::new(connect(&attempt).await?, key, attempt.endpoint),
    };
    connection.begin(outgoing, attempt.body.take());
    let limit = outgoing.route.options.response_head_bytes.unwrap_or(Options::RESPONSE_HEAD_BYTES);
    let head = poll_fn(|cx| connection.poll_head(cx, method, limit)).await;
    let Head { status, mut headers, body, keep_alive } =
        head.inspect_err(|_| *attempt.body = connection.body.take())?;
    if attempt.repeats(status)
        && let Some(body) = connection.body.take_if(|body| body.can_rewind())
    {
        if !body.is_complete() {
            connection.upload = Upload::Failed;
        }
        *attempt.body = Some(body);
    }
    let payload = if status == StatusCode::SWITCHING_PROTOCOLS {
        outgoing.upgrade.ok_or(Failure::BadResponse)?;
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        let Connection { stream, slot, input, read_timeout, .. } = *connection;
        Payload::Upgraded { backend: Upgraded { stream, received: input.freeze(), _slot: slot }, timeout: read_timeout }
    } else {
        let mut exchange = Exchange { connection: Some(connection), decoder: body, keep_alive };
        exchange.release_if_complete();
        Payload::Body(Content::Http1(exchange))
    };
    let mut response = Response::new(payload);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    Ok(response)
}

/// A response body in progress. Reading it also sends the rest of the request body. Dropping it early closes the
/// connection.
pub(in crate::proxy) struct Exchange {
    /// `None` once the body is complete.
    connection: Option<Box<Connection>>,
    decoder: Decoder,
    keep_alive: bool,
}

impl Exchange {
    /// The bytes that remain, if that is known.
    pub fn remaining(&self) -> Option<u64> {
        if let Decoder::Length(length) = self.decoder { Some(length) } else { None }
    }

    /// Waits for the first byte of a body that has a length. One without may be a stream that starts much later.
    pub fn poll_start(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        let has_length = self.remaining().is_some();
        match self.connection.as_mut().filter(|connection| has_length && connection.input.is_empty()) {
            Some(connection) => connection.poll_read(cx).map(|read| match read {
                Ok(true) => Ok(()),
                Ok(false) => Err(Failure::BadResponse),
                Err(failure) => Err(failure),
            }),
            None => Poll::Ready(Ok(())),
        }
    }

    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Failure>> {
        while let Some(connection) = &mut self.connection {
            let frame = self.decoder.next(&mut connection.input)?;
            if frame.is_some() || self.decoder.is_complete() {
                self.release_if_complete();
                return Poll::Ready(Ok(frame));
            }
            if !ready!(connection.poll_read(cx))? {
                if self.decoder != Decoder::UntilClose {
                    return Poll::Ready(Err(Failure::BadResponse));
                }
                self.decoder = Decoder::Length(0);
            }
        }
        Poll::Ready(Ok(None))
    }

    fn release_if_complete(&mut self) {
        if let Some(connection) = self.connection.take_if(|_| self.decoder.is_complete())
            && self.keep_alive
        {
            connection.release();
        }
    }
}
