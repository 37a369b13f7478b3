//! Pure: from a Deployment and its ReplicaSets to the writes that advance its rollout, and to its status.
//!
//! The sizes that a rollout settles at are upstream's. On the way there, it trusts a set's status only after that has
//! observed the set's spec. So `maxSurge` and `maxUnavailable` hold for the Pods, however late the status is.

mod canary;
pub mod handover;

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentCondition, ReplicaSet, ReplicaSetSpec};
use kube::ResourceExt;
use kube::api::ObjectMeta;
use util::sort::Sort;

use self::handover::Requests;
use super::rollout::{self, Resize};
use super::waking::has_lasting_volume;
use super::{revision, rollback, status};
use crate::owner;
use crate::pods::Pod;
use crate::sleep::{Sleep, Template};

const MAX_NAME_LENGTH: usize = 253;
const DEFAULT_HISTORY_LIMIT: i32 = 10;
/// A Pod that is unready only for a moment may never show in its set's status, so no event ends the wait for it.
const AVAILABILITY_RECHECK: SignedDuration = SignedDuration::from_secs(1);
/// A Pod that is still there this long after its grace period is on a node that does not report.
const STOP_MARGIN: SignedDuration = SignedDuration::from_secs(10);
/// Every node knows a Pod that has been ready for this many seconds as an endpoint.
const SETTLED_SECONDS: i32 = 3;
/// A Pod that has no node after this long does not fit.
const PLACEMENT: SignedDuration = SignedDuration::from_secs(3);

/// A ReplicaSet, with what the Pod cache says about it.
pub struct Set {
    object: Arc<ReplicaSet>,
    /// `None` for a set that the plan creates.
    stored_size: Option<i32>,
    /// Whether the status describes the spec. Until then, any earlier size may still be in effect.
    is_observed: bool,
    cached_available: i32,
    /// Whether the cache has a Pod that has not ended, terminating or not.
    has_cached_pods: bool,
    /// The unready Pods that are being replaced, as on a node that is down. They must not hold up a rollout.
    stranded: i32,
    /// Whether a Pod still runs, or is within its grace period.
    has_live_pods: bool,
    /// Whether such a Pod has a volume that outlasts it.
    has_writers: bool,
    /// For the caller to set, from [`super::waking::has_failed_to_start`].
    pub has_failed_to_start: bool,
    /// Whether a Pod has been ready for [`SETTLED_SECONDS`].
    has_settled_pod: bool,
    /// Whether a Pod has had no node for [`PLACEMENT`].
    has_unplaced_pod: bool,
    /// For the caller to set: whether its Pod must not run beside one of the Deployment's template.
    pub shares_data: bool,
    /// For the caller to set, from [`super::trial::failure`].
    pub failure: Option<String>,
    /// For the caller to set, from [`super::trial::obstacle`].
    pub is_irreplaceable: bool,
}

impl Set {
    /// `pods` are the cached Pods that the set controls.
    pub fn new(object: Arc<ReplicaSet>, pods: &[Arc<Pod>], now: Timestamp) -> Self {
        let min_ready = min_ready_seconds(&object);
        let available = pods.iter().filter(|pod| pod.is_active() && pod.availability(min_ready, now).is_ok());
        let observed = object.status.as_ref().and_then(|status| status.observed_generation);
        let is_live = |pod: &&Arc<Pod>| !pod.is_terminal() && pod.deletion.is_none_or(|end| now < end + STOP_MARGIN);
        let writes = |pod: &Arc<Pod>| pod.template.storage.has_claim || pod.template.storage.has_host_path;
        let is_unplaced = |pod: &Arc<Pod>| pod.node.is_empty() && pod.created.is_some_and(|it| it + PLACEMENT <= now);
        Self {
            has_unplaced_pod: pods.iter().any(|pod| pod.is_active() && is_unplaced(pod)),
            has_live_pods: pods.iter().any(|pod| is_live(&pod)),
            has_failed_to_start: false,
            has_settled_pod: pods.iter().any(|pod| pod.is_active() && pod.availability(SETTLED_SECONDS, now).is_ok()),
            shares_data: false,
            failure: None,
            is_irreplaceable: false,
            has_writers: pods.iter().filter(is_live).any(writes),
            stored_size: Some(rollout::size(&object)),
            is_observed: observed >= object.metadata.generation,
            cached_available: i32::try_from(available.count()).unwrap_or(i32::MAX),
            has_cached_pods: pods.iter().any(|pod| !pod.is_terminal()),
            stranded: pods.iter().map(|pod| i32::from(pod.is_active() && pod.is_being_replaced() && !pod.ready)).sum(),
            object,
        }
    }

