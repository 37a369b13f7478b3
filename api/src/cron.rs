//! Cron schedules for CronJobs and snapshots, with the syntax and semantics of robfig/cron v3, which Kubernetes uses.
//!
//! A schedule matches the wall clock of its time zone. A time that daylight saving skips does not occur on that day,
//! and a time that it repeats occurs twice.

mod parse;
#[cfg(test)]
mod tests;

use std::time::Duration;

use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// How far ahead to search. The rarest date, 29 February on a given weekday, recurs within 40 years.
const SEARCH_YEARS: i16 = 41;
/// How many changes of a zone's UTC offset one search crosses at most.
const MAX_TRANSITIONS: usize = 4 * SEARCH_YEARS as usize;

/// A parsed schedule. Its time zone is UTC unless it has a `TZ=` or `CRON_TZ=` prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule(Rule);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Rule {
    Every(Duration),
    Calendar(Fields, TimeZone),
}

/// The five fields, each with one bit per allowed value.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fields {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// Both day fields are restricted, so a date needs to match only one of them.
    either_day: bool,
}

/// The text is not a schedule. The message is the one that Kubernetes gives.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

impl Schedule {
    /// Parses the schedule of a CronJob: five fields, a descriptor such as `@daily`, or `@every DURATION`.
    ///
    /// # Errors
    /// The syntax is wrong, a value is out of range, or the time zone is unknown.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        parse::rule(text, parse::Source::CronJob).map(Self).map_err(ParseError)
    }

    /// Parses the value of a command-line flag. Unlike [`Self::parse`], it ignores surrounding spaces, does not round
    /// the interval of `@every`, and follows crontab(5) in treating a day field that starts with `*` as unrestricted.
    ///
    /// # Errors
    /// As for [`Self::parse`], or the interval is shorter than one second.
    pub fn parse_flag(text: &str) -> Result<Self, ParseError> {
        parse::rule(text.trim(), parse::Source::Flag).map(Self).map_err(ParseError)
    }

    /// The interval of an `@every` schedule, whose times depend on when counting starts.
    pub fn interval(&self) -> Option<Duration> {
        match self.0 {
            Rule::Every(interval) => Some(interval),
            Rule::Calendar(..) => None,
        }
    }

    /// The first scheduled time strictly after `after`, or `None` if there is none, as for 31 February.
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        let after = Timestamp::from_second(after.as_second()).ok()?;
        match &self.0 {
            Rule::Every(interval) => after.checked_add(*interval).ok(),
            Rule::Calendar(fields, zone) => fields.first_in(zone, after.checked_add(Duration::from_secs(1)).ok()?),
        }
    }

    /// How long to wait from `now` until the next scheduled time, or `None` if there is none.
    pub fn wait(&self, now: Timestamp) -> Option<Duration> {
        self.interval().or_else(|| self.next(now)?.duration_since(now).try_into().ok())
    }
}

impl Fields {
    /// The first match at or after `from`. The wall clock is continuous between two changes of the UTC offset, so
    /// each such period is searched in turn.
    fn first_in(&self, zone: &TimeZone, mut from: Timestamp) -> Option<Timestamp> {
        for _ in 0..MAX_TRANSITIONS {
            let offset = zone.to_offset(from);
            let found = offset.to_timestamp(self.first_on_wall_clock(offset.to_datetime(from))?).ok()?;
            match zone.following(from).next().map(|transition| transition.timestamp()) {
                Some(transition) if transition <= found => from = transition,
                _ => return Some(found),
            }
        }
        None
    }

    fn first_on_wall_clock(&self, from: DateTime) -> Option<DateTime> {
        if self.minutes == 0 || self.hours == 0 {
            return None;
        }
        // Rounds up to a whole minute: the seconds are ignored from here on.
        let from = from.checked_add(SignedDuration::from_secs(59)).ok()?;
        let (mut date, mut earliest) = (from.date(), (from.hour(), from.minute()));
        while date.year() <= from.year() + SEARCH_YEARS {
            if !has(self.months, date.month()) {
                date = date.last_of_month();
            } else if self.matches_day(date)
                && let Some((hour, minute)) = self.times_of_day().find(|time| *time >= earliest)
            {
                return Some(date.at(hour, minute, 0, 0));
            }
            (date, earliest) = (date.tomorrow().ok()?, (0, 0));
        }
        None
    }

    fn matches_day(&self, date: Date) -> bool {
        let (day, weekday) = (has(self.days, date.day()), has(self.weekdays, date.weekday().to_sunday_zero_offset()));
        if self.either_day { day || weekday } else { day && weekday }
    }

    /// Hours and minutes in ascending order.
    fn times_of_day(&self) -> impl Iterator<Item = (i8, i8)> {
        let minutes = || (0..60).filter(|minute| has(self.minutes, *minute));
        (0..24).filter(|hour| has(self.hours, *hour)).flat_map(move |hour| minutes().map(move |minute| (hour, minute)))
    }
}

fn has(field: u64, value: i8) -> bool {
    (field >> value) & 1 == 1
}
