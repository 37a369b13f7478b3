//! Past times as people write them, in the local time zone.

use anyhow::{Context as _, bail};
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use crate::error::{Result, usage};
use crate::flags::Args;

/// A time that was read from a server's output may be this far ahead of the local clock.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_secs(60);

/// The time zone of `TZ`, or else of /etc/localtime, or else UTC.
pub(super) fn zone() -> TimeZone {
    let variable = std::env::var("TZ").unwrap_or_else(|_| "/etc/localtime".to_owned());
    let name = variable.strip_prefix(':').unwrap_or(&variable);
    let zone = if name.starts_with('/') {
        std::fs::read(name).ok().and_then(|data| TimeZone::tzif(name, &data).ok())
    } else {
        api::time_zones::load(name).or_else(|| TimeZone::posix(name).ok())
    };
    zone.unwrap_or(TimeZone::UTC)
}

/// The time that a flag names, if it is given.
pub(super) fn flag(args: &Args, name: &str) -> Result<Option<Timestamp>> {
    let Some(text) = args.get(name) else {
        return Ok(None);
    };
    let invalid = |why| usage(&args.verb, format!("invalid argument {text:?} for \"--{name}\" flag: {why}"));
    parse(text, Timestamp::now(), &zone()).map(Some).map_err(invalid)
}

/// Parses the value of a flag that names a time.
pub fn parse_past_time(text: &str) -> std::result::Result<Timestamp, String> {
    parse(text, Timestamp::now(), &zone()).map_err(|why| why.to_string())
}

fn parse(text: &str, now: Timestamp, zone: &TimeZone) -> Result<Timestamp> {
    let text = text.trim();
    let local = |time: DateTime| zone.to_timestamp(time).ok();
    let time = ago(text, now)
        .or_else(|| named_day(text, now, zone))
        .or_else(|| text.parse().ok())
        .or_else(|| local(text.parse().ok().filter(|_| text.contains('-'))?))
        .or_else(|| {
            let (clock, date) = (clock(text)?, zone.to_datetime(now).date());
            let today = local(date.to_datetime(clock)).filter(|time| time.duration_since(now) <= CLOCK_SKEW);
            today.or_else(|| local(date.yesterday().ok()?.to_datetime(clock)))
        });
    let time = time
        .context("expected a time like 14:05, \"2026-01-31 14:05\" or 2026-01-31T14:05:00Z, or 90m, 2d or yesterday")?;
    if time.duration_since(now) > CLOCK_SKEW {
        bail!("that is in the future");
    }
    Ok(time.max(Timestamp::UNIX_EPOCH))
}

/// `90m`, `2d`, `1d12h` or `2 hours ago`.
fn ago(text: &str, now: Timestamp) -> Option<Timestamp> {
    let duration = util::duration::parse_flag(text.strip_suffix("ago").unwrap_or(text)).ok()?;
    Some(now.checked_sub(SignedDuration::try_from(duration).ok()?).unwrap_or(Timestamp::UNIX_EPOCH))
}

/// `now`, or `today` or `yesterday` with an optional time. Without one, a day is its start, as in journalctl.
fn named_day(text: &str, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    let (day, time) = text.split_once(' ').map_or((text, None), |(day, time)| (day, Some(time.trim())));
    let today = zone.to_datetime(now).date();
    let date = match day.to_ascii_lowercase().as_str() {
        "now" if time.is_none() => return Some(now),
        "today" => today,
        "yesterday" => today.yesterday().ok()?,
        _ => return None,
    };
    zone.to_timestamp(date.to_datetime(time.map_or(Some(Time::midnight()), clock)?)).ok()
}

/// `14:05` or `9:05:30`.
fn clock(text: &str) -> Option<Time> {
    let padding = if text.find(':')? == 1 { "0" } else { "" };
    let is_plain = text.bytes().all(|byte| byte.is_ascii_digit() || b":.".contains(&byte));
    format!("{padding}{text}").parse().ok().filter(|_| is_plain)
}

/// A time in a form that [`flag`] reads, without the fraction of its second.
pub(super) fn display(time: Timestamp, zone: &TimeZone) -> String {
    zone.to_datetime(time).strftime("%Y-%m-%d %H:%M:%S").to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn times_are_local_and_past() {
        // 15:00 in Berlin, on the day on which summer time began.
        let (now, zone) = ("2026-03-29T13:00:00Z".parse().unwrap(), api::time_zones::load("Europe/Berlin").unwrap());
        for (text, expected) in [
            ("14:05", "2026-03-29T12:05:00Z"),
            ("9:05:30", "2026-03-29T07:05:30Z"),
            ("16:00", "2026-03-28T15:00:00Z"),
            ("2026-03-27 14:05", "2026-03-27T13:05:00Z"),
            ("2026-03-27", "2026-03-26T23:00:00Z"),
            ("2026-03-27T14:05:00.5-02:00", "2026-03-27T16:05:00.5Z"),
            ("90m", "2026-03-29T11:30:00Z"),
            ("1d12h ago", "2026-03-28T01:00:00Z"),
            ("1w", "2026-03-22T13:00:00Z"),
            ("90min ago", "2026-03-29T11:30:00Z"),
            ("yesterday", "2026-03-27T23:00:00Z"),
            ("Yesterday 9:30", "2026-03-28T08:30:00Z"),
            ("today", "2026-03-28T23:00:00Z"),
            ("4000000000d", "1970-01-01T00:00:00Z"),
        ] {
            assert_eq!(parse(text, now, &zone).unwrap().to_string(), expected, "{text}");
        }
        for text in ["", "5", "1405", "25:00", "14:05+02:00", "-1h", "d", "today 16:00", "2026-03-30", "2026-02-30"] {
            assert!(parse(text, now, &zone).is_err(), "{text}");
        }
    }
}
