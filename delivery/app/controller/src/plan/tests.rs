//! Drives the plan, the runs and the conditions through the histories that an App can have.
#![allow(clippy::unwrap_used, clippy::panic)]

use app::status::{MAX_RUNS, StepTime};
use app::{Failure, Fault, Step};

use super::*;
use crate::conditions::{self, Obstacles};
use crate::runs;

/// An App, and the part of the worker that does no IO.
struct Model {
    app: App,
    status: Status,
    activity: Activity,
    head: Option<Revision>,
    lost: Option<Revision>,
    is_retry_due: bool,
    is_run_blocked: bool,
}

fn revision(id: &str) -> Revision {
    Revision { id: id.to_owned(), reference: String::new() }
}

impl Model {
    fn next(&self) -> Action {
        next(&Facts {
            app: &self.app,
            status: &self.status,
            activity: self.activity,
            head: self.head.as_ref(),
            lost: self.lost.as_ref(),
            is_run_blocked: self.is_run_blocked,
            is_disabled: false,
            is_retry_due: self.is_retry_due,
            is_upkeep_due: false,
        })
    }

    fn settle(&mut self) {
        for _ in 0..10 {
            match self.next() {
                Action::Wait | Action::Remove => return,
                Action::Start(trigger, revision) => {
                    self.lost = None;
                    runs::start(&mut self.status, &self.app, trigger, revision, String::new());
                }
                Action::Reopen => runs::reopen(&mut self.status),
                Action::Execute => self.activity = Activity::Run,
                Action::Cancel(_) => self.finish(Outcome::Canceled, None),
                Action::Skip(head) => runs::attempt(&mut self.status, &self.app, head.id),
                Action::Upkeep => panic!("no upkeep is due"),
            }
        }
        panic!("the plan does not settle");
    }

    fn finish(&mut self, outcome: Outcome, fault: Option<Fault>) {
        assert_eq!(self.status.runs[0].outcome, Outcome::Running);
        let failure = fault.map(|fault| Failure::new(Step::Build, fault, "why"));
        runs::finish(&mut self.status, outcome, failure);
        self.is_run_blocked = false;
        (self.activity, self.is_retry_due) = (Activity::Idle, fault != Some(Fault::Environment));
    }

    fn happen(&mut self, index: usize, event: &str) {
        match event.split_once(' ').unwrap_or((event, "")) {
            ("push", id) => self.head = Some(revision(id)),
            ("pass", _) => self.finish(Outcome::Live, None),
            ("fail", _) => self.finish(Outcome::Failed, Some(Fault::Revision)),
            ("undo", _) => self.finish(Outcome::RolledBack, Some(Fault::Revision)),
            ("outage", _) => self.finish(Outcome::Failed, Some(Fault::Environment)),
            ("block", _) => self.is_run_blocked = true,
            ("later", _) => self.is_retry_due = true,
            ("at", step) => {
                let step = json::from_str(&format!("{step:?}")).unwrap();
                self.status.runs[0].steps.push(StepTime { step, milliseconds: None });
            }
            ("edit", hash) => self.app.spec_hash = hash.to_owned(),
            ("invalid", _) => self.app.invalid = Some("why".to_owned()),
            ("retry", _) => self.app.retry_request = Some(index.to_string()),
            ("rollback", id) => self.app.rollback_request = Some(format!("{id}@{index}")),
            ("suspend", _) => self.app.spec.suspend = true,
            ("resume", _) => self.app.spec.suspend = false,
            ("lose", id) => self.lost = Some(revision(id)),
            ("delete", _) => self.app.is_deleted = true,
            ("kill", _) => (self.activity, self.head, self.is_retry_due) = (Activity::Idle, None, true),
            _ => panic!("unknown event {event}"),
        }
        self.settle();
    }

    /// The runs, oldest first, and the reason of `Ready`.
    fn summary(&mut self) -> String {
        conditions::update(&mut self.status, &self.app, Obstacles::default(), "");
        let runs = self.status.runs.iter().rev().map(|run| match run.trigger {
            Trigger::Revision => format!("{} {:?}", run.revision, run.outcome),
            trigger => format!("{trigger:?} {} {:?}", run.revision, run.outcome),
        });
        format!("{}: {}", runs.collect::<Vec<_>>().join(", "), self.status.conditions[0].reason)
    }
}

