//! The reconciler of one App. It owns the App's status, and carries out what the plan decides.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use app::status::{ConditionStatus, Outcome, Trigger};
use app::{Revision, Status, Step};
use client::EventType;
use client::objects::{Body, Method};
use futures::FutureExt as _;
use json::json;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::background::{self, Wake, take_result};
use crate::conditions::{self, Obstacles, POLL_FAILED};
use crate::jobs::{self, Chores, Findings};
use crate::object::{self, App};
use crate::plan::{self, Action, Activity, Facts};
use crate::progress::Progress;
use crate::run::Execution;
use crate::shared::{Shared, describe, environment};
use crate::timing::{Timer, after, back_off};
use crate::{promotion, runs, words};

/// A new leader checks the images after this delay, when the nodes have had time to report.
const FIRST_IMAGE_CHECK: Duration = Duration::from_secs(30);
/// Drift that returns within this time is corrected with back-off, because another controller may be causing it.
const DRIFT_MEMORY: Duration = Duration::from_secs(300);
const PROMPT_DRIFT_CORRECTIONS: u32 = 5;
const REMOVAL_ATTEMPTS: u32 = 4;
const CRASHED: &str = "the controller crashed; see the server's log";
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// What the leader has to tell a worker. Repeated messages merge, so it is bounded.
#[derive(Default)]
struct Inbox {
    app: Option<App>,
    has_drifted: bool,
    has_failed_pull: bool,
}

/// The leader's end of a worker. Dropping it ends the worker, with its poll and its run.
pub struct Handle {
    uid: String,
    inbox: Arc<Mutex<Inbox>>,
    wake: Wake,
    /// Never contended, because the queue gives an App to one reconcile at a time.
    worker: Arc<tokio::sync::Mutex<Worker>>,
    removed: CancellationToken,
    _remove: DropGuard,
}

impl Handle {
    /// The caller queues the first reconcile.
    pub fn new(shared: &Arc<Shared>, wake: Wake, app: App, status: Status) -> Self {
        let (uid, removed) = (app.uid.clone(), CancellationToken::new());
        let worker = Worker::new(Arc::clone(shared), wake.clone(), app, status);
        let inbox = Arc::clone(&worker.inbox);
        Self { uid, inbox, wake, worker: Arc::new(worker.into()), _remove: removed.clone().drop_guard(), removed }
    }

    /// One reconcile. It fails if the App cannot be written; the failures of polls and runs go into its status.
    pub fn reconcile(&self) -> impl Future<Output = Result<()>> + use<> {
        let (worker, removed) = (Arc::clone(&self.worker), self.removed.clone());
        async move { removed.run_until_cancelled(worker.lock().await.reconcile_or_restart()).await.unwrap_or(Ok(())) }
    }

    /// False if the worker is that of an earlier App of this name.
    pub fn serves(&self, app: &App) -> bool {
        self.uid == app.uid
    }

    pub fn update(&self, mut app: App) {
        let mut inbox = self.inbox.lock();
        app.is_orphaning |= inbox.app.as_ref().is_some_and(|unread| unread.is_orphaning);
        inbox.app = Some(app);
        self.wake.now();
    }

    /// One of the App's objects has changed.
    pub fn drifted(&self) {
        self.inbox.lock().has_drifted = true;
        self.wake.now();
    }

    /// A node could not get one of the App's images.
    pub fn pull_failed(&self) {
        self.inbox.lock().has_failed_pull = true;
        self.wake.now();
    }
}

/// The result of a task.
enum Done {
    Poll(Result<Revision>),
    Run(app_rollout::Outcome),
    Upkeep(Result<Findings>),
    Removal(Result<()>),
}

type Task = background::Task<Done>;

/// The one thing that a worker does at a time, besides polling.
enum Job {
    None,
    Run { progress: Arc<Progress>, cancel: CancellationToken },
    Upkeep(Chores),
    Removal,
}

struct Worker {
    shared: Arc<Shared>,
    inbox: Arc<Mutex<Inbox>>,
    wake: Wake,
    app: Arc<App>,
    status: Status,
    /// The status as the API has it.
    stored: Status,
    /// Set after a failed write. The driver's delay is not enough, because every event queues the App at once.
    write: Timer,
    /// Set after a panic. Its failures count all panics, because a new worker may succeed once before each.
    restart: Timer,

    poll: Timer,
    poll_task: Option<Task>,
    /// The request that the poll under way responds to.
    poll_request: Option<String>,
    poll_error: Option<String>,
    head: Option<Revision>,