    fn size(&self) -> i32 {
        rollout::size(&self.object)
    }

    fn reported_pods(&self) -> i32 {
        self.object.status.as_ref().map_or(0, |status| status.replicas)
    }

    /// The Pods that are available and will stay.
    fn surely_available(&self) -> i32 {
        let available = rollout::available(&self.object).min(self.cached_available).min(self.size());
        if self.is_observed { available } else { 0 }
    }

    /// The replicas that neither the status nor the cache knows to be available.
    fn surely_unavailable(&self) -> i32 {
        (self.size() - rollout::available(&self.object).max(self.cached_available)).max(0)
    }

    /// Whether a container of this set may run, now or later.
    fn may_run(&self) -> bool {
        let terminating = self.object.status.as_ref().and_then(|status| status.terminating_replicas).unwrap_or(0);
        !self.is_observed || self.has_cached_pods || self.size() > 0 || self.reported_pods() > 0 || terminating > 0
    }
}

/// A write to a ReplicaSet. An update carries the resource version that it was planned from.
#[derive(Debug)]
pub enum Write {
    Create(Arc<ReplicaSet>),
    Update { set: Arc<ReplicaSet>, from: i32 },
    Delete(Arc<ReplicaSet>),
}

/// What one reconcile does.
pub struct Plan {
    /// To be sent in order, up to the first failure.
    pub writes: Vec<Write>,
    /// The Deployment with its new status and revision, to be stored after all writes. `None` if neither changes.
    pub updated: Option<Deployment>,
    /// When to plan again if no event comes.
    pub recheck: Option<SignedDuration>,
    /// To be put into effect before the writes.
    pub requests: Requests,
}

/// Plans one reconcile. `sets` are all that the Deployment controls, and must show the writes of earlier plans.
pub fn plan(found: &Deployment, sets: Vec<Set>, sleep: Sleep, now: Timestamp) -> Plan {
    let mut planner = Planner::new(found, sets, now);
    let is_deleting = found.metadata.deletion_timestamp.is_some();
    let is_paused = rollout::is_paused(found);
    let is_waking = sleep != Sleep::Never && !is_deleting && planner.replicas() > 0 && planner.active().is_empty();
    let is_untried = sleep == Sleep::Asleep && Template::of_deployment(found, &planner.objects()) == Template::Untried;
    let waits_for_old_pods = is_waking && planner.would_overlap();
    let is_scaled = planner.is_scaled() && !planner.is_canary();
    let is_rollout = !is_deleting && !is_paused && !is_untried && !waits_for_old_pods && !is_scaled;
    if !is_deleting {
        status::note_pause(&mut planner.deployment, now);
    }
    let is_handover = planner.is_handover();
    let start = (!is_deleting).then(|| planner.review_handover());
    let is_tried_alone = sleep != Sleep::Never && is_rollout && !is_handover && planner.is_tried_alone();
    let has_failed = is_tried_alone && planner.new.is_some_and(|new| planner.sets[new].has_failed_to_start);
    if has_failed {
        planner.resume_previous(planner.new);
    } else if is_waking && is_rollout && !is_handover && rollout::is_rolling(found) {
        planner.wake();
    }
    // Until the rollout begins, the highest revision must remain the one that served last.
    if !is_untried && !waits_for_old_pods {
        planner.update_new();
    }
    let is_canary = planner.is_canary();
    if let Some(start) = start.filter(|_| !waits_for_old_pods) {
        planner.review_canaries(is_canary);
        match is_rollout {
            false => planner.scale(),
            true if is_handover => planner.hand_over(start),
            true if is_canary => planner.try_canary(),
            true if rollout::is_rolling(found) => planner.roll(),
            true => planner.recreate(),
        }
    }

    let all = planner.objects();
    let new = planner.new.map(|index| &all[index]);
    let mut status = status::calculate(&planner.deployment, &all, new, now);
    if is_untried {
        // Otherwise `kubectl rollout status` would report success.
        status.observed_generation = found.status.as_ref().and_then(|old| old.observed_generation);
    }
    let extended = planner.awaiting_verdict();
    let judged = extended.as_ref().unwrap_or(&planner.deployment);
    let deadline = is_rollout.then(|| status::progress(judged, &mut status, &all, new, now)).flatten();
    canary::report(&mut status, planner.is_held(), now);
    planner.report_fallback(&mut status, now);
    let requests = planner.requests(is_rollout);
    let mut writes = planner.writes();
    let is_finished = is_rollout && writes.is_empty() && status::is_complete(found, &status);
    if is_finished || (is_paused && !is_deleting && rollback::requested(found).is_none()) {
        writes.extend(planner.expired().into_iter().map(Write::Delete));
    }
    let is_waiting = waits_for_old_pods || is_tried_alone || planner.is_on_trial() || planner.is_status_ahead();
    // No event shows that a Pod has had no node for long enough.
    let is_waiting = is_waiting || (is_canary && is_rollout && extended.is_none());
    let recheck = deadline.into_iter().chain(is_waiting.then_some(AVAILABILITY_RECHECK)).min();

    let mut updated = planner.deployment;
    let is_same = found.status.as_ref().is_some_and(|old| status::same(old, &status))
        && found.annotations().get(revision::REVISION) == updated.annotations().get(revision::REVISION);
    updated.status = Some(status);
    Plan { writes, updated: (!is_same).then_some(updated), recheck, requests }
}

