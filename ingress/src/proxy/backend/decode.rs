//! Parses HTTP/1 responses from a buffer, without IO. Ambiguous framing is an error.

use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body::Frame;
use httparse::Status;

use super::Failure::{self, BadResponse};
use crate::proxy::headers::{is_hop_by_hop, tokens};

/// The size of a chunk's size line, and of trailers.
const MAX_FRAMING_BYTES: u32 = 64 * 1024;
const MAX_HEADERS: usize = 256;

pub(super) struct Head {
    pub status: StatusCode,
    /// Without hop-by-hop headers, except for `Upgrade` in a 101 response.
    pub headers: HeaderMap,
    pub body: Decoder,
    pub keep_alive: bool,
}

fn incomplete<T>(buffer: &[u8], limit: u32) -> Result<Option<T>, Failure> {
    if buffer.len() > limit as usize { Err(BadResponse) } else { Ok(None) }
}

/// Takes the next head from the buffer, if it is complete. `method` is the request's, and `limit` is in bytes.
pub(super) fn head(buffer: &mut BytesMut, method: &Method, limit: u32) -> Result<Option<Head>, Failure> {
    let mut fields = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut []);
    let parser = httparse::ParserConfig::default();
    let parsed = parser.parse_response_with_uninit_headers(&mut response, buffer, &mut fields);
    let Status::Complete(head_length) = parsed.map_err(|_| BadResponse)? else { return incomplete(buffer, limit) };
    // One copy that all header values share. It leaves the read buffer free for reuse.
    let copy = Bytes::copy_from_slice(&buffer[..head_length]);
    let status = StatusCode::from_u16(response.code.unwrap_or(0)).map_err(|_| BadResponse)?;
    let mut headers = HeaderMap::with_capacity(response.headers.len());
    let (mut length, mut is_chunked) = (None, false);
    let (mut keep_alive, mut close) = (response.version == Some(1), false);
    let mut connection_headers = Vec::new();
    for field in response.headers.iter() {
        let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(|_| BadResponse)?;
        match name {
            header::CONTENT_LENGTH => {
                let value = content_length(field.value).ok_or(BadResponse)?;
                match length.replace(value) {
                    None => {}
                    Some(earlier) if earlier == value => continue,
                    Some(_) => return Err(BadResponse),
                }
            }
            header::TRANSFER_ENCODING if !is_chunked && field.value.eq_ignore_ascii_case(b"chunked") => {
                is_chunked = true
            }
            header::TRANSFER_ENCODING => return Err(BadResponse),
            header::CONNECTION => {
                for token in tokens(field.value) {
                    if token.eq_ignore_ascii_case(b"close") {
                        close = true;
                    } else if token.eq_ignore_ascii_case(b"keep-alive") {
                        keep_alive = true;
                    } else if !token.eq_ignore_ascii_case(b"upgrade") {
                        connection_headers.extend(HeaderName::from_bytes(token));
                    }
                }
            }
            _ => {}
        }
        if !is_hop_by_hop(&name) || (name == header::UPGRADE && status == StatusCode::SWITCHING_PROTOCOLS) {
            let start = field.value.as_ptr().addr().saturating_sub(buffer.as_ptr().addr()).min(head_length);
            let value = HeaderValue::from_maybe_shared(copy.slice(start..start + field.value.len()));
            headers.append(name, value.map_err(|_| BadResponse)?);
        }
    }
    for name in connection_headers {
        headers.remove(name);
    }
    let has_no_body = status.is_informational() || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    if has_no_body {
        headers.remove(header::CONTENT_LENGTH);
    }
    let body = match (length, is_chunked) {
        (Some(_), true) => return Err(BadResponse),
        _ if has_no_body || method == Method::HEAD => Decoder::Length(0),
        (Some(length), false) => Decoder::Length(length),
        (None, true) => Decoder::ChunkSize,
        (None, false) => Decoder::UntilClose,
    };
    let keep_alive = keep_alive && !close && body != Decoder::UntilClose;
    buffer.advance(head_length);
    Ok(Some(Head { status, headers, body, keep_alive }))
}

fn content_length(value: &[u8]) -> Option<u64> {
    let length: i64 = str::from_utf8(value).ok().filter(|_| value.iter().all(u8::is_ascii_digit))?.parse().ok()?;
    length.try_into().ok()
}

/// What a response body continues with.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Decoder {
    /// The bytes that remain. Every complete body ends as `Length(0)`.
    Length(u64),
    UntilClose,
    ChunkSize,
    ChunkData(u64),
    /// The line break after a chunk's data.
    ChunkEnd,
    Trailers,
}

impl Decoder {
    pub fn is_complete(self) -> bool {
        self == Decoder::Length(0)
    }

