//! Recognizes an HTTP/2 upload that ends short of its `Content-Length`.
//!
//! curl ends an upload that way when an error response begins. h2 would reset the stream, and cut off the response.

use std::collections::VecDeque;

/// More than the streams of a connection. Those that were reset stay until newer ones displace them.
const MAX_UPLOADS: usize = 256;

/// The streams that have a declared length, with the bytes that each has yet to send.
#[derive(Default)]
pub(super) struct Uploads(VecDeque<([u8; 4], u64)>);

impl Uploads {
    pub fn begin(&mut self, stream: [u8; 4], length: u64) {
        self.0.truncate(MAX_UPLOADS - 1);
        self.0.push_front((stream, length));
    }

    /// Counts a DATA frame, and returns whether it ends its stream too early. Padding can hide that.
    pub fn ends_early(&mut self, stream: [u8; 4], length: usize, is_last: bool) -> bool {
        let Some(index) = self.0.iter().position(|(known, _)| *known == stream) else { return false };
        self.0[index].1 = self.0[index].1.saturating_sub(length as u64);
        is_last && self.0.remove(index).is_some_and(|(_, missing)| missing > 0)
    }
}
