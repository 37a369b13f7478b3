//! Applies a [`Filter`] to a connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use futures::TryFutureExt as _;
use http::{Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Filter, HashInPath, restore};

/// The input of one connection.
pub struct Input {
    pub filter: Filter,
    /// Filtered input that hyper has not read yet.
    filtered: Bytes,
}

impl Input {
    pub fn new(filter: Filter) -> Self {
        Self { filter, filtered: Bytes::new() }
    }

    /// As [`AsyncRead::poll_read`], with filtered bytes. `receive` reads from the connection into the buffer, and may
    /// update the filter before that sees them. Bytes that stay the same are not copied.
    pub fn poll_read(
        &mut self,
        buffer: &mut ReadBuf<'_>,
        mut receive: impl FnMut(&mut Filter, &mut ReadBuf<'_>) -> Poll<io::Result<()>>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        // The filter may hold back all that was received, and an empty read would mean the end of the stream.
        while self.filtered.is_empty() && buffer.filled().len() == start {
            ready!(receive(&mut self.filter, buffer))?;
            let (received, mut output) = (&buffer.filled()[start..], Vec::new());
            if received.is_empty() {
                break;
            }
            let unchanged = self.filter.apply(received, &mut output);
            buffer.set_filled(start + *unchanged.as_ref().unwrap_or(&0));
            unchanged?;
            if !output.is_empty() {
                self.filtered = output.into();
            }
        }
        if !self.filtered.is_empty() {
            let count = self.filtered.len().min(buffer.remaining());
            buffer.put_slice(&self.filtered[..count]);
            self.filtered.advance(count);
            if self.filtered.is_empty() {
                self.filtered = Bytes::new();
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Makes a server accept the request targets that Go's does. Give hyper the returned stream and service.
///
/// `service` gets URIs with percent escapes in place of the raw bytes. It must take a connection over only with a 101
/// response to a request that has an `Upgrade` header.
pub fn wrap<I, S, B>(
    stream: I,
    is_http2: bool,
    service: S,
) -> (Stream<I>, impl Service<Request<Incoming>, Response = Response<B>, Error = S::Error, Future: Send + 'static>)
where
    S: Service<Request<Incoming>, Response = Response<B>, Error: Into<BoxError>, Future: Send + 'static>,
    B: http_body::Body + 'static,
{
    let has_refused_upgrade = Arc::new(AtomicBool::new(false));
    let input = Input::new(Filter::new(is_http2, HashInPath::Ordinary));
    let stream = Stream { stream, input, has_refused_upgrade: has_refused_upgrade.clone() };
    let service = service_fn(move |request: Request<Incoming>| {
        let (mut head, body) = request.into_parts();
        restore(&mut head, HashInPath::Ordinary);
        let has_refused =
            (!is_http2 && head.headers.contains_key(header::UPGRADE)).then(|| has_refused_upgrade.clone());
        service.call(Request::from_parts(head, body)).inspect_ok(move |response| {
            if let Some(has_refused) = has_refused {
                has_refused.store(response.status() != StatusCode::SWITCHING_PROTOCOLS, Relaxed);
            }
        })
    });
    (stream, service)
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A connection whose input is filtered. See [`wrap`].
pub struct Stream<I> {
    stream: I,
    input: Input,
    has_refused_upgrade: Arc<AtomicBool>,
}

impl<I: AsyncRead + Unpin> AsyncRead for Stream<I> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, input, has_refused_upgrade } = self.get_mut();
        input.poll_read(buffer, |filter, buffer| {
            // No later request has passed the filter unless that has given up, so this is about the latest one.
            if let Filter::Http1(filter) = filter
                && has_refused_upgrade.load(Relaxed)
            {
                has_refused_upgrade.store(false, Relaxed);
                filter.set_idle(filter.checked_heads());
            }
            Pin::new(&mut *stream).poll_read(cx, buffer)
        })
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Stream<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use std::convert::Infallible;

    use hyper::server::conn::http1;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Upgrades `/tunnel` to an echo, and responds to other requests with their URI.
    async fn respond(request: Request<Incoming>) -> Result<Response<String>, Infallible> {
        if request.uri() != "/tunnel" {
            return Ok(Response::new(format!("{} end", request.uri())));
        }
        tokio::spawn(async move {
            let (mut reader, mut writer) = tokio::io::split(TokioIo::new(hyper::upgrade::on(request).await.unwrap()));
            tokio::io::copy(&mut reader, &mut writer).await
        });
        Ok(Response::builder().status(101).header(header::UPGRADE, "echo").body(String::new()).unwrap())
    }

    #[tokio::test]
    async fn targets_are_escaped_after_a_refused_upgrade_and_a_tunnel_is_left_alone() {
        let (mut client, stream) = tokio::io::duplex(4096);
        let (stream, service) = wrap(stream, false, service_fn(respond));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades());
        for (sent, expected) in [
            ("GET /a#b?c>0 HTTP/1.1||", "/a%23b?c%3E0 end"),
            ("GET /< HTTP/1.1|Upgrade: h2c||", "/%3C end"),
            ("GET /`?\" HTTP/1.1||", "/%60?%22 end"),
            ("GET /tunnel HTTP/1.1|Upgrade: echo||", "||"),
            ("GET /< HTTP/1.1||", "GET /< HTTP/1.1||"),
        ] {
            client.write_all(sent.replace('|', "\r\n").as_bytes()).await.unwrap();
            let mut received = Vec::new();
            while !received.ends_with(expected.replace('|', "\r\n").as_bytes()) {
                let byte = tokio::time::timeout(std::time::Duration::from_secs(60), client.read_u8()).await;
                received.push(byte.expect(sent).expect(sent));
            }
        }
    }
}
