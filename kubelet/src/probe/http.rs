//! HTTP and HTTPS probes, and the client that hooks share. Certificates are not checked, as upstream.

use std::error::Error as _;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::header::{self, HeaderMap};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::request::{Purpose, Target};
use super::{Outcome, tcp};

/// How much of a response's body is read.
const MAX_BODY: usize = 10 * 1024;
/// The first request and its redirects.
const MAX_REQUESTS: usize = 10;
/// hyper's default of 100 would fail a probe that upstream passes.
const MAX_HEADERS: usize = 1000;
/// For how many seconds a hook waits for the kubelet to get a socket.
const HOOK_RETRIES: u32 = 30;
const HTTP2: &[u8] = b"h2";

/// Probes offer HTTP/2 over TLS, and hooks do not, as upstream.
static PROBE_TLS: LazyLock<Arc<rustls::ClientConfig>> = LazyLock::new(|| {
    let mut config = Arc::unwrap_or_clone(client::tls::to_anyone());
    config.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
    Arc::new(config)
});
static HOOK_TLS: LazyLock<Arc<rustls::ClientConfig>> = LazyLock::new(client::tls::to_anyone);

/// Why a request got no response.
#[derive(Debug)]
pub struct Error {
    pub message: String,
    /// The server replied to the TLS handshake with something else.
    pub is_plain_http: bool,
    /// The kubelet could not open a socket, so the server was not asked.
    is_node_fault: bool,
}

impl From<String> for Error {
    fn from(message: String) -> Self {
        Self { message, is_plain_http: false, is_node_fault: false }
    }
}

/// A response whose body has not been read. Dropping it closes the connection.
pub struct Response {
    inner: http::Response<Incoming>,
    _connection: AbortOnDropHandle<()>,
}

/// Runs a probe. A status from 200 to 399 is a success, with a warning if it is a redirect that was not followed.
///
/// A body that breaks off or outlasts `timeout` makes the result unknown, as upstream, so it restarts no container.
pub async fn probe(target: &Target, timeout: Duration) -> Outcome {
    let deadline = Instant::now() + timeout;
    let response = match timeout_at(deadline, send(target, Purpose::Probe)).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) if error.is_node_fault => return Outcome::Error(error.message),
        Ok(Err(error)) => return Outcome::Failure(error.message),
        Err(_) => {
            let why = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)";
            return Outcome::Failure(format!("Get {:?}: {why}", target.url()));
        }
    };
    let status = response.inner.status().as_u16();
    let body = match timeout_at(deadline, response.body()).await {
        Ok(Ok(body)) => body,
        Ok(Err(error)) => return Outcome::Error(format!("reading the response body: {error}")),
        Err(_) => return Outcome::Error("context deadline exceeded (Client.Timeout while reading body)".to_owned()),
    };
    match status {
        200..300 => Outcome::Success,
        300..400 => Outcome::Warning(format!("Probe terminated redirects, Response body: {body}")),
        _ => Outcome::Failure(format!("HTTP probe failed with statuscode: {status}")),
    }
}

/// Sends a request and follows redirects on the same host. The caller limits the time.
///
/// # Errors
/// There was no response, a redirect was invalid, or there were too many.
pub async fn send(target: &Target, purpose: Purpose) -> Result<Response, Error> {
    let mut here = target.clone();
    for _ in 0..MAX_REQUESTS {
        let failed = |error: Error| Error { message: format!("Get {:?}: {}", here.url(), error.message), ..error };
        let response = get(&here, purpose).await.map_err(failed)?;
        let next = response.location().map(|location| here.redirect(&location)).transpose();
        match next.map_err(|message| failed(message.into()))?.flatten() {
            Some(next) => here = next,
            None => return Ok(response),
        }
    }
    Err(format!("Get {:?}: stopped after {MAX_REQUESTS} redirects", here.url()).into())
}

impl Response {
    /// Where the response redirects to, if it does.
    fn location(&self) -> Option<String> {
        let is_redirect = matches!(self.inner.status().as_u16(), 301..=303 | 307 | 308);
        let location = self.inner.headers().get(header::LOCATION).filter(|value| is_redirect && !value.is_empty())?;
        Some(String::from_utf8_lossy(location.as_bytes()).into_owned())
    }

