//! The DaemonSet controller: runs one Pod on each eligible node, rolls out template changes, and keeps the revision
//! history and the status. This file does the IO; the decisions are in [`plan`] and [`revisions`].

mod backoff;
mod placement;
mod plan;
#[cfg(test)]
mod plan_tests;
#[cfg(test)]
mod properties;
mod revisions;
mod rollout;
mod template;
mod watch;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::NamespacedName;
use client::{Api, EventType, Recorder, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::Pod as ApiPod;
use kube::Client;
use kube::api::{Patch, PatchParams, PostParams};
use parking_lot::Mutex;

use self::backoff::Backoff;
use self::plan::{Actions, BURST, Cause, State};
use self::revisions::Cleanup;
use self::template::Version;
use crate::apply_grace::ApplyGrace;
use crate::context::{Context, gone_is_fine, is_code, synced};
use crate::expectations::Expectations;
use crate::history::{Current, DAEMON_SET_HASH_LABEL, Desired, History};
use crate::owner;
use crate::pod_backoff::Slot;
use crate::pod_control::{Deletion, PodControl, is_namespace_terminating, slow_start};
use crate::pods::Pod;

const NAME: &str = "daemon-set-controller";
const WORKERS: usize = 2;
/// How often a DaemonSet is checked while its writes are not in the cache, so that lost expectations can expire.
const EXPECTATIONS_RECHECK: Duration = Duration::from_secs(60);

struct Controller {
    context: Arc<Context>,
    client: Client,
    recorder: Recorder,
    pods: PodControl,
    history: History,
    expectations: Arc<Expectations>,
    backoffs: Mutex<HashMap<NamespacedName, Backoff>>,
    queue: WorkQueue<NamespacedName>,
}

/// Starts the controller. It runs until the context is closed.
pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let (grace, later) = (ApplyGrace::follow(context, &context.daemon_sets), queue.clone());
    let expectations = Arc::new(Expectations::default());
    watch::register(context, &queue, &expectations);
    let recorder = Recorder::new(context.client(NAME), "daemonset-controller", "");
    let controller = Arc::new(Controller {
        context: Arc::clone(context),
        client: context.client(NAME),
        pods: PodControl::new(context, NAME).with_recorder(recorder.clone()),
        recorder,
        history: History::new(context, NAME),
        expectations,
        backoffs: Mutex::default(),
        queue: queue.clone(),
    });
    let ready = synced!(context.daemon_sets, context.revisions, context.nodes, context.pods);
    context.spawn(NAME, queue, WORKERS, ready, move |key| {
        let controller = Arc::clone(&controller);
        let is_postponed = grace.postpones(&key, &later);
        async move { if is_postponed { Ok(()) } else { controller.reconcile(&key).await } }
    });
}

impl Controller {
    async fn reconcile(&self, key: &NamespacedName) -> anyhow::Result<()> {
        // The Pods and revisions of a DaemonSet that is being deleted are left to the garbage collector.
        let set = self.context.daemon_sets.get(&key.namespace, &key.name);
        let Some(set) = set.filter(|set| set.metadata.deletion_timestamp.is_none()) else {
            self.expectations.forget(key);
            self.backoffs.lock().remove(key);
            return Ok(());
        };
        let spec = &set.spec;
        let history = self.history.claim(&*set, Some(&spec.selector)).await?;
        let current = self.current_revision(&set, spec, &history).await?;
        let hash = revisions::hash_of(&current.revision);

        // Checked before the Pods are read: otherwise a Pod that arrives in between would be created again.
        let cache_is_current = self.expectations.satisfied(key);
        let pods = self.pods.claim(&*set, |pod| owner::selects(Some(&spec.selector), &pod.labels)).await?;
        let mut nodes = self.context.nodes.list();
        if let Some(backoff) = self.backoffs.lock().get(key) {
            backoff.sort_nodes(&mut nodes);
        }
        let now = Timestamp::now();
        let state = State::new(&set, hash, &nodes, &pods, now);
        if let Some(wait) = state.next_available() {
            self.queue.add_after(key.clone(), wait.unsigned_abs());
        }
        let mut status = state.status();
        status.collision_count = Some(current.collision_count).filter(|count| *count != 0).or(status.collision_count);
        if !cache_is_current {
            self.queue.add_after(key.clone(), EXPECTATIONS_RECHECK);
            return self.write_status(key, &set, status).await;
        }

        let cleanup = revisions::cleanup(spec, &current.revision, &history, &pods, now);
        if let Some(wait) = cleanup.recheck {
            self.queue.add_after(key.clone(), wait);
        }
        if !cleanup.relabel.is_empty() {
            // Until their new label is in the cache, these Pods would be replaced as outdated.
            return self.clean_history(key, hash, cleanup).await;
        }
        let actions = self.decide(key, &set, &state, now);
        let observed = set.status.as_ref().and_then(|status| status.observed_generation);
        if !actions.create.is_empty() && owner::was_deleted(&self.client, &*set, observed).await? {
            return Ok(());
        }
        let applied = self.apply(key, &set, spec, state.version, actions).await;
        status.observed_generation = set.metadata.generation;
        let written = self.write_status(key, &set, status).await;
        applied.and(written).and(self.clean_history(key, hash, cleanup).await)
    }

