//! Reads and updates the runs in an App's status. No IO.

use app::promotion::Promotion;
use app::status::{MAX_RUNS, Outcome, Run, Trigger};
use app::{Failure, Fault, Revision, Right, Status};

use crate::object::App;
use crate::{promotion, words};

/// The limit of a message in the status.
pub const MESSAGE_BYTES: usize = 1024;
const REVISION_BYTES: usize = 256;

/// Whether the run deploys what was the source's newest revision.
pub fn follows_source(run: &Run) -> bool {
    matches!(run.trigger, Trigger::Revision | Trigger::Spec | Trigger::Retry)
}

/// Whether the run failed through its revision's fault.
pub fn is_bad(run: &Run) -> bool {
    run.outcome == Outcome::RolledBack || has_failed(run, Fault::Revision)
}

/// Whether the run failed through a fault of the environment, before anything was undone.
pub fn awaits_retry(run: &Run) -> bool {
    has_failed(run, Fault::Environment)
}

fn has_failed(run: &Run, fault: Fault) -> bool {
    run.outcome == Outcome::Failed && run.failure.as_ref().is_some_and(|failure| failure.fault == fault)
}

/// The latest run that deployed `revision` as the source's newest.
pub fn latest_of<'a>(status: &'a Status, revision: &str) -> Option<&'a Run> {
    status.runs.iter().find(|run| follows_source(run) && run.revision == revision)
}

/// The latest run of the source's newest known revision.
pub fn source_run(status: &Status) -> Option<&Run> {
    latest_of(status, status.last_attempted_revision.as_deref()?)
}

/// Records a new run, and drops the oldest if there are too many.
pub fn start(status: &mut Status, app: &App, trigger: Trigger, revision: Revision, now: String) {
    let earlier = status.runs.iter().find(|run| run.revision == revision.id && !run.subject.is_empty());
    let is_promoted = |promotion: &&Promotion| {
        promotion.revision == revision.id && !matches!(trigger, Trigger::Rollback | Trigger::Rebuild)
    };
    let promoted_from = promotion::in_force(app, status).filter(is_promoted).map(|it| it.source().to_string());
    let run = Run {
        promoted_from,
        number: status.runs.first().map_or(1, |run| run.number + 1),
        trigger,
        subject: earlier.map(|run| run.subject.clone()).unwrap_or_default(),
        revision: words::line(&revision.id, REVISION_BYTES),
        reference: revision.reference,
        spec_hash: app.spec_hash.clone(),
        started_at: now,
        ..Run::default()
    };
    if follows_source(&run) {
        attempt(status, app, revision.id);
    }
    if trigger == Trigger::Rollback {
        status.held = true;
        status.last_handled_rollback.clone_from(&app.rollback_request);
    }
    // A retry that was still waiting would undo the rollback.
    if matches!(trigger, Trigger::Retry | Trigger::Rollback) {
        status.last_handled_retry.clone_from(&app.retry_request);
    }
    status.runs.insert(0, run);
    status.runs.truncate(MAX_RUNS);
}

/// Records that the source's newest revision has been dealt with.
pub fn attempt(status: &mut Status, app: &App, revision: String) {
    status.last_attempted_revision = Some(revision);
    status.last_attempted_spec = Some(app.spec_hash.clone());
    status.held = false;
}

/// Records that the newest run runs again. Its failure stays visible until it ends.
pub fn reopen(status: &mut Status) {
    if let Some(run) = status.runs.first_mut() {
        run.outcome = Outcome::Running;
        run.retries = run.retries.saturating_add(1);
    }
}

/// Records the end of the newest run. It ends as `Replaced` if it only repeats what a user has rolled back.
pub fn finish(status: &mut Status, outcome: Outcome, failure: Option<Failure>) {
    let Some((run, earlier)) = status.runs.split_first_mut() else { return };
    run.outcome = outcome;
    run.failure = failure.map(|mut failure| {
        failure.missing_rights.truncate(Right::MAX_LISTED);
        Failure { message: words::line(&failure.message, MESSAGE_BYTES), ..failure }
    });
    // Only the newest run's rights can be granted, and the lists are long.
    earlier.iter_mut().filter_map(|run| run.failure.as_mut()).for_each(|failure| failure.missing_rights.clear());
    status.held |= outcome == Outcome::Replaced;
    if outcome == Outcome::Live {
        status.last_applied_revision = Some(run.revision.clone());
        earlier.iter_mut().filter(|run| run.outcome == Outcome::Live).for_each(|run| run.outcome = Outcome::Replaced);
    }
}
