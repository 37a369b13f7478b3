//! Decides one step of a Job: its next status and the changes to its Pods.
//!
//! A finished Pod is counted in three steps, so that a crash between any two loses or repeats nothing:
//! 1. its UID enters `status.uncountedTerminatedPods` (or its index enters `status.completedIndexes`);
//! 2. its tracking finalizer is removed;
//! 3. once it is seen without the finalizer, one write drops the UID and increments the counter.

mod census;
mod outcome;
mod scale;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::sync::Arc;

use client::EventType;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{JobSpec, JobStatus, UncountedTerminatedPods};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::backoff::Backoff;
use super::pod::{NewPod, finished_at, is_tracked};
use super::policy::Action;
use super::{COMPLETE, FAILED, FAILURE_TARGET, SUCCESS_CRITERIA_MET, SUSPENDED};
use crate::conditions::{self, Status, Update};
use crate::pods::{Phase, Pod};
use census::{Census, count};
use outcome::Outcome;

/// Bounds the size of the status, and how long one Job occupies a worker.
const MAX_PODS_PER_SYNC: usize = 500;

/// An unfinished Job and its Pods. They must reflect every write of the previous plan.
pub struct Observed<'a> {
    pub spec: &'a JobSpec,
    pub status: &'a JobStatus,
    /// The Job or its namespace is being deleted.
    pub is_deleting: bool,
    pub pods: &'a [Arc<Pod>],
    /// From the previous plan. `None` after a restart: it is then rebuilt from the Pods that still exist.
    pub backoff: Option<Backoff>,
}

/// `status` must be stored before anything else is done. If that fails, see [`Plan::drop_dependent_writes`].
#[derive(Debug, Default)]
pub struct Plan {
    pub status: JobStatus,
    pub backoff: Backoff,
    pub events: Vec<Event>,
    /// Pods whose finalizer can be removed.
    pub untrack: Vec<Arc<Pod>>,
    /// Surplus Pods: the finalizer is removed before the deletion, so that they do not count as failures.
    pub discard: Vec<Arc<Pod>>,
    /// Pods that are still active although the Job's outcome is decided.
    pub delete: Vec<Arc<Pod>>,
    pub create: Vec<NewPod>,
    /// When a deadline or back-off ends.
    pub recheck: Option<SignedDuration>,
}

#[derive(Debug)]
pub struct Event {
    pub type_: EventType,
    pub reason: String,
    pub message: String,
}

pub fn plan(observed: &Observed<'_>, now: Timestamp) -> Plan {
    let census = Census::new(observed.spec, observed.status, observed.pods);
    let backoff = observed.backoff.unwrap_or_else(|| rebuild_backoff(&census, observed.pods));
    let mut plan = Plan { status: observed.status.clone(), backoff, ..Plan::default() };
    // The API stores whole seconds.
    let stamp = Timestamp::from_second(now.as_second()).unwrap_or(now);

    let recorded = Outcome::recorded(observed.status);
    if recorded.is_none() && observed.spec.suspend != Some(true) {
        plan.start_or_resume(stamp);
    }
    let until_deadline = outcome::until_deadline(observed.spec, &plan.status, now);
    let outcome = recorded.or_else(|| Outcome::decide(&census, until_deadline));
    plan.record_pods(&census, outcome.as_ref(), observed.is_deleting);
    plan.record_progress(&census);

    if let Some(outcome) = outcome {
        plan.finish(&census, &outcome, stamp);
    } else if !observed.is_deleting {
        plan.discard = scale::surplus(&census);
        let creations = scale::creations(&census, plan.backoff, now);
        plan.create = creations.pods;
        plan.recheck = until_deadline.into_iter().chain(creations.retry_after).min();
        // Clients edit a Job's template as soon as they see the condition, which is valid only without active Pods.
        if observed.spec.suspend == Some(true) && census.active.is_empty() {
            plan.suspend(stamp);
        }
    }
    plan
}

fn rebuild_backoff(census: &Census<'_>, pods: &[Arc<Pod>]) -> Backoff {
    let is_recorded = |pod: &Pod| !is_tracked(pod) || census.uncounted.contains(&*pod.uid);
    let kept = pods.iter().map(|pod| &**pod).filter(|pod| pod.is_terminal() && pod.deletion.is_none());
    Backoff::default().after(kept.filter(|pod| is_recorded(pod)))
}

impl Plan {
    /// Removes what may happen only once `status` is stored. The Job can still be scaled and suspended, because Pods
    /// that keep their finalizer are a record of its progress too.
    pub fn drop_dependent_writes(&mut self) {
        self.events.clear();
        self.untrack.clear();
        self.delete.clear();
    }

    fn set_condition(&mut self, update: Update<'_>, now: Timestamp) -> bool {
        conditions::set(&mut self.status.conditions, update, now)
    }

    fn event(&mut self, type_: EventType, reason: &str, message: &str) {
        self.events.push(Event { type_, reason: reason.to_owned(), message: message.to_owned() });
    }

    fn start_or_resume(&mut self, now: Timestamp) {
        if conditions::is_true(&self.status.conditions, SUSPENDED) {
            let message = "Job resumed";
            self.set_condition(Update { type_: SUSPENDED, status: Status::False, reason: "JobResumed", message }, now);
            self.event(EventType::Normal, "Resumed", message);
            self.status.start_time = None;
        }
        self.status.start_time.get_or_insert(Time(now));
    }

    fn suspend(&mut self, now: Timestamp) {
        let message = "Job suspended";
        if self.set_condition(Update { type_: SUSPENDED, status: Status::True, reason: "JobSuspended", message }, now) {
            self.event(EventType::Normal, "Suspended", message);
            self.status.start_time = None;
        }
    }

