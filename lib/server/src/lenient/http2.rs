//! Finds the header blocks on an HTTP/2 connection, and frames them again once their paths have stand-ins.

use std::io;

use super::hpack::Rewriter;
use super::uploads::Uploads;
use super::{Edit, HashInPath};

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEAD_BYTES: usize = 9;
/// The largest frame that the server accepts.
const MAX_PAYLOAD: usize = 16_384;
/// For the frames of one block. It is twice the limit for headers, so that hyper is the one to refuse those.
const MAX_HELD_BYTES: usize = 128 * 1024;
/// How much more than its input one pass may produce. A few bytes can refer to large headers, in block after block.
const MAX_GROWTH_BYTES: usize = 1 << 20;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PUSH_PROMISE: u8 = 5;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

pub struct Filter {
    /// The bytes to leave as they are before the next frame.
    passing: u64,
    /// The frames of an incomplete header block, or part of a frame's head.
    held: Vec<u8>,
    /// Where the last frame in `held` starts.
    frame_start: usize,
    rewriter: Rewriter,
    uploads: Uploads,
    /// An upload that ends early stays open instead, so that its response can finish.
    pub allows_short_uploads: bool,
}

impl Filter {
    pub(super) fn new(hash: HashInPath) -> Self {
        Self {
            passing: PREFACE.len() as u64,
            held: Vec::new(),
            frame_start: 0,
            rewriter: Rewriter::new(hash),
            uploads: Uploads::default(),
            allows_short_uploads: false,
        }
    }
}

