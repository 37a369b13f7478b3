//! The StatefulSet controller: Pods with stable names and their own claims, started and updated in order.
//!
//! An identity is a Pod name, and the API server stores one object per name. The controller creates Pods only by name
//! and never shortens a grace period, so neither a stale cache nor a restart can produce two Pods with one identity.

mod claims;
pub mod gauges;
mod identity;
mod plan;
#[cfg(test)]
mod properties;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::NamespacedName;
use client::informer::{Change, key_of};
use client::{Api, EventType, Recorder, WorkQueue};
use identity::{Ordinal, Set, split_name};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetStatus};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::PostParams;
use kube::{Client, ResourceExt};
use plan::{Observed, Step, Warning};

use crate::apply_grace::ApplyGrace;
use crate::context::{Context, is_code, synced};
use crate::expectations::Expectations;
use crate::history::{self, Desired, History};
use crate::owner::{self, Owned};
use crate::pod_control::PodControl;
use crate::pods::Pod;
use crate::sleep::{self, Sleep, Template};

const NAME: &str = "statefulset-controller";
const WORKERS: usize = 5;
/// How often a set is checked while the cache lacks its last writes, in case their watch events were lost.
const STALE_CACHE_RECHECK: Duration = Duration::from_secs(30);
const DEFAULT_HISTORY_LIMIT: i32 = 10;

struct Controller {
    context: Arc<Context>,
    client: Client,
    recorder: Recorder,
    pod_control: PodControl,
    history: History,
    expectations: Arc<Expectations>,
    queue: WorkQueue<NamespacedName>,
}

/// The revisions that a set's Pods are created from.
struct Revisions {
    /// The set's history before this reconcile, oldest first.
    all: Vec<Arc<ControllerRevision>>,
    current: Arc<ControllerRevision>,
    update: Arc<ControllerRevision>,
    collision_count: i32,
}

/// Starts the controller.
pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let (grace, later) = (ApplyGrace::follow(context, &context.stateful_sets), queue.clone());
    let expectations = Arc::new(Expectations::default());
    watch_sets(context, &queue, &expectations);
    watch_pods(context, &queue, &expectations);
    watch_claims(context, &queue);
    watch_revisions(context, &queue);
    sleep::follow(context, sleep::STATEFUL_SET, &queue);
    gauges::publish(context);
    let controller = Arc::new(Controller {
        context: Arc::clone(context),
        client: context.client(NAME),
        recorder: context.recorder(NAME),
        pod_control: PodControl::new(context, NAME),
        history: History::new(context, NAME),
        expectations,
        queue: queue.clone(),
    });
    let ready = synced!(context.stateful_sets, context.pods, context.claims, context.revisions, context.autoscalers);
    context.spawn(NAME, queue, WORKERS, ready, move |key| {
        let controller = Arc::clone(&controller);
        let is_postponed = grace.postpones(&key, &later);
        async move { if is_postponed { Ok(()) } else { controller.reconcile(&key).await } }
    });
}

/// The key of the StatefulSet that controls an object.
fn controlling_set(namespace: &str, object: &impl Owned) -> Option<NamespacedName> {
    let owner = owner::controller_of(object).filter(|owner| owner.kind == "StatefulSet")?;
    Some(NamespacedName::new(namespace, &owner.name))
}

fn watch_sets(context: &Context, queue: &WorkQueue<NamespacedName>, expectations: &Arc<Expectations>) {
    let (queue, expectations) = (queue.clone(), Arc::clone(expectations));
    context.stateful_sets.on_change(move |change| {
        let key = key_of(&**change.object());
        if matches!(change, Change::Deleted(_)) {
            expectations.forget(&key);
        }
        queue.add(key);
    });
}

fn watch_pods(context: &Context, queue: &WorkQueue<NamespacedName>, expectations: &Arc<Expectations>) {
    let (queue, expectations, sets) = (queue.clone(), Arc::clone(expectations), context.stateful_sets.clone());
    context.pods.on_change(move |change| {
        let pod = change.object();
        let replaced = match change {
            // After a relist, a Pod that was replaced arrives as an update.
            Change::Updated { old, new } if old.uid != new.uid => Some(old),
            _ => None,
        };
        if let Some(key) = controlling_set(&pod.namespace, &**pod) {
            if matches!(change, Change::Added(_)) || replaced.is_some() {
                expectations.creation_seen(&key);
            }
            queue.add(key);
        }
        // Regardless of its owner, a Pod with a set's name may be adopted, or may have freed the name.
        let Some((name, _)) = split_name(&pod.name).filter(|(name, _)| sets.get(&pod.namespace, name).is_some()) else {
            return;
        };
        let key = NamespacedName::new(&pod.namespace, name);
        let deleted = matches!(change, Change::Deleted(_)) || pod.deletion.is_some();
        for gone in replaced.into_iter().chain(deleted.then_some(&pod)) {
            expectations.deletion_seen(&key, &gone.uid);
        }
        queue.add(key);
    });
}

