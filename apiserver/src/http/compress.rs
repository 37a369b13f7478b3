//! gzip of large answers for clients that accept it, as upstream: only above 128 KiB.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::pieces::Pieces;

/// Answers below this many bytes go out as they are.
pub const THRESHOLD: usize = 128 * 1024;

/// Whether `Accept-Encoding` allows gzip.
pub fn accepts_gzip(headers: &http::HeaderMap) -> bool {
    headers.get_all(http::header::ACCEPT_ENCODING).iter().filter_map(|v| v.to_str().ok()).any(|v| {
        v.split(',').any(|item| {
            let mut parts = item.split(';').map(str::trim);
            let coding = parts.next().unwrap_or("");
            let refused = parts.any(|p| p.strip_prefix("q=").is_some_and(|q| q.parse::<f32>() == Ok(0.0)));
            (coding.eq_ignore_ascii_case("gzip") || coding == "*") && !refused
        })
    })
}

/// How much is compressed at a time, in bytes; then others have their turn.
const SLICE: usize = 128 * 1024;

/// One gzip member of all the pieces.
pub async fn gzip(pieces: Pieces) -> Bytes {
    let failed = |error| unreachable!("writing to memory cannot fail: {error}");
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    for chunk in pieces {
        for slice in chunk.chunks(SLICE) {
            encoder.write_all(slice).unwrap_or_else(failed);
            tokio::task::yield_now().await;
        }
    }
    encoder.try_finish().unwrap_or_else(failed);
    std::mem::take(encoder.get_mut()).into()
}
