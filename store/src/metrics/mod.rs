//! Counting for those who watch a store: atomics with fixed places, so that what is counted hardly notices.

pub mod latency;
pub mod members;

use std::sync::atomic::AtomicU64;

pub use metrics::process;
use metrics::{Buckets, Histogram, doubling};

/// etcd's bounds for what the disk does for the log: 1 ms to 8 s.
const DISK: Buckets = Buckets::new(&doubling::<14>(0.001));

/// What the log asked of its disk.
#[derive(Debug)]
pub struct LogTimes {
    pub write: Histogram,
    pub sync: Histogram,
    /// From the beginning of a group's write until it is durable.
    pub commit: Histogram,
    /// Bytes of records that are durable.
    pub bytes: AtomicU64,
    pub latency: latency::Latency,
}

impl Default for LogTimes {
    fn default() -> Self {
        let histogram = || Histogram::new(DISK);
        let (bytes, latency) = Default::default();
        LogTimes { write: histogram(), sync: histogram(), commit: histogram(), bytes, latency }
    }
}
