//! What a run deletes: objects that left the manifests, workloads that are in the way, and hooks that have run.

use app::Fault;

use super::{Run, token};
use crate::error::{self, Error, Result};
use crate::plan::{Object, Plan, title};
use crate::removal::{self, Removal};
use crate::storage::Entry;
use crate::workload::{Workload, metadata};
use crate::{Outcome, conflicts, prerequisites, rules, tasks};

impl Run<'_> {
    /// Deletes the workloads that `plan` lacks and beside which one of `objects` could not start, as after a rename.
    /// Others stay until the release has passed.
    pub(super) async fn make_room(&mut self, plan: &Plan, objects: &[&Object]) -> Result<()> {
        let is_removed = |entry: &&Entry| entry.key.group == "apps" && !plan.objects.iter().any(|it| entry.is(&it.key));
        let is_own = |entry: &&Entry| !entry.is_hook && (entry.is_inherited || !entry.is_adopted);
        for entry in self.storage.state.inventory.iter().filter(is_removed).filter(is_own) {
            let title = title(self.cx.id, &entry.key);
            let stop = async {
                let Some((resource, live)) = removal::find(&self.objects, self.cx.id, entry).await? else {
                    return Ok(());
                };
                let pod = Workload::of(&live).spec().template().spec();
                let is_blocked = |object: &&&Object| {
                    object.key.group == "apps"
                        && object.key.namespace == entry.key.namespace
                        && conflicts::exist(pod, object.workload().spec().template().spec())
                };
                if let Some(new) =
                    objects.iter().find(is_blocked).filter(|_| !rules::is_kept(&entry.key, metadata(&live)))
                {
                    self.cx
                        .line(&format!("deleting {title} first, because {} needs its port, volume or node", new.title));
                    self.objects.stop(&resource, &entry.key, &live).await?;
                }
                anyhow::Ok(())
            };
            match stop.await {
                Err(error) if error::fault(&error) == Fault::Environment => {
                    return Err(Error::environment(format!("cannot delete {title}: {}", error::message(&error))));
                }
                Err(error) => self.cx.log.warn(&format!("cannot delete {title}: {}", error::message(&error))),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Deletes objects of the inventory. One that cannot be deleted stays in it, for the next run.
    pub(super) async fn prune(&mut self, is_surplus: &(dyn Fn(&Entry) -> bool + Sync)) {
        let inventory = std::mem::take(&mut self.storage.state.inventory);
        let (mut surplus, mut rest): (Vec<Entry>, Vec<Entry>) = inventory.into_iter().partition(is_surplus);
        removal::sort(&mut surplus);
        for entry in surplus {
            if tasks::is_running_hook(self.cx, &self.objects, &entry).await {
                rest.push(entry);
                continue;
            }
            let title = title(self.cx.id, &entry.key);
            match removal::delete(&self.objects, self.cx.id, &entry).await {
                Ok(Removal::Deleted) => self.cx.line(&format!("{title} deleted")),
                Ok(Removal::Kept) => self.cx.line(&format!("{title} kept; delete it yourself if it is not needed")),
                Ok(Removal::Absent) => {}
                Err(error) => {
                    self.cx.log.warn(&format!("cannot delete {title}: {}", error::message(&error)));
                    rest.push(entry);
                }
            }
        }
        self.storage.state.inventory = rest;
    }

    /// What follows the outcome and cannot change it. Pruning is here, so that a rollback finds everything in place.
    pub(super) async fn clean_up(&mut self, plan: Option<&Plan>, outcome: &Outcome) -> Result<()> {
        if let Some(plan) = plan {
            self.delete_hooks(plan).await;
        }
        self.prune(&|entry: &Entry| entry.is_hook && prerequisites::is_copy(&entry.key)).await;
        if let Some(plan) = plan.filter(|_| *outcome == Outcome::Live) {
            // Helm deletes no hook. A chart may render a Secret only for the install, and go on using it.
            let is_removed = |entry: &Entry| {
                (!entry.is_hook || entry.key.rank() == 2)
                    && !plan.objects.iter().chain(&plan.hooks).any(|object| entry.is(&object.key))
            };
            if self.cx.spec.prune == Some(false) {
                self.storage.state.inventory.retain(|entry| entry.is_hook || !is_removed(entry));
            }
            self.prune(&is_removed).await;
        }
        self.storage.collect().await
    }

    /// Carries out the deletion policies of the hooks that have run.
    async fn delete_hooks(&mut self, plan: &Plan) {
        let Some(attempt) = self.attempt().cloned() else {
            return;
        };
        for object in &plan.hooks {
            let Some(hook) = &object.hook else { continue };
            let is_in = |tokens: &[String]| hook.phases.iter().any(|phase| tokens.contains(&token(*phase, object)));
            let (has_failed, has_passed) = (is_in(&attempt.failed_hooks), is_in(&attempt.passed));
            let is_due = if has_failed { hook.deletes_on_failure } else { has_passed && hook.deletes_on_success };
            let entry = self.storage.state.inventory.iter().find(|entry| entry.is_hook && entry.is(&object.key));
            let result = match entry {
                // A hook that has timed out may be a migration that is still at work.
                Some(entry) if is_due && !tasks::is_running_hook(self.cx, &self.objects, entry).await => {
                    let entry = Entry { is_adopted: false, ..entry.clone() };
                    removal::delete(&self.objects, self.cx.id, &entry).await.map(drop)
                }
                _ if object.expires() && (has_failed || has_passed) => self.objects.start_expiry(object).await,
                _ => Ok(()),
            };
            if let Err(error) = result {
                self.cx.log.warn(&format!("cannot delete hook {}: {}", object.title, error::message(&error)));
            }
        }
    }
}
