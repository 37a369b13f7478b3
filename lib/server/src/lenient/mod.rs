//! Carries request targets past hyper that Go and nginx accept and the `http` crate does not, such as `/?q=a>0`.
//!
//! Before hyper reads a connection, a [`Filter`] replaces each such byte in a target with a stand-in, a character from
//! Unicode's private use area. [`restore`] undoes that for each request.
//!
//! [`wrap`] sets up both for a connection. `tests/fuzz` compares the filter with hyper.

mod hpack;
pub mod http1;
mod http2;
mod huffman;
mod stream;
mod uploads;

use std::io;

use bytes::Bytes;
use http::Uri;
use http::request::Parts;

pub use stream::{Input, Stream, wrap};

/// The stand-in for a byte is this code point plus the byte.
const STAND_INS: u32 = 0xF700;

/// The path and query as the client sent them, if the request's URI has escapes in their place.
#[derive(Clone)]
pub struct AsSent(pub Bytes);

/// What a `#` before the query means. In the query it is always an ordinary byte.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum HashInPath {
    /// hyper drops the rest of the target. This suits a proxy, because its backends disagree on the meaning.
    #[default]
    EndsTarget,
    /// It is part of the path, as in Go.
    Ordinary,
}

impl HashInPath {
    /// Whether a byte gets a stand-in.
    fn replaces(self, byte: u8, in_query: bool) -> bool {
        matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..) || (byte == b'#' && (in_query || self == Self::Ordinary))
    }
}

fn stand_in(byte: u8) -> [u8; 3] {
    [0xEF, 0x9C + (byte >> 6), 0x80 + (byte & 0x3F)]
}

/// Gives the request a URI with percent escapes in place of stand-ins, and an [`AsSent`]. `hash` is the filter's.
pub fn restore(request: &mut Parts, hash: HashInPath) {
    let Some(target) = request.uri.path_and_query().filter(|target| !target.as_str().is_ascii()) else {
        return;
    };
    let (mut sent, mut escaped, mut in_query) = (Vec::new(), String::new(), false);
    for character in target.as_str().chars() {
        in_query |= character == '?';
        // A client can send any stand-in itself, so none may turn into a space or a line break.
        let byte = u32::from(character).checked_sub(STAND_INS).and_then(|offset| u8::try_from(offset).ok());
        let start = sent.len();
        match byte.filter(|byte| hash.replaces(*byte, in_query)) {
            Some(byte) => sent.push(byte),
            None => sent.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
        if character.is_ascii() {
            escaped.push(character);
        } else {
            escaped.extend(sent[start..].iter().map(|byte| format!("%{byte:02X}")));
        }
    }
    let mut parts = request.uri.clone().into_parts();
    parts.path_and_query = escaped.parse().ok();
    if parts.path_and_query.is_some()
        && let Ok(uri) = Uri::from_parts(parts)
    {
        request.uri = uri;
        request.extensions.insert(AsSent(sent.into()));
    }
}

/// Follows the requests on one connection.
pub enum Filter {
    Http1(http1::Filter),
    Http2(Box<http2::Filter>),
}

impl Filter {
    pub fn new(is_http2: bool, hash: HashInPath) -> Self {
        if is_http2 { Self::Http2(Box::new(http2::Filter::new(hash))) } else { Self::Http1(http1::Filter::new(hash)) }
    }

    /// Filters the next bytes from the client. The result is as many leading bytes of `input` as the returned number
    /// says, followed by `output`, which must start empty. After an error the connection must close.
    pub fn apply(&mut self, input: &[u8], output: &mut Vec<u8>) -> io::Result<usize> {
        let mut edit = Edit { rest: input, unchanged: 0, is_changed: false, output };
        match self {
            Self::Http1(filter) => filter.apply(&mut edit),
            Self::Http2(filter) => filter.apply(&mut edit)?,
        }
        Ok(edit.unchanged)
    }

    /// Filters all bytes of a connection, as if they arrived in pieces of `size`.
    fn apply_to_all(mut self, input: &[u8], size: usize) -> io::Result<Vec<u8>> {
        let mut result = Vec::new();
        for piece in input.chunks(size) {
            let mut output = Vec::new();
            let unchanged = self.apply(piece, &mut output)?;
            result.extend([&piece[..unchanged], &output].concat());
        }
        Ok(result)
    }
}

/// A pass over some input, which copies nothing before its first change.
struct Edit<'a> {
    rest: &'a [u8],
    unchanged: usize,
    is_changed: bool,
    output: &'a mut Vec<u8>,
}

impl<'a> Edit<'a> {
    /// Leaves up to `limit` bytes as they are, and returns their number.
    fn keep(&mut self, limit: u64) -> u64 {
        let kept = self.advance(limit.min(self.rest.len() as u64) as usize);
        if self.is_changed {
            self.output.extend_from_slice(kept);
        } else {
            self.unchanged += kept.len();
        }
        kept.len() as u64
    }

    /// Removes up to `limit` bytes, and returns them.
    fn remove(&mut self, limit: usize) -> &'a [u8] {
        self.is_changed = true;
        self.advance(limit.min(self.rest.len()))
    }

    fn insert(&mut self, bytes: &[u8]) {
        self.is_changed = true;
        self.output.extend_from_slice(bytes);
    }

    fn advance(&mut self, count: usize) -> &'a [u8] {
        let (first, rest) = self.rest.split_at(count);
        self.rest = rest;
        first
    }
}

/// Filters arbitrary bytes as both protocols, for the fuzzer. How they are split must not matter.
pub fn untrusted_requests(input: &[u8]) {
    for (is_http2, input) in [(false, input), (true, &[http2::PREFACE, input].concat())] {
        let filtered = |size| Filter::new(is_http2, HashInPath::Ordinary).apply_to_all(input, size).ok();
        assert_eq!(filtered(3), filtered(input.len() + 1));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_stand_ins_of_replaced_bytes_are_restored() {
        let target = "/\u{F73C}\u{F723}\u{F70A}?\u{F722}\u{F7E9}\u{F723}\u{F720}";
        let (mut request, ()) = http::Request::get(target).body(()).unwrap().into_parts();
        restore(&mut request, HashInPath::EndsTarget);
        assert_eq!(request.uri, "/%3C%EF%9C%A3%EF%9C%8A?%22%E9%23%EF%9C%A0");
        let AsSent(sent) = request.extensions.get().unwrap();
        assert_eq!(sent[..], b"/<\xEF\x9C\xA3\xEF\x9C\x8A?\"\xE9#\xEF\x9C\xA0"[..]);
        for byte in 0..=255 {
            assert_eq!(char::from_u32(STAND_INS + u32::from(byte)).unwrap().to_string().as_bytes(), stand_in(byte));
        }
    }
}
