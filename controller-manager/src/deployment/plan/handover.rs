//! Pure: the rollout of a single replica whose old and new Pod must not write to their data at the same time.
//!
//! The old Pod ends before the new one is created. The new set is [`UNPROVEN`] until it is available. If it fails
//! before that, the Deployment gets the [`FALLBACK_CONDITION`], and the replica goes back to the revision that served
//! last, in the same way. Each step is stored before the next one is planned, so another leader can continue.

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DeploymentCondition, DeploymentStatus, ReplicaSet};
use kube::ResourceExt;
use semantics::writers::FALLBACK_CONDITION;

use super::{Planner, Set};
use crate::deployment::revision::{self, UNPROVEN};
use crate::deployment::{rollout, status};

/// A container without a readiness probe is ready at once, also if it crashes a moment later. So an unproven one must
/// stay up for this long.
const TRIAL_SECONDS: i32 = 3;

/// What to do about the requests for a Deployment's Services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requests {
    /// A Pod is being stopped for another one.
    Hold,
    /// Requests that are held stay so, because a Pod is starting.
    Unchanged,
    Release,
}

/// What was true of the new set before it got its revision.
#[derive(Clone, Copy)]
pub(super) enum Start {
    /// It has the highest revision already.
    Earlier,
    /// It is the revision that served last, so there is none to go back to.
    Return,
    Trial,
}

/// Whether this set was started by a handover or as a canary, and has not been available outside a trial since.
pub fn is_unproven(set: &ReplicaSet) -> bool {
    set.annotations().contains_key(UNPROVEN)
}

impl Planner {
    fn shares_data(&self) -> bool {
        self.others(self.new).any(|set| set.shares_data)
    }

    /// `Recreate` stops the old Pod first anyway, and never goes back.
    pub(super) fn is_handover(&self) -> bool {
        self.shares_data() && rollout::is_rolling(&self.deployment)
    }

    fn fallback(&self) -> Option<&DeploymentCondition> {
        status::fallback(&self.deployment)
    }

    /// Whether becoming available proves the set. A canary needs a verdict.
    fn awaits_proof(&self, index: usize) -> bool {
        is_unproven(&self.sets[index].object) && super::canary::mark(&self.sets[index]).is_none()
    }

    /// The set that served last, apart from the one at this index.
    fn last_proven(&self, except: Option<usize>) -> Option<usize> {
        let proven = (0..self.sets.len()).filter(|it| Some(*it) != except && !is_unproven(&self.sets[*it].object));
        proven.max_by_key(|index| revision::revision(&self.sets[*index].object))
    }

    /// Updates the marks of earlier plans. It must run before the new set gets its revision.
    pub(super) fn review_handover(&mut self) -> Start {
        for index in 0..self.sets.len() {
            if self.sets[index].surely_available() > 0 && self.awaits_proof(index) {
                self.edit(index).annotations_mut().remove(UNPROVEN);
            }
        }
        let current = self.new.map(|new| revision::revision(&self.sets[new].object));
        let current = current.filter(|revision| *revision >= self.next_revision());
        let noted = self.deployment.annotations().get(revision::REVISION).and_then(|text| text.parse().ok());
        // A failure belongs to the revision that was stored with it.
        if self.fallback().is_some() && !(self.is_handover() && current.is_some() && current == noted) {
            self.end_fallback();
        }
        match current {
            Some(_) => Start::Earlier,
            None if self.new.is_some() && self.last_proven(None) == self.new => Start::Return,
            None => Start::Trial,
        }
    }

    fn end_fallback(&mut self) {
        let conditions = self.deployment.status.iter_mut().filter_map(|status| status.conditions.as_mut());
        conditions.for_each(|all| all.retain(|it| it.type_.as_deref() != Some(FALLBACK_CONDITION)));
        self.restart_deadline();
    }

    /// The revisions between the one that serves and the new one never took over, also if no handover tried them.
    fn mark_skipped(&mut self, new: usize) {
        let number = |set: &Set| revision::revision(&set.object);
        let Some(serving) = self.others(Some(new)).filter(|set| set.surely_available() > 0).map(number).max() else {
            return;
        };
        for index in (0..self.sets.len()).filter(|index| *index != new) {
            if number(&self.sets[index]) > serving && !is_unproven(&self.sets[index].object) {
                self.edit(index).annotations_mut().insert(UNPROVEN.to_owned(), "true".to_owned());
            }
        }
    }

    /// Whether the Pod that serves must stay, because no Pod could start after it.
    fn is_blocked(&self) -> bool {
        self.is_handover() && self.others(self.new).any(|set| set.is_irreplaceable && set.surely_available() > 0)
    }

    pub(super) fn restart_deadline(&mut self) {
        let message = format!("Deployment {:?} is progressing.", self.deployment.name_any());
        status::note_progress(&mut self.deployment, "True", "ReplicaSetUpdated", &message, self.now);
    }

