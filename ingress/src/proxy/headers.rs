//! Which headers pass the proxy, and those that it adds.

use std::fmt::Write as _;

use http::header::{self, HeaderName};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Version};

use super::Scheme;
use super::client::Client;
use super::origin::Origin;
use crate::table::{Affinity, HeaderChanges, Route};

/// The prefix and names of the headers that describe the client. A client cannot set them.
const FORWARDED_PREFIX: &str = "x-forwarded-";
const RESERVED: [&str; 7] =
    ["forwarded", "proxy", "x-real-ip", "x-scheme", "x-original-forwarded-for", "x-original-url", "x-rewrite-url"];

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Whether a header belongs to one connection. `Trailer` passes, because trailers do.
pub(super) fn is_hop_by_hop(name: &HeaderName) -> bool {
    (server::proxy::HOP_BY_HOP.contains(name) && name != header::TRAILER)
        || matches!(name.as_str(), "upgrade" | "keep-alive" | "proxy-connection" | "http2-settings")
}

/// CGI and WSGI backends do not distinguish `_` from `-`.
fn is_reserved(name: &str) -> bool {
    let starts_with = |prefix: &str| {
        name.len() >= prefix.len() && name.bytes().zip(prefix.bytes()).all(|(a, b)| a == b || (a, b) == (b'_', b'-'))
    };
    starts_with(FORWARDED_PREFIX) || RESERVED.iter().any(|other| other.len() == name.len() && starts_with(other))
}

/// The elements of a comma-separated header value.
pub(super) fn tokens(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

pub(super) fn has_token(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    let mut all = headers.get_all(name).iter().flat_map(|value| tokens(value.as_bytes()));
    all.any(|found| found.eq_ignore_ascii_case(token.as_bytes()))
}

/// The protocol that an HTTP/1.1 request asks to switch to. An upgrade to HTTP/2 is ignored, because the requests in
/// that tunnel would bypass the routes' access rules.
pub(super) fn requested_upgrade(request: &Parts) -> Option<&HeaderValue> {
    let protocol = request.headers.get(header::UPGRADE)?;
    let is_http =
        |token: &[u8]| [b"h2".as_slice(), b"http/"].iter().any(|name| token.to_ascii_lowercase().starts_with(name));
    let is_valid = request.version == Version::HTTP_11 && has_token(&request.headers, header::CONNECTION, "upgrade");
    (is_valid && !tokens(protocol.as_bytes()).any(is_http)).then_some(protocol)
}

/// The head of a request that the proxy makes with a client's headers.
pub(super) fn subrequest(original: &Parts, method: Method) -> Parts {
    let (mut request, ()) = Request::new(()).into_parts();
    (request.method, request.version, request.headers) = (method, original.version, original.headers.clone());
    request
}

/// A request as the backend is to see it.
pub(super) struct Outgoing<'a> {
    pub request: &'a Parts,
    pub client: &'a Client,
    pub origin: &'a Origin,
    pub route: &'a Route,
    pub authority: &'a str,
    /// The path and query.
    pub target: &'a str,
    pub upgrade: Option<&'a HeaderValue>,
    pub changes: Option<&'a HeaderChanges>,
    /// When the timeout of a Gateway's route ends the request.
    pub expiry: Option<tokio::time::Instant>,
}

impl Outgoing<'_> {
    pub fn host(&self) -> &[u8] {
        match &self.route.options.upstream_host {
            Some(host) => host.as_bytes(),
            // HTTP/1.0 needs no host, but the backend's protocol does.
            None if self.authority.is_empty() => b"_",
            None => self.authority.as_bytes(),
        }
    }

    /// Calls `emit` with each header, except for `Host` and those that frame the message. Names are in lower case.
    pub fn headers(&self, mut emit: impl FnMut(&str, &[u8])) {
        let Some(changes) = self.changes else { return self.unchanged_headers(emit) };
        let kept: &mut dyn FnMut(&str, &[u8]) = &mut |name, value| {
            if !changes.drops(name) {
                emit(name, value);
            }
        };
        self.unchanged_headers(kept);
        changes.new_headers().for_each(|(name, value)| emit(name.as_str(), value.as_bytes()));
    }

    fn unchanged_headers(&self, mut emit: impl FnMut(&str, &[u8])) {
        let Self { request: Parts { headers, version, .. }, client, route, .. } = self;
        let has_connection = headers.contains_key(header::CONNECTION);
        // HTTP/2 splits cookies into several fields, and HTTP/1.1 allows only one.
        let joins_cookies = *version == Version::HTTP_2;
        let mut cookies = Vec::new();
        for (name, value) in headers {
            let is_dropped = match *name {
                header::HOST | header::CONTENT_LENGTH | header::EXPECT | header::TRAILER => true,
                header::AUTHORIZATION if route.auth.is_some() => true,
                _ => is_hop_by_hop(name) || is_reserved(name.as_str()),
            };
            if is_dropped || (has_connection && has_token(headers, header::CONNECTION, name.as_str())) {
                continue;
            }
            if joins_cookies && name == header::COOKIE {
                cookies.push(value.as_bytes());
            } else {
                emit(name.as_str(), value.as_bytes());
            }
        }
        if !cookies.is_empty() {
            emit("cookie", &cookies.join(b"; ".as_slice()));
        }
        if has_token(headers, header::TE, "trailers") {
            emit("te", b"trailers");
        }
        self.origin.forwarding_headers(client, self.authority, &mut emit);
        if let Some(prefix) = &route.options.forwarded_prefix {
            emit("x-forwarded-prefix", prefix.as_bytes());
        }
        if !headers.contains_key(REQUEST_ID) {
            let id = fastrand::u128(..);
            let digits: [u8; 32] = std::array::from_fn(|index| b"0123456789abcdef"[(id >> (4 * index)) as usize & 15]);
            emit("x-request-id", &digits);
        }
    }
}

/// The `Set-Cookie` value that binds a client to the endpoint `id`.
pub(super) fn affinity_cookie(affinity: &Affinity, route: &Route, id: &str, scheme: Scheme) -> Option<HeaderValue> {
    let path = affinity.path.as_deref().unwrap_or_else(|| route.cookie_path());
    let mut cookie = format!("{}={id}; Path={path}; HttpOnly", affinity.cookie);
    let max_age = affinity.max_age.map(|age| age.as_secs().to_string());
    for (name, value) in [("Max-Age", &max_age), ("Domain", &affinity.domain), ("SameSite", &affinity.same_site)] {
        if let Some(value) = value {
            write!(cookie, "; {name}={value}").ok()?;
        }
    }
    if affinity.secure || scheme == Scheme::Https {
        cookie.push_str("; Secure");
    }
    HeaderValue::try_from(cookie.into_bytes()).ok()
}
