//! The ReplicaSet controller: keeps the number of a ReplicaSet's Pods, and its status. Does the same for
//! ReplicationControllers.
//!
//! Deployments rely on the status: once it has observed a generation, the set has at most `spec.replicas` or
//! `status.replicas` active Pods, whichever is more, and no Pod that this controller deleted counts as available.

mod kind;
pub mod plan;
mod progress;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::NamespacedName;
use client::informer::{Change, key_of};
use client::{Api, Copies, EventType, Informer, Recorder, WorkQueue};
use informer_index::BySelector;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use k8s_openapi::api::core::v1::{Pod as ApiPod, ReplicationController};
use kind::Kind;
use kube::api::PostParams;
use kube::{Client, ResourceExt};
use plan::{Manage, Related};

use crate::busy::{self, BusyPods};
use crate::context::{Context, is_code};
use crate::expectations::Expectations;
use crate::indexes::by_selector;
use crate::owner;
use crate::pod_backoff::Slot;
use crate::pod_control::{self, Deletion, PodControl};
use crate::pods::Pod;
use crate::spread::Topology;

/// Workers mostly wait for the API server. With few, a slow webhook in one namespace would delay all rollouts.
const WORKERS: usize = 16;
/// The first batch of creations; each next is twice as large.
const SLOW_START: usize = 1;
/// How often a set is checked while its writes are not in the cache, so that lost expectations can expire.
const EXPECTATIONS_RECHECK: Duration = Duration::from_secs(60);

struct Controller<K> {
    context: Arc<Context>,
    sets: Informer<K>,
    client: Client,
    recorder: Recorder,
    pods: PodControl,
    busy_pods: BusyPods,
    expectations: Arc<Expectations>,
    queue: WorkQueue<NamespacedName>,
    progress: parking_lot::Mutex<progress::Pacer>,
}

/// What came of creating or deleting Pods.
#[derive(Default)]
struct Managed {
    deleted: Vec<Arc<Pod>>,
    /// The reason for the `ReplicaFailure` condition, and the first error.
    failure: Option<(&'static str, anyhow::Error)>,
}

pub fn start_replica_sets(context: &Arc<Context>) {
    start_kind::<ReplicaSet>(context);
}

pub fn start_replication_controllers(context: &Arc<Context>) {
    start_kind::<ReplicationController>(context);
}

fn start_kind<K: Kind>(context: &Arc<Context>) {
    let queue = context.queue();
    let expectations = Arc::new(Expectations::default());
    let selecting = by_selector(K::informer(context));
    watch_sets::<K>(context, &queue, &expectations);
    watch_pods::<K>(context, &queue, &expectations, selecting);
    let recorder = context.recorder(K::CONTROLLER);
    let controller = Arc::new(Controller {
        sets: K::informer(context).clone(),
        client: context.client(K::CONTROLLER),
        pods: PodControl::new(context, K::CONTROLLER).with_recorder(recorder.clone()),
        busy_pods: BusyPods::new(context.client(ReplicaSet::CONTROLLER), &context.nodes),
        recorder,
        context: Arc::clone(context),
        expectations,
        queue: queue.clone(),
        progress: parking_lot::Mutex::default(),
    });
    let (sets, all_pods, nodes) = (K::informer(context).clone(), context.pods.clone(), context.nodes.clone());
    let ready = async move {
        sets.synced().await;
        all_pods.synced().await;
        nodes.synced().await;
    };
    context.spawn(K::CONTROLLER, queue, WORKERS, ready, move |key| {
        let controller = Arc::clone(&controller);
        async move { controller.sync(&key).await }
    });
}

fn watch_sets<K: Kind>(context: &Arc<Context>, queue: &WorkQueue<NamespacedName>, expectations: &Arc<Expectations>) {
    let (queue, expectations) = (queue.clone(), Arc::clone(expectations));
    K::informer(context).on_change(move |change| {
        let key = key_of(&**change.object());
        // After a relist, a set that was replaced arrives as an update.
        let is_replaced = matches!(change, Change::Updated { old, new } if old.meta().uid != new.meta().uid);
        if is_replaced || matches!(change, Change::Deleted(_)) {
            expectations.forget(&key);
        }
        queue.add(key);
    });
}

fn watch_pods<K: Kind>(
    context: &Arc<Context>,
    queue: &WorkQueue<NamespacedName>,
    expectations: &Arc<Expectations>,
    sets: BySelector<K>,
) {
    let (queue, expectations) = (queue.clone(), Arc::clone(expectations));
    context.pods.on_change(move |change| {
        let pod = change.object();
        let namespace = &*pod.namespace;
        if let Change::Updated { old, .. } = change
            && let Some(before) = set_of::<K>(old)
            && set_of::<K>(pod).as_deref() != Some(&*before)
        {
            let key = NamespacedName::new(namespace, &before);
            expectations.deletion_seen(&key, &old.uid);
            queue.add(key);
        }
        if matches!(change, Change::Updated { old, new } if !plan::matters(old, new)) {
            return;
        }
        let Some(name) = set_of::<K>(pod) else {
            if owner::controller_of(&**pod).is_some() {
                return;
            }
            // An orphan: whoever selects it may adopt it.
            let here = sets.candidates(namespace, pod.labels.iter());
            here.iter().filter(|set| set.selects(&pod.labels)).for_each(|set| queue.add(key_of(&**set)));
            return;
        };
        let key = NamespacedName::new(namespace, &name);
        match change {
            Change::Added(_) => expectations.creation_seen(&key),
            Change::Deleted(_) => expectations.deletion_seen(&key, &pod.uid),
            _ if pod.deletion.is_some() => expectations.deletion_seen(&key, &pod.uid),
            _ => {}
        }
        queue.add(key);
    });
}

/// The name of the object of this kind that controls a Pod.
fn set_of<K: Kind>(pod: &Pod) -> Option<String> {
    owner::controller_of(pod).filter(|owner| owner.kind == K::kind(&())).map(|owner| owner.name.clone())
}

impl<K: Kind> Controller<K> {
    async fn sync(&self, key: &NamespacedName) -> anyhow::Result<()> {
        // First, because what is read from the caches would be outdated when the kubelets have responded.
        let busy = self.find_busy_pods(key).await;
        let Some(object) = self.sets.get(&key.namespace, &key.name) else {
            self.expectations.forget(key);
            self.progress.lock().forget(key);
            return Ok(());
        };
        let set = K::view(&object);
        // Checked before the Pods are read. Until the cache has the last writes, even the status would be wrong.
        if !self.expectations.satisfied(key) {
            self.queue.add_after(key.clone(), EXPECTATIONS_RECHECK);
            return Ok(());
        }
        let mut mine = self.claim_pods(&object).await?;
        busy::mark(&mut mine, &busy);
        let managed = match set.metadata.deletion_timestamp {
            None => self.manage(key, &object, &set, &mine).await,
            Some(_) => Managed::default(),
        };
        let now = Timestamp::now();
        let mine = plan::after_deletions(mine, &managed.deleted, now);
        let message = managed.failure.as_ref().map(|failure| (failure.0, client::error::message(&*failure.1)));
        let failure = message.as_ref().map(|(reason, text)| (*reason, text.as_str()));
        let (mut status, recheck) = plan::status(&set, &mine, failure, now);
        if !K::COUNTS_TERMINATING {
            status.terminating_replicas = None;
        }
        let postponed = if plan::is_only_progress(&set, &status) {
            self.progress.lock().postpone(key, std::time::Instant::now())
        } else {
            self.progress.lock().forget(key);
            None
        };
        if let Some(delay) = recheck {
            self.queue.add_after(key.clone(), delay.unsigned_abs());
        }
        let written = match postponed {
            Some(delay) => {
                self.queue.add_after(key.clone(), delay);
                Ok(())
            }
            None => self.write_status(&object, &set, status).await,
        };
        managed.failure.map_or(written, |failure| Err(failure.1))
    }

