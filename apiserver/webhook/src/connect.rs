//! Opens connections to one endpoint.

use std::error::Error as _;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Extensions, Uri};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use server::proxy::Io;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower::Service;

use crate::Endpoint;
use crate::error::{Cause, describe_io};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const TCP_KEEPALIVE: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(crate) struct Tls {
    pub config: Arc<ClientConfig>,
    pub server_name: ServerName<'static>,
}

/// Connects to `endpoint`, whatever host a request names.
#[derive(Clone)]
pub(crate) struct Connector {
    pub endpoint: Endpoint,
    pub tls: Option<Tls>,
    pub timeout: Duration,
}

impl Connector {
    async fn connect(self) -> Result<Stream, Cause> {
        let tcp = self.dial().await?;
        let Some(tls) = self.tls else { return Ok(Stream { io: TokioIo::new(Box::new(tcp)), is_http2: false }) };
        let handshake = TlsConnector::from(tls.config).connect(tls.server_name, tcp);
        let stream =
            timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(|_| "net/http: TLS handshake timeout".to_owned())?;
        let stream = stream.map_err(|error| Cause::of_io(&error))?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        Ok(Stream { io: TokioIo::new(Box::new(stream)), is_http2 })
    }

    async fn dial(&self) -> Result<TcpStream, Cause> {
        let endpoint = &self.endpoint;
        let uri = format!("http://{endpoint}").parse().map_err(|error| format!("dial tcp {endpoint}: {error}"))?;
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_keepalive(Some(TCP_KEEPALIVE));
        connector.set_keepalive_interval(Some(TCP_KEEPALIVE));
        connector.set_connect_timeout(Some(self.timeout));
        let error = match connector.call(uri).await {
            Ok(stream) => return Ok(stream.into_inner()),
            Err(error) => error,
        };
        let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
        let message = match cause {
            Some(cause) if cause.kind() == io::ErrorKind::TimedOut => format!("dial tcp {endpoint}: i/o timeout"),
            Some(cause) if cause.raw_os_error().is_some() => {
                format!("dial tcp {endpoint}: connect: {}", describe_io(cause))
            }
            Some(cause) => format!("dial tcp: lookup {}: {cause}", endpoint.host),
            None => format!("dial tcp {endpoint}: {error}"),
        };
        Err(Cause { message, is_disconnect: cause.is_some_and(|cause| Cause::of_io(cause).is_disconnect) })
    }
}

impl Service<Uri> for Connector {
    type Response = Stream;
    type Error = Cause;
    type Future = Pin<Box<dyn Future<Output = Result<Stream, Cause>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Cause>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        Box::pin(self.clone().connect())
    }
}

/// Whether a connection has delivered a response. Responses and errors carry it as an extension.
#[derive(Clone, Default)]
pub(crate) struct Used(Arc<AtomicBool>);

impl Used {
    pub fn mark(response: &Extensions) {
        if let Some(Self(used)) = response.get() {
            used.store(true, Ordering::Relaxed);
        }
    }

    pub fn is_marked(connection: &Connected) -> bool {
        let mut extensions = Extensions::new();
        connection.get_extras(&mut extensions);
        extensions.get().is_some_and(|Self(used)| used.load(Ordering::Relaxed))
    }
}

pub(crate) struct Stream {
    io: TokioIo<Box<dyn Io>>,
    is_http2: bool,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        let connected = Connected::new().extra(Used::default());
        if self.is_http2 { connected.negotiated_h2() } else { connected }
    }
}

impl Read for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl Write for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