/// A claim is named `TEMPLATE-SET-ORDINAL` and may have no owner, so each possible set name is looked up.
fn watch_claims(context: &Context, queue: &WorkQueue<NamespacedName>) {
    let (queue, sets) = (queue.clone(), context.stateful_sets.clone());
    context.claims.on_change(move |change| {
        let claim = key_of(&**change.object());
        let Some((prefix, _)) = split_name(&claim.name) else { return };
        let names = prefix.match_indices('-').map(|(dash, _)| &prefix[dash + 1..]);
        for name in names.filter(|name| sets.get(&claim.namespace, name).is_some()) {
            queue.add(NamespacedName::new(&claim.namespace, name));
        }
    });
}

fn watch_revisions(context: &Context, queue: &WorkQueue<NamespacedName>) {
    let (queue, sets) = (queue.clone(), context.stateful_sets.clone());
    context.revisions.on_change(move |change| {
        let before = if let Change::Updated { old, .. } = change { Some(*old) } else { None };
        for revision in before.into_iter().chain([change.object()]) {
            let namespace = revision.metadata.namespace.as_deref().unwrap_or_default();
            if let Some(key) = controlling_set(namespace, &**revision) {
                let set = sets.get(namespace, &key.name).filter(|_| matches!(change, Change::Added(_)));
                let delay = set.map(|set| history::delay_after_creation(revision, &set.spec.template));
                queue.add_after(key, delay.unwrap_or_default());
            }
        }
    });
}

impl Controller {
    async fn reconcile(&self, key: &NamespacedName) -> anyhow::Result<()> {
        let object = self.context.stateful_sets.get(&key.namespace, &key.name);
        let Some(set) = object.as_deref().map(Set::new) else {
            self.expectations.forget(key);
            return Ok(());
        };
        // A plan made from Pods that predate the last writes could take a second Pod down.
        if !self.expectations.satisfied(key) {
            self.queue.add_after(key.clone(), STALE_CACHE_RECHECK);
            return Ok(());
        }
        let pods = self.pods_of(set).await?;
        // The autoscaler wakes it to try the template. Until then, the status must not show a finished rollout.
        if pods.values().all(|pod| !pod.is_active())
            && set.object.status.as_ref().is_some_and(|status| status.replicas == 0)
            && Sleep::of_workload(&self.context, sleep::STATEFUL_SET, key) == Sleep::Asleep
            && Template::of_stateful_set(&self.context, set.object) == Template::Untried
        {
            return Ok(());
        }
        let revisions = self.revisions_of(set).await?;
        let stored = set.object.status.clone().unwrap_or_default();
        let (current, update, collision_count) = match &revisions {
            Some(own) => (own.current.metadata.name.clone(), own.update.metadata.name.clone(), own.collision_count),
            None => (stored.current_revision, stored.update_revision, stored.collision_count.unwrap_or(0)),
        };
        let mut plan = plan::plan(&Observed {
            set,
            pods: &pods,
            claims: &self.claims_of(set, &pods),
            current_revision: &current.unwrap_or_default(),
            update_revision: &update.unwrap_or_default(),
            collision_count,
            now: Timestamp::now(),
        });
        for warning in plan.warnings.drain(..) {
            self.report(set, warning);
        }
        if let Some(delay) = plan.recheck {
            self.queue.add_after(key.clone(), delay.unsigned_abs());
        }
        let Some(revisions) = revisions else { return self.write_status(set, plan.status).await };
        let creates = plan.steps().any(|step| matches!(step, Step::Create(..)));
        if creates && owner::was_deleted(&self.client, set.object, stored.observed_generation).await? {
            return Ok(());
        }
        let executor = steps::Executor { controller: self, key, set, pods: &pods, revisions: &revisions };
        let executed = executor.run(&plan).await;
        let written = self.write_status(set, plan.status).await;
        let truncated = self.truncate_history(set, &pods, &revisions).await;
        executed.and(written).and(truncated)
    }

    /// The set's Pods, after adopting and releasing.
    async fn pods_of(&self, set: Set<'_>) -> anyhow::Result<BTreeMap<Ordinal, Arc<Pod>>> {
        let matches =
            |pod: &Pod| set.ordinal_of(&pod.name).is_some() && owner::selects(Some(&set.spec.selector), &pod.labels);
        let pods = self.pod_control.claim(set.object, matches).await?;
        Ok(pods.into_iter().filter_map(|pod| Some((set.ordinal_of(&pod.name)?, pod))).collect())
    }

    fn claims_of(
        &self,
        set: Set<'_>,
        pods: &BTreeMap<Ordinal, Arc<Pod>>,
    ) -> BTreeMap<String, Arc<PersistentVolumeClaim>> {
        let names = |template| pods.keys().map(move |ordinal| set.claim_name(template, *ordinal));
        let cached = |name: String| self.context.claims.get(set.namespace(), &name).map(|claim| (name, claim));
        let controlled = self.context.claims.indexed(set.namespace(), set.uid());
        let controlled = controlled.into_iter().map(|claim| (claim.name_any(), claim));
        set.claim_templates().iter().flat_map(names).filter_map(cached).chain(controlled).collect()
    }