    /// Advances the rollout, or the way back.
    pub(super) fn hand_over(&mut self, start: Start) {
        if !matches!(start, Start::Earlier) {
            self.restart_deadline();
        }
        let new = self.ensure_new();
        self.mark_skipped(new);
        let previous = self.last_proven(Some(new));
        if let Some(previous) = previous.filter(|_| self.fallback().is_some()) {
            if self.sets[previous].failure.is_none() {
                return self.switch_to(previous);
            }
            // The cause may have been elsewhere, or the data is of the new version by now. So they take turns.
            self.end_fallback();
        }
        let is_tried = match start {
            Start::Trial => true,
            Start::Return => false,
            // The rollout may have begun while the Deployment was paused, or had other settings.
            Start::Earlier => previous.is_some_and(|previous| self.sets[previous].size() > 0),
        };
        let set = &self.sets[new];
        let is_tried = set.cached_available == 0 && (is_tried || is_unproven(&set.object));
        if let (true, Start::Earlier, Some(previous), Some(cause)) = (is_tried, start, previous, &set.failure) {
            let [failed, previous] = [new, previous].map(|index| revision::revision(&self.sets[index].object));
            let message = format!("revision {failed} cannot run, so revision {previous} was started again: {cause}");
            let condition = status::condition(FALLBACK_CONDITION, "True", "NewPodFailed", &message, self.now);
            return status::set(
                self.deployment.status.get_or_insert_default().conditions.get_or_insert_default(),
                condition,
            );
        }
        if is_tried {
            self.mark_unproven(new);
        }
        // Nothing shows that a first revision has ever worked, and a broken one must not displace its correction.
        if let (Start::Trial, [first, _]) = (start, &self.sets[..])
            && new == 1
            && first.size() > 0
            && first.surely_unavailable() > 0
        {
            self.edit(0).annotations_mut().insert(UNPROVEN.to_owned(), "true".to_owned());
        }
        if !self.is_blocked() {
            self.switch_to(new);
        }
    }

    fn mark_unproven(&mut self, index: usize) {
        if !is_unproven(&self.sets[index].object) {
            self.edit(index).annotations_mut().insert(UNPROVEN.to_owned(), "true".to_owned());
            self.edit(index).spec.min_ready_seconds = self.min_ready_seconds_for(index);
        }
    }

    /// The `minReadySeconds` that the new set should have.
    pub(super) fn min_ready_seconds_for(&self, index: usize) -> Option<i32> {
        let spec = &self.deployment.spec;
        let mut containers = spec.template.spec.iter().flat_map(|pod| &pod.containers);
        let needs_time = self.awaits_proof(index) && containers.all(|it| it.readiness_probe.is_none());
        spec.min_ready_seconds.max(needs_time.then_some(TRIAL_SECONDS))
    }

    fn switch_to(&mut self, target: usize) {
        for index in self.active().into_iter().filter(|index| *index != target) {
            self.resize(index, 0);
        }
        if !self.others(Some(target)).any(Set::may_run) {
            self.resize(target, self.replicas());
        }
    }

    /// Whether the new Pod may still fail. No event reports that.
    pub(super) fn is_on_trial(&self) -> bool {
        let is_tried = |set: &Set| set.size() > 0 && is_unproven(&set.object);
        self.is_handover()
            && self.new.is_some_and(|new| is_tried(&self.sets[new]))
            && self.last_proven(self.new).is_some()
    }

    /// Reports a fallback as a missed deadline, the only failure that kubectl, Helm and GitOps tools know.
    pub(super) fn report_fallback(&self, status: &mut DeploymentStatus, now: Timestamp) {
        let Some(message) = self.fallback().and_then(|it| it.message.as_deref()) else { return };
        if status::has_deadline(&self.deployment) {
            let conditions = status.conditions.get_or_insert_default();
            conditions
                .retain(|it| it.type_.as_deref() != Some("Progressing") || it.message.as_deref() == Some(message));
            status::set(
                conditions,
                status::condition("Progressing", "False", "ProgressDeadlineExceeded", message, now),
            );
        }
    }

    /// For the state after this plan's writes.
    pub(super) fn requests(&self, is_rollout: bool) -> Requests {
        let target = if self.fallback().is_some() { self.last_proven(self.new) } else { self.new };
        let is_leaving = |set: &Set| set.has_live_pods || set.stored_size.is_some_and(|size| size > 0);
        let has_outcome = |set: &Set| set.has_settled_pod || set.failure.is_some();
        match is_rollout && self.shares_data() && !self.is_blocked() {
            true if self.others(target).any(is_leaving) => Requests::Hold,
            true if !target.is_some_and(|target| has_outcome(&self.sets[target])) => Requests::Unchanged,
            _ => Requests::Release,
        }
    }
}
