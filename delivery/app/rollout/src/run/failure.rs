//! What follows a failure: the rollback to the last good release, and the hooks for a failed run.

use app::{Failure, Fault, Step};
use futures::FutureExt as _;

use super::{MIGRATIONS_NOTE, Run, short};
use crate::error::{self, Error, Result};
use crate::hooks::Phase;
use crate::objects::Mode;
use crate::plan::{Object, Plan};
use crate::storage::{Entry, Stage};
use crate::verify::{Options, Verifier};
use crate::workload::metadata;
use crate::{Outcome, rules};

impl Run<'_> {
    pub(super) fn may_roll_back(&self) -> bool {
        self.cx.spec.rollback != Some(false) && !self.storage.state.good.is_empty()
    }

    /// Draws the consequences of a failure. An error means that they are not complete, and the run can go on.
    pub(super) async fn fail(&mut self, plan: Option<&Plan>, mut failure: Failure) -> Result<Outcome> {
        self.set_stage(Stage::Failing(failure.clone())).await?;
        let is_changed = self.storage.state.is_dirty || self.has_passed("rollback");
        let mut is_rolled_back = false;
        if is_changed && self.may_roll_back() {
            self.cx.line(&format!("error: {}", failure.message));
            match self.roll_back().await {
                Ok(()) => is_rolled_back = true,
                Err(error) => {
                    failure.message =
                        format!("{}; rollback failed: {}", failure.message, diagnose::clean(&error.message));
                    if error.fault == Fault::Environment {
                        return Err(Error::environment(failure.message));
                    }
                }
            }
        } else if is_changed {
            let why =
                if self.storage.state.good.is_empty() { "no earlier good release exists" } else { "rollbacks are off" };
            self.cx.line(&format!("the failed release stays applied, because {why}"));
            if self.verifier.canaries.is_holding() {
                self.cx.log.warn("the old Pods keep running beside one new replica, until the next release");
            }
        }
        // The wait for a hook must not let a failed replica pass.
        self.objects.release_all();
        let has_started = is_changed || self.attempt().is_some_and(|attempt| !attempt.failed_hooks.is_empty());
        if let Some(plan) = plan.filter(|_| has_started) {
            self.try_hooks(plan, Phase::SyncFail).await;
            self.note_result(Some(failure.clone()));
            if !is_changed && let Err(error) = self.undo_preparations().boxed().await {
                self.cx.log.warn(&error.message);
            }
        }
        let outcome = if is_rolled_back { Outcome::RolledBack(failure) } else { Outcome::Failed(failure) };
        self.set_stage(Stage::Done(outcome.clone())).await?;
        Ok(outcome)
    }

    /// Applies the last good release again, deletes what failed releases have added, and waits.
    pub(super) async fn roll_back(&mut self) -> Result<()> {
        let Some(good) = self.storage.state.good.first().cloned() else {
            return Ok(());
        };
        self.enter(Step::Rollback);
        self.objects.release_all();
        self.cx.line(&format!("rolling back to {}; {MIGRATIONS_NOTE}", short(&good.revision.id)));
        let mut plan = Plan::new(self.cx.id, &self.storage.require(&good).await?.objects, self.id)?;
        let is_for_rollback = |phase: &Phase| matches!(phase, Phase::PreRollback | Phase::PostRollback);
        plan.hooks.retain(|it| it.hook.as_ref().is_some_and(|hook| hook.phases.iter().any(is_for_rollback)));
        plan.objects = self.restorable(std::mem::take(&mut plan.objects)).await?;
        plan.hooks = self.restorable(std::mem::take(&mut plan.hooks)).await?;
        let since = jiff::Timestamp::now().as_second();
        // A short timeout finds a bad release sooner. Giving up early on the good one would help nobody.
        let options = Options { since, unsticks: true, min_timeout: crate::DEFAULT_TIMEOUT, ..Options::default() };
        self.verifier = Verifier::new(self.cx, options);
        self.try_hooks(&plan, Phase::PreRollback).await;
        let writing = self.lock_writes().await;
        self.make_room(&plan, &Vec::from_iter(&plan.objects)).boxed().await?;
        // One object that cannot be restored must not keep the others from it.
        let (mut targets, mut failed) = (Vec::new(), Vec::new());
        for object in &plan.objects {
            match self.apply_one(&plan, object, Mode::Rollback).await {
                Ok(target) => targets.extend(target),
                Err(error) if error.fault == Fault::Environment => return Err(error),
                Err(_) => failed.push(object),
            }
        }
        // Hooks stay, so that their Pods can be examined.
        let is_added = |entry: &Entry| !entry.is_hook && !plan.objects.iter().any(|object| entry.is(&object.key));
        self.prune(&is_added).await;
        // What was added may have been in the way, as a quota or a webhook is.
        for object in failed {
            targets.extend(self.apply_one(&plan, object, Mode::Rollback).await?);
        }
        self.storage.state.is_dirty = false;
        self.pass("rollback").await?;
        drop(writing);
        self.verifier.wait(&self.objects, &plan, &targets).await?;
        self.try_hooks(&plan, Phase::PostRollback).await;
        Ok(())
    }

    /// Leaves out what lies outside the App's namespace and is not the App's now. The namespace's users can write a
    /// stored release, and `cox deploy` applies it with its caller's rights.
    async fn restorable(&mut self, stored: Vec<Object>) -> Result<Vec<Object>> {
        let (id, cluster, mut objects) = (self.cx.id, &self.objects.cluster, Vec::new());
        for object in stored {
            let is_own = async {
                let Some(resource) = cluster.resource(&object.key, &object.version).await? else {
                    // Restoring its CRD may bring the kind back.
                    return anyhow::Ok(object.key.namespace == id.namespace);
                };
                if resource.is_namespaced && object.key.namespace == id.namespace {
                    return Ok(true);
                }
                Ok(cluster
                    .get(&resource, &object.key)
                    .await?
                    .is_some_and(|it| rules::owner(metadata(&it)).as_ref() == Some(id)))
            };
            match is_own.await {
                Ok(true) => objects.push(object),
                Err(error) if error::fault(&error) == Fault::Environment => {
                    return Err(Error::environment(format!(
                        "cannot read {}: {}",
                        object.title,
                        error::message(&error)
                    )));
                }
                _ if self.objects.is_installed_elsewhere(&object).await.unwrap_or(false) => {}
                _ => self.cx.log.warn(&format!("{} is not restored: it is gone or not this App's", object.title)),
            }
        }
        Ok(objects)
    }
}