    /// Advances each finished Pod by one of the three steps of counting.
    fn record_pods(&mut self, census: &Census<'_>, outcome: Option<&Outcome>, is_deleting: bool) {
        let tracked: HashSet<&str> = census.tracked.iter().map(|pod| &*pod.uid).collect();
        let lists = self.status.uncounted_terminated_pods.take().unwrap_or_default();
        let mut succeeded = count_untracked(lists.succeeded, &tracked, &mut self.status.succeeded);
        let mut failed = count_untracked(lists.failed, &tracked, &mut self.status.failed);
        let is_ending = is_deleting || outcome.is_some();
        let is_failing = outcome.is_some_and(|outcome| !outcome.is_success);
        let mut ended = Vec::new();
        for &pod in &census.tracked {
            let (has_succeeded, has_failed) = (pod.phase == Phase::Succeeded, census.has_failed(pod));
            let is_due = is_ending || has_succeeded || (has_failed && !census.is_awaiting_replacement(pod));
            if !is_due {
                continue;
            }
            if census.is_unrecorded(pod) {
                if succeeded.len() + failed.len() >= MAX_PODS_PER_SYNC {
                    continue;
                }
                if has_succeeded && !census.is_indexed() {
                    succeeded.push(pod.uid.to_string());
                } else if !has_succeeded && (has_failed || is_failing) && census.action(pod) != Action::Ignore {
                    failed.push(pod.uid.to_string());
                }
                // The status has no record of an ignored failure, so it is seen again until its finalizer is removed.
                let is_known = || census.action(pod) == Action::Ignore && finished_at(pod) <= self.backoff.last_failure;
                if has_succeeded || (has_failed && !is_known()) {
                    ended.push(&**pod);
                }
            }
            self.untrack.push(Arc::clone(pod));
            if self.untrack.len() == MAX_PODS_PER_SYNC {
                break;
            }
        }
        self.backoff = self.backoff.after(ended.into_iter());
        let [succeeded, failed] = [succeeded, failed].map(|uids| Some(uids).filter(|uids| !uids.is_empty()));
        self.status.uncounted_terminated_pods = Some(UncountedTerminatedPods { succeeded, failed });
    }

    /// Zero and empty values are omitted where the API server omits them, so that an unchanged status compares equal.
    fn record_progress(&mut self, census: &Census<'_>) {
        let (spec, status) = (census.spec, &mut self.status);
        status.active = nonzero(count(census.active.len()));
        status.ready = Some(count(census.active.iter().filter(|pod| pod.ready).count()));
        status.terminating = Some(count(census.terminating.len()));
        if census.is_indexed() {
            // The API server lets the counter decrease only while the Job is elastic.
            let floor = if spec.completions == spec.parallelism { 0 } else { status.succeeded.unwrap_or(0) };
            status.succeeded = nonzero(census.succeeded.max(floor));
            status.completed_indexes = Some(census.succeeded_indexes.to_string()).filter(|text| !text.is_empty());
            status.failed_indexes = spec.backoff_limit_per_index.map(|_| census.failed_indexes.to_string());
        }
    }

    /// Sets the interim condition, and the terminal one once every Pod has stopped and is counted.
    fn finish(&mut self, census: &Census<'_>, outcome: &Outcome, now: Timestamp) {
        let Outcome { is_success, reason, message } = outcome;
        let (interim, terminal) = if *is_success { (SUCCESS_CRITERIA_MET, COMPLETE) } else { (FAILURE_TARGET, FAILED) };
        self.set_condition(Update { type_: interim, status: Status::True, reason, message }, now);
        // A Pod that does not fit into this step's status waits: deleting it now would change how it counts.
        let untracked: HashSet<&str> = self.untrack.iter().map(|pod| &*pod.uid).collect();
        let recorded = census.active.iter().filter(|pod| !is_tracked(pod) || untracked.contains(&*pod.uid));
        self.delete = recorded.take(MAX_PODS_PER_SYNC).map(|pod| Arc::clone(pod)).collect();
        if !(census.active.is_empty() && census.terminating.is_empty() && census.tracked.is_empty()) {
            return;
        }
        self.set_condition(Update { type_: terminal, status: Status::True, reason, message }, now);
        // A finished Job needs a start time even if it is suspended, unless it never had anything to run.
        if census.spec.suspend != Some(true) || census.spec.completions != Some(0) {
            self.status.start_time.get_or_insert(Time(now));
        }
        if !is_success {
            return self.event(EventType::Warning, reason, message);
        }
        let started = self.status.start_time.as_ref().map_or(now, |time| time.0);
        self.status.completion_time = Some(Time(now.max(started)));
        if census.spec.completions.is_some_and(|completions| census.succeeded > completions) {
            let message = "Too many succeeded pods running after completion count reached";
            self.event(EventType::Warning, "TooManySucceededPods", message);
        }
        self.event(EventType::Normal, "Completed", "Job completed");
    }
}

/// Adds the UIDs that are no longer tracked to `counter`, and returns the others.
fn count_untracked(uids: Option<Vec<String>>, tracked: &HashSet<&str>, counter: &mut Option<i32>) -> Vec<String> {
    let (remaining, done): (Vec<_>, Vec<_>) = uids.into_iter().flatten().partition(|uid| tracked.contains(&**uid));
    *counter = nonzero(counter.unwrap_or(0).saturating_add(count(done.len())));
    remaining
}

fn nonzero(number: i32) -> Option<i32> {
    (number != 0).then_some(number)
}
