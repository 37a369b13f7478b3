//! Derives an App's conditions from its runs. No IO.

use app::Status;
use app::status::{Condition, ConditionStatus, Outcome, READY, RECONCILING, Run, Trigger};

use crate::object::{App, Obstacle};
use crate::runs::{MESSAGE_BYTES, awaits_retry, source_run};
use crate::words::{self, short};

pub const POLL_FAILED: &str = Obstacle::PollFailed.as_str();
const PROGRESSING: &str = "Progressing";

/// What keeps an App from starting runs, other than its spec.
#[derive(Clone, Copy, Default)]
pub struct Obstacles<'a> {
    pub is_disabled: bool,
    pub poll_error: Option<&'a str>,
    pub waiting: Option<&'a Wait>,
}

/// What the current run waits for.
pub struct Wait {
    /// For the condition `Reconciling`.
    pub reason: &'static str,
    pub why: String,
}

/// A condition without its type and time.
pub struct State {
    pub status: ConditionStatus,
    pub reason: &'static str,
    pub message: String,
}

fn state(status: ConditionStatus, reason: &'static str, message: impl Into<String>) -> State {
    State { status, reason, message: message.into() }
}

/// Sets both conditions. `now` is used only for one whose status changes.
pub fn update(status: &mut Status, app: &App, obstacles: Obstacles<'_>, now: &str) {
    let states = [(READY, ready(status, app, obstacles)), (RECONCILING, reconciling(status, app, obstacles.waiting))];
    let conditions = states.map(|(kind, state)| {
        let unchanged = status.conditions.iter().find(|old| old.kind == kind && old.status == state.status);
        Condition {
            kind: kind.to_owned(),
            status: state.status,
            reason: state.reason.to_owned(),
            message: words::line(&state.message, 2 * MESSAGE_BYTES),
            last_transition_time: unchanged.map_or(now, |old| &old.last_transition_time).to_owned(),
        }
    });
    status.conditions = conditions.into();
}

fn ready(status: &Status, app: &App, obstacles: Obstacles<'_>) -> State {
    use ConditionStatus::{False, True, Unknown};
    if obstacles.is_disabled {
        return state(False, Obstacle::Disabled.as_str(), "the servers run with --disable apps");
    }
    if let Some(why) = &app.invalid {
        return state(False, Obstacle::InvalidSpec.as_str(), why);
    }
    if let Some(why) = obstacles.poll_error {
        return state(False, POLL_FAILED, why);
    }
    if app.awaits_promotion(status) {
        let message = format!("waiting for `cox app promote SOURCE {}`", app.id);
        return state(Unknown, Obstacle::AwaitingPromotion.as_str(), message);
    }
    let Some(newest) = status.runs.first() else { return state(Unknown, "Pending", "nothing has been deployed yet") };
    let is_rebuilding = newest.trigger == Trigger::Rebuild && newest.outcome != Outcome::Live;
    let run = source_run(status).filter(|_| !status.held && !is_rebuilding).unwrap_or(newest);
    let state = of_run(run);
    if let Some(Wait { why, .. }) = obstacles.waiting.filter(|_| state.status == Unknown) {
        return State { message: format!("{}, {why}", state.message), ..state };
    }
    if state.status == True && status.held {
        let live = status.last_applied_revision.as_deref().unwrap_or(&run.revision);
        let next = if app.spec.promote_only { "promotion" } else { "revision" };
        let message = format!("rolled back to {} on request, until the next {next}", short(live));
        return State { reason: "ManualRollback", message, ..state };
    }
    state
}

/// What one run amounts to. Events use it too.
pub fn of_run(run: &Run) -> State {
    use ConditionStatus::{False, True, Unknown};
    let revision = short(&run.revision);
    match (run.outcome, &run.failure) {
        (Outcome::Replaced, _) if run.unchanged => state(True, "Deployed", format!("{revision} changes nothing")),
        // Not "live": the condition does not follow the app's health.
        (Outcome::Live | Outcome::Replaced, _) => state(True, "Deployed", format!("{revision} is deployed")),
        (Outcome::Canceled, _) => state(Unknown, "Canceled", format!("the run of {revision} was canceled")),
        (_, None) => state(Unknown, PROGRESSING, format!("deploying {revision}")),
        (Outcome::RolledBack, Some(failure)) => {
            state(False, "RolledBack", format!("{revision} was rolled back: {}", failure.message))
        }
        (Outcome::Failed | Outcome::Running, Some(failure)) => {
            let retry = if awaits_retry(run) || run.outcome == Outcome::Running { " and is being retried" } else { "" };
            let message = format!("{revision} failed{retry}: {}", failure.message);
            state(False, words::failure_reason(failure.step), message)
        }
    }
}

fn reconciling(status: &Status, app: &App, waiting: Option<&Wait>) -> State {
    match status.runs.first().filter(|run| run.outcome == Outcome::Running) {
        Some(run) => {
            let step = run.steps.last().map_or("queued", |time| words::step(time.step));
            let (reason, step) = waiting.map_or((PROGRESSING, step), |wait| (wait.reason, wait.why.as_str()));
            state(ConditionStatus::True, reason, format!("run {}, {}: {step}", run.number, short(&run.revision)))
        }
        None if app.spec.suspend => state(ConditionStatus::False, "Suspended", "the App is suspended"),
        None => state(ConditionStatus::False, "Idle", "no run is under way"),
    }
}