/// Working copies of a Deployment and its sets.
struct Planner {
    deployment: Deployment,
    /// The oldest first.
    sets: Vec<Set>,
    /// The index of the set with the Deployment's template.
    new: Option<usize>,
    /// The indexes of the sets to write, in order.
    changed: Vec<usize>,
    now: Timestamp,
}

impl Planner {
    fn new(deployment: &Deployment, mut sets: Vec<Set>, now: Timestamp) -> Self {
        // Creation times have whole seconds, in which several rollouts can start.
        sets.order_by_key(|Set { object, .. }| {
            (object.creation_timestamp().map(|time| time.0), revision::revision(object), object.name_any())
        });
        let objects: Vec<_> = sets.iter().map(|set| Arc::clone(&set.object)).collect();
        let new = revision::find_new(deployment, &objects);
        let new = new.and_then(|new| objects.iter().position(|set| Arc::ptr_eq(set, &new)));
        Self { deployment: deployment.clone(), sets, new, changed: Vec::new(), now }
    }

    fn replicas(&self) -> i32 {
        rollout::replicas(&self.deployment)
    }

    fn objects(&self) -> Vec<Arc<ReplicaSet>> {
        self.sets.iter().map(|set| Arc::clone(&set.object)).collect()
    }

    /// Whether a new Pod must not run beside one that went to sleep and is still stopping.
    fn would_overlap(&self) -> bool {
        self.sets.iter().any(|set| set.has_writers || (set.has_live_pods && !rollout::is_rolling(&self.deployment)))
    }

    /// Whether a rolling update that may leave no Pod unavailable runs only new Pods, none of which is available yet.
    fn is_tried_alone(&self) -> bool {
        let reason = status::progressing(&self.deployment).and_then(|condition| condition.reason.as_deref());
        self.new.is_some_and(|new| self.active() == [new] && rollout::available(&self.sets[new].object) == 0)
            && self.sets.len() > 1
            && reason.is_some_and(|reason| reason != "NewReplicaSetAvailable")
            && rollout::is_rolling(&self.deployment)
            && rollout::max_unavailable(&self.deployment) == 0
            && has_lasting_volume(&self.deployment)
    }

    /// Begins a rollout from the revision that served last, which goes on serving if the rollout fails.
    fn wake(&mut self) {
        if !has_lasting_volume(&self.deployment) {
            self.resume_previous(None);
        } else if let Some(new) =
            self.new.filter(|new| revision::revision(&self.sets[*new].object) < self.next_revision() - 1)
        {
            // With no old Pods, nothing else would show that a rollout has begun.
            let message = format!("Found new replica set {:?}", self.sets[new].object.name_any());
            status::note_progress(&mut self.deployment, "True", "FoundNewReplicaSet", &message, self.now);
        }
    }

