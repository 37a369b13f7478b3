//! Finds the request lines on an HTTP/1 connection, by following its heads and bodies.
//!
//! hyper still decides what is valid. Where the framing is in doubt, the filter changes nothing from there on.

use super::{Edit, HashInPath, stand_in};

/// Enough of a line for the header names below and a length.
const LINE_BYTES: usize = 64;
/// Unlike in a head, hyper does not take a line feed alone for the end of a line in trailers.
const END_OF_TRAILERS: &[u8] = b"\r\n\r\n";

#[derive(Default)]
pub struct Filter {
    hash: HashInPath,
    state: State,
    /// The start of a line that arrives in pieces.
    line: Vec<u8>,
    head: Head,
    /// See [`Self::checked_heads`].
    heads: usize,
}

#[derive(Clone, Copy, Default, Eq, PartialEq)]
enum State {
    #[default]
    BetweenRequests,
    /// It may have bytes that get a stand-in in a target.
    Method,
    /// After the method.
    RequestLine {
        in_query: bool,
    },
    Headers,
    Body(u64),
    ChunkSize,
    /// With the line break that follows.
    ChunkData(u64),
    /// With the number of bytes of [`END_OF_TRAILERS`] that have just passed.
    Trailers(usize),
    /// What follows is a request only if the upgrade is refused.
    Upgrading,
    Unknown,
}

#[derive(Default)]
struct Head {
    /// The inner `None` is a length that was not understood.
    length: Option<Option<u64>>,
    is_chunked: bool,
    is_upgrade: bool,
}

impl Filter {
    pub(super) fn new(hash: HashInPath) -> Self {
        Self { hash, ..Self::default() }
    }

    /// The number of requests, from the first, that are known not to have both `Content-Length` and
    /// `Transfer-Encoding`. It stops growing at one that has both, and where the framing is in doubt.
    pub fn checked_heads(&self) -> usize {
        self.heads
    }

    /// The number of requests that have ended. `None` once the framing is in doubt.
    pub fn ended_requests(&self) -> Option<usize> {
        match self.state {
            State::BetweenRequests | State::Upgrading => Some(self.heads),
            State::Method | State::RequestLine { .. } | State::Headers => Some(self.heads),
            State::Body(_) | State::ChunkSize | State::ChunkData(_) | State::Trailers(_) => Some(self.heads - 1),
            State::Unknown => None,
        }
    }

    /// Reports that this many requests have begun, and that all of them have ended.
    pub fn set_idle(&mut self, requests: usize) {
        if self.state == State::Upgrading && requests == self.heads {
            self.state = State::BetweenRequests;
        }
    }

    pub(super) fn apply(&mut self, edit: &mut Edit<'_>) {
        while let Some(first) = edit.rest.first() {
            self.state = match self.state {
                State::BetweenRequests if matches!(first, b'\r' | b'\n') => {
                    edit.keep(1);
                    State::BetweenRequests
                }
                State::BetweenRequests => State::Method,
                State::Method if matches!(first, b' ' | b'\n') => State::RequestLine { in_query: false },
                State::Method => {
                    edit.keep(1);
                    State::Method
                }
                State::RequestLine { in_query } => request_line(edit, self.hash, in_query),
                State::Headers | State::ChunkSize => self.line(edit),
                State::Trailers(matched) => {
                    edit.keep(1);
                    match if *first == END_OF_TRAILERS[matched] { matched + 1 } else { 0 } {
                        matched if matched == END_OF_TRAILERS.len() => self.end_request(),
                        matched => State::Trailers(matched),
                    }
                }
                State::Body(length) => match length - edit.keep(length) {
                    0 => self.end_request(),
                    remaining => State::Body(remaining),
                },
                State::ChunkData(length) => match length - edit.keep(length) {
                    0 => State::ChunkSize,
                    remaining => State::ChunkData(remaining),
                },
                State::Upgrading | State::Unknown => {
                    edit.keep(u64::MAX);
                    State::Unknown
                }
            };
        }
    }

    fn line(&mut self, edit: &mut Edit<'_>) -> State {
        let (rest, end) = (edit.rest, memchr::memchr(b'\n', edit.rest));
        edit.keep(end.map_or(u64::MAX, |end| end as u64 + 1));
        let piece = &rest[..end.unwrap_or(rest.len()).min(LINE_BYTES - self.line.len())];
        if end.is_some() && self.line.is_empty() {
            return self.end_line(piece);
        }
        self.line.extend_from_slice(piece);
        if end.is_none() {
            return self.state;
        }
        let line = std::mem::take(&mut self.line);
        self.end_line(&line)
    }

