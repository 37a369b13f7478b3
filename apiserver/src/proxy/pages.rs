//! What a proxied server says of its own address is made to lead through the proxy again: `Location`, and links in
//! HTML. It knows nothing of the path by which it was reached.

use std::io::Read as _;

use api::Status;
use bytes::{Bytes, BytesMut};
use flate2::read::GzDecoder;
use http::request::Parts;
use http::{HeaderName, HeaderValue, header};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;

use super::links;
use super::target::Target;
use crate::http::{Body, BoxError, Response};

/// Pages that are larger, packed or not, go on as they are, in bytes.
const LARGEST: usize = 8 << 20;

/// The path as the client named it, for those who make links by it.
pub const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// The host that a client asked, as it calls it.
pub fn asked_host(parts: &Parts) -> Option<&str> {
    let named = || parts.headers.get(header::HOST)?.to_str().ok();
    parts.uri.authority().map(|authority| authority.as_str()).or_else(named)
}

/// How the proxied server was reached.
pub struct Way {
    /// What stands before its own paths.
    prefix: String,
    /// The host that it knows itself by, and the one that the client asked.
    backend: String,
    asked: String,
}

impl Way {
    /// `rest` is what the path has behind the proxy's own.
    pub fn new(parts: &Parts, rest: &str, target: &Target) -> Self {
        let path = parts.uri.path();
        let prefix = path.strip_suffix(rest).unwrap_or(path);
        Self {
            prefix: prefix.strip_suffix('/').unwrap_or(prefix).to_owned(),
            backend: target.authority(),
            asked: asked_host(parts).unwrap_or_default().to_owned(),
        }
    }

    /// The link that leads through the proxy; nothing when this one does, or leads elsewhere.
    fn through(&self, link: &str) -> Option<String> {
        let start = match link.find("//") {
            Some(0) => Some(2),
            Some(at) if link[..at].ends_with(':') && !link[..at].contains(['/', '?', '#']) => Some(at + 2),
            _ => None,
        };
        let (origin, path) = match start {
            Some(start) => link.split_at(link[start..].find(['/', '?', '#']).map_or(link.len(), |end| start + end)),
            None => ("", link),
        };
        let host = &origin[start.unwrap_or(0)..];
        let is_backend = host == self.backend || self.backend.strip_suffix(":80") == Some(host);
        let is_own = host.is_empty() || is_backend || host == self.asked;
        if !is_own || !path.starts_with('/') {
            return None;
        }
        let origin = if host == self.asked { origin } else { "" };
        let prefix = if path.starts_with(&self.prefix) { "" } else { &self.prefix };
        Some(format!("{origin}{prefix}{path}")).filter(|new| new != link)
    }

    /// The answer with its links changed.
    pub async fn lead(&self, mut answer: Response) -> Result<Response, Status> {
        if let Some(place) = answer.headers().get(header::LOCATION) {
            if let Some(new) = place.to_str().ok().and_then(|place| self.through(place)) {
                let location = HeaderValue::try_from(new.into_bytes()).map_err(Status::internal)?;
                answer.headers_mut().insert(header::LOCATION, location);
            }
            return Ok(answer);
        }
        let packed = match answer.headers().get(header::CONTENT_ENCODING).map(HeaderValue::as_bytes) {
            None => false,
            Some(b"gzip") => true,
            Some(_) => return Ok(answer),
        };
        if !is_page(&answer) || answer.body().is_end_stream() {
            return Ok(answer);
        }
        let (mut head, body) = answer.into_parts();
        let page = match whole(body).await? {
            Ok(page) => page,
            Err(body) => return Ok(Response::from_parts(head, body)),
        };
        let Some(plain) = (if packed { unpacked(&page) } else { Some(page.clone()) }) else {
            return Ok(Response::from_parts(head, Body::Full(page)));
        };
        head.headers.remove(header::CONTENT_ENCODING);
        head.headers.remove(header::CONTENT_LENGTH);
        let page = links::rewrite(&plain, |link| self.through(link));
        Ok(Response::from_parts(head, Body::Full(page.into())))
    }
}

fn is_page(answer: &Response) -> bool {
    let kind = answer.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or("");
    kind.split(';').next().unwrap_or("").trim() == "text/html"
}

/// The whole page; or, when it is too large, a body that gives what was read and then the rest.
async fn whole(mut body: Body) -> Result<Result<Bytes, Body>, Status> {
    let mut read = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Status::internal(format!("read the page of a proxied server: {error}")))?;
        if let Ok(data) = frame.into_data() {
            read.extend_from_slice(&data);
        }
        if read.len() > LARGEST {
            return Ok(Err(Body::stream(Resumed { read: Some(read.freeze()), rest: body })));
        }
    }
    Ok(Ok(read.freeze()))
}

/// What a packed page holds; nothing when it is damaged or too large.
fn unpacked(page: &[u8]) -> Option<Bytes> {
    let mut plain = Vec::new();
    match GzDecoder::new(page).take(LARGEST as u64 + 1).read_to_end(&mut plain) {
        Ok(size) if size <= LARGEST => Some(plain.into()),
        Ok(_) => None,
        Err(error) => {
            tracing::debug!(%error, "a proxied server's page cannot be unpacked");
            None
        }
    }
}

/// A body of which the beginning was read already.
struct Resumed {
    read: Option<Bytes>,
    rest: Body,
}

impl http_body::Body for Resumed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.read.take() {
            Some(read) => std::task::Poll::Ready(Some(Ok(Frame::data(read)))),
            None => std::pin::Pin::new(&mut self.rest).poll_frame(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_links_lead_through_the_proxy() {
        let way =
            Way { prefix: "/api/p/proxy".to_owned(), backend: "10.0.0.1:80".to_owned(), asked: "kube:6443".to_owned() };
        for (link, expected) in [
            ("/x?y=/z", Some("/api/p/proxy/x?y=/z")),
            ("http://10.0.0.1:80/x", Some("/api/p/proxy/x")),
            ("//10.0.0.1/", Some("/api/p/proxy/")),
            ("https://kube:6443/x", Some("https://kube:6443/api/p/proxy/x")),
            ("/api/p/proxy/x", None),
            ("http://example.com/x", None),
            ("http://10.0.0.1:80", None),
            ("x/y", None),
            ("?next=http://10.0.0.1:80/", None),
            ("mailto:a@b", None),
            ("", None),
        ] {
            assert_eq!(way.through(link).as_deref(), expected, "{link}");
        }
    }
}
