//! Decides what to do about one CronJob at a given time: its status, the Job to start and the Jobs to delete.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use api::cron::Schedule;
use client::EventType;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus, Job};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt as _;

use super::job::{self, Outcome};
use super::times;
use crate::owner::is_controlled_by;

/// How far `lastScheduleTime` may be ahead of the clock without a warning.
const TOLERATED_SKEW: SignedDuration = SignedDuration::from_mins(1);

/// What to do, in this order: start the Job, write the status, prune.
#[derive(Debug, Default)]
pub struct Plan {
    /// The status before `start` is carried out.
    pub status: CronJobStatus,
    pub events: Vec<Event>,
    pub start: Option<Start>,
    /// Finished Jobs beyond the history limits.
    pub prune: Vec<Arc<Job>>,
    /// When to plan again, even if nothing changes.
    pub next: Option<Timestamp>,
}

/// The run for one scheduled time.
#[derive(Debug)]
pub struct Start {
    pub time: Timestamp,
    pub job: Job,
    /// Active Jobs to delete first.
    pub replace: Vec<Arc<Job>>,
}

/// An event about the CronJob.
#[derive(Debug)]
pub struct Event {
    pub type_: EventType,
    pub reason: &'static str,
    pub message: String,
}

/// Plans for a CronJob. `jobs` are the Jobs that it controls or lists as active. Only finished ones may be gone.
pub fn plan(cron_job: &CronJob, jobs: &[Arc<Job>], now: Timestamp) -> Plan {
    let mut plan = Plan { status: status_of(cron_job), ..Plan::default() };
    plan.recover_starts(cron_job, jobs, now);
    plan.observe(jobs);
    if cron_job.metadata.deletion_timestamp.is_none() {
        let spec = &cron_job.spec;
        plan.prune = beyond_limit(cron_job, jobs, Outcome::Complete, spec.successful_jobs_history_limit);
        plan.prune.extend(beyond_limit(cron_job, jobs, Outcome::Failed, spec.failed_jobs_history_limit));
        plan.schedule(cron_job, jobs, now);
    }
    plan
}

/// The stored status, or an empty one.
pub fn status_of(cron_job: &CronJob) -> CronJobStatus {
    cron_job.status.clone().unwrap_or_default()
}

/// Whether `status.active` lists the Job.
pub fn is_active(status: &CronJobStatus, job: &Job) -> bool {
    status.active.iter().flatten().any(|active| active.uid == job.metadata.uid)
}

/// Takes the Job out of `status.active`.
pub fn remove_active(status: &mut CronJobStatus, job: &Job) {
    remove_uid(status, job.metadata.uid.as_deref());
}

fn remove_uid(status: &mut CronJobStatus, uid: Option<&str>) {
    if let Some(active) = &mut status.active {
        active.retain(|active| active.uid.as_deref() != uid);
    }
    status.active.take_if(|active| active.is_empty());
}

/// Records that `job` is the run for the scheduled `time`.
pub fn record_start(status: &mut CronJobStatus, job: &Job, time: Timestamp) {
    if job::outcome(job).is_none() && !is_active(status, job) {
        status.active.get_or_insert_default().push(job::reference(job));
    }
    status.last_schedule_time = status.last_schedule_time.take().max(Some(Time(time)));
}

/// The Jobs with this outcome that exceed the limit, oldest first.
fn beyond_limit(cron_job: &CronJob, jobs: &[Arc<Job>], outcome: Outcome, limit: Option<i32>) -> Vec<Arc<Job>> {
    let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else {
        return Vec::new();
    };
    let uid = cron_job.uid().unwrap_or_default();
    let counts = |job: &Job| {
        job::outcome(job) == Some(outcome) && job.metadata.deletion_timestamp.is_none() && is_controlled_by(job, &uid)
    };
    let mut finished: Vec<_> = jobs.iter().filter(|job| counts(job)).cloned().collect();
    finished.sort_by_cached_key(|job| {
        let started = job.status.as_ref().and_then(|status| status.start_time.as_ref());
        (started.map_or(Timestamp::MAX, |time| time.0), job.name_any())
    });
    finished.truncate(finished.len().saturating_sub(limit));
    finished
}

impl Plan {
    /// Whether there is nothing to write, delete or report.
    pub fn is_idle(&self, cron_job: &CronJob) -> bool {
        self.start.is_none() && self.prune.is_empty() && self.events.is_empty() && self.status == status_of(cron_job)
    }

    fn normal(&mut self, reason: &'static str, message: impl Into<String>) {
        self.events.push(Event { type_: EventType::Normal, reason, message: message.into() });
    }

    fn warn(&mut self, reason: &'static str, message: impl Into<String>) {
        self.events.push(Event { type_: EventType::Warning, reason, message: message.into() });
    }

