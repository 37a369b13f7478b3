//! An HTTP/2 client with the flow control of Go's, for the rows that imitate client-go.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use hyper::{Method, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};

use crate::http::Access;
use crate::protobuf;

/// The defaults of golang.org/x/net/http2.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 1 << 30;
/// The limit for a response that is kept in memory.
const MAX_BODY_BYTES: usize = 64 << 20;

/// How objects are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Json,
    /// JSON, with compressed responses.
    Gzip,
    Protobuf,
}

/// One connection.
pub struct Client {
    sender: SendRequest<Full<Bytes>>,
    url: String,
    encoding: Encoding,
}

/// The body of a response.
pub struct Body(Incoming);

impl Client {
    /// Connects. Requests fail if their response does not have this encoding.
    pub async fn connect(access: &Access, encoding: Encoding) -> Result<Self> {
        let mut builder = Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        let stream = TokioIo::new(access.connect_http2().await?);
        let (sender, connection) = builder.handshake(stream).await.context("start HTTP/2")?;
        // If the connection fails, so do its requests.
        tokio::spawn(connection);
        Ok(Self { sender, url: access.url(), encoding })
    }

    /// Sends a GET, which must succeed.
    pub async fn get(&mut self, path: &str) -> Result<Body> {
        self.send(Method::GET, path, Bytes::new()).await.with_context(|| format!("GET {path}"))
    }

    /// Sends a POST of an encoded object, which must succeed.
    pub async fn post(&mut self, path: &str, object: Vec<u8>) -> Result<Body> {
        self.send(Method::POST, path, object.into()).await.with_context(|| format!("POST {path}"))
    }

    async fn send(&mut self, method: Method, path: &str, body: Bytes) -> Result<Body> {
        let media_type = if self.encoding == Encoding::Protobuf { protobuf::MEDIA_TYPE } else { "application/json" };
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.url));
        request = request.header(ACCEPT, media_type);
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, media_type);
        }
        if self.encoding == Encoding::Gzip {
            request = request.header(ACCEPT_ENCODING, "gzip");
        }
        let (head, body) = self.sender.send_request(request.body(Full::new(body))?).await?.into_parts();
        if !head.status.is_success() {
            bail!("status {}: {}", head.status, String::from_utf8_lossy(&Body(body).bytes().await?));
        }
        let has =
            |name, value: &str| head.headers.get(name).is_some_and(|it| it.as_bytes().starts_with(value.as_bytes()));
        ensure!(has(CONTENT_TYPE, media_type), "the response is not {media_type}");
        ensure!(self.encoding != Encoding::Gzip || has(CONTENT_ENCODING, "gzip"), "the response is not compressed");
        Ok(Body(body))
    }
}

impl Body {
    /// The next bytes, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        let frame = self.0.frame().await.transpose().context("read a response")?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }

    /// Reads to the end.
    pub async fn discard(mut self) -> Result<()> {
        while self.next().await?.is_some() {}
        Ok(())
    }

    /// The whole body, as it was sent.
    pub async fn bytes(self) -> Result<Bytes> {
        let body = Limited::new(self.0, MAX_BODY_BYTES).collect().await;
        Ok(body.map_err(anyhow::Error::from_boxed).context("read a response")?.to_bytes())
    }
}
