//! The HorizontalPodAutoscaler controller. Each autoscaler is reconciled when its spec changes and every 15 s, on a
//! timer of its own, so nothing runs while there is none.

mod behavior;
mod calculator;
mod metric;
mod plan;
mod pod;
mod requests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use api::NamespacedName;
use api::labels::Selector;
use client::informer::{Change, key_of};
use client::{Api, EventType, Informer, Recorder, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus};
use kube::api::PostParams;
use parking_lot::Mutex;

use self::behavior::History;
use self::metric::Metric;
use self::plan::Observed;
use self::requests::{Requests, TargetScale};
use crate::context::{Context, gone_is_fine, is_code, synced};

const NAME: &str = "horizontal-pod-autoscaler";
const WORKERS: usize = 5;
const STATUS_ATTEMPTS: usize = 3;
const SYNC_PERIOD: Duration = Duration::from_secs(15);

/// What is remembered about an autoscaler between reconciles.
struct State {
    uid: Option<String>,
    history: History,
    /// The selector of its target, if the last reconcile found a valid one.
    selector: Option<Selector>,
}

struct Controller {
    autoscalers: Informer<HorizontalPodAutoscaler>,
    requests: Requests,
    recorder: Recorder,
    queue: WorkQueue<NamespacedName>,
    /// By namespace and name. The queue gives each key to one worker at a time.
    states: Mutex<HashMap<String, BTreeMap<String, State>>>,
}

/// Starts the controller. It stops with the context.
pub fn start(context: &Arc<Context>) {
    let (autoscalers, queue) = (context.autoscalers.clone(), context.queue());
    let changed = queue.clone();
    autoscalers.on_change(move |change| match change {
        // Reacting to its own status updates would make the controller spin.
        Change::Updated { old, new } if old.spec == new.spec && old.metadata.uid == new.metadata.uid => {}
        _ => changed.add(key_of(&**change.object())),
    });
    let controller = Arc::new(Controller {
        autoscalers: autoscalers.clone(),
        requests: Requests { client: context.client(NAME), kinds: Arc::clone(&context.kinds) },
        recorder: context.recorder(NAME),
        queue: queue.clone(),
        states: Mutex::default(),
    });
    context.spawn(NAME, queue, WORKERS, synced!(context.autoscalers), move |key| {
        let controller = Arc::clone(&controller);
        async move {
            controller.reconcile(&key).await;
            Ok(())
        }
    });
}

fn message(error: anyhow::Error) -> String {
    client::error::message(&*error)
}

impl Controller {
    /// Failures go to conditions and events, and are retried at the regular period: a faster retry would take several
    /// scaling steps on the same samples.
    async fn reconcile(&self, key: &NamespacedName) {
        let Some(autoscaler) = self.autoscalers.get(&key.namespace, &key.name) else { return self.forget(key) };
        let scale = self.requests.scale(&key.namespace, &autoscaler.spec.scale_target_ref).await.map_err(message);
        let selector = scale.as_ref().ok().map(TargetScale::selector).filter(|text| !text.is_empty());
        let selector = selector.and_then(|text| Selector::parse(text).ok());
        let is_measurable = selector.is_some();
        let known = self.register(key, &autoscaler, selector);
        let is_first = known.is_none();
        let mut history = known.unwrap_or_default();

        let observed = match &scale {
            Ok(scale) => Ok(self.observe(key, &autoscaler, scale, is_measurable).await),
            Err(error) => Err(error.as_str()),
        };
        let mut plan =
            plan::plan(&autoscaler, observed.as_ref().map_err(|error| *error), &mut history, Timestamp::now());
        // The target and its Pods are often created together with the autoscaler, and the metrics API needs time for
        // its first rate. Upstream's first reconcile comes one period later, so it would not warn yet either.
        let is_premature = is_first && plan.has_warnings();
        if !is_premature {
            if let (Ok(scale), Some(rescale)) = (&scale, &plan.rescale) {
                let result = self.requests.rescale(scale, rescale.to).await.map_err(message);
                plan.rescaled(result, &mut history);
            }
            for event in plan.events {
                self.recorder.about(&*autoscaler, event.type_, event.reason, event.message);
            }
            if let Err(error) = self.write_status(key, &autoscaler, plan.status).await {
                self.recorder.about(&*autoscaler, EventType::Warning, "FailedUpdateStatus", message(error));
            }
        }
        if let Some(state) = self.states.lock().get_mut(&*key.namespace).and_then(|all| all.get_mut(&*key.name)) {
            state.history = history;
        }
        self.queue.add_after(key.clone(), SYNC_PERIOD);
    }