    fn end_line(&mut self, line: &[u8]) -> State {
        let is_whole = line.len() < LINE_BYTES;
        match (self.state, matches!(line, b"" | b"\r")) {
            (State::Headers, true) => self.end_head(),
            (State::Headers, false) => {
                let value = |name: &[u8]| {
                    line.split_at_checked(name.len()).filter(|(start, _)| start.eq_ignore_ascii_case(name))
                };
                if let Some((_, length)) = value(b"content-length:") {
                    self.head.length = Some(number(length, 10).filter(|_| is_whole));
                }
                self.head.is_chunked |= value(b"transfer-encoding:").is_some();
                self.head.is_upgrade |= value(b"upgrade:").is_some();
                State::Headers
            }
            // The size of a chunk.
            _ => {
                let end = memchr::memchr(b';', line).or(is_whole.then_some(line.len()));
                match end.and_then(|end| number(&line[..end], 16)) {
                    Some(0) => State::Trailers(2),
                    Some(size) => State::ChunkData(size.saturating_add(2)),
                    None => State::Unknown,
                }
            }
        }
    }

    fn end_head(&mut self) -> State {
        if self.head.length.is_some() && self.head.is_chunked {
            return State::Unknown;
        }
        self.heads += 1;
        match (self.head.length, self.head.is_chunked) {
            (_, true) => State::ChunkSize,
            (None | Some(Some(0)), false) => self.end_request(),
            (Some(Some(length)), false) => State::Body(length),
            (Some(None), false) => State::Unknown,
        }
    }

    fn end_request(&mut self) -> State {
        if std::mem::take(&mut self.head).is_upgrade { State::Upgrading } else { State::BetweenRequests }
    }
}

/// Proceeds to the end of the line or past its next special byte. hyper refuses stand-ins outside the target.
fn request_line(edit: &mut Edit<'_>, hash: HashInPath, in_query: bool) -> State {
    let is_special = |byte: &u8| matches!(byte, b'\n' | b'?') || hash.replaces(*byte, in_query);
    edit.keep(edit.rest.iter().position(is_special).map_or(u64::MAX, |count| count as u64));
    match edit.rest.first() {
        None => State::RequestLine { in_query },
        Some(&byte @ (b'\n' | b'?')) => {
            edit.keep(1);
            if byte == b'?' { State::RequestLine { in_query: true } } else { State::Headers }
        }
        Some(&byte) => {
            edit.remove(1);
            edit.insert(&stand_in(byte));
            State::RequestLine { in_query }
        }
    }
}

fn number(text: &[u8], radix: u32) -> Option<u64> {
    u64::from_str_radix(str::from_utf8(text.trim_ascii()).ok()?, radix).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::{Filter as AnyFilter, HashInPath};

    #[test]
    fn only_request_lines_change_however_the_input_is_split() {
        // `!` marks a `<` that gets a stand-in.
        for requests in [
            "|GET /!?! HTTP/1.1|A: <||GET /! HTTP/1.1\n\n",
            "PUT /! HTTP/1.1|content-LENGTH: 8||GET /<|GET /! HTTP/1.1|X-Content-Length: 99||GET /!",
            "PUT / HTTP/1.1|Transfer-Encoding: chunked||A;x=<|0||GET <|1|<|0|A: <||GET /!",
            &format!("PUT / HTTP/1.1|Transfer-Encoding: chunked||0|A: {}\n|GET /<||GET /!", "a".repeat(70)),
            "P`T /! HTTP/1.1||GET /!",
            "GET /! HTTP/1.1|Upgrade: websocket||GET /<",
            "PUT / HTTP/1.1|Content-Length: 0|Transfer-Encoding: chunked||0||GET /<",
            "PUT / HTTP/1.1|Content-Length: x||GET /<",
        ] {
            let requests = requests.replace('|', "\r\n");
            let (input, expected) = (requests.replace('!', "<"), requests.replace('!', "\u{F73C}"));
            for size in 1..=input.len() {
                let filter = AnyFilter::new(false, HashInPath::EndsTarget);
                let output = String::from_utf8(filter.apply_to_all(input.as_bytes(), size).unwrap()).unwrap();
                assert_eq!(output, expected, "in pieces of {size}");
            }
        }
    }
}
