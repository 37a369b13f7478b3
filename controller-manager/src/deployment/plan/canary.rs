//! Pure: holds a rolling update at one new replica, while the Deployment has [`ANNOTATION`].
//!
//! An App or `cox deploy` sets that annotation together with the template, and removes it when the replica has passed.
//! The ID in it goes to the first set that is tried with it, so a later change of the template by hand is not held.

use canary::{ANNOTATION, CONDITION};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus};
use kube::ResourceExt;

use super::{Planner, Set, total};
use crate::deployment::revision::{self, UNPROVEN};
use crate::deployment::{rollout, status};

/// Added to the progress deadline while the canary is ready. It covers a verdict, and another after a change of leader.
const VERDICT_SECONDS: i32 = 180;

/// The ID of the canary that the set is, or was.
pub(super) fn mark(set: &Set) -> Option<&String> {
    set.object.annotations().get(ANNOTATION)
}

impl Planner {
    /// The indexes of the old sets that have replicas and are no earlier canary.
    fn stable(&self) -> Vec<usize> {
        self.active_old().into_iter().filter(|index| mark(&self.sets[*index]).is_none()).collect()
    }

    /// Whether the rollout is held. It is not if the spec allows no old Pod beside the new one.
    pub(super) fn is_canary(&self) -> bool {
        let Some(id) = self.deployment.annotations().get(ANNOTATION) else { return false };
        let new = self.new.map(|index| &self.sets[index]);
        rollout::is_rolling(&self.deployment)
            && !self.is_handover()
            && self.replicas() > 0
            && rollout::max_pods(&self.deployment) > 1
            && !self.stable().is_empty()
            && new.is_none_or(|new| new.size() <= 1 || mark(new).is_some())
            && self.others(self.new).all(|set| mark(set) != Some(id))
    }

    /// Removes the marks that no longer apply. A failed canary keeps its own while its Pod may get requests.
    pub(super) fn review_canaries(&mut self, is_canary: bool) {
        for index in 0..self.sets.len() {
            let (set, is_new) = (&self.sets[index], Some(index) == self.new);
            let Some(id) = mark(set) else { continue };
            let is_needed = self.deployment.annotations().get(ANNOTATION) == Some(id) || set.may_run();
            if is_new && !is_canary {
                self.set_mark(index, None);
            } else if !is_new && !is_needed {
                self.edit(index).annotations_mut().remove(ANNOTATION);
            }
        }
    }

    /// Begins or ends the hold of the new set. The time before that does not count toward the progress deadline.
    fn set_mark(&mut self, new: usize, id: Option<String>) {
        let (is_stored, annotations) = (self.sets[new].stored_size.is_some(), self.edit(new).annotations_mut());
        match id {
            // `cox rollout undo` skips a set that is unproven.
            Some(id) => annotations.extend([(ANNOTATION.to_owned(), id), (UNPROVEN.to_owned(), "true".to_owned())]),
            None => drop(annotations.remove(ANNOTATION)),
        }
        if is_stored {
            let conditions = self.deployment.status.iter_mut().filter_map(|status| status.conditions.as_mut());
            conditions.for_each(|all| all.retain(|it| it.type_.as_deref() != Some("Progressing")));
            self.restart_deadline();
        }
    }

    /// Whether the new set is a canary, after this plan's writes. It stays one while the Deployment is paused.
    pub(super) fn is_held(&self) -> bool {
        self.new.is_some_and(|new| mark(&self.sets[new]).is_some())
    }

    /// Starts one new replica, and removes old ones only to make room for it. The old ones follow `replicas`.
    pub(super) fn try_canary(&mut self) {
        let (new, stable) = (self.ensure_new(), self.stable());
        let id = self.deployment.annotations().get(ANNOTATION).cloned().unwrap_or_default();
        if mark(&self.sets[new]) != Some(&id) {
            self.set_mark(new, Some(id));
        }
        // An earlier canary goes first, unless `maxUnavailable` needs it.
        for earlier in self.active_old().into_iter().filter(|index| !stable.contains(index)) {
            let set = &self.sets[earlier];
            let available = total(self.others(Some(earlier)).map(Set::surely_available));
            if set.surely_unavailable() == set.size()
                || available >= self.replicas() - rollout::max_unavailable(&self.deployment)
            {
                self.resize(earlier, 0);
            }
        }
        let mut allowed = self.replicas().min(rollout::max_pods(&self.deployment) - 1);
        if self.lacks_room(new) && rollout::max_unavailable(&self.deployment) > 0 {
            allowed = self.replicas() - 1;
        }
        let excess = total(self.others(Some(new)).map(Set::size)) - allowed;
        let is_scaled = stable.iter().any(|index| self.has_outdated_size(*index));
        let serving = |index: &&usize| {
            let set = &self.sets[**index];
            (set.cached_available > 0, revision::revision(&set.object))
        };
        match stable.iter().max_by_key(serving).copied() {
            Some(index) if excess < 0 && is_scaled && !self.may_grow(index) => return,
            Some(index) if excess < 0 && is_scaled => {
                self.assign(index, self.within_surge(index, self.sets[index].size() - excess));
            }
            _ => self.shrink_old(new, excess),
        }
        for index in stable {
            self.assign(index, self.sets[index].size());
        }
        if self.sets[new].size() > 0 || self.may_grow(new) {
            self.assign(new, self.within_surge(new, 1).min(1));
        }
    }

    /// Whether the new Pod may be unable to run until an old one has stopped.
    fn lacks_room(&self, new: usize) -> bool {
        let set = &self.sets[new];
        let mut conditions = set.object.status.iter().flat_map(|status| status.conditions.iter().flatten());
        set.has_unplaced_pod
            || conditions.any(|condition| condition.type_.as_deref() == Some("ReplicaFailure"))
            || self.deployment.spec.template.spec.as_ref().is_some_and(|pod| pod.host_network == Some(true))
    }

    /// The Deployment with a longer progress deadline, if it only waits for the verdict on its canary.
    pub(super) fn awaiting_verdict(&self) -> Option<Deployment> {
        let new = &self.sets[self.new?];
        mark(new).filter(|_| new.object.status.as_ref().is_some_and(|it| it.ready_replicas > Some(0)))?;
        let mut deployment = self.deployment.clone();
        let seconds = &mut deployment.spec.progress_deadline_seconds;
        *seconds = seconds.map(|seconds| seconds.saturating_add(VERDICT_SECONDS));
        Some(deployment)
    }
}

/// Says in the status whether the rollout is held, for the run that waits and for users.
pub(super) fn report(status: &mut DeploymentStatus, is_held: bool, now: Timestamp) {
    let conditions = status.conditions.get_or_insert_default();
    if is_held {
        let message = format!(
            "The rollout stays at one new replica until its App or `cox deploy` has checked it. To go on without that \
             check, remove the annotation {ANNOTATION}."
        );
        status::set(conditions, status::condition(CONDITION, "True", "AwaitingVerdict", &message, now));
    } else {
        conditions.retain(|condition| condition.type_.as_deref() != Some(CONDITION));
    }
}
