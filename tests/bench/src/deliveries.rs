//! Counts the events that many watchers receive, and finds the moment when the last one arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::meter::{Figure, Meter};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A server may end the watches of clients that lag. After this long without an event, no more are expected.
const SILENCE: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(120);

/// The number of events that all watchers together have received. Clones share it.
#[derive(Clone, Default)]
pub struct Deliveries(Arc<AtomicI64>);

impl Deliveries {
    /// Counts events that the caller has parsed.
    pub fn add(&self, events: i64) {
        self.0.fetch_add(events, Ordering::Relaxed);
    }

    /// Splits a JSON watch into its events, and counts those that add an object, until the response ends or fails.
    /// The events that it then misses show in the count.
    pub async fn count_added(self, mut watch: reqwest::Response) {
        let mut lines = LineSplitter::default();
        while let Ok(Some(bytes)) = watch.chunk().await {
            let mut added = 0;
            lines.split(&bytes, |event| added += i64::from(event.starts_with(br#"{"type":"ADDED""#)));
            self.add(added);
        }
    }

    fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed).try_into().unwrap_or(0)
    }

    /// Waits until `due` events have arrived or no more do, and returns their rate up to the last one.
    pub async fn rate(&self, meter: &Meter, due: u64) -> Result<Figure> {
        let (start, mut count) = (Instant::now(), self.count());
        let (mut figure, mut last_event) = (meter.rate(count), start);
        while count < due && last_event.elapsed() < SILENCE {
            ensure!(start.elapsed() < TIMEOUT, "only {count} of {due} events arrived within {TIMEOUT:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.count() != count {
                count = self.count();
                (figure, last_event) = (meter.rate(count), Instant::now());
            }
        }
        if count < due {
            eprintln!("  only {count} of {due} events arrived");
        }
        // A rate of a few surviving watchers would not be comparable.
        ensure!(count >= due / 2, "most watches ended or stalled: only {count} of {due} events arrived");
        figure
    }
}

/// Holds the start of a line whose end has not arrived.
#[derive(Default)]
struct LineSplitter(Vec<u8>);

impl LineSplitter {
    /// Calls `visit` with each line that ends in `bytes`, in one piece.
    fn split(&mut self, bytes: &[u8], mut visit: impl FnMut(&[u8])) {
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', bytes) {
            if self.0.is_empty() {
                visit(&bytes[start..end]);
            } else {
                self.0.extend_from_slice(&bytes[start..end]);
                visit(&self.0);
                self.0.clear();
            }
            start = end + 1;
        }
        self.0.extend_from_slice(&bytes[start..]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_do_not_depend_on_where_reads_end() {
        let stream = b"first\nb\nthe third\nunfinished";
        for size in 1..=stream.len() {
            let (mut splitter, mut lines) = (LineSplitter::default(), Vec::new());
            stream.chunks(size).for_each(|bytes| splitter.split(bytes, |line| lines.push(line.to_vec())));
            assert_eq!(lines, [&b"first"[..], b"b", b"the third"], "reads of {size} bytes");
        }
    }
}
