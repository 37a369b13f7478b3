//! Which scheduled time of a CronJob is due, and which comes next.

use api::cron::{ParseError, Schedule};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec};

/// More missed start times than this cause a warning.
const MANY_MISSED: usize = 100;

/// Whether the schedule names its own time zone, which only objects stored by old versions of Kubernetes may.
pub fn has_inline_zone(spec: &CronJobSpec) -> bool {
    spec.schedule.contains("TZ")
}

/// The schedule in the CronJob's time zone, or in UTC if it has none.
pub fn schedule(spec: &CronJobSpec) -> Result<Schedule, ParseError> {
    match &spec.time_zone {
        Some(zone) if !has_inline_zone(spec) => Schedule::parse(&format!("TZ={zone} {}", spec.schedule)),
        _ => Schedule::parse(&spec.schedule),
    }
}

/// The next scheduled time, if the update changed the schedule or the time zone. The CronJob is then not reconciled
/// at once, which would start a Job for a past time that only the new schedule has.
pub fn after_edit(old: &CronJob, new: &CronJob, now: Timestamp) -> Option<Timestamp> {
    let unchanged = old.spec.schedule == new.spec.schedule && old.spec.time_zone == new.spec.time_zone;
    if unchanged || old.metadata.uid != new.metadata.uid {
        return None;
    }
    let last = new.status.as_ref().and_then(|status| status.last_schedule_time.as_ref());
    let since = last.or(new.metadata.creation_timestamp.as_ref())?.0;
    let schedule = schedule(&new.spec).ok()?;
    schedule.next(latest(&schedule, since, now).unwrap_or(since))
}

/// The latest scheduled time after `since` and not after `now`. An `@every` schedule counts from `since`.
///
/// The cost is logarithmic in the time between the two, so a clock that is wrong by decades does no harm.
pub fn latest(schedule: &Schedule, since: Timestamp, now: Timestamp) -> Option<Timestamp> {
    let due_after = |second| schedule.next(Timestamp::from_second(second).ok()?).filter(|time| *time <= now);
    let (mut low, mut high) = (since.as_second(), now.as_second());
    due_after(low)?;
    if let Some(interval) = schedule.interval() {
        let interval = i64::try_from(interval.as_secs()).ok()?;
        return Timestamp::from_second(high - (high - low).checked_rem(interval)?).ok();
    }
    // Binary search: a time after `low` is due, and none after `high` is.
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        if due_after(middle).is_some() {
            low = middle;
        } else {
            high = middle;
        }
    }
    due_after(low)
}

/// Whether more than [`MANY_MISSED`] scheduled times lie after `since` and not after `now`.
pub fn missed_many(schedule: &Schedule, since: Timestamp, now: Timestamp) -> bool {
    let times = std::iter::successors(schedule.next(since), |time| schedule.next(*time));
    times.take_while(|time| *time <= now).nth(MANY_MISSED).is_some()
}
