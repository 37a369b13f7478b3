//! The clock at the edge, and conversions between CRI's nanoseconds and API times.

use std::sync::atomic::{AtomicI64, Ordering};

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// Nanoseconds since the epoch, or a span of them, as CRI counts.
pub type Nanos = i64;

pub const SECOND: Nanos = 1_000_000_000;

static LATEST_READING: AtomicI64 = AtomicI64::new(0);

pub fn now() -> Nanos {
    let now = i64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX);
    LATEST_READING.fetch_max(now, Ordering::Relaxed);
    now
}

/// The latest time that the kubelet has read since the last call. If it lies ahead, the clock was set back meanwhile.
pub fn take_latest_clock_reading() -> Timestamp {
    api_time(LATEST_READING.swap(0, Ordering::Relaxed)).0
}

/// The instant with the fraction of a second cut off: API times have whole seconds.
pub fn api_time(nanos: Nanos) -> Time {
    Time(Timestamp::from_second(nanos.div_euclid(SECOND)).unwrap_or(Timestamp::UNIX_EPOCH))
}

pub fn nanos_of(time: &Time) -> Nanos {
    i64::try_from(time.0.as_nanosecond()).unwrap_or(i64::MAX)
}