    /// The names of the Pods that are working on a request, if a scale-down has to choose among several.
    async fn find_busy_pods(&self, key: &NamespacedName) -> HashSet<String> {
        let Some(object) = self.sets.get(&key.namespace, &key.name) else { return HashSet::new() };
        let set = K::view(&object);
        let size = crate::deployment::rollout::size(&set);
        if size == 0 || set.status.as_ref().is_none_or(|status| status.replicas <= size) {
            return HashSet::new();
        }
        let uid = set.metadata.uid.as_deref().unwrap_or_default();
        let is_serving = |pod: &Arc<Pod>| pod.is_active() && pod.ready;
        let mut ready = self.context.pods.indexed(&key.namespace, uid);
        ready.retain(is_serving);
        // A rollout ends all of the old Pods anyway.
        let is_rollout = || self.siblings(&set).iter().filter(|pod| is_serving(pod)).count() > ready.len();
        if !plan::has_surplus(&set, &ready) || !self.expectations.satisfied(key) || is_rollout() {
            return HashSet::new();
        }
        self.busy_pods.among(&ready).await
    }

    /// The Pods of a set, after adopting and releasing. Only active Pods change their owner.
    async fn claim_pods(&self, object: &K) -> anyhow::Result<Vec<Arc<Pod>>> {
        let matches = |pod: &Pod| {
            if pod.is_active() { object.selects(&pod.labels) } else { owner::controller_of(pod).is_some() }
        };
        let mut pods = self.pods.claim(object, matches).await?;
        pods.retain(|pod| pod.is_active() || object.selects(&pod.labels));
        Ok(pods)
    }

    async fn manage(&self, key: &NamespacedName, object: &K, set: &ReplicaSet, pods: &[Arc<Pod>]) -> Managed {
        let active: Vec<_> = pods.iter().filter(|pod| pod.is_active()).cloned().collect();
        // Which Pods to delete depends on where their siblings are.
        let related = if plan::has_surplus(set, &active) { self.related(set) } else { Related::default() };
        match plan::manage(set, active, &related, Timestamp::now()) {
            Manage::Nothing => Managed::default(),
            Manage::Create(_) if self.pods.backs_off(object, Slot::Any, &self.queue) => Managed::default(),
            Manage::Create(count) => {
                let failure = self.create(key, object, set, count).await.err().map(|error| ("FailedCreate", error));
                Managed { deleted: Vec::new(), failure }
            }
            Manage::Delete(victims) => self.delete(key, object, victims).await,
        }
    }