/// An App whose revision `a` is live, after `events`.
fn after(events: &str) -> Model {
    let (app, status) = (App::default(), Status::default());
    let (activity, is_run_blocked) = (Activity::Idle, false);
    let mut model = Model { app, status, activity, head: None, lost: None, is_retry_due: true, is_run_blocked };
    format!("push a, pass, {events}").split(", ").enumerate().for_each(|(index, event)| model.happen(index, event));
    model
}

fn check(table: &[(&str, &str)]) {
    for (events, expected) in table {
        assert_eq!(after(events).summary(), *expected, "{events}");
    }
}

#[test]
fn a_bad_revision_is_not_retried_unasked() {
    check(&[
        ("push a, later", "a Live: Deployed"),
        ("push b", "a Live, b Running: Progressing"),
        ("push b, fail, later, kill, push b", "a Live, b Failed: BuildFailed"),
        ("push b, undo, later, suspend, resume", "a Live, b RolledBack: RolledBack"),
        ("push b, undo, push c, pass", "a Replaced, b RolledBack, c Live: Deployed"),
        ("push b, fail, retry, fail, later", "a Live, b Failed, Retry b Failed: BuildFailed"),
        ("push b, fail, edit x, pass", "a Replaced, b Failed, Spec b Live: Deployed"),
    ]);
}

#[test]
fn a_fault_of_the_environment_is_retried_in_the_same_run() {
    check(&[
        ("push b, outage", "a Live, b Failed: BuildFailed"),
        ("push b, outage, later", "a Live, b Running: BuildFailed"),
        ("push b, outage, later, outage, kill, pass", "a Replaced, b Live: Deployed"),
        ("push b, outage, push c", "a Live, b Failed, c Running: Progressing"),
        ("retry, outage, push c", "a Live, Retry a Failed, Retry c Running: Progressing"),
        ("push b, outage, suspend, later", "a Live, b Failed: BuildFailed"),
    ]);
}

#[test]
fn the_newest_push_wins_unless_no_run_would_ever_finish() {
    check(&[
        ("push b, at build, push c", "a Live, b Canceled, c Running: Progressing"),
        ("push b, at rollout, push c", "a Live, b Canceled, c Running: Progressing"),
        ("push b, at pre-hooks, push c", "a Live, b Canceled, c Running: Progressing"),
        ("push b, at rollback, push c", "a Live, b Canceled, c Running: Progressing"),
        (
            "push b, push c, push d, push e, push f, block",
            "a Live, b Canceled, c Canceled, d Canceled, e Canceled, f Running: Progressing",
        ),
        ("edit x, at build, push c", "a Live, Spec a Canceled, Spec c Running: Progressing"),
        ("push b, at build, edit x", "a Live, b Canceled, Spec b Running: Progressing"),
        (
            "push b, push c, push d, push e, push f, push g, pass",
            "a Replaced, b Canceled, c Canceled, d Canceled, e Live, g Running: Progressing",
        ),
    ]);
}

#[test]
fn a_force_push_deploys_an_earlier_revision_unless_it_is_bad() {
    check(&[
        ("push b, pass, push a, pass", "a Replaced, b Replaced, a Live: Deployed"),
        ("push b, fail, push a, pass", "a Replaced, b Failed, a Live: Deployed"),
        ("push b, fail, push c, pass, push b", "a Replaced, b Failed, c Live: BuildFailed"),
        ("push b, fail, push c, pass, push b, retry", "a Replaced, b Failed, c Live, Retry b Running: Progressing"),
    ]);
}

#[test]
fn suspending_cancels_a_run_and_resuming_repeats_it() {
    check(&[
        ("suspend, push b, lose a", "a Live: Deployed"),
        ("push b, at build, suspend", "a Live, b Canceled: Canceled"),
        ("push b, at pre-hooks, suspend", "a Live, b Canceled: Canceled"),
        ("push b, suspend, resume", "a Live, b Canceled, b Running: Progressing"),
    ]);
}

