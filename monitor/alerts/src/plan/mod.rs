//! The decisions, without IO or a clock: which problems are one alert, when it starts and ends, and who is sent what.

mod causes;
pub(crate) mod deliver;
pub(crate) mod group;
#[cfg(test)]
mod tests;
pub(crate) mod track;

/// Whether `seconds` have passed since `time`. A time in the future counts, so that a clock that was set back delays
/// nothing.
pub(crate) fn has_passed(time: i64, seconds: i64, now: i64) -> bool {
    now < time || now.saturating_sub(time) >= seconds
}