    /// Publishes an autoscaler's selector to the others. Returns its history, or `None` if it is new.
    fn register(
        &self,
        key: &NamespacedName,
        autoscaler: &HorizontalPodAutoscaler,
        selector: Option<Selector>,
    ) -> Option<History> {
        let uid = &autoscaler.metadata.uid;
        let state = State { uid: uid.clone(), history: History::default(), selector };
        let old = self.states.lock().entry(key.namespace.to_string()).or_default().insert(key.name.to_string(), state);
        old.filter(|old| old.uid == *uid).map(|old| old.history)
    }

    fn forget(&self, key: &NamespacedName) {
        let mut states = self.states.lock();
        if let Some(in_namespace) = states.get_mut(&*key.namespace) {
            in_namespace.remove(&*key.name);
            if in_namespace.is_empty() {
                states.remove(&*key.namespace);
            }
        }
    }

    /// The known selectors of a namespace's autoscalers, sorted by name.
    fn selectors(&self, namespace: &str) -> Vec<(String, Selector)> {
        let states = self.states.lock();
        let all = states.get(namespace).into_iter().flatten();
        all.filter_map(|(name, state)| Some((format!("{namespace}/{name}"), state.selector.clone()?))).collect()
    }

    async fn observe(
        &self,
        key: &NamespacedName,
        autoscaler: &HorizontalPodAutoscaler,
        scale: &TargetScale,
        is_measurable: bool,
    ) -> Observed {
        let (namespace, selector) = (&*key.namespace, scale.selector());
        let mut observed = Observed {
            replicas: scale.replicas(),
            running: scale.running(),
            selector: selector.to_owned(),
            ..Observed::default()
        };
        if !is_measurable || !plan::needs_metrics(&autoscaler.spec, observed.replicas) {
            return observed;
        }
        let pods = self.requests.pods(namespace, selector).await.map_err(message);
        for entry in autoscaler.spec.metrics.iter().flatten() {
            observed.samples.push(match (&pods, Metric::parse(entry)) {
                (Ok(_), Ok(metric)) => self.requests.samples(namespace, selector, metric.source).await.map_err(message),
                (Err(error), _) => Err(error.clone()),
                (_, Err(error)) => Err(error),
            });
        }
        Observed { pods: pods.unwrap_or_default(), autoscalers: self.selectors(namespace), ..observed }
    }

    async fn write_status(
        &self,
        key: &NamespacedName,
        autoscaler: &HorizontalPodAutoscaler,
        status: HorizontalPodAutoscalerStatus,
    ) -> anyhow::Result<()> {
        if autoscaler.status.as_ref() == Some(&status) {
            return Ok(());
        }
        let api: Api<HorizontalPodAutoscaler> = Api::namespaced(self.requests.client.clone(), &key.namespace);
        let mut updated = HorizontalPodAutoscaler { status: Some(status), ..autoscaler.clone() };
        // An edit during the reconcile must not lose `lastScaleTime`, so a conflict is retried on the new version.
        for _ in 0..STATUS_ATTEMPTS {
            match api.replace_status(&key.name, &PostParams::default(), &updated).await {
                Err(error) if is_code(&error, 409) => {}
                result => return gone_is_fine(result).context("update the status"),
            }
            match api.get_opt(&key.name).await.context("read the autoscaler after a conflict")? {
                Some(latest) if latest.metadata.uid == autoscaler.metadata.uid => {
                    updated = HorizontalPodAutoscaler { status: updated.status, ..latest };
                }
                _ => return Ok(()),
            }
        }
        bail!("update the status: the autoscaler changed during each of {STATUS_ATTEMPTS} attempts")
    }
}