struct Head {
    length: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl Head {
    fn parse(frame: &[u8]) -> Option<Self> {
        let &[high, middle, low, kind, flags, stream @ ..] = frame.first_chunk::<HEAD_BYTES>()?;
        Some(Self {
            length: u32::from_be_bytes([0, high, middle, low]) as usize,
            kind,
            flags,
            stream: stream_id(stream),
        })
    }

    fn starts_block(&self) -> bool {
        matches!(self.kind, HEADERS | PUSH_PROMISE)
    }
}

/// Clears the first bit, which is not part of the ID.
fn stream_id(mut bytes: [u8; 4]) -> [u8; 4] {
    bytes[0] &= 0x7F;
    bytes
}

impl Filter {
    pub(super) fn apply(&mut self, edit: &mut Edit<'_>) -> io::Result<()> {
        let limit = edit.rest.len() + MAX_GROWTH_BYTES;
        while !edit.rest.is_empty() {
            if edit.output.len() > limit {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "HTTP/2 header blocks are too large"));
            } else if self.passing > 0 {
                self.passing -= edit.keep(self.passing);
            } else if let Some(head) =
                Head::parse(edit.rest).filter(|head| self.held.is_empty() && !head.starts_block())
            {
                self.passing = head.length as u64;
                if self.stays_open(&head) {
                    edit.keep(4);
                    edit.remove(1);
                    edit.insert(&[head.flags & !END_STREAM]);
                    self.passing += 4;
                } else {
                    self.passing += HEAD_BYTES as u64;
                }
            } else if self.follow_block(edit).is_none() {
                if self.rewriter.has_diverged() {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "an HTTP/2 header block is invalid"));
                }
                // hyper reports the error to the client.
                edit.insert(&std::mem::take(&mut self.held));
                self.passing = u64::MAX;
            }
        }
        Ok(())
    }

    /// Whether a frame must lose its flag END_STREAM.
    fn stays_open(&mut self, head: &Head) -> bool {
        head.kind == DATA
            && self.uploads.ends_early(head.stream, head.length, head.flags & END_STREAM != 0)
            && self.allows_short_uploads
    }

    /// Proceeds with a header block or a partial frame. `None` if the input is invalid or too large.
    fn follow_block(&mut self, edit: &mut Edit<'_>) -> Option<()> {
        let is_block = |head: &Head| head.flags & END_HEADERS != 0 && head.length <= MAX_PAYLOAD;
        let head = Head::parse(edit.rest).filter(|head| self.held.is_empty() && is_block(head));
        let Some(frame) = head.and_then(|head| edit.rest.get(..HEAD_BYTES + head.length)) else {
            return self.hold(edit);
        };
        // Most blocks are one frame that arrives whole and stays the same, so they need no copy.
        match self.rewritten(frame) {
            Some(None) => {
                edit.keep(frame.len() as u64);
            }
            Some(Some(frames)) => {
                edit.remove(frame.len());
                edit.insert(&frames);
            }
            None => return None,
        }
        Some(())
    }

    /// Collects more of a frame, and passes on what is complete. `None` if the input is invalid or too large.
    fn hold(&mut self, edit: &mut Edit<'_>) -> Option<()> {
        let frame = &self.held[self.frame_start..];
        let missing = HEAD_BYTES + Head::parse(frame).map_or(0, |head| head.length) - frame.len();
        self.held.extend_from_slice(edit.remove(missing));
        let Some(head) = Head::parse(&self.held[self.frame_start..]) else {
            return Some(());
        };
        let (is_first, end) = (self.frame_start == 0, self.frame_start + HEAD_BYTES + head.length);
        if is_first && !head.starts_block() {
            self.passing = head.length as u64;
            if self.stays_open(&head) {
                self.held[4] &= !END_STREAM;
            }
            edit.insert(&self.held);
        } else if (!is_first && head.kind != CONTINUATION) || head.length > MAX_PAYLOAD || end > MAX_HELD_BYTES {
            return None;
        } else if self.held.len() < end {
            return Some(());
        } else if head.flags & END_HEADERS == 0 {
            self.frame_start = end;
            return Some(());
        } else {
            let held = std::mem::take(&mut self.held);
            let rewritten = self.rewritten(&held);
            self.held = held;
            edit.insert(rewritten?.as_ref().unwrap_or(&self.held));
        }
        self.frame_start = 0;
        self.held.clear();
        self.held.shrink_to(1024);
        Some(())
    }

    /// New frames for those of one block. `None` if the block is invalid, and `Some(None)` if it can stay as it is.
    fn rewritten(&mut self, frames: &[u8]) -> Option<Option<Vec<u8>>> {
        let first = Head::parse(frames)?;
        let (mut payload, mut rest) = frames[HEAD_BYTES..].split_at(first.length);
        if first.flags & PADDED != 0 {
            let (padding, padded) = payload.split_first()?;
            payload = &padded[..padded.len().checked_sub(usize::from(*padding))?];
        }
        let (priority, fragment) = payload.split_at_checked(if first.flags & PRIORITY == 0 { 0 } else { 5 })?;
        // Both are invalid, but h2 may only reset the stream, and its table would then differ from the copy here.
        let depends_on_itself = priority.first_chunk().is_some_and(|parent| stream_id(*parent) == first.stream);
        if depends_on_itself || first.kind == PUSH_PROMISE {
            return None;
        }
        let mut block = std::borrow::Cow::Borrowed(fragment);
        while let Some(head) = Head::parse(rest).filter(|head| head.stream == first.stream) {
            block.to_mut().extend_from_slice(&rest[HEAD_BYTES..][..head.length]);
            rest = &rest[HEAD_BYTES + head.length..];
        }
        if !rest.is_empty() {
            return None;
        }
        let rewritten = self.rewriter.rewrite(&block)?;
        if let Some(length) = self.rewriter.content_length.filter(|_| first.flags & END_STREAM == 0) {
            self.uploads.begin(first.stream, length);
        }
        let Some(block) = rewritten else { return Some(None) };
        let (payload, mut frames) = ([priority, &block].concat(), Vec::new());
        let count = payload.len().div_ceil(MAX_PAYLOAD);
        for (index, part) in payload.chunks(MAX_PAYLOAD).enumerate() {
            let (kind, flags) =
                if index == 0 { (HEADERS, first.flags & !(PADDED | END_HEADERS)) } else { (CONTINUATION, 0) };
            frames.extend_from_slice(&(part.len() as u32).to_be_bytes()[1..]);
            frames.extend([kind, flags | if index + 1 == count { END_HEADERS } else { 0 }]);
            frames.extend(first.stream);
            frames.extend_from_slice(part);
        }
        Some(Some(frames))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::Filter as AnyFilter;
    use super::*;

    fn filter() -> AnyFilter {
        AnyFilter::new(true, HashInPath::EndsTarget)
    }

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    #[test]
    fn only_paths_change_however_the_input_is_split() {
        let (data, plain) = (frame(0, 0, b"\x04\x02/<"), frame(HEADERS, END_HEADERS | PADDED, b"\x01\x04\x02/a\0"));
        let first = frame(HEADERS, 1 | PADDED | PRIORITY, b"\x02prior\x82\x04\0\0");
        let input = [PREFACE, &plain, &data, &first, &frame(CONTINUATION, END_HEADERS, b"\x02/<"), &data].concat();
        let changed = frame(HEADERS, 1 | PRIORITY | END_HEADERS, b"prior\x82\x04\x04/\xEF\x9C\xBC");
        let expected = [PREFACE, &plain, &data, &changed, &data].concat();
        for size in 1..=input.len() {
            assert_eq!(filter().apply_to_all(&input, size).unwrap(), expected, "in pieces of {size}");
        }
    }

    #[test]
    fn small_blocks_cannot_expand_without_limit() {
        // An indexed path that needs a stand-in, and an indexed field of 10,000 bytes.
        let indexed = [&b"\x44\x02/<\x40\x01a\x7F\x91\x4D"[..], &[b'a'; 10_000]].concat();
        let expand = |blocks: usize| {
            let references = frame(HEADERS, END_HEADERS, &[0xBE; 20]).repeat(blocks);
            let input = [PREFACE, &frame(HEADERS, END_HEADERS, &indexed), &references].concat();
            filter().apply_to_all(&input, input.len())
        };
        assert!(expand(1).unwrap().len() > 200_000);
        assert!(expand(100).is_err());
    }

    #[test]
    fn only_a_short_upload_stays_open() {
        let stream = |headers: &[u8], rest: &[u8], flags| {
            [frame(HEADERS, END_HEADERS, headers), frame(DATA, 0, b"a"), frame(DATA, flags, rest)].concat()
        };
        let start = [PREFACE, &stream(b"\x5C\x012", b"b", END_STREAM), &stream(b"\x82", b"", END_STREAM)].concat();
        let input = [&start[..], &stream(b"\xBE", b"", END_STREAM)].concat();
        assert_eq!(filter().apply_to_all(&input, 1).unwrap(), input);
        for size in 1..=input.len() {
            let filter = Filter { allows_short_uploads: true, ..Filter::new(HashInPath::EndsTarget) };
            let output = AnyFilter::Http2(Box::new(filter)).apply_to_all(&input, size).unwrap();
            assert_eq!(output, [&start[..], &stream(b"\xBE", b"", 0)].concat(), "in pieces of {size}");
        }
    }

    #[test]
    fn an_invalid_block_is_left_to_hyper_only_while_its_table_is_complete() {
        let endless = [frame(HEADERS, 0, b""), frame(CONTINUATION, 0, b"").repeat(20_000)].concat();
        for invalid in [
            frame(HEADERS, END_HEADERS, b"\x04\x09/"),
            frame(HEADERS, END_HEADERS, b"\xFE"),
            frame(HEADERS, END_HEADERS | PRIORITY, b"\0\0\0\x01\0\x82"),
            frame(PUSH_PROMISE, END_HEADERS, b"\0\0\0\x82"),
            endless,
        ] {
            let input = [PREFACE, &invalid].concat();
            assert_eq!(filter().apply_to_all(&input, 100).unwrap(), input);
            let input = [PREFACE, &frame(HEADERS, END_HEADERS, b"\x44\x02/<"), &invalid].concat();
            assert!(filter().apply_to_all(&input, 100).is_err());
        }
    }
}
