//! HTTP/2: after each frame, hyper must have seen the same requests with the filter as without it.

use http::Version;
use server::lenient::{Filter, HashInPath};

use super::hpack::Encoder;
use super::server::{Request, Server};
use super::{Choices, choose, filtered, reads};

/// With an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PUSH_PROMISE: u8 = 5;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// A body that changes if the filter takes it for a frame.
const BODY: &[u8] = b"\0\0\x04\x01\x04\0\0\0\x01\x44\x02/\"";

#[derive(Clone)]
struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl Frame {
    fn encode(&self, rng: &mut Choices) -> Vec<u8> {
        // A receiver must ignore the reserved bit.
        let stream = self.stream | u32::from(rng.one_in(10)) << 31;
        let length = (self.payload.len() as u32).to_be_bytes();
        [&length[1..], &[self.kind, self.flags], &stream.to_be_bytes(), &self.payload].concat()
    }

    fn maybe_padded(mut self, rng: &mut Choices) -> Self {
        if rng.one_in(4) {
            let padding = vec![0; rng.below(12)];
            self.payload = [&[padding.len() as u8], &self.payload[..], &padding].concat();
            self.flags |= PADDED;
        }
        self
    }
}

pub fn run(rng: &mut Choices) {
    let (count, is_valid) = (1 + rng.below(5), rng.one_in(2));
    let mut frames = connection(rng, count);
    if !is_valid {
        (0..=rng.below(2)).for_each(|_| damage(rng, &mut frames));
    }
    let encoded: Vec<Vec<u8>> = [PREFACE.to_vec()].into_iter().chain(frames.iter().map(|it| it.encode(rng))).collect();
    let input = encoded.concat();
    let shown = input.escape_ascii();
    // Keeping a short upload open is a deliberate difference from hyper, which must not affect a valid connection.
    let allows_short_uploads = is_valid && rng.one_in(2);
    let new_filter = || {
        let mut filter = Filter::new(true, HashInPath::EndsTarget);
        if let Filter::Http2(filter) = &mut filter {
            filter.allows_short_uploads = allows_short_uploads;
        }
        filter
    };
    let by_frame: Vec<&[u8]> = encoded.iter().map(Vec::as_slice).collect();
    let [whole, split] = [&by_frame, &reads(rng, &input)].map(|reads| filtered(&mut new_filter(), reads));
    assert!(whole == split, "the result depends on the reads: {shown}");

    let (mut alone, mut behind, mut filter) =
        (Server::new(Version::HTTP_2), Server::new(Version::HTTP_2), new_filter());
    for frame in by_frame {
        let Some(output) = filtered(&mut filter, &[frame]) else { break };
        alone.receive(frame);
        behind.receive(&output);
        let (alone, behind) = (alone.log.borrow(), behind.log.borrow());
        if alone.is_closed || behind.requests.last().is_some_and(Request::needs_filter) {
            break;
        }
        // h2 overlooks some malformed fields in a block of several frames. It finds them once the filter has joined it.
        let progress = |requests: &[Request]| requests.len() + requests.iter().filter(|it| it.body.is_some()).count();
        if frame[3] == CONTINUATION && (behind.is_closed || progress(&behind.requests) < progress(&alone.requests)) {
            break;
        }
        assert_eq!(alone.requests, behind.requests, "the filter changed a request: {shown}");
    }
    if is_valid {
        let log = behind.log.borrow();
        assert_eq!(log.requests.iter().filter(|it| it.body.is_some()).count(), count, "complete requests: {shown}");
        assert_eq!(log.first_unfiltered, None, "the filter missed a target: {shown}");
    }
}

/// The frames of valid requests, whose bodies are interleaved.
fn connection(rng: &mut Choices, count: usize) -> Vec<Frame> {
    let (mut frames, mut encoder, mut open) = (Vec::new(), Encoder::new(), Vec::new());
    let data = |flags, stream| Frame { kind: DATA, flags, stream, payload: BODY.to_vec() };
    let length = (2 * BODY.len()).to_string();
    for index in 0..count {
        let (stream, has_body) = (2 * index as u32 + 1, rng.one_in(2));
        // With stand-ins, the longest path needs a second frame.
        let repeats = if rng.one_in(40) { choose(rng, &[60, 700, 4200]) } else { 1 };
        let path = format!("{}{}", choose(rng, &["/a", "/\"", "/\"", "/é"]).repeat(repeats), choose(rng, &["", "?a"]));
        let filler = "x\"".repeat(choose(rng, &[1, 1, 20, 900]));
        let mut fields =
            vec![(":method", "PUT"), (":scheme", "https"), (":authority", "a"), (":path", &path), ("x", &filler)];
        fields.extend((has_body && rng.one_in(2)).then_some(("content-length", length.as_str())));
        let block = encoder.block(rng, &fields);
        frames.extend(header_frames(rng, stream, if has_body { 0 } else { END_STREAM }, block));
        if has_body {
            frames.push(data(0, stream).maybe_padded(rng));
            open.insert(rng.below(open.len() + 1), stream);
        }
        frames.extend(rng.one_in(6).then(|| Frame { kind: 0x42, ..data(END_STREAM, stream) }));
        while let Some(stream) = open.pop_if(|_| index + 1 == count || rng.one_in(2)) {
            let has_trailers = rng.one_in(3);
            frames.push(data(if has_trailers { 0 } else { END_STREAM }, stream).maybe_padded(rng));
            if has_trailers {
                let block = encoder.block(rng, &[("x", "/\"")]);
                frames.extend(header_frames(rng, stream, END_STREAM, block));
            }
        }
    }
    frames
}

fn header_frames(rng: &mut Choices, stream: u32, mut flags: u8, mut block: Vec<u8>) -> Vec<Frame> {
    let (mut frames, mut end) = (Vec::new(), END_HEADERS);
    for _ in 0..choose(rng, &[0, 0, 0, 1, 2]) {
        let payload = block.split_off(rng.below(block.len() + 1));
        frames.push(Frame { kind: CONTINUATION, flags: std::mem::take(&mut end), stream, payload });
    }
    if rng.one_in(4) {
        block.splice(..0, [0, 0, 0, 0, 16]);
        flags |= PRIORITY;
    }
    frames.push(Frame { kind: HEADERS, flags: flags | end, stream, payload: block }.maybe_padded(rng));
    frames.reverse();
    frames
}

fn damage(rng: &mut Choices, frames: &mut Vec<Frame>) {
    let (index, other) = (rng.below(frames.len()), rng.below(frames.len()));
    let (donor, frame) = (frames[other].clone(), &mut frames[index]);
    match rng.below(9) {
        0 => frame.flags ^= choose(rng, &[END_STREAM, END_HEADERS, PADDED, PRIORITY]),
        1 => frame.kind = rng.below(11) as u8,
        2 => frame.stream = donor.stream,
        3 => frames.insert(index, donor),
        4 => frames.swap(index, other),
        5 => {
            // The stream depends on itself.
            frame.payload.splice(..0, frame.stream.to_be_bytes().into_iter().chain([16]));
            frame.flags |= PRIORITY;
        }
        6 => {
            // A malformed block that adds to the table.
            let payload = b"\0\0\0\x02\x40\x01y\x01z\x82".to_vec();
            frames.insert(index, Frame { kind: PUSH_PROMISE, flags: END_HEADERS, stream: 1, payload });
        }
        _ => {
            super::corrupt(rng, &mut frame.payload, &[donor.payload]);
            frame.payload.truncate(17_000);
        }
    }
}