    /// Gives the replicas to the highest revision other than `except`, unless that is the new set.
    fn resume_previous(&mut self, except: Option<usize>) {
        let candidates = (0..self.sets.len()).filter(|index| Some(*index) != except);
        let latest = candidates.max_by_key(|index| revision::revision(&self.sets[*index].object));
        if let Some(index) = latest.filter(|index| Some(*index) != self.new) {
            self.assign(index, self.replicas());
        }
    }

    /// All sets but the one at this index.
    fn others(&self, index: Option<usize>) -> impl Iterator<Item = &Set> {
        self.sets.iter().enumerate().filter(move |(other, _)| Some(*other) != index).map(|(_, set)| set)
    }

    /// The indexes of the sets whose size is not zero.
    fn active(&self) -> Vec<usize> {
        (0..self.sets.len()).filter(|index| self.sets[*index].size() > 0).collect()
    }

    fn active_old(&self) -> Vec<usize> {
        self.active().into_iter().filter(|index| Some(*index) != self.new).collect()
    }

    fn has_outdated_size(&self, index: usize) -> bool {
        revision::desired_replicas(&self.sets[index].object).is_some_and(|desired| desired != self.replicas())
    }

    /// Whether `replicas` has changed since the sets were sized. Recreate cannot share it among several sets.
    fn is_scaled(&self) -> bool {
        let active = self.active();
        (active.len() == 1 || rollout::is_rolling(&self.deployment))
            && active.into_iter().any(|index| self.has_outdated_size(index))
    }

    /// Whether a rollout is under way, and a status counts available Pods that the cache does not.
    fn is_status_ahead(&self) -> bool {
        !self.active_old().is_empty()
            && self.sets.iter().any(|set| set.cached_available < rollout::available(&set.object))
    }

    fn edit(&mut self, index: usize) -> &mut ReplicaSet {
        if !self.changed.contains(&index) {
            self.changed.push(index);
        }
        Arc::make_mut(&mut self.sets[index].object)
    }

    /// Sets a size, and the annotations that say which `replicas` it is for.
    fn assign(&mut self, index: usize, to: i32) {
        let mut annotations = self.sets[index].object.annotations().clone();
        let is_resized = self.sets[index].size() != to;
        if revision::set_sizes(&mut annotations, &self.deployment) || is_resized {
            let set = self.edit(index);
            set.metadata.annotations = Some(annotations);
            set.spec.replicas = Some(to);
            self.sets[index].is_observed &= !is_resized;
        }
    }

    /// As [`Self::assign`], but leaves a set of that size as it is. Returns whether the size changed.
    fn resize(&mut self, index: usize, to: i32) -> bool {
        let is_resized = self.sets[index].size() != to;
        if is_resized {
            self.assign(index, to);
        }
        is_resized
    }

    /// Whether it is known how many Pods the other sets have.
    fn may_grow(&self, index: usize) -> bool {
        let stops_first = !rollout::is_rolling(&self.deployment) || self.is_handover();
        let is_exclusive = stops_first && self.sets[index].size() == 0;
        self.others(Some(index)).all(|set| set.is_observed && !(is_exclusive && set.may_run()))
    }

    /// The size nearest to `to` that a set may grow to within `maxSurge`, if it [may grow](Self::may_grow) at all.
    fn within_surge(&self, index: usize, to: i32) -> i32 {
        let taken = total(self.others(Some(index)).map(|set| set.size().max(set.reported_pods() - set.stranded)));
        to.min(rollout::max_pods(&self.deployment) - taken).max(self.sets[index].size())
    }

    fn next_revision(&self) -> i64 {
        self.others(self.new).map(|set| revision::revision(&set.object)).max().unwrap_or(0).saturating_add(1)
    }