    /// Takes the next frame from the buffer. `None` if the body is complete or more input is needed.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame<Bytes>>, Failure> {
        while !buffer.is_empty() && !self.is_complete() {
            match self {
                Decoder::UntilClose => return Ok(Some(Frame::data(buffer.split().freeze()))),
                Decoder::Length(remaining) | Decoder::ChunkData(remaining) => {
                    let count = (*remaining).min(buffer.len() as u64);
                    *remaining -= count;
                    if *self == Decoder::ChunkData(0) {
                        *self = Decoder::ChunkEnd;
                    }
                    return Ok(Some(Frame::data(buffer.split_to(count as usize).freeze())));
                }
                Decoder::ChunkSize => {
                    let parsed = httparse::parse_chunk_size(buffer).ok().filter(|_| buffer[0].is_ascii_hexdigit());
                    let Status::Complete((length, size)) = parsed.ok_or(BadResponse)? else {
                        return incomplete(buffer, MAX_FRAMING_BYTES);
                    };
                    buffer.advance(length);
                    *self = if size == 0 { Decoder::Trailers } else { Decoder::ChunkData(size) };
                }
                Decoder::ChunkEnd => match buffer[..] {
                    [b'\r'] => break,
                    [b'\r', b'\n', ..] => {
                        buffer.advance(2);
                        *self = Decoder::ChunkSize;
                    }
                    _ => return Err(BadResponse),
                },
                Decoder::Trailers => {
                    let Some(trailers) = trailers(buffer)? else { break };
                    *self = Decoder::Length(0);
                    return Ok((!trailers.is_empty()).then(|| Frame::trailers(trailers)));
                }
            }
        }
        Ok(None)
    }
}

fn trailers(buffer: &mut BytesMut) -> Result<Option<HeaderMap>, Failure> {
    let mut fields = [httparse::EMPTY_HEADER; 32];
    let parsed = httparse::parse_headers(buffer, &mut fields).map_err(|_| BadResponse)?;
    let Status::Complete((length, fields)) = parsed else { return incomplete(buffer, MAX_FRAMING_BYTES) };
    let mut trailers = HeaderMap::new();
    for field in fields {
        let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(|_| BadResponse)?;
        if !is_hop_by_hop(&name) {
            trailers.append(name, HeaderValue::from_bytes(field.value).map_err(|_| BadResponse)?);
        }
    }
    buffer.advance(length);
    Ok(Some(trailers))
}

/// Decodes arbitrary bytes as a response that arrives in pieces, for the fuzzer.
pub fn untrusted_response(input: &[u8]) {
    let (mut buffer, mut decoder) = (BytesMut::new(), None);
    let _ = input.chunks(input.len() / 4 + 1).try_for_each(|piece| {
        buffer.extend_from_slice(piece);
        if decoder.is_none() {
            decoder = head(&mut buffer, &Method::GET, MAX_FRAMING_BYTES)?.map(|head| head.body);
        }
        if let Some(decoder) = &mut decoder {
            while decoder.next(&mut buffer)?.is_some() {}
        }
        Ok::<_, Failure>(())
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes a response that arrives in pieces of `size` bytes.
    fn decode(response: &str, size: usize) -> Result<String, Failure> {
        let (mut buffer, mut current, mut text) = (BytesMut::new(), None::<Head>, String::new());
        for piece in response.as_bytes().chunks(size) {
            buffer.extend_from_slice(piece);
            if current.is_none() {
                current = head(&mut buffer, &Method::GET, MAX_FRAMING_BYTES)?;
            }
            let Some(head) = &mut current else { continue };
            while let Some(frame) = head.body.next(&mut buffer)? {
                text.extend(frame.data_ref().map(|data| String::from_utf8_lossy(data)));
                text.extend(frame.trailers_ref().map(|trailers| format!("{trailers:?}")));
            }
        }
        let Some(Head { headers, body, keep_alive, .. }) = current else { return Ok("incomplete".to_owned()) };
        let reusable = keep_alive && body.is_complete() && buffer.is_empty();
        Ok(format!("{:?} {text} {reusable}", headers.keys().collect::<Vec<_>>()).replace('"', ""))
    }

    #[test]
    fn responses_are_framed_the_same_however_they_are_split() {
        for (response, expected) in [
            ("1.1 200 OK|Content-Length: 2|Content-Length: 2|Empty:||ab", Some("[content-length, empty] ab true")),
            ("1.1 200 OK|Content-Length: 1||ab", Some("[content-length] a false")),
            ("1.0 200 OK|Content-Length: 0||", Some("[content-length]  false")),
            ("1.1 200 OK|Connection: close, a|A: b|Keep-Alive: c|Content-Length: 0||", Some("[content-length]  false")),
            ("1.1 200 OK||ab", Some("[] ab false")),
            ("1.1 304 Not Modified|Content-Length: 5||", Some("[]  true")),
            ("1.1 200 OK|Transfer-Encoding: chunked||1;x=y|a|A|0123456789|0||", Some("[] a0123456789 true")),
            ("1.1 200 OK|Transfer-Encoding: chunked||1|a|0|Sum: 1||", Some("[] a{sum: 1} true")),
            ("1.1 200 OK|Transfer-Encoding: chunked||1|ab|0||", None),
            ("1.1 200 OK|Transfer-Encoding: chunked||||", None),
            ("1.1 200 OK|Transfer-Encoding: chunked||10000000000000000|", None),
            ("1.1 200 OK|Transfer-Encoding: gzip, chunked||", None),
            ("1.1 200 OK|Transfer-Encoding: chunked|Content-Length: 1||", None),
            ("1.1 200 OK|Content-Length: 1|Content-Length: 2||", None),
            ("1.1 200 OK|Content-Length: +1||", None),
            ("1.1 200 OK|A: b| folded||", None),
        ] {
            let response = format!("HTTP/{}", response.replace('|', "\r\n"));
            for size in 1..=response.len() {
                assert_eq!(decode(&response, size).ok().as_deref(), expected, "{response:?} in pieces of {size}");
            }
        }
        assert_eq!(decode(&format!("HTTP/1.1 200 OK\r\nA: {}", "b".repeat(70_000)), 8192), Err(BadResponse));
    }
}
