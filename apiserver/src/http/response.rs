//! Answers: objects, Status, and the headers that go with them.

use std::collections::HashSet;

use api::Status;
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use json::Value;

use super::body::{Body, BoxError};
use super::negotiate::{Accept, Format};
use super::pieces::Pieces;
use super::{compress, indent};

pub type Response = http::Response<Body>;

/// An answer in one piece.
pub fn full(code: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::Full(body.into()));
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// JSON bytes as the client asked for them: as they are, indented, as YAML or CBOR, or as protobuf where there is such
/// a form.
pub fn json(code: StatusCode, accept: Accept, bytes: Bytes) -> Response {
    match accept.format {
        Format::Protobuf => match crate::pipeline::messages::sealed(&bytes) {
            Some(sealed) => full(code, Format::Protobuf.content_type(), sealed),
            None => full(code, Format::Json.content_type(), bytes),
        },
        Format::Json if !accept.pretty => full(code, Format::Json.content_type(), ended(bytes)),
        Format::Json => full(code, Format::Json.content_type(), indent::indent(&bytes)),
        Format::Yaml => full(code, Format::Yaml.content_type(), reformat(&bytes, yaml)),
        Format::Cbor => full(code, Format::Cbor.content_type(), reformat(&bytes, api::cbor::encode)),
    }
}

/// JSON with the end of a line behind it, as Go's encoder writes it: who asks with curl has the prompt on a new one.
fn ended(bytes: Bytes) -> Bytes {
    if bytes.ends_with(b"\n") {
        return bytes;
    }
    let mut line = Vec::with_capacity(bytes.len() + 1);
    line.extend_from_slice(&bytes);
    line.push(b'\n');
    line.into()
}

/// An answer made of pieces, compressed when it is large and the client takes gzip.
pub async fn pieces(content_type: &'static str, gzip: bool, pieces: Pieces) -> Response {
    if gzip && pieces.size() > compress::THRESHOLD {
        let mut response = full(StatusCode::OK, content_type, compress::gzip(pieces).await);
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        return response;
    }
    if pieces.is_small() { full(StatusCode::OK, content_type, pieces.concat()) } else { stream(content_type, pieces) }
}

/// An answer that is made while it is read.
pub fn stream<B>(content_type: &'static str, body: B) -> Response
where
    B: http_body::Body<Data = Bytes, Error = BoxError> + Send + 'static,
{
    let mut response = Response::new(Body::stream(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn reformat(bytes: &[u8], with: fn(&Value) -> Vec<u8>) -> Vec<u8> {
    match json::from_slice::<Value>(bytes) {
        Ok(value) => with(&value),
        Err(error) => unreachable!("answers are JSON: {error}"),
    }
}

fn yaml(value: &Value) -> Vec<u8> {
    crate::yaml::write(value)
}

/// What upstream's mux answers where nothing is served.
pub fn page_not_found() -> Response {
    full(StatusCode::NOT_FOUND, "text/plain; charset=utf-8", "404 page not found\n")
}

/// What upstream's HTTP server answers to a request line that it cannot read.
pub fn malformed() -> Response {
    full(StatusCode::BAD_REQUEST, "text/plain; charset=utf-8", "400 Bad Request")
}

/// Nothing, and that is well.
pub fn no_content() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// A Status as the answer.
pub fn status(status: &Status, accept: Accept) -> Response {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = json(code, accept, status.to_json().into());
    let retry = status.details.as_ref().map_or(0, |d| d.retry_after_seconds);
    if retry > 0 {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(retry));
    }
    response
}

/// Characters that all warnings of an answer have at most; when they have more, each is cut, and the last are left out.
const MOST_WARNED: usize = 4096;
const MOST_EACH: usize = 256;

/// Adds `Warning` headers: `299 - "text"`, each text once.
pub fn warn(response: &mut Response, warnings: &[String]) {
    for text in fitting(warnings) {
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
        // A text with control characters is no header: upstream leaves it out too.
        if let Ok(value) = HeaderValue::try_from(format!("299 - \"{quoted}\"").into_bytes()) {
            response.headers_mut().append(header::WARNING, value);
        }
    }
}

/// The warnings that an answer has room for.
fn fitting(warnings: &[String]) -> Vec<&str> {
    let length = |text: &str| text.chars().count();
    let (mut all, mut known, mut enough) = (Vec::new(), HashSet::new(), 0);
    for text in warnings.iter().filter(|text| !text.is_empty()) {
        // There may be a hundred thousand; no more than these have room, cut or not.
        if enough > MOST_WARNED {
            break;
        }
        if known.insert(text.as_str()) {
            enough += length(text).min(MOST_EACH);
            all.push(text.as_str());
        }
    }
    let mut sum = 0;
    let over = all.iter().position(|text| {
        sum += length(text);
        sum > MOST_WARNED
    });
    let Some(over) = over else { return all };
    let mut written = 0;
    let mut shown = Vec::with_capacity(all.len());
    for (at, text) in all.into_iter().enumerate() {
        if at > over && written >= MOST_WARNED {
            break;
        }
        let end = text.char_indices().nth(MOST_EACH).map_or(text.len(), |(end, _)| end);
        written += length(&text[..end]);
        shown.push(&text[..end]);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_may_have_any_letters() {
        let mut response = Response::new(Body::Full(Bytes::new()));
        warn(&mut response, &["déprécié".to_owned()]);
        assert_eq!(response.headers()[header::WARNING].as_bytes(), "299 - \"déprécié\"".as_bytes());
    }

    #[test]
    fn warnings_have_limits() {
        let short: Vec<String> = ["a", "b", "a", ""].map(str::to_owned).into();
        assert_eq!(fitting(&short), ["a", "b"]);
        let long: Vec<String> = (0..40).map(|n| format!("{n:04}{}", "\u{e9}".repeat(400))).collect();
        let shown = fitting(&long);
        assert!(shown.iter().all(|text| text.chars().count() == MOST_EACH));
        // Ten fit as they are; with the eleventh all are cut, and more are added until there is enough.
        assert_eq!(shown.len(), 16);
        assert_eq!(fitting(&long[..10]).concat().chars().count(), 4040);
    }
}