    /// Copies the annotations and `minReadySeconds` to the new set, if there is one, and its revision back.
    fn update_new(&mut self) {
        let Some(index) = self.new else { return };
        let set = Arc::clone(&self.sets[index].object);
        let annotations = revision::annotations(&self.deployment, &set, self.next_revision(), true);
        if annotations != *set.annotations() {
            self.edit(index).metadata.annotations = Some(annotations);
        }
        let min_ready = self.min_ready_seconds_for(index);
        if min_ready.unwrap_or(0) != min_ready_seconds(&set) {
            self.edit(index).spec.min_ready_seconds = min_ready;
            self.sets[index].is_observed = false;
        }
        let revision = revision::revision(&self.sets[index].object);
        let noted = self.deployment.annotations().get(revision::REVISION).and_then(|text| text.parse::<i64>().ok());
        self.note_revision(revision);
        // The status that starts a rollout can be lost in a conflict, and the last rollout's success has no deadline.
        let is_outdated = |condition: &DeploymentCondition| {
            let has_begun = !self.active_old().is_empty() || set.creation_timestamp() > condition.last_update_time;
            let has_succeeded = condition.reason.as_deref() == Some("NewReplicaSetAvailable");
            let will_roll = self.deployment.metadata.deletion_timestamp.is_none();
            has_succeeded && has_begun && will_roll && noted.is_some_and(|noted| noted < revision)
        };
        if status::progressing(&self.deployment).is_none_or(is_outdated) {
            let message = format!("Found new replica set {:?}", set.name_any());
            status::note_progress(&mut self.deployment, "True", "FoundNewReplicaSet", &message, self.now);
        }
    }

    fn note_revision(&mut self, revision: i64) {
        self.deployment.annotations_mut().insert(revision::REVISION.to_owned(), revision.to_string());
    }

    /// The index of the new set. One that does not exist is added with a size of zero.
    fn ensure_new(&mut self) -> usize {
        if let Some(index) = self.new {
            return index;
        }
        let (index, revision) = (self.sets.len(), self.next_revision());
        let object = empty_set(&self.deployment, revision);
        let message = format!("Created new replica set {:?}", object.name_any());
        status::note_progress(&mut self.deployment, "True", "NewReplicaSetCreated", &message, self.now);
        self.note_revision(revision);
        self.sets.push(Set { stored_size: None, ..Set::new(Arc::new(object), &[], self.now) });
        self.changed.push(index);
        self.new = Some(index);
        index
    }

    fn roll(&mut self) {
        let (new, replicas) = (self.ensure_new(), self.replicas());
        let to = match self.sets[new].size() {
            size if size >= replicas => replicas,
            _ if self.may_grow(new) => self.within_surge(new, replicas),
            size => size,
        };
        self.resize(new, to);
        self.shrink_old(new, i32::MAX);
    }

    /// Removes the old sets' unavailable Pods, and then as many others as `maxUnavailable` allows, up to `limit` in
    /// all. The oldest go first.
    fn shrink_old(&mut self, new: usize, mut limit: i32) {
        let old = self.active_old();
        let min_available = self.replicas() - rollout::max_unavailable(&self.deployment);
        let mut spare = total(self.sets.iter().map(Set::surely_available)) - min_available;
        // Old Pods that are unavailable may recover, so they stay while the new ones cannot replace them.
        let old_pods = total(old.iter().map(|index| self.sets[*index].size()));
        let mut dispensable = old_pods.saturating_add(self.sets[new].surely_available()) - min_available;
        for index in old {
            let set = &self.sets[index];
            let unavailable = set.surely_unavailable().min(dispensable).min(limit).max(0);
            let others = (set.size() - unavailable).min(spare).min(limit - unavailable).max(0);
            limit -= unavailable + others;
            dispensable -= unavailable;
            spare -= others;
            self.resize(index, set.size() - unavailable - others);
        }
    }

    /// All old Pods end before a new one is created.
    fn recreate(&mut self) {
        for index in self.active_old() {
            self.resize(index, 0);
        }
        if !self.others(self.new).any(Set::may_run) {
            let new = self.ensure_new();
            self.resize(new, self.replicas());
        }
    }

    /// Follows `replicas` without advancing the rollout.
    fn scale(&mut self) {
        let (shrinking, rest): (Vec<_>, Vec<_>) =
            self.scaled_sizes().into_iter().partition(|resize| resize.to < self.sets[resize.index].size());
        for Resize { index, to } in shrinking {
            self.assign(index, to);
        }
        // Sets that have to wait keep their annotations, from which the next plan computes the same sizes.
        if rest.iter().all(|resize| resize.to == self.sets[resize.index].size() || self.may_grow(resize.index)) {
            for Resize { index, to } in rest {
                self.assign(index, self.within_surge(index, to));
            }
        }
    }