    /// Records Jobs that the controller created but could not write to the status, as after a crash. Otherwise the
    /// concurrency policy would overlook them.
    fn recover_starts(&mut self, cron_job: &CronJob, jobs: &[Arc<Job>], now: Timestamp) {
        let recorded = self.status.last_schedule_time.as_ref().map(|time| time.0);
        for job in jobs {
            if let Some(time) = job::scheduled_time(cron_job, job).filter(|time| Some(*time) > recorded && *time <= now)
            {
                record_start(&mut self.status, job, time);
            }
        }
    }

    /// Brings `active` and `lastSuccessfulTime` up to date.
    fn observe(&mut self, jobs: &[Arc<Job>]) {
        for job in jobs {
            let (outcome, name) = (job::outcome(job), job.name_any());
            match (outcome, is_active(&self.status, job)) {
                (Some(outcome), true) => {
                    remove_active(&mut self.status, job);
                    self.normal("SawCompletedJob", format!("Saw completed job: {name}, condition: {outcome}"));
                }
                (None, false) if job.metadata.deletion_timestamp.is_none() => {
                    let message = format!("Saw a job that the controller did not create or forgot: {name}");
                    self.warn("UnexpectedJob", message);
                }
                _ => {}
            }
            if outcome == Some(Outcome::Complete) {
                let completed = job.status.as_ref().and_then(|status| status.completion_time.clone());
                self.status.last_successful_time = self.status.last_successful_time.take().max(completed);
            }
        }
        for active in self.status.active.clone().into_iter().flatten() {
            if jobs.iter().all(|job| job.metadata.uid != active.uid) {
                remove_uid(&mut self.status, active.uid.as_deref());
                self.normal("MissingJob", format!("Active job went missing: {}", active.name.unwrap_or_default()));
            }
        }
    }

    /// The schedule and `spec.timeZone`. `None` if the CronJob is suspended or one of them is invalid.
    fn usable_schedule(&mut self, cron_job: &CronJob) -> Option<(Schedule, TimeZone)> {
        let (spec, text) = (&cron_job.spec, &cron_job.spec.schedule);
        let zone_name = spec.time_zone.as_deref().unwrap_or("UTC");
        let Some(zone) = api::time_zones::load(zone_name) else {
            self.warn("UnknownTimeZone", format!("invalid timeZone: {zone_name:?}: unknown time zone {zone_name}"));
            return None;
        };
        if spec.suspend == Some(true) {
            return None;
        }
        if times::has_inline_zone(spec) {
            let message = format!(
                "CRON_TZ or TZ used in schedule {text:?} is not officially supported, see \
                 https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details"
            );
            self.warn("UnsupportedSchedule", message);
        }
        match times::schedule(spec) {
            Ok(schedule) => Some((schedule, zone)),
            Err(error) => {
                self.warn("UnparseableSchedule", format!("unparseable schedule: {text:?} : {error}"));
                None
            }
        }
    }

    /// Sets `next`, and `start` if a time is due. Of several missed times only the latest runs.
    fn schedule(&mut self, cron_job: &CronJob, jobs: &[Arc<Job>], now: Timestamp) {
        let Some((schedule, zone)) = self.usable_schedule(cron_job) else {
            return;
        };
        let last = self.status.last_schedule_time.as_ref().map(|time| time.0);
        let since = last.or(cron_job.metadata.creation_timestamp.as_ref().map(|time| time.0)).unwrap_or(now);
        let due = times::latest(&schedule, since, now);
        self.next = schedule.next(due.unwrap_or(since));
        if self.next.is_none() {
            self.warn("InvalidSchedule", format!("invalid schedule: {} : it matches no date", cron_job.spec.schedule));
        } else if since.duration_since(now) > TOLERATED_SKEW {
            self.warn(
                "ClockSkew",
                format!("No job starts until after {since}, which is in the future. Check the clock"),
            );
        }
        // Job names count minutes, so `@every` with a shorter interval runs once a minute.
        let is_new = |time: &Timestamp| last.is_none_or(|last| job::name(cron_job, last) != job::name(cron_job, *time));
        let Some(time) = due.filter(is_new) else {
            return;
        };

        let deadline = cron_job.spec.starting_deadline_seconds;
        let earliest = deadline.and_then(|seconds| Timestamp::from_second(now.as_second().checked_sub(seconds)?).ok());
        if earliest.is_some_and(|earliest| time < earliest) {
            let time = time.strftime("%a, %d %b %Y %H:%M:%S +0000");
            return self.warn("MissSchedule", format!("Missed scheduled time to start a job: {time}"));
        }
        if times::missed_many(&schedule, earliest.map_or(since, |earliest| earliest.max(since)), now) {
            let message =
                "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            self.warn("TooManyMissedTimes", message);
        }
        let active: Vec<_> = jobs.iter().filter(|job| is_active(&self.status, job)).cloned().collect();
        let replace = match cron_job.spec.concurrency_policy.as_deref() {
            Some("Forbid") if !active.is_empty() => {
                let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
                return self.normal("JobAlreadyActive", message);
            }
            Some("Replace") => active,
            _ => Vec::new(),
        };
        self.start = Some(Start { time, job: job::from_template(cron_job, time, &zone), replace });
    }
}