    job: Job,
    job_task: Option<Task>,
    /// Set while a run or the removal backs off.
    retry: Timer,
    upkeep: Timer,
    needs_clean_up: bool,
    /// When drift was last corrected, and how often in a row.
    drift: Option<(Instant, u32)>,
    /// Its failures count the checks in a row that found an image lost.
    image_check: Timer,
    lost: Option<Revision>,
}

fn timestamp() -> String {
    jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

impl Worker {
    fn new(shared: Arc<Shared>, wake: Wake, app: App, stored: Status) -> Self {
        let (mut status, now) = (stored.clone(), Instant::now());
        if stored.observed_generation == 0 {
            // An App that was copied from another has that one's requests.
            status.last_handled_retry.clone_from(&app.retry_request);
            status.last_handled_rollback.clone_from(&app.rollback_request);
        }
        let failed_poll = stored.conditions.iter().find(|condition| condition.reason == POLL_FAILED);
        Self {
            shared,
            inbox: Arc::default(),
            wake,
            app: Arc::new(app),
            poll: Timer { at: Some(now), failures: u32::from(failed_poll.is_some()) },
            write: Timer::default(),
            restart: Timer::default(),
            poll_task: None,
            poll_request: None,
            poll_error: failed_poll.map(|condition| condition.message.clone()),
            head: None,
            job: Job::None,
            job_task: None,
            retry: Timer::default(),
            upkeep: Timer { at: Some(now), failures: 0 },
            needs_clean_up: true,
            drift: None,
            image_check: Timer { at: stored.runs.first().map(|_| after(FIRST_IMAGE_CHECK)), failures: 0 },
            lost: None,
            status,
            stored,
        }
    }

    /// A panic may leave the state inconsistent, so a new worker resumes from the stored status after a back-off.
    async fn reconcile_or_restart(&mut self) -> Result<()> {
        if let Some(at) = self.restart.pending() {
            self.wake.at(at);
            bail!(CRASHED);
        }
        if let Ok(result) = AssertUnwindSafe(self.reconcile()).catch_unwind().await {
            return result;
        }
        let new = Self::new(Arc::clone(&self.shared), self.wake.clone(), App::clone(&self.app), self.stored.clone());
        *self = Self { inbox: Arc::clone(&self.inbox), restart: std::mem::take(&mut self.restart), ..new };
        self.restart.postpone();
        self.shared.event(&self.app, EventType::Warning, "ReconcileFailed", CRASHED);
        bail!(CRASHED)
    }

    async fn reconcile(&mut self) -> Result<()> {
        self.collect_results();
        let now = Instant::now();
        self.read_inbox(now);
        self.start_poll(now);
        let result = self.follow_plan(now).await;
        let timers = [&self.poll, &self.retry, &self.upkeep, &self.image_check, &self.write];
        if let Some(next) = timers.into_iter().filter_map(|timer| timer.at).filter(|at| *at > now).min() {
            self.wake.at(next);
        }
        result
    }

    fn collect_results(&mut self) {
        let crashed = || anyhow!(CRASHED);
        let poll = take_result(&mut self.poll_task, || Done::Poll(Err(crashed())));
        let job = take_result(&mut self.job_task, || match &self.job {
            Job::Run { progress, .. } => {
                Done::Run(app_rollout::Outcome::Failed(environment(progress.last_step(), &crashed())))
            }
            Job::Removal => Done::Removal(Err(crashed())),
            Job::Upkeep(_) | Job::None => Done::Upkeep(Err(crashed())),
        });
        for done in poll.into_iter().chain(job) {
            match done {
                Done::Poll(result) => self.end_poll(result),
                Done::Run(outcome) => self.end_run(outcome),
                Done::Upkeep(result) => self.end_upkeep(result),
                Done::Removal(result) => self.end_removal(result),
            }
        }
    }

    fn read_inbox(&mut self, now: Instant) {
        let inbox = std::mem::take(&mut *self.inbox.lock());
        if let Some(app) = inbox.app {
            self.update_app(app, now);
        }
        if inbox.has_drifted {
            let repeats = self.drift.map_or(0, |(_, count)| count.saturating_sub(PROMPT_DRIFT_CORRECTIONS));
            let earliest = self.drift.filter(|_| repeats > 0).map(|(at, _)| at + back_off(repeats));
            self.upkeep.request(earliest.unwrap_or(now));
        }
        if inbox.has_failed_pull {
            let losses = self.image_check.failures;
            self.image_check.request(if losses == 0 { now } else { now + back_off(losses + 2) });
        }
    }

    fn update_app(&mut self, mut app: App, now: Instant) {
        let old = &self.app;
        // The garbage collector removes its finalizer soon.
        app.is_orphaning |= old.is_orphaning;
        if app.generation != old.generation || app.retry_request != old.retry_request {
            (self.head, self.poll_task, self.retry) = (None, None, Timer::default());
            self.poll.request(now);
            self.upkeep.request(now);
        }
        if app.spec.suspend != old.spec.suspend {
            self.needs_clean_up = true;
            self.image_check.request(now);
        }
        if app.poll_request != old.poll_request {
            self.poll.request(now);
        }
        if app.is_deleted && !old.is_deleted {
            self.retry = Timer::default();
        }
        self.app = Arc::new(app);
    }

    fn start_poll(&mut self, now: Instant) {
        let app = &self.app;
        if app.spec.suspend
            || app.spec.promote_only
            || app.is_deleted
            || app.invalid.is_some()
            || self.shared.config.is_disabled
        {
            (self.head, self.poll_task, self.poll_error) = (None, None, None);
        } else if self.poll_task.is_none() && self.poll.is_due(now) {
            self.poll.at = None;
            self.poll_request.clone_from(&app.poll_request);
            let poll = jobs::poll(Arc::clone(&self.shared), Arc::clone(app), self.poll.failures > 0);
            self.poll_task = Some(self.wake.spawn(async { Done::Poll(poll.await) }));
        }
    }

    fn end_poll(&mut self, result: Result<Revision>) {
        self.status.last_handled_reconcile_at = self.poll_request.take();
        match result {
            Ok(head) => {
                (self.head, self.poll_error, self.poll.failures) = (Some(head), None, 0);
                self.poll.request(after(self.app.interval()));
            }
            Err(error) => {
                let message = words::line(&describe(&error), runs::MESSAGE_BYTES);
                // Messages that differ only in a duration or a port must not cause a write each.
                let letters = |text: &str| text.replace(|letter: char| letter.is_ascii_digit(), "");
                if self.poll_error.as_deref().map(letters) != Some(letters(&message)) {
                    self.shared.event(&self.app, EventType::Warning, POLL_FAILED, &message);
                    self.poll_error = Some(message);
                }
                self.head = None;
                self.poll.fail();
            }
        }
    }

    /// Follows the plan until it waits, and stores the status.
    async fn follow_plan(&mut self, now: Instant) -> Result<()> {
        if let (Job::Run { progress, .. }, Some(run)) = (&self.job, self.status.runs.first_mut()) {
            progress.copy_to(run);
        }
        loop {
            promotion::update(&mut self.status, &self.app, self.head.as_ref());
            match self.decide(now) {
                Action::Wait => break,
                Action::Start(trigger, revision) => self.start_run(trigger, revision),
                Action::Reopen => runs::reopen(&mut self.status),
                Action::Skip(head) => runs::attempt(&mut self.status, &self.app, head.id),
                // A run that the API does not know of could not be resumed.
                Action::Execute => {
                    if !self.app.is_deleted {
                        self.store().await?;
                    }
                    self.execute();
                }
                Action::Cancel(why) => self.cancel(why),
                Action::Upkeep => self.start_upkeep(now),
                Action::Remove => {
                    let may_give_up = self.retry.failures + 1 >= REMOVAL_ATTEMPTS;
                    let removal = jobs::remove(Arc::clone(&self.shared), Arc::clone(&self.app), may_give_up);
                    (self.job, self.job_task) =
                        (Job::Removal, Some(self.wake.spawn(async { Done::Removal(removal.await) })));
                }
            }
        }
        // The status of a deleted App shows what its last run waits for.
        if !self.app.is_deleted || (self.app.has_finalizer && matches!(self.job, Job::Run { .. })) {
            self.store().await?;
        }
        Ok(())
    }

    fn decide(&self, now: Instant) -> Action {
        let activity = match &self.job {
            Job::None => Activity::Idle,
            Job::Upkeep(_) => Activity::Upkeep,
            Job::Run { cancel, .. } if !cancel.is_cancelled() => Activity::Run,
            Job::Run { .. } | Job::Removal => Activity::Ending,
        };
        plan::next(&Facts {
            app: &self.app,
            status: &self.status,
            activity,
            head: promotion::head(&self.app, &self.status, self.head.as_ref()).as_ref(),
            lost: self.lost.as_ref(),
            is_run_blocked: matches!(&self.job, Job::Run { progress, .. } if progress.is_blocked()),
            is_disabled: self.shared.config.is_disabled,
            is_retry_due: self.retry.at.is_none_or(|at| at <= now),
            is_upkeep_due: self.upkeep.is_due(now) || self.image_check.is_due(now),
        })
    }

    /// Writes the finalizer and the status if they differ.
    async fn store(&mut self) -> Result<()> {
        let waiting = if let Job::Run { progress, .. } = &self.job { progress.waiting() } else { None };
        let obstacles = Obstacles {
            is_disabled: self.shared.config.is_disabled,
            poll_error: self.poll_error.as_deref(),
            waiting: waiting.as_ref(),
        };
        conditions::update(&mut self.status, &self.app, obstacles, &timestamp());
        // Otherwise `Ready` would describe the previous spec while the poll for the new one is under way.
        let is_awaiting_poll = self.head.is_none() && self.poll_task.is_some();
        if !is_awaiting_poll || self.status.runs.is_empty() {
            self.status.observed_generation = self.app.generation;
        }
        if self.app.has_finalizer && self.status == self.stored {
            return Ok(());
        }
        ensure!(self.write.pending().is_none(), "the last write of the App failed; waiting to retry");
        let written =
            tokio::time::timeout(WRITE_TIMEOUT, self.send()).await.unwrap_or_else(|_| Err(anyhow!("timed out")));
        match written {
            Ok(()) => self.write = Timer::default(),
            Err(_) => self.write.postpone(),
        }
        written.inspect_err(|error| tracing::warn!(error = describe(error), "cannot update the App; retrying"))
    }

    async fn send(&mut self) -> Result<()> {
        let client = &self.shared.objects;
        if !self.app.has_finalizer {
            jobs::set_finalizer(client, &self.app, true).await?;
            Arc::make_mut(&mut self.app).has_finalizer = true;
        }
        let patch = json!([
            {"op": "test", "path": "/metadata/uid", "value": self.app.uid},
            {"op": "add", "path": "/status", "value": self.status},
        ]);
        let path = format!("{}/status", object::path(&self.app.id));
        client.send(Method::PATCH, &path, Body::JsonPatch(&patch)).await.context("write the status")?;
        self.stored = self.status.clone();
        Ok(())
    }

    fn start_run(&mut self, trigger: Trigger, revision: Revision) {
        let short = words::short(&revision.id);
        let promoted = promotion::in_force(&self.app, &self.status).filter(|it| it.revision == revision.id);
        let message = match trigger {
            Trigger::Revision | Trigger::Spec if let Some(promotion) = promoted => {
                format!("deploying {short}, promoted from {}", promotion.source())
            }
            Trigger::Rebuild if promoted.is_some() || self.app.spec.promote_only => {
                format!("no node has an image of {short}")
            }
            Trigger::Revision => format!("deploying {short}"),
            Trigger::Spec => format!("deploying {short} with the changed spec"),
            Trigger::Retry => format!("deploying {short} again, on request"),
            Trigger::Rollback => format!("rolling back to {short}, on request"),
            Trigger::Rebuild => format!("rebuilding {short}, because no node has its image"),
        };
        self.shared.event(&self.app, EventType::Normal, "Started", &message);
        if self.lost.take().is_some() && trigger != Trigger::Rebuild {
            self.image_check.request(Instant::now());
        }
        // A rebuild keeps the back-off of the run that it interrupts.
        self.retry = Timer { at: None, failures: if trigger == Trigger::Rebuild { self.retry.failures } else { 0 } };
        runs::start(&mut self.status, &self.app, trigger, revision, timestamp());
    }

    fn execute(&mut self) {
        if matches!(self.job, Job::Upkeep(Chores { check_images: true, .. })) {
            self.image_check.request(Instant::now());
        }
        let run = self.status.runs.first().cloned().unwrap_or_default();
        let (progress, cancel) = (Arc::new(Progress::new(run.clone(), self.wake.clone())), CancellationToken::new());
        self.job = Job::Run { progress: Arc::clone(&progress), cancel: cancel.clone() };
        let promotion = promotion::in_force(&self.app, &self.status).cloned();
        let execution = Execution {
            shared: Arc::clone(&self.shared),
            app: Arc::clone(&self.app),
            run,
            promotion,
            progress,
            cancel,
        };
        self.job_task = Some(self.wake.spawn(async { Done::Run(execution.execute().await) }));
    }

    fn cancel(&mut self, why: &str) {
        match &self.job {
            Job::Run { progress, cancel } => {
                progress.note(&format!("canceling: {why}"));
                cancel.cancel();
            }
            _ => runs::finish(&mut self.status, Outcome::Canceled, None),
        }
    }

    fn end_run(&mut self, outcome: app_rollout::Outcome) {
        let job = std::mem::replace(&mut self.job, Job::None);
        if let (Job::Run { progress, .. }, Some(run)) = (&job, self.status.runs.first_mut()) {
            progress.copy_to(run);
        }
        let is_held = matches!(&job, Job::Run { progress, .. } if progress.is_held());
        let (outcome, failure) = match outcome {
            app_rollout::Outcome::Live if is_held => (Outcome::Replaced, None),
            app_rollout::Outcome::Live => (Outcome::Live, None),
            app_rollout::Outcome::Canceled => (Outcome::Canceled, None),
            app_rollout::Outcome::Failed(failure) | app_rollout::Outcome::Superseded(failure) => {
                (Outcome::Failed, Some(failure))
            }
            app_rollout::Outcome::RolledBack(failure) => (Outcome::RolledBack, Some(failure)),
        };
        runs::finish(&mut self.status, outcome, failure);
        let Some(run) = self.status.runs.first() else { return };
        let state = conditions::of_run(run);
        let kind = if state.status == ConditionStatus::False { EventType::Warning } else { EventType::Normal };
        self.shared.event(&self.app, kind, state.reason, &state.message);
        self.retry.at = None;
        if runs::awaits_retry(run) && !self.app.is_deleted {
            self.retry.fail();
            // A force push may have removed the commit.
            self.poll.request(Instant::now());
        }
        self.needs_clean_up = true;
        self.upkeep.request(Instant::now());
    }

    fn start_upkeep(&mut self, now: Instant) {
        // A run that failed while it deployed goes on from there, so what it has applied stays.
        let will_go_on = self.status.runs.first().is_some_and(|run| {
            runs::awaits_retry(run) && run.steps.last().is_some_and(|time| time.step > Step::Render)
        });
        let clean_up = self.needs_clean_up && (self.app.spec.suspend || !will_go_on);
        let is_check_due = self.image_check.is_due(now);
        if is_check_due {
            self.image_check.at = None;
        }
        let chores = Chores { clean_up, check_images: is_check_due && !self.app.spec.suspend };
        (self.upkeep.at, self.needs_clean_up) = (None, self.needs_clean_up && !clean_up);
        let upkeep = jobs::upkeep(Arc::clone(&self.shared), Arc::clone(&self.app), chores);
        (self.job, self.job_task) = (Job::Upkeep(chores), Some(self.wake.spawn(async { Done::Upkeep(upkeep.await) })));
    }

    fn end_upkeep(&mut self, result: Result<Findings>) {
        let Job::Upkeep(chores) = std::mem::replace(&mut self.job, Job::None) else { return };
        let findings =
            result.unwrap_or_else(|error| Findings { problems: vec![describe(&error)], ..Findings::default() });
        if findings.has_drifted {
            let recent = self.drift.filter(|(at, _)| at.elapsed() < DRIFT_MEMORY);
            self.drift = Some((Instant::now(), recent.map_or(1, |(_, count)| count.saturating_add(1))));
        }
        if findings.lost.is_some() || !findings.problems.is_empty() {
            self.needs_clean_up |= chores.clean_up;
        }
        if chores.check_images {
            self.image_check.failures = if findings.lost.is_some() { self.image_check.failures.min(9) + 1 } else { 0 };
            self.lost = findings.lost;
        }
        if findings.problems.is_empty() {
            self.upkeep.failures = 0;
            return;
        }
        self.shared.event(&self.app, EventType::Warning, "ReconcileFailed", &findings.problems.join("; "));
        self.upkeep.fail();
        if chores.check_images {
            self.image_check.request(after(back_off(self.upkeep.failures)));
        }
    }

    /// After a success the job stays, so that nothing more is done until the leader sees the App go.
    fn end_removal(&mut self, result: Result<()>) {
        if let Err(error) = result {
            self.shared.event(&self.app, EventType::Warning, "DeleteFailed", &describe(&error));
            (self.job, self.retry.at) = (Job::None, None);
            self.retry.fail();
        }
    }
}

#[cfg(test)]
mod tests;