    fn scaled_sizes(&self) -> Vec<Resize> {
        let (active, replicas) = (self.active(), self.replicas());
        if active.len() <= 1 {
            let index = active.first().copied().or(self.new).or(self.sets.len().checked_sub(1));
            // An outdated annotation on a set of the right size would count as scaling for ever, and block rollouts.
            let is_due = |index: &usize| self.sets[*index].size() != replicas || self.has_outdated_size(*index);
            return index.filter(is_due).map(|index| Resize { index, to: replicas }).into_iter().collect();
        }
        match self
            .new
            .map(|index| &self.sets[index])
            .filter(|new| revision::is_saturated(&self.deployment, &new.object))
        {
            Some(new) if new.surely_available() < replicas => Vec::new(),
            Some(_) => self.active_old().into_iter().map(|index| Resize { index, to: 0 }).collect(),
            None if rollout::is_rolling(&self.deployment) => {
                rollout::proportional(&self.deployment, &self.sets.iter().map(|set| &*set.object).collect::<Vec<_>>())
            }
            None => Vec::new(),
        }
    }

    fn writes(&self) -> Vec<Write> {
        let write = |set: &Set| match set.stored_size {
            Some(from) => Write::Update { set: Arc::clone(&set.object), from },
            None => Write::Create(Arc::clone(&set.object)),
        };
        self.changed.iter().map(|index| write(&self.sets[*index])).collect()
    }

    /// The old sets without Pods beyond `revisionHistoryLimit`, the lowest revisions first.
    fn expired(&self) -> Vec<Arc<ReplicaSet>> {
        let limit = self.deployment.spec.revision_history_limit;
        let limit = usize::try_from(limit.unwrap_or(DEFAULT_HISTORY_LIMIT)).unwrap_or(usize::MAX);
        let mut old: Vec<_> =
            self.others(self.new).filter(|set| set.object.metadata.deletion_timestamp.is_none()).collect();
        old.order_by_key(|set| revision::revision(&set.object));
        old.truncate(old.len().saturating_sub(limit));
        // Recreate finds the terminating Pods that it must wait for through their set.
        let is_needed = |set: &Set| !rollout::is_rolling(&self.deployment) && set.may_run();
        old.retain(|set| set.is_observed && set.size() == 0 && set.reported_pods() == 0 && !is_needed(set));
        old.into_iter().map(|set| Arc::clone(&set.object)).collect()
    }
}

fn total(counts: impl Iterator<Item = i32>) -> i32 {
    counts.fold(0, i32::saturating_add)
}

fn min_ready_seconds(set: &ReplicaSet) -> i32 {
    set.spec.min_ready_seconds.unwrap_or(0)
}

/// The ReplicaSet for the Deployment's template, with a size of zero.
fn empty_set(deployment: &Deployment, revision: i64) -> ReplicaSet {
    let spec = deployment.spec.clone();
    let collisions = deployment.status.as_ref().and_then(|status| status.collision_count);
    let hash = revision::template_hash(&spec.template, collisions);
    let label = |labels: &mut Option<BTreeMap<String, String>>| {
        labels.get_or_insert_default().insert(revision::TEMPLATE_HASH.to_owned(), hash.clone());
    };
    let (mut template, mut selector) = (spec.template, spec.selector);
    label(&mut template.metadata.get_or_insert_default().labels);
    label(&mut selector.match_labels);
    let prefix: String = deployment.name_any().chars().take(MAX_NAME_LENGTH - 1 - hash.len()).collect();
    let mut set = ReplicaSet {
        metadata: ObjectMeta {
            name: Some(format!("{}-{hash}", prefix.trim_end_matches('.'))),
            namespace: deployment.namespace(),
            owner_references: Some(vec![owner::controller_ref(deployment)]),
            labels: template.metadata.as_ref().and_then(|meta| meta.labels.clone()),
            ..ObjectMeta::default()
        },
        spec: ReplicaSetSpec {
            replicas: Some(0),
            min_ready_seconds: spec.min_ready_seconds,
            selector,
            template: Some(template),
        },
        status: None,
    };
    set.metadata.annotations = Some(revision::annotations(deployment, &set, revision, false));
    set
}