    /// Reads the start of the body.
    ///
    /// # Errors
    /// The connection broke before the body's end.
    pub async fn body(mut self) -> Result<String, String> {
        let is_framed = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING].iter().any(|it| self.has_header(it));
        let mut text = Vec::new();
        while text.len() < MAX_BODY && self.inner.status() != StatusCode::SWITCHING_PROTOCOLS {
            match self.inner.body_mut().frame().await {
                Some(Ok(frame)) => text.extend_from_slice(frame.data_ref().map_or(&[][..], |data| &data[..])),
                // Many servers end such a body by closing the socket without TLS's close_notify.
                Some(Err(error)) if !is_framed && is_unexpected_eof(&error) => break,
                Some(Err(error)) => return Err(describe(&error)),
                None => break,
            }
        }
        text.truncate(MAX_BODY);
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    fn has_header(&self, name: &header::HeaderName) -> bool {
        self.inner.headers().contains_key(name)
    }
}

fn is_unexpected_eof(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::UnexpectedEof)
}

fn describe(error: &hyper::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

async fn get(target: &Target, purpose: Purpose) -> Result<Response, Error> {
    let headers = target.headers(purpose)?;
    // A hook runs only once, and a failed `postStart` kills its container.
    let mut retries = if purpose == Purpose::Probe { 0 } else { HOOK_RETRIES };
    let stream = loop {
        match TcpStream::connect((target.host.as_str(), target.port)).await {
            Ok(stream) => break stream,
            Err(error) if retries > 0 && tcp::is_node_fault(&error) => retries -= 1,
            Err(error) => {
                let message = format!("dial tcp {}: {}", target.address(), tcp::connect_error(&error));
                return Err(Error { is_node_fault: tcp::is_node_fault(&error), ..message.into() });
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    if !target.tls {
        return Ok(over_http1(target, headers, Box::new(stream)).await?);
    }
    let name = ServerName::try_from(target.host.clone()).map_err(|error| error.to_string())?;
    let config = if purpose == Purpose::Probe { &PROBE_TLS } else { &HOOK_TLS };
    let stream = TlsConnector::from(Arc::clone(config)).connect(name, stream).await.map_err(|e| handshake_error(&e))?;
    if stream.get_ref().1.alpn_protocol() == Some(HTTP2) {
        return Ok(over_http2(target, headers, Box::new(stream)).await?);
    }
    Ok(over_http1(target, headers, Box::new(stream)).await?)
}

fn handshake_error(error: &io::Error) -> Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    if matches!(cause, Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType))) {
        let message = "http: server gave HTTP response to HTTPS client".to_owned();
        return Error { is_plain_http: true, ..message.into() };
    }
    format!("tls: {error}").into()
}

/// A connection with or without TLS, so that the HTTP client is compiled once.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

async fn over_http1(target: &Target, headers: HeaderMap, stream: Box<dyn Stream>) -> Result<Response, String> {
    let mut builder = http1::Builder::new();
    // Some small servers match header names by case, or fold and pad their own headers.
    builder.title_case_headers(true).max_headers(MAX_HEADERS);
    builder.allow_obsolete_multiline_headers_in_responses(true).allow_spaces_after_header_name_in_responses(true);
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(|e| describe(&e))?;
    let response = sender.send_request(request(&target.path, headers)?);
    let connection = drive(connection);
    Ok(Response { inner: response.await.map_err(|e| describe(&e))?, _connection: connection })
}

async fn over_http2(target: &Target, mut headers: HeaderMap, stream: Box<dyn Stream>) -> Result<Response, String> {
    headers.remove(header::HOST);
    headers.remove(header::CONNECTION);
    let request = request(&format!("https://{}{}", target.authority, target.path), headers)?;
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(|e| describe(&e))?;
    let connection = drive(connection);
    Ok(Response { inner: sender.send_request(request).await.map_err(|e| describe(&e))?, _connection: connection })
}

fn request(uri: &str, headers: HeaderMap) -> Result<Request<Empty<Bytes>>, String> {
    let mut request = Request::get(uri).body(Empty::new()).map_err(|error| error.to_string())?;
    *request.headers_mut() = headers;
    Ok(request)
}

/// A connection's error also reaches its response or body, which report it.
fn drive(connection: impl Future<Output = hyper::Result<()>> + Send + 'static) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(client::spawn(async move { drop(connection.await) }))
}
