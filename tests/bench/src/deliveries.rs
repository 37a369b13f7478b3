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

    /// Counts the events in the next bytes of a JSON watch over HTTP/1.1, which may be split anywhere.
    pub fn add_chunked_json(&self, bytes: &[u8]) {
        // An event ends with a line feed. The chunks' own line feeds each follow a carriage return.
        let count = |byte| memchr::memchr_iter(byte, bytes).count() as i64;
        self.add(count(b'\n') - count(b'\r'));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_does_not_depend_on_where_reads_end() {
        let stream = b"6\r\n{}\n{}\n\r\n2\r\n{}\r\n1\r\n\n\r\n";
        for size in 1..=stream.len() {
            let deliveries = Deliveries::default();
            stream.chunks(size).for_each(|bytes| deliveries.add_chunked_json(bytes));
            assert_eq!(deliveries.count(), 3, "reads of {size} bytes");
        }
    }
}