    /// Records the set's template as its newest revision. `None` if the set is being deleted and has lost it.
    async fn revisions_of(&self, set: Set<'_>) -> anyhow::Result<Option<Revisions>> {
        let all = self.history.claim(set.object, Some(&set.spec.selector)).await?;
        let status = set.object.status.clone().unwrap_or_default();
        let named = |name: &Option<String>| all.iter().find(|revision| revision.metadata.name == *name).cloned();
        let collision_count = status.collision_count.unwrap_or(0);
        let (update, collision_count) = if set.object.is_deleting() {
            let Some(update) = named(&status.update_revision) else { return Ok(None) };
            (update, collision_count)
        } else if let Some(newest) = history::equal_with_defaults(&all, &set.spec.template) {
            (Arc::clone(newest), collision_count)
        } else {
            let hash_label = history::STATEFUL_SET_HASH_LABEL;
            let desired = Desired { template: &set.spec.template, hash_label, collision_count };
            let newest = self.history.ensure(set.object, &all, desired).await.inspect_err(|error| {
                if [400, 403, 422].into_iter().any(|code| is_code(&**error, code)) {
                    self.warn(set, "FailedCreate", client::error::message(&**error));
                }
            })?;
            (newest.revision, newest.collision_count)
        };
        let current = match (named(&status.current_revision), &status.current_revision) {
            (Some(current), _) => current,
            (None, Some(name)) => self.uncached_revision(set, name).await?.unwrap_or_else(|| Arc::clone(&update)),
            (None, None) => Arc::clone(&update),
        };
        Ok(Some(Revisions { all, current, update, collision_count }))
    }

    /// Reads a revision that the cache may not have yet: losing the current one would update Pods below the partition.
    async fn uncached_revision(&self, set: Set<'_>, name: &str) -> anyhow::Result<Option<Arc<ControllerRevision>>> {
        if name.is_empty() {
            return Ok(None);
        }
        let api: Api<ControllerRevision> = Api::namespaced(self.client.clone(), set.namespace());
        let found = api.get_opt(name).await.with_context(|| format!("read ControllerRevision {name}"))?;
        Ok(found.filter(|revision| owner::is_controlled_by(revision, set.uid())).map(Arc::new))
    }

    async fn truncate_history(
        &self,
        set: Set<'_>,
        pods: &BTreeMap<Ordinal, Arc<Pod>>,
        revisions: &Revisions,
    ) -> anyhow::Result<()> {
        // A negative limit keeps every revision.
        let Ok(limit) = usize::try_from(set.spec.revision_history_limit.unwrap_or(DEFAULT_HISTORY_LIMIT)) else {
            return Ok(());
        };
        let mut live: HashSet<&str> = pods.values().map(|pod| plan::revision_of(pod)).collect();
        live.extend(revisions.current.metadata.name.as_deref());
        live.extend(revisions.update.metadata.name.as_deref());
        let is_live = |revision: &ControllerRevision| live.contains(revision.name_any().as_str());
        self.history.truncate(&revisions.all, limit, is_live).await
    }

    async fn write_status(&self, set: Set<'_>, status: StatefulSetStatus) -> anyhow::Result<()> {
        if set.object.status.as_ref() == Some(&status) {
            return Ok(());
        }
        let api: Api<StatefulSet> = Api::namespaced(self.client.clone(), set.namespace());
        let updated = StatefulSet { status: Some(status), ..set.object.clone() };
        match api.replace_status(set.name(), &PostParams::default(), &updated).await {
            // The set has changed, and that change queues it again.
            Err(error) if is_code(&error, 404) || is_code(&error, 409) => Ok(()),
            result => result.map(drop).with_context(|| format!("write the status of StatefulSet {}", set.name())),
        }
    }

    fn report(&self, set: Set<'_>, warning: Warning) {
        let (reason, message) = match warning {
            Warning::ClaimNotMounted { pod, claim } => (
                "FailedUpdate",
                format!(
                    "Pod {pod} does not mount claim {claim}, and the volumes of a Pod cannot be changed; \
                     delete the Pod to recreate it with that claim"
                ),
            ),
            Warning::ConflictingController { claim } => (
                "ConflictingController",
                format!("PersistentVolumeClaim {claim} has another controller, so the retention policy ignores it"),
            ),
            Warning::RolloutBlocked { pod } => (
                "RolloutBlocked",
                format!(
                    "Pod {pod} has an outdated template and is not ready, and the OrderedReady policy waits for it; \
                     delete the Pod to continue the rollout"
                ),
            ),
        };
        self.warn(set, reason, message);
    }

    fn warn(&self, set: Set<'_>, reason: &str, message: String) {
        self.recorder.about(set.object, EventType::Warning, reason, message);
    }
}