#[test]
fn a_manual_rollback_stays_until_the_next_revision() {
    let held = "a Replaced, b Replaced, Rollback a Live";
    check(&[
        ("push b, pass, rollback a, pass, later, kill, push b", &format!("{held}: ManualRollback")),
        ("push b, pass, suspend, retry, rollback a, pass, resume", &format!("{held}: ManualRollback")),
        ("push b, pass, rollback a, pass, push c", &format!("{held}, c Running: Progressing")),
        ("push b, pass, rollback a, pass, retry", &format!("{held}, Retry b Running: Progressing")),
        ("push b, at verify, rollback a, pass", "a Replaced, b Canceled, Rollback a Live: ManualRollback"),
    ]);
}

#[test]
fn a_request_ends_the_current_run_but_a_rollback_yields_only_if_it_is_blocked() {
    let held = "a Replaced, b Live, Rollback a";
    check(&[
        ("push b, at pre-hooks, retry", "a Live, b Canceled, Retry b Running: Progressing"),
        ("push b, kill, retry", "a Live, b Running: Progressing"),
        ("push b, at pre-hooks, rollback a", "a Live, b Canceled, Rollback a Running: Progressing"),
        ("push b, pass, rollback a, block, suspend", &format!("{held} Running: Progressing")),
        ("push b, pass, rollback a, push c", &format!("{held} Running: Progressing")),
        ("push b, pass, rollback a, block, push c", &format!("{held} Canceled, c Running: Progressing")),
        ("push b, pass, rollback a, block, edit x", &format!("{held} Canceled, Spec b Running: Progressing")),
        ("push b, pass, rollback a, retry", &format!("{held} Running: Progressing")),
        ("push b, pass, rollback a, block, retry", &format!("{held} Canceled, Retry b Running: Progressing")),
        ("push b, pass, rollback a, rollback b", &format!("{held} Canceled, Rollback b Running: Progressing")),
        ("lose a, block, push b", "a Live, Rebuild a Canceled, b Running: Progressing"),
    ]);
}

#[test]
fn a_new_leader_goes_on_with_the_same_run() {
    check(&[
        ("push b, at build, kill", "a Live, b Running: Progressing"),
        ("push b, at rollback, kill, undo, push b", "a Live, b RolledBack: RolledBack"),
        ("push b, at apply, invalid, kill", "a Live, b Canceled: InvalidSpec"),
    ]);
}

#[test]
fn a_lost_image_is_rebuilt_and_changes_nothing_else() {
    check(&[
        ("lose a, pass", "a Replaced, Rebuild a Live: Deployed"),
        ("lose a, fail, lose a, later", "a Live, Rebuild a Failed: BuildFailed"),
        ("lose a, outage, later, pass", "a Replaced, Rebuild a Live: Deployed"),
        ("push b, fail, lose a, pass", "a Replaced, b Failed, Rebuild a Live: BuildFailed"),
        ("push b, outage, lose a, later, pass", "a Replaced, b Failed, Rebuild a Live, b Running: Progressing"),
        (
            "push b, pass, rollback a, pass, lose a, pass",
            "a Replaced, b Replaced, Rollback a Replaced, Rebuild a Live: ManualRollback",
        ),
    ]);
}

#[test]
fn deleting_ends_any_run_and_works_with_an_invalid_spec() {
    for events in ["push b, at pre-hooks, delete", "invalid, delete", "suspend, delete"] {
        assert_eq!(after(events).next(), Action::Remove, "{events}");
    }
    let mut new_leader = after("push b, at pre-hooks");
    (new_leader.activity, new_leader.app.is_deleted) = (Activity::Idle, true);
    assert_eq!(new_leader.next(), Action::Execute);
}

#[test]
fn only_the_last_runs_are_kept() {
    let events: Vec<String> = (0..12).map(|number| format!("push {number}, pass")).collect();
    let runs = after(&events.join(", ")).status.runs;
    assert_eq!((runs.len(), runs[0].number), (MAX_RUNS, 13));
}

#[test]
fn unchanged_conditions_keep_their_time() {
    let Model { app, mut status, .. } = after("later");
    conditions::update(&mut status, &app, Obstacles::default(), "first");
    let before = status.clone();
    conditions::update(&mut status, &app, Obstacles::default(), "second");
    assert_eq!(status, before);
}
