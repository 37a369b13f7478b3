//! The syntax of cron schedules. Error messages reach API clients, so they match those of Kubernetes.

use std::num::IntErrorKind;
use std::time::Duration;

use jiff::tz::TimeZone;

use super::{Fields, Rule};

/// Where a schedule was written. [`super::Schedule::parse_flag`] lists the differences.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    CronJob,
    Flag,
}

struct Bounds {
    min: u64,
    max: u64,
    /// Names of the values, starting at `min`.
    names: &'static [&'static str],
}

const MINUTES: Bounds = Bounds { min: 0, max: 59, names: &[] };
const HOURS: Bounds = Bounds { min: 0, max: 23, names: &[] };
const DAYS: Bounds = Bounds { min: 1, max: 31, names: &[] };
const MONTHS: Bounds = Bounds {
    min: 1,
    max: 12,
    names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
};
const WEEKDAYS: Bounds = Bounds { min: 0, max: 6, names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"] };

#[derive(Default)]
struct Values {
    bits: u64,
    /// Written as `*` or `?`, with no step above 1.
    wildcard: bool,
}

pub(super) fn rule(text: &str, source: Source) -> Result<Rule, String> {
    if text.is_empty() {
        return Err("empty spec string".to_owned());
    }
    let (zone, text) = split_zone(text)?;
    if let Some(duration) = text.strip_prefix("@every ") {
        let interval = interval(duration, source).map_err(|why| format!("failed to parse duration {text}: {why}"))?;
        return Ok(Rule::Every(interval));
    }
    let text = match text {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        _ if text.starts_with('@') => return Err(format!("unrecognized descriptor: {text}")),
        _ => text,
    };
    Ok(Rule::Calendar(fields(text, source)?, zone))
}

fn split_zone(text: &str) -> Result<(TimeZone, &str), String> {
    let Some(rest) = text.strip_prefix("TZ=").or_else(|| text.strip_prefix("CRON_TZ=")) else {
        return Ok((TimeZone::UTC, text));
    };
    let (name, rest) =
        rest.split_once(' ').ok_or("invalid schedule format: runtime error: slice bounds out of range [:-1]")?;
    // "Local" is UTC so that all control-plane nodes agree, whatever their own time zones are.
    let zone = if matches!(name, "" | "Local") { Some(TimeZone::UTC) } else { crate::time_zones::load(name) };
    Ok((zone.ok_or_else(|| format!("provided bad location {name}: unknown time zone {name}"))?, rest.trim()))
}

fn interval(text: &str, source: Source) -> Result<Duration, String> {
    if source == Source::Flag {
        let interval = util::duration::parse_flag(text.trim())?;
        return if interval.as_secs() > 0 { Ok(interval) } else { Err("must be at least one second".to_owned()) };
    }
    let nanos = util::duration::parse(text).map_err(|error| error.to_string())?;
    Ok(Duration::from_secs((nanos / 1_000_000_000).max(1).unsigned_abs()))
}

fn fields(text: &str, source: Source) -> Result<Fields, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let [minute, hour, day, month, weekday] = words[..] else {
        return Err(format!("expected exactly 5 fields, found {}: [{}]", words.len(), words.join(" ")));
    };
    let (minutes, hours) = (field(minute, &MINUTES)?.bits, field(hour, &HOURS)?.bits);
    let (days, months, weekdays) = (field(day, &DAYS)?, field(month, &MONTHS)?.bits, field(weekday, &WEEKDAYS)?);
    let unrestricted = match source {
        Source::CronJob => days.wildcard || weekdays.wildcard,
        Source::Flag => day.starts_with(['*', '?']) || weekday.starts_with(['*', '?']),
    };
    Ok(Fields { minutes, hours, days: days.bits, months, weekdays: weekdays.bits, either_day: !unrestricted })
}

/// A comma-separated list of ranges. Empty items are ignored.
fn field(text: &str, bounds: &Bounds) -> Result<Values, String> {
    text.split(',').filter(|item| !item.is_empty()).try_fold(Values::default(), |all, item| {
        let values = range(item, bounds)?;
        Ok(Values { bits: all.bits | values.bits, wildcard: all.wildcard || values.wildcard })
    })
}

/// `*`, `?`, `A` or `A-B`, with an optional `/STEP`. `A/STEP` runs to the end of the field's range.
fn range(text: &str, bounds: &Bounds) -> Result<Values, String> {
    let Bounds { min, max, .. } = *bounds;
    let (span, step) = text.split_once('/').map_or((text, None), |(span, step)| (span, Some(step)));
    let (first, last) = span.split_once('-').map_or((span, None), |(first, last)| (first, Some(last)));
    let wildcard = matches!(first, "*" | "?");
    let start = if wildcard { min } else { value(first, bounds)? };
    let end = match last {
        _ if wildcard => max,
        Some(last) if last.contains('-') => return Err(format!("too many hyphens: {text}")),
        Some(last) => value(last, bounds)?,
        None if step.is_some() => max,
        None => start,
    };
    let step = match step {
        Some(step) if step.contains('/') => return Err(format!("too many slashes: {text}")),
        Some(step) => number(step)?,
        None => 1,
    };
    if start < min {
        return Err(format!("beginning of range ({start}) below minimum ({min}): {text}"));
    }
    if end > max {
        return Err(format!("end of range ({end}) above maximum ({max}): {text}"));
    }
    if start > end {
        return Err(format!("beginning of range ({start}) beyond end of range ({end}): {text}"));
    }
    if step == 0 {
        return Err(format!("step of range should be a positive number: {text}"));
    }
    let bits = (start..=end).filter(|value| (value - start) % step == 0).fold(0, |bits, value| bits | (1 << value));
    Ok(Values { bits, wildcard: wildcard && step == 1 })
}

fn value(text: &str, bounds: &Bounds) -> Result<u64, String> {
    let named = bounds.names.iter().zip(bounds.min..).find(|(name, _)| text.eq_ignore_ascii_case(name));
    named.map_or_else(|| number(text), |(_, value)| Ok(value))
}

fn number(text: &str) -> Result<u64, String> {
    let number = text.parse::<i64>().map_err(|error| {
        let overflow = matches!(error.kind(), IntErrorKind::PosOverflow | IntErrorKind::NegOverflow);
        let why = if overflow { "value out of range" } else { "invalid syntax" };
        format!("failed to parse int from {text}: strconv.Atoi: parsing {text:?}: {why}")
    })?;
    u64::try_from(number).map_err(|_| format!("negative number ({number}) not allowed: {text}"))
}
