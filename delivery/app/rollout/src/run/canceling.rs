//! Ends a run on request, at a point where that does no harm, and deals with the tasks that earlier runs have left.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{sleep, timeout};

use super::Run;
use crate::error::{Error, Result};
use crate::objects::Objects;
use crate::plan::{Object, Plan};
use crate::storage::{Entry, Stage, Storage};
use crate::tasks::{self, Wait};
use crate::{Context, Outcome};

/// How long a request lets an apply go on. It covers a Pod's usual grace period; a slower apply only waits.
const MAX_APPLY: Duration = Duration::from_secs(40);
/// For the run to copy the log of a task that has just ended, and to record its result.
const LINGER: Duration = Duration::from_secs(1);
/// Among what an attempt has passed: every unfinished task is its own.
const EARLIER_TASKS: &str = "earlier tasks";

/// A run holds it while it applies objects or starts a hook. A request to cancel takes it for good.
pub(super) type WriteLock = Arc<Mutex<()>>;

/// Returns the result of `work`, unless the run `id` is canceled first. `work` then goes on while one of its tasks
/// runs, but starts nothing more.
pub(super) async fn supervise(
    cx: Context<'_>,
    id: &str,
    writes: &WriteLock,
    work: BoxFuture<'_, Option<Outcome>>,
) -> Option<Outcome> {
    let stop = async {
        cx.cancel.cancelled().await;
        let lock = timeout(MAX_APPLY, writes.lock()).await;
        if let Err(error) = end_own_tasks(cx, id).boxed().await {
            cx.log.warn(&error.message);
        }
        lock
    };
    if cx.cancel.is_cancelled() {
        drop(stop.await);
    } else {
        tokio::select! {
            outcome = work => return outcome,
            _lock = stop => {}
        }
    }
    Some(conclude(cx, id).boxed().await.unwrap_or(Outcome::Canceled))
}

async fn end_own_tasks(cx: Context<'_>, id: &str) -> Result<()> {
    let state = Storage::load(cx.client, cx.id).await?.state;
    // Otherwise the tasks are another run's.
    if state.attempt.as_ref().is_some_and(|attempt| attempt.run == id) {
        let objects = Objects::new(cx.client, cx.id, cx.timeout());
        if tasks::end(cx, &objects, &tasks::all(&state), Wait::UntilTimeout).await?.has_waited {
            sleep(LINGER).await;
        }
    }
    Ok(())
}

/// The outcome of a run that was stopped. A release that had passed or failed by then keeps that result.
async fn conclude(cx: Context<'_>, id: &str) -> Result<Outcome> {
    let mut run = Run::new(cx, id, Storage::load(cx.client, cx.id).await?);
    let Some(attempt) = run.attempt().cloned() else { return Ok(Outcome::Canceled) };
    let outcome = match attempt.stage {
        Stage::Running => Outcome::Canceled,
        Stage::Done(outcome) => outcome,
        Stage::Failing(mut failure) => {
            let outcome = if run.has_passed("rollback") {
                run.note_result(Some(failure.clone()));
                failure.message += "; the run was canceled before the rollback had finished";
                Outcome::RolledBack(failure)
            } else {
                Outcome::Failed(failure)
            };
            run.set_stage(Stage::Done(outcome.clone())).await?;
            outcome
        }
    };
    let release = run.storage.read(&attempt.release).await.ok().flatten();
    let plan = release.and_then(|release| Plan::new(cx.id, &release.objects, id).ok());
    if let Err(error) = run.clean_up(plan.as_ref(), &outcome).await {
        cx.line(&format!("warning: {error}"));
    }
    Ok(outcome)
}

impl Run<'_> {
    /// Keeps a request to cancel from ending the run while the guard lives. It never returns after such a request.
    pub(super) fn lock_writes(&self) -> impl Future<Output = OwnedMutexGuard<()>> + use<> {
        Arc::clone(&self.writes).lock_owned()
    }

    /// Makes sure that no task of an earlier run can overlap with one among `objects`.
    ///
    /// # Errors
    /// A hook has outlasted its timeout. That is no fault of this release, so the run can be resumed.
    pub(super) async fn end_earlier_tasks(&mut self, objects: &[&Object]) -> Result<()> {
        if self.has_passed(EARLIER_TASKS) {
            return Ok(());
        }
        let is_manual = self.attempt().is_some_and(|attempt| attempt.is_manual_rollback);
        let starts_task =
            |it: &&Object| if it.hook.is_some() { tasks::is_task(&it.key) } else { it.is_job() && !is_manual };
        if objects.iter().any(starts_task) {
            self.end_tasks(tasks::all(&self.storage.state)).await?;
        } else {
            self.withdraw_hooks().await;
        }
        // The state is saved before anything is applied.
        if let Some(attempt) = self.attempt() {
            attempt.passed.push(EARLIER_TASKS.to_owned());
        }
        Ok(())
    }

    /// Makes sure that a hook is not started while it runs, or while the Pod of its deleted Job is still stopping.
    pub(super) async fn end_predecessor(&mut self, hook: &Object) -> Result<()> {
        let mut entries = tasks::hooks(&self.storage.state);
        entries.retain(|entry| entry.is(&hook.key));
        self.end_tasks(entries).await
    }

    async fn end_tasks(&mut self, entries: Vec<Entry>) -> Result<()> {
        match tasks::end(self.cx, &self.objects, &entries, Wait::UntilTimeout).await?.running_hook {
            Some(hook) => Err(Error::environment(format!("an earlier run has left hook {hook}"))),
            None => Ok(()),
        }
    }

    /// Deletes the unfinished hooks that do not run. Returns whether one may still run.
    pub(super) async fn withdraw_hooks(&mut self) -> bool {
        match tasks::end(self.cx, &self.objects, &tasks::hooks(&self.storage.state), Wait::No).await {
            Ok(ended) => ended.running_hook.is_some(),
            Err(error) => {
                self.cx.log.warn(&error.message);
                true
            }
        }
    }
}
