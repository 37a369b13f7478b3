//! The clock at the edge, and conversions between CRI's nanoseconds and API times.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// Nanoseconds since the epoch, or a span of them, as CRI counts.
pub type Nanos = i64;

pub const SECOND: Nanos = 1_000_000_000;

pub fn now() -> Nanos {
    i64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX)
}

/// The instant with the fraction of a second cut off: API times have whole seconds.
pub fn api_time(nanos: Nanos) -> Time {
    Time(Timestamp::from_second(nanos.div_euclid(SECOND)).unwrap_or(Timestamp::UNIX_EPOCH))
}

pub fn nanos_of(time: &Time) -> Nanos {
    i64::try_from(time.0.as_nanosecond()).unwrap_or(i64::MAX)
}
