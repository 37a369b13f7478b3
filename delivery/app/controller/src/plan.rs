//! Decides what to do next for one App. All that must survive a change of leader is in the App's status.

use app::status::{Outcome, Run, Trigger};
use app::{Revision, Status};

use crate::object::App;
use crate::runs::{awaits_retry, follows_source, is_bad, latest_of, source_run};

/// After this many canceled runs in a row, only a blocked run is canceled for a newer revision. Otherwise pushes that
/// come faster than a build would never be deployed.
const MAX_CANCELED: usize = 3;

/// What the controller is doing for an App. It does one thing at a time, besides polling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    Idle,
    /// Restoring the live version, correcting drift, or checking images. A run interrupts it.
    Upkeep,
    /// Executing the newest run.
    Run,
    /// Waiting for a canceled run to end, or removing the App.
    Ending,
}

/// What is known of an App.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub app: &'a App,
    pub status: &'a Status,
    pub activity: Activity,
    /// The source's newest revision. `None` until a poll has succeeded since the spec changed or a retry was asked for.
    pub head: Option<&'a Revision>,
    /// The live revision, if no node has one of its images.
    pub lost: Option<&'a Revision>,
    /// A problem holds up the run that is executing.
    pub is_run_blocked: bool,
    /// The servers run with `--disable apps`.
    pub is_disabled: bool,
    /// The back-off after a fault of the environment is over.
    pub is_retry_due: bool,
    pub is_upkeep_due: bool,
}

/// The next thing to do. Those that only change the status are followed by another decision at once.
///
/// A run is recorded before it is executed: `Start` or `Reopen`, then `Execute`. So a new leader finds it in the
/// status, and goes on with `Execute`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Wait,
    /// Record a new run.
    Start(Trigger, Revision),
    /// Record that the newest run, which a fault of the environment ended, runs again.
    Reopen,
    /// Execute the newest run. What an earlier attempt has completed is not repeated.
    Execute,
    /// End the newest run, for this reason.
    Cancel(&'static str),
    /// Record that the source has returned to a revision that is known to be bad.
    Skip(Revision),
    Upkeep,
    /// Remove the App's objects, and then its finalizer.
    Remove,
}

pub fn next(facts: &Facts<'_>) -> Action {
    let Facts { app, status, activity, .. } = *facts;
    let unfinished = status.runs.first().filter(|run| run.outcome == Outcome::Running);
    let is_blocked = facts.is_disabled || app.invalid.is_some();
    match (activity, unfinished) {
        (Activity::Ending, _) => Action::Wait,
        (Activity::Run, _) if app.is_deleted => Action::Cancel("the App was deleted"),
        // A new leader cancels the run in order, because its migration may be running.
        (_, Some(_)) if app.is_deleted && !is_blocked => Action::Execute,
        (_, _) if app.is_deleted && facts.is_retry_due => Action::Remove,
        (_, _) if app.is_deleted => Action::Wait,
        (Activity::Run, run) => run.and_then(|run| why_cancel(facts, run)).map_or(Action::Wait, Action::Cancel),
        (_, Some(_)) if is_blocked => Action::Cancel("the App cannot run"),
        (_, Some(_)) => Action::Execute,
        (_, None) if is_blocked => Action::Wait,
        (_, None) => match next_run(facts) {
            Some(action) => action,
            None if activity == Activity::Idle && facts.is_upkeep_due && !status.runs.is_empty() => Action::Upkeep,
            None => Action::Wait,
        },
    }
}

fn next_run(facts: &Facts<'_>) -> Option<Action> {
    let Facts { app, status, .. } = *facts;
    if let Some(revision) = app.wanted_rollback(status) {
        return Some(Action::Start(Trigger::Rollback, Revision { id: revision.to_owned(), reference: String::new() }));
    }
    let newest = status.runs.first();
    let can_reopen = newest.is_some_and(|run| awaits_retry(run) && run.spec_hash == app.spec_hash);
    if app.spec.suspend {
        let is_rollback = newest.is_some_and(|run| run.trigger == Trigger::Rollback);
        return (is_rollback && can_reopen && facts.is_retry_due).then_some(Action::Reopen);
    }
    if let Some(action) = facts.head.and_then(|head| for_head(facts, head)) {
        return Some(action);
    }
    if !facts.is_retry_due {
        return None;
    }
    let has_failed_rebuild = newest.is_some_and(|run| run.trigger == Trigger::Rebuild && run.failure.is_some());
    if let Some(live) = facts.lost.filter(|_| !has_failed_rebuild) {
        return Some(Action::Start(Trigger::Rebuild, live.clone()));
    }
    if can_reopen {
        return Some(Action::Reopen);
    }
    // A rebuild came between a fault of the environment and its retry.
    let is_interrupted = !status.held && source_run(status).is_some_and(awaits_retry);
    facts.head.filter(|_| is_interrupted).map(|head| Action::Start(Trigger::Revision, head.clone()))
}

/// What the source's newest revision calls for, if anything.
fn for_head(facts: &Facts<'_>, head: &Revision) -> Option<Action> {
    let Facts { app, status, .. } = *facts;
    // A run for a revision may find that it has nothing to do, which would drop what an unfinished run was asked for.
    let unfinished = source_run(status).filter(|run| run.outcome == Outcome::Canceled || awaits_retry(run));
    let start = |trigger| {
        let trigger = unfinished.filter(|_| trigger == Trigger::Revision).map_or(trigger, |run| run.trigger);
        Some(Action::Start(trigger, head.clone()))
    };
    if app.wants_retry(status) {
        return start(Trigger::Retry);
    }
    if status.last_attempted_spec.as_ref().is_some_and(|hash| *hash != app.spec_hash) {
        return start(Trigger::Spec);
    }
    if status.last_attempted_revision.as_ref() != Some(&head.id) {
        let is_bad = latest_of(status, &head.id).is_some_and(|run| is_bad(run) && run.spec_hash == app.spec_hash);
        return if is_bad { Some(Action::Skip(head.clone())) } else { start(Trigger::Revision) };
    }
    let was_canceled = unfinished.is_some_and(|run| run.outcome == Outcome::Canceled);
    if was_canceled && !status.held { start(Trigger::Revision) } else { None }
}

/// Any step may be canceled: the rollout itself completes an apply, and lets a running migration finish.
fn why_cancel(facts: &Facts<'_>, run: &Run) -> Option<&'static str> {
    let Facts { app, status, .. } = *facts;
    if app.wanted_rollback(status).is_some() {
        return Some("a rollback was requested");
    }
    // Canceling a rollback may bring back the version that the user has rejected.
    let is_rollback = run.trigger == Trigger::Rollback;
    if is_rollback && !facts.is_run_blocked {
        return None;
    }
    if app.spec.suspend && !is_rollback {
        return Some("the App was suspended");
    }
    // Until the poll has succeeded, no run could take this one's place.
    if app.wants_retry(status) && facts.head.is_some() {
        return Some("a retry was requested");
    }
    let canceled = status.runs.iter().skip(1).take_while(|run| run.outcome == Outcome::Canceled).count();
    if !facts.is_run_blocked && (!follows_source(run) || canceled >= MAX_CANCELED) {
        return None;
    }
    if run.spec_hash != app.spec_hash && (follows_source(run) || facts.head.is_some()) {
        return Some("the spec has changed");
    }
    let is_newer = |head: &&Revision| match follows_source(run) {
        true => head.id != run.revision,
        false => matches!(for_head(facts, head), Some(Action::Start(..))),
    };
    facts.head.filter(is_newer).map(|_| "the source has a newer revision")
}

#[cfg(test)]
mod tests;
