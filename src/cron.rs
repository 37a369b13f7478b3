//! Times that repeat, as crontabs and k3s have them: five fields, `@daily` and its like, or `@every 6h`. They are UTC.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};

/// Lowest and highest value of each field: minute, hour, day, month, day of the week.
const FIELDS: [(u8, u8); 5] = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 6)];
const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
/// A day such as 29 February on a Monday comes again after 28 years; what never comes is not looked for longer.
const FURTHEST: i32 = 29 * 366;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cron {
    Every(Duration),
    /// A bit for each value of each field, and whether any day of the month, or of the week, will do.
    At {
        fields: [u64; 5],
        any_day: bool,
    },
}

impl Cron {
    pub fn parse(text: &str) -> Result<Self> {
        let text = match text.trim() {
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            other => other,
        };
        if let Some(every) = text.strip_prefix("@every ") {
            let every = util::duration::parse_flag(every.trim()).map_err(anyhow::Error::msg)?;
            if every < Duration::from_secs(1) {
                bail!("{text}: the interval must be at least one second");
            }
            return Ok(Cron::Every(every));
        }
        let words: Vec<&str> = text.split_whitespace().collect();
        if words.len() != FIELDS.len() {
            bail!("{text:?} has {} fields; expected 5: minute, hour, day, month and day of the week", words.len());
        }
        let mut fields = [0; 5];
        for (at, word) in words.iter().enumerate() {
            fields[at] = field(word, at).with_context(|| format!("{text:?}: {word:?}"))?;
        }
        let is_any = |word: &str| word.starts_with(['*', '?']);
        Ok(Cron::At { fields, any_day: is_any(words[2]) || is_any(words[4]) })
    }

    /// How long until it is time, from `now` on; `None` when that day never comes.
    pub fn wait(&self, now: Timestamp) -> Option<Duration> {
        match self {
            Cron::Every(every) => Some(*every),
            Cron::At { fields, any_day } => {
                let now = now.to_zoned(TimeZone::UTC).datetime();
                Duration::try_from(next(fields, *any_day, now)?.duration_since(now)).ok()
            }
        }
    }
}

fn next([minutes, hours, days, months, weekdays]: &[u64; 5], any_day: bool, now: DateTime) -> Option<DateTime> {
    let has = |field: &u64, value: i8| field >> value & 1 == 1;
    for ahead in 0..FURTHEST {
        let day = now.date().checked_add(ahead.days()).ok()?;
        let (of_month, of_week) = (has(days, day.day()), has(weekdays, day.weekday().to_sunday_zero_offset()));
        let is_due = if any_day { of_month && of_week } else { of_month || of_week };
        if !is_due || !has(months, day.month()) {
            continue;
        }
        let times = (0..24).filter(|hour| has(hours, *hour));
        let mut times =
            times.flat_map(|hour| (0..60).filter(|at| has(minutes, *at)).map(move |at| day.at(hour, at, 0, 0)));
        if let Some(next) = times.find(|time| *time > now) {
            return Some(next);
        }
    }
    None
}

/// `*`, `a`, `a-b`, each with an optional `/step`, comma separated.
fn field(text: &str, at: usize) -> Result<u64> {
    let (low, high) = FIELDS[at];
    let mut bits = 0;
    for part in text.split(',') {
        let (range, step) = part.split_once('/').map_or((part, None), |(range, step)| (range, Some(step)));
        let (from, to) = match range.split_once('-') {
            _ if matches!(range, "*" | "?") => (low, high),
            Some((from, to)) => (number(from, at)?, number(to, at)?),
            None if step.is_some() => (number(range, at)?, high),
            None => (number(range, at)?, number(range, at)?),
        };
        let step: usize = step.map_or(Ok(1), str::parse)?;
        if from < low || to > high || from > to || step == 0 {
            bail!("values must be between {low} and {high}");
        }
        (from..=to).step_by(step).for_each(|value| bits |= 1 << value);
    }
    Ok(bits)
}

fn number(text: &str, at: usize) -> Result<u8> {
    let names: &[&str] = match at {
        3 => &MONTHS,
        4 => &DAYS,
        _ => &[],
    };
    let named = names.iter().position(|name| text.eq_ignore_ascii_case(name));
    match named {
        Some(place) => Ok(place as u8 + FIELDS[at].0),
        None => text.parse().with_context(|| format!("{text:?} is not a number")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn the_next_time_is_found() {
        // A Wednesday.
        let now: Timestamp = "2025-01-15T10:30:20Z".parse().unwrap();
        for (text, expected) in [
            ("* * * * *", "2025-01-15T10:31:00Z"),
            ("0 */12 * * *", "2025-01-15T12:00:00Z"),
            ("30 10 * * *", "2025-01-16T10:30:00Z"),
            ("@monthly", "2025-02-01T00:00:00Z"),
            ("0 9 * * mon-fri", "2025-01-16T09:00:00Z"),
            ("0 0 1 * fri", "2025-01-17T00:00:00Z"),
            ("5,10-20/5 8 29 feb *", "2028-02-29T08:05:00Z"),
        ] {
            let wait = Cron::parse(text).unwrap().wait(now).unwrap();
            assert_eq!((now + wait).to_string(), expected, "{text}");
        }
        assert_eq!(Cron::parse("0 0 31 feb *").unwrap().wait(now), None);
        assert_eq!(Cron::parse("@every 1h30m").unwrap(), Cron::Every(Duration::from_secs(5400)));
    }

    #[test]
    fn what_is_no_time_is_refused() {
        for text in [
            "",
            "* * * *",
            "60 * * * *",
            "* * 0 * *",
            "5-1 * * * *",
            "*/0 * * * *",
            "x * * * *",
            "@never",
            "@every 1ms",
        ] {
            assert!(Cron::parse(text).is_err(), "{text}");
        }
    }
}