    fn related(&self, set: &ReplicaSet) -> Related {
        let pods = self.siblings(set);
        let topology = Topology::new(set, pods.iter().filter_map(|pod| self.context.nodes.get("", &pod.node)));
        Related { pods, topology }
    }

    /// Pods of all ReplicaSets with the same controller: they count for spreading.
    fn siblings(&self, set: &ReplicaSet) -> Vec<Arc<Pod>> {
        let namespace = set.namespace().unwrap_or_default();
        let related = owner::controller_of(set).map(|parent| self.sets.indexed(&namespace, &parent.uid));
        let others = related
            .iter()
            .flatten()
            .filter_map(|other| other.uid())
            .filter(|uid| Some(uid) != set.metadata.uid.as_ref());
        others.chain(set.uid()).flat_map(|uid| self.context.pods.indexed(&namespace, &uid)).collect()
    }

    /// Makes Pods in batches of 1, 2, 4, …: when the first is refused (a quota), the rest would be too.
    async fn create(&self, key: &NamespacedName, object: &K, set: &ReplicaSet, count: usize) -> anyhow::Result<()> {
        let observed = set.status.as_ref().and_then(|status| status.observed_generation);
        if owner::was_deleted(&self.client, object, observed).await? {
            return Ok(());
        }
        let api: Api<ApiPod> = Api::namespaced(self.client.clone(), &key.namespace);
        let template = set.spec.template.clone().unwrap_or_default();
        let copies = Copies::new(&self.client, &api, &pod_control::from_template(&template, object))?;
        self.expectations.expect_creations(key, count);
        let (mut left, mut batch) = (count, SLOW_START);
        while left > 0 {
            let size = batch.min(left);
            let mut batch_of = tokio::task::JoinSet::new();
            for _ in 0..size {
                let copies = copies.clone();
                batch_of.spawn(task::boxed(async move { copies.create().await }));
            }
            left -= size;
            batch *= 2;
            let mut first_error = None;
            while let Some(made) = batch_of.join_next().await {
                let made = made.unwrap_or_else(|panic| Err(kube::Error::Service(Box::new(panic)).into()));
                if let Err(error) = self.told(object, made) {
                    self.expectations.creation_seen(key);
                    first_error.get_or_insert(error);
                }
            }
            if let Some(error) = first_error {
                (0..left).for_each(|_| self.expectations.creation_seen(key));
                // A namespace that goes takes the set with it: trying again is no use.
                return if pod_control::is_namespace_terminating(&error) { Ok(()) } else { Err(error.into()) };
            }
        }
        Ok(())
    }

    /// Says in an event what came of a creation.
    fn told(&self, object: &K, made: Result<String, client::Error>) -> Result<(), client::Error> {
        match made {
            Ok(name) => {
                let message = format!("Created pod: {name}");
                self.recorder.about(object, EventType::Normal, "SuccessfulCreate", message);
                Ok(())
            }
            Err(error) if pod_control::is_namespace_terminating(&error) => Err(error),
            Err(error) => {
                self.recorder.about(object, EventType::Warning, "FailedCreate", format!("Error creating: {error}"));
                Err(error)
            }
        }
    }

    async fn delete(&self, key: &NamespacedName, object: &K, victims: Vec<Arc<Pod>>) -> Managed {
        self.expectations.expect_deletions(key, victims.iter().map(|pod| pod.uid.to_string()));
        let results = futures::future::join_all(victims.iter().map(|pod| self.pods.delete(object, pod))).await;
        let mut managed = Managed::default();
        for (pod, result) in victims.into_iter().zip(results) {
            // If another client deleted the Pod first, its event may have come before the expectation was set.
            let cached = self.context.pods.get(&pod.namespace, &pod.name);
            let is_seen = cached.is_none_or(|cached| cached.uid != pod.uid || cached.deletion.is_some());
            if is_seen || !matches!(result, Ok(Deletion::Requested)) {
                self.expectations.deletion_seen(key, &pod.uid);
            }
            match result.with_context(|| format!("delete a Pod of {} {key}", K::kind(&()))) {
                Ok(_) => managed.deleted.push(pod),
                Err(error) => managed.failure = managed.failure.or(Some(("FailedDelete", error))),
            }
        }
        managed
    }

    async fn write_status(&self, object: &K, set: &ReplicaSet, status: ReplicaSetStatus) -> anyhow::Result<()> {
        let same = set.status.as_ref().is_some_and(|old| plan::same(old, &status));
        if same {
            return Ok(());
        }
        let name = set.name_any();
        let api: Api<K> = Api::namespaced(self.client.clone(), &set.namespace().unwrap_or_default());
        let fresh = object.with_status(status);
        match api.replace_status_unread(&name, &PostParams::default(), &fresh).await {
            Err(error) if is_code(&error, 404) => Ok(()),
            result => result.with_context(|| format!("write the status of {} {name}", K::kind(&()))),
        }
    }
}
