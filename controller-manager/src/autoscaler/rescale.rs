//! Carries out a plan's change of replicas so that no request is lost: a scale-down waits for long requests, and the
//! nodes stop using the last Pods before those are deleted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::NamespacedName;
use client::EventType;
use demand::Endpoints;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use tokio_util::task::AbortOnDropHandle;

use super::plan::{Plan, Rescale, needs_announcement};
use super::requests::TargetScale;
use super::start::Start;
use super::{Controller, Memory, check, message};
use crate::pods::Pod;
use crate::sleep::{self, STATEFUL_SET, Template};

/// The least time between two attempts to put a target to sleep, and between two of any other rescale.
const SLEEP_RETRY: Duration = Duration::from_secs(5);
const RESCALE_RETRY: Duration = Duration::from_secs(1);
const BUSY_RETRY: Duration = Duration::from_secs(2);
/// A scale-down waits no longer than this, because Pods may get new long requests for ever.
const BUSY_TIMEOUT: Duration = Duration::from_mins(5);

/// The nodes send no new requests to these endpoints while this exists, and for a moment longer.
struct Pause {
    services: Vec<String>,
    endpoints: Endpoints,
    extension: AbortOnDropHandle<()>,
}

impl Controller {
    pub(super) async fn rescale(
        &self,
        key: &NamespacedName,
        autoscaler: &HorizontalPodAutoscaler,
        scale: &TargetScale,
        plan: &mut Plan,
        memory: &mut Memory,
    ) {
        let counts_requests = check::services(&autoscaler.spec).next().is_some();
        if counts_requests {
            self.spare_busy_pods(key, autoscaler, plan, memory).await;
        }
        let mut pause = None;
        if plan.rescale.as_ref().is_some_and(|rescale| rescale.to == 0) {
            let begun = self.begin_pause(key, autoscaler);
            let may_sleep = self.is_idle(autoscaler, &begun).await && {
                plan.announce_sleep();
                self.store_status(key, autoscaler, plan.announcement(), memory).await
            };
            if may_sleep {
                pause = Some(begun);
            } else {
                self.resume(begun).await;
                memory.refused = Some((0, Instant::now() + SLEEP_RETRY));
                plan.stay_awake(&autoscaler.spec, &mut memory.history);
            }
        }
        let Some(rescale @ &Rescale { to, .. }) = plan.rescale.as_ref() else { return };
        if needs_announcement(autoscaler, rescale) {
            // A failure is reported, and must not keep the target from scaling.
            self.store_status(key, autoscaler, plan.announcement(), memory).await;
        }
        if scale.replicas() == 0 && counts_requests {
            // After a quick 0 and 1, the controllers might keep the old Pod, or delete it when it serves again.
            self.requests.wait_until_stopped(scale).await;
        }
        // A template that has changed meanwhile must not go to sleep untried.
        let applies = || to > 0 || self.template(&key.namespace, &autoscaler.spec) == Template::Works;
        let result = self.requests.rescale(scale, to, applies).await.map_err(message);
        match pause {
            Some(pause) if result.is_err() => self.resume(pause).await,
            Some(_extended) if counts_requests => self.wait_for_deletions(key, autoscaler).await,
            _ => {}
        }
        if let Some(observed) = memory.observed.as_mut().filter(|_| result.is_ok()) {
            if observed.replicas == 0 && observed.template != Template::Untried {
                memory.start = Start::Began(Instant::now());
            }
            observed.replicas = to;
        }
        if result.is_err() {
            memory.refused = Some((to, Instant::now() + if to == 0 { SLEEP_RETRY } else { RESCALE_RETRY }));
        }
        plan.rescaled(result, &mut memory.history);
    }

    fn pods(&self, key: &NamespacedName, autoscaler: &HorizontalPodAutoscaler) -> Vec<Arc<Pod>> {
        let mut pods = sleep::pods_of(&self.context, &key.namespace, &autoscaler.spec.scale_target_ref);
        pods.retain(|pod| pod.is_active());
        pods
    }

    /// Limits a scale-down, so that the Pods can stay that are working on a long request.
    async fn spare_busy_pods(
        &self,
        key: &NamespacedName,
        autoscaler: &HorizontalPodAutoscaler,
        plan: &mut Plan,
        memory: &mut Memory,
    ) {
        let since = memory.draining_since.take().unwrap_or_else(Instant::now);
        let is_needed = |it: &Rescale| it.to < it.from && it.from <= autoscaler.spec.max_replicas;
        let Some(Rescale { to, .. }) = plan.rescale.clone().filter(is_needed) else { return };
        if since.elapsed() >= BUSY_TIMEOUT {
            return;
        }
        let mut pods = self.pods(key, autoscaler);
        let busy = self.busy_pods.among(&pods).await;
        if sleep::is_kind(&autoscaler.spec.scale_target_ref, STATEFUL_SET) {
            // Its Pods go from the highest ordinal down, and a longer name has a higher ordinal.
            let last = busy.iter().map(|name| (name.len(), name.as_str())).max();
            pods.retain(|pod| Some((pod.name.len(), pod.name.as_str())) <= last);
        } else {
            pods.retain(|pod| busy.contains(pod.name.as_str()));
        }
        let needed = i32::try_from(pods.len()).unwrap_or(i32::MAX);
        if needed > to {
            (memory.draining_since, memory.refused) = (Some(since), Some((to, Instant::now() + BUSY_RETRY)));
            plan.keep_busy_replicas(needed);
        }
    }

    /// The pause takes effect in [`Self::is_idle`]. It is extended from the start, because one node may be slow.
    fn begin_pause(&self, key: &NamespacedName, autoscaler: &HorizontalPodAutoscaler) -> Pause {
        let services: Vec<String> =
            check::services(&autoscaler.spec).map(|it| format!("{}/{it}", key.namespace)).collect();
        let pods = self.pods(key, autoscaler);
        let endpoints = match pods.is_empty() || pods.iter().any(|pod| pod.addresses.is_empty()) {
            true => Endpoints::All,
            false => Endpoints::of(pods.iter().flat_map(|pod| &pod.addresses).filter_map(|it| it.parse().ok())),
        };
        let extension = client::spawn(Arc::clone(&self.marking.traffic).extend(services.clone(), endpoints.clone()));
        Pause { services, endpoints, extension: AbortOnDropHandle::new(extension) }
    }

    /// Returns whether all nodes are idle, and keep new requests from the Pods.
    async fn is_idle(&self, autoscaler: &HorizontalPodAutoscaler, pause: &Pause) -> bool {
        for service in &pause.services {
            let paused = self.marking.traffic.pause(service, &pause.endpoints).await;
            let warn = |error| self.recorder.about(autoscaler, EventType::Warning, "FailedScaleToZero", message(error));
            if paused.map_err(warn) != Ok(true) {
                return false;
            }
        }
        true
    }

    async fn resume(&self, pause: Pause) {
        drop(pause.extension);
        for service in &pause.services {
            self.marking.traffic.resume(service, &pause.endpoints).await;
        }
    }

    /// Returns when the target's Pods are terminating, or after a timeout.
    async fn wait_for_deletions(&self, key: &NamespacedName, autoscaler: &HorizontalPodAutoscaler) {
        let deadline = Instant::now() + super::requests::STOP_TIMEOUT;
        while !self.pods(key, autoscaler).is_empty() && Instant::now() < deadline {
            tokio::time::sleep(super::requests::STOP_POLL).await;
        }
    }
}