    /// Finds or creates the revision of the current template.
    async fn current_revision(
        &self,
        set: &DaemonSet,
        spec: &DaemonSetSpec,
        history: &[Arc<ControllerRevision>],
    ) -> anyhow::Result<Current> {
        let collision_count = set.status.as_ref().and_then(|status| status.collision_count).unwrap_or(0);
        let desired = Desired { template: &spec.template, hash_label: DAEMON_SET_HASH_LABEL, collision_count };
        self.history.ensure(set, history, desired).await.inspect_err(|error| {
            // A refusal, by a quota for example, stops all Pods, so the user must see it.
            if error.chain().any(|cause| is_code(cause, 403) || is_code(cause, 422)) {
                let message = format!("Error creating revision: {}", client::error::message(&**error));
                self.recorder.about(set, EventType::Warning, "FailedCreate", message);
            }
        })
    }

    /// Plans the Pod writes, and advances the back-off of each node whose failed Pod they delete.
    fn decide<'a>(&self, key: &NamespacedName, set: &DaemonSet, state: &State<'a>, now: Timestamp) -> Actions<'a> {
        let mut backoff = self.backoffs.lock().remove(key).unwrap_or_default();
        backoff.refresh(&set.metadata, now);
        let under_pressure = self.context.nodes.filter(placement::is_under_pressure);
        backoff.observe_pressure(under_pressure.iter().filter_map(|node| node.metadata.name.clone()).collect());
        let actions = state.actions(&backoff, |node| self.pods.backs_off(set, Slot::Node(node), &self.queue));
        let failed = actions.delete.iter().filter(|(_, cause)| *cause == Cause::Failed);
        failed.filter_map(|(pod, _)| pod.target_node()).for_each(|node| backoff.record(node, now));
        self.backoffs.lock().insert(key.clone(), backoff);
        actions
    }

    /// Creates and deletes Pods. A failed creation does not stop the deletions. Returns the first error.
    async fn apply(
        &self,
        key: &NamespacedName,
        set: &DaemonSet,
        spec: &DaemonSetSpec,
        version: Version<'_>,
        actions: Actions<'_>,
    ) -> anyhow::Result<()> {
        if let Some(wait) = actions.retry {
            self.queue.add_after(key.clone(), wait.unsigned_abs());
        }
        let uids: Vec<String> = actions.delete.iter().map(|(pod, _)| pod.uid.to_string()).collect();
        self.expectations.expect(key, actions.create.len(), uids.into_iter());

        let nodes: Vec<String> = actions.create.into_iter().map(str::to_owned).collect();
        let created = slow_start(nodes, |node: String| async move {
            let created = self.pods.create(set, &template::pod_for(set, &spec.template, version, &node)).await;
            created.map(drop).inspect_err(|_| self.record_failed_write(key, &node))
        })
        .await;
        (0..created.errors.len() + created.skipped).for_each(|_| self.expectations.creation_seen(key));

        let mut deletions = Vec::new();
        for (pod, cause) in actions.delete {
            deletions.push(self.delete_pod(key, set, pod, cause));
        }
        let deleted: anyhow::Result<()> = futures::future::join_all(deletions).await.into_iter().collect();

        // A terminating namespace takes the DaemonSet with it, so a retry is pointless.
        match created.errors.into_iter().find(|error| !is_namespace_terminating(error)) {
            Some(error) => Err(error).with_context(|| format!("create a Pod of DaemonSet {key}")),
            None => deleted,
        }
    }

    async fn delete_pod(&self, key: &NamespacedName, set: &DaemonSet, pod: &Pod, cause: Cause) -> anyhow::Result<()> {
        let subject = format!("daemon pod {} on node {}", pod.key(), pod.target_node().unwrap_or_default());
        match cause {
            Cause::Failed => {
                let message = format!("Found failed {subject}, will try to kill it");
                self.recorder.about(set, EventType::Warning, "FailedDaemonPod", message);
            }
            Cause::Succeeded => {
                let message = format!("Found succeeded {subject}, will try to delete it");
                self.recorder.about(set, EventType::Normal, "SucceededDaemonPod", message);
            }
            Cause::Misplaced | Cause::Duplicate | Cause::Outdated => {}
        }
        let result = self.pods.delete(set, pod).await;
        // Only a deletion that this request started is certain to produce another watch event.
        if !matches!(result, Ok(Deletion::Requested)) || self.deletion_is_cached(pod) {
            self.expectations.deletion_seen(key, &pod.uid);
        }
        if let (Err(_), Some(node)) = (&result, pod.target_node()) {
            self.record_failed_write(key, node);
        }
        result.map(drop).with_context(|| format!("delete {subject}"))
    }

    fn record_failed_write(&self, key: &NamespacedName, node: &str) {
        if let Some(backoff) = self.backoffs.lock().get_mut(key) {
            backoff.record_failed_write(node, Timestamp::now());
        }
    }

    /// Whether the cache already shows the Pod as deleted. If somebody else deleted it after the Pods were read, its
    /// event came before the expectation was set.
    fn deletion_is_cached(&self, pod: &Pod) -> bool {
        let cached = self.context.pods.get(&pod.namespace, &pod.name);
        cached.is_none_or(|cached| cached.uid != pod.uid || cached.deletion.is_some())
    }

    async fn clean_history(&self, key: &NamespacedName, hash: &str, cleanup: Cleanup<'_>) -> anyhow::Result<()> {
        for pod in cleanup.relabel.into_iter().take(BURST) {
            let api: Api<ApiPod> = Api::namespaced(self.client.clone(), &key.namespace);
            let patch = serde_json::json!({"metadata": {"uid": pod.uid, "labels": {DAEMON_SET_HASH_LABEL: hash}}});
            gone_is_fine(api.patch(&pod.name, &PatchParams::default(), &Patch::Merge(patch)).await)
                .with_context(|| format!("set the revision label of Pod {}", pod.key()))?;
        }
        for revision in cleanup.delete {
            self.history.delete(revision).await?;
        }
        Ok(())
    }

    async fn write_status(&self, key: &NamespacedName, set: &DaemonSet, status: DaemonSetStatus) -> anyhow::Result<()> {
        if set.status.as_ref() == Some(&status) {
            return Ok(());
        }
        let api: Api<DaemonSet> = Api::namespaced(self.client.clone(), &key.namespace);
        let updated = DaemonSet { metadata: set.metadata.clone(), spec: set.spec.clone(), status: Some(status) };
        match api.replace_status(&key.name, &PostParams::default(), &updated).await {
            // The cached DaemonSet is stale, and the event that updates it causes another reconcile.
            Err(error) if is_code(&error, 404) || is_code(&error, 409) => Ok(()),
            result => result.map(drop).with_context(|| format!("write the status of DaemonSet {key}")),
        }
    }
}
