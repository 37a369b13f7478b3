//! The client's errors, worded as Go's `net/http` and client-go word them.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response, header};

/// How much of an error response's body is quoted in the message.
const QUOTED_BYTES: usize = 2048;

pub(crate) const DEADLINE_EXCEEDED: &str = "context deadline exceeded";
const RESET: &str = "connection reset by peer";
const EOF: &str = "EOF";

/// Why a call failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is unusable, so nothing was sent.
    #[error("{0}")]
    Config(String),
    /// Resolving, connecting, the TLS handshake or the exchange failed.
    #[error("{} {url:?}: {cause}", title_case(.method))]
    Transport { method: Method, url: String, cause: Cause },
    #[error("{} {url:?}: {DEADLINE_EXCEEDED}", title_case(.method))]
    Timeout { method: Method, url: String },
    #[error("the response is larger than the limit of {limit} bytes")]
    TooLarge { limit: usize },
    /// The server responded with a status other than 2xx.
    #[error("{message}")]
    Status { code: u16, message: String, body: Bytes, retry_after: Option<Duration> },
}

/// Why a connection or an exchange failed.
#[derive(Clone, Debug, Default, thiserror::Error)]
#[error("{message}")]
pub struct Cause {
    pub(crate) message: String,
    /// Whether the server closed or reset the connection.
    pub(crate) is_disconnect: bool,
}

impl Cause {
    pub(crate) fn of_io(error: &io::Error) -> Self {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        Self {
            message: describe_io(error),
            is_disconnect: matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof),
        }
    }
}

impl From<String> for Cause {
    fn from(message: String) -> Self {
        Self { message, is_disconnect: false }
    }
}

impl Error {
    /// The message without the method and URL.
    pub fn cause(&self) -> String {
        match self {
            Self::Transport { cause, .. } => cause.to_string(),
            Self::Timeout { .. } => DEADLINE_EXCEEDED.to_owned(),
            other => other.to_string(),
        }
    }

    /// The HTTP status, if the server responded.
    pub fn status_code(&self) -> Option<u16> {
        match self {
            Self::Status { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Whether upstream would retry the call with backoff.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Transport { cause, .. } => cause.is_disconnect,
            Self::Status { code, retry_after, .. } => matches!(code, 429 | 500 | 504) || retry_after.is_some(),
            _ => false,
        }
    }

    /// The error for a response whose status is not 2xx.
    pub fn from_response(response: &Response<Bytes>) -> Self {
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let (code, body) = (response.status().as_u16(), response.body().clone());
        let message = status_object_message(&body).unwrap_or_else(|| {
            let is_text = header(header::CONTENT_TYPE).is_none_or(|media_type| media_type.starts_with("text/"));
            let text = String::from_utf8_lossy(&body[..body.len().min(QUOTED_BYTES)]);
            generic_message(code, if is_text { text.trim() } else { "unknown" })
        });
        let retry_after = header(header::RETRY_AFTER).and_then(|seconds| seconds.parse().ok());
        Self::Status { code, message, body, retry_after: retry_after.map(Duration::from_secs) }
    }
}

fn title_case(method: &Method) -> String {
    let (first, rest) = method.as_str().split_at_checked(1).unwrap_or_default();
    format!("{first}{}", rest.to_ascii_lowercase())
}

fn status_object_message(body: &[u8]) -> Option<String> {
    let status: json::Value = json::from_slice(body).ok()?;
    let status = views::meta::v1::Status::of(&status);
    let is_failure = status.kind() == "Status" && status.status() == "Failure";
    (is_failure && !status.message().is_empty()).then(|| status.message().to_owned())
}

fn generic_message(code: u16, text: &str) -> String {
    let message = match code {
        400 => "the server rejected our request for an unknown reason",
        401 => "the server has asked for the client to provide credentials",
        404 => "the server could not find the requested resource",
        405 => "the server does not allow this method on the requested resource",
        406 if matches!(text, "" | "unknown") => {
            "the server was unable to respond with a content type that the client supports"
        }
        403 | 406 | 415 if !text.is_empty() => text,
        409 => "the server reported a conflict",
        422 => "the server rejected our request due to an error in our request",
        429 => "the server has received too many requests and has asked us to try again later",
        503 => "the server is currently unable to handle the request",
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
        }
        500.. => return format!("an error on the server ({text:?}) has prevented the request from succeeding"),
        _ => return format!("the server responded with the status code {code} but did not return more information"),
    };
    message.to_owned()
}

/// The innermost cause of a failed exchange, in Go's words where it has some.
pub(crate) fn describe(error: &(dyn std::error::Error + 'static)) -> Cause {
    if let Some(cause) = error.downcast_ref::<Cause>() {
        return cause.clone();
    }
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return Cause::of_io(error);
    }
    if error.downcast_ref::<hyper::Error>().is_some_and(|e| e.is_incomplete_message() || e.is_canceled()) {
        return Cause { message: EOF.to_owned(), is_disconnect: true };
    }
    error.source().map_or_else(|| error.to_string().into(), describe)
}

pub(crate) fn describe_io(error: &io::Error) -> String {
    if let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        return crate::tls::describe(tls);
    }
    match error.kind() {
        io::ErrorKind::UnexpectedEof => EOF.to_owned(),
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => RESET.to_owned(),
        io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        _ if error.raw_os_error().is_some() => {
            let text = error.to_string();
            text.split(" (os error").next().unwrap_or_default().to_lowercase()
        }
        _ => util::error::chain(error),
    }
}
