//! The EndpointSlice controller: which addresses answer for a Service.

mod canaries;
mod hints;
mod plan;
mod slices;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::NamespacedName;
use client::informer::{Change, key_of};
use client::selectors::map_selects;
use client::{Api, EventType, Recorder, WorkQueue};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use parking_lot::Mutex;

use crate::context::{Context, is_code};
use crate::indexes::selecting_pod;
use crate::owner;
use crate::pods::Pod;
use crate::trigger_time::{TriggerTimes, annotate};

pub use plan::{FAILED, MANAGED_BY, Plan, SERVICE_NAME, Warning, target_port};
pub use slices::Slices;

const NAME: &str = "endpointslice-controller";
/// The source of the events.
const COMPONENT: &str = "endpoint-slice-controller";
const WORKERS: usize = 5;
/// The longest wait before a failed write is retried. Each change of a Pod fails again and doubles the queue's backoff,
/// so a Service would otherwise lack endpoints for many minutes after a webhook has recovered.
pub const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The Services for which [`hints::is_auto`] holds, and whether each has hints.
type AutoServices = Arc<Mutex<HashMap<NamespacedName, bool>>>;

struct Controller {
    context: Arc<Context>,
    client: Client,
    recorder: Recorder,
    slices: Arc<Slices>,
    times: TriggerTimes,
    auto: AutoServices,
}

pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let controller = Arc::new(Controller {
        context: Arc::clone(context),
        client: context.client(NAME),
        recorder: Recorder::new(context.client(NAME), COMPONENT, ""),
        slices: Arc::new(Slices::new(plan::MANAGER)),
        times: TriggerTimes::default(),
        auto: AutoServices::default(),
    });
    watch(context, &queue);
    watch_nodes(context, &queue, Arc::clone(&controller.auto));
    canaries::watch(context, &queue);
    controller.slices.watch(context, &queue);
    let ready = crate::context::synced!(
        context.services,
        context.pods,
        context.endpoint_slices,
        context.nodes,
        context.replica_sets
    );
    context.spawn(NAME, queue.clone(), WORKERS, ready, move |key| {
        let (controller, queue) = (Arc::clone(&controller), queue.clone());
        async move {
            let synced = controller.sync(&key).await;
            synced.inspect_err(|_| queue.add_after(key, MAX_RETRY_DELAY))
        }
    });
}

/// Whether a Service selects a Pod.
pub fn is_selected(service: &Service, pod: &Pod) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    service.metadata.namespace.as_deref() == Some(&*pod.namespace)
        && selector.is_some_and(|selector| map_selects(selector, &pod.labels))
}

/// The Pods that a Service selects, ordered by name.
pub fn selected_pods(context: &Context, service: &Service) -> Vec<Arc<Pod>> {
    let mut pods = context.pod_indexes.selected_by(service);
    pods.retain(|pod| is_selected(service, pod));
    pods
}

/// Queues the Services whose endpoints a change of a Pod may change.
pub fn watch_pods(context: &Context, queue: &WorkQueue<NamespacedName>) {
    let (changed, services) = (queue.clone(), context.services_by_selector.clone());
    context.pods.on_change(move |change| {
        if !may_change_endpoints(change) {
            return;
        }
        for service in selecting_pod(&services, change) {
            let was_selected = matches!(change, Change::Updated { old, .. } if is_selected(&service, old));
            if was_selected || is_selected(&service, change.object()) {
                changed.add(key_of(&*service));
            }
        }
    });
}

fn watch(context: &Arc<Context>, queue: &WorkQueue<NamespacedName>) {
    let changed = queue.clone();
    context.services.on_change(move |change| changed.add(key_of(&**change.object())));
    watch_pods(context, queue);
}

/// A node's zone concerns the Services of its Pods, and its capacity those that are divided among zones.
fn watch_nodes(context: &Context, queue: &WorkQueue<NamespacedName>, auto: AutoServices) {
    let (changed, nodes) = (queue.clone(), context.nodes.clone());
    let (services, pods) = (context.services_by_selector.clone(), context.pods_by_node.clone());
    context.nodes.on_change(move |change| {
        if !nodes.is_synced() {
            return;
        }
        let (has_moved, is_resized) = match change {
            Change::Added(_) => (true, true),
            Change::Updated { old, new } => {
                (hints::zone(old) != hints::zone(new), hints::capacity(old) != hints::capacity(new))
            }
            Change::Deleted(_) => (false, true),
        };
        if is_resized {
            auto.lock().keys().for_each(|key| changed.add(key.clone()));
        }
        if has_moved {
            for pod in pods.get(change.object().metadata.name.as_deref().unwrap_or_default()) {
                let mut concerned = services.candidates(&pod.namespace, pod.labels.iter());
                concerned.retain(|service| is_selected(service, &pod));
                concerned.iter().for_each(|service| changed.add(key_of(&**service)));
            }
        }
    });
}

/// A Pod's creation and binding change nothing: it has no address and no readiness until its kubelet reports it.
fn may_change_endpoints(change: &Change<'_, Pod>) -> bool {
    let is_reported = |pod: &Pod| !pod.addresses.is_empty() || pod.turned.is_some();
    match change {
        Change::Added(pod) => is_reported(pod),
        // The owner decides whether a Pod is a canary.
        Change::Updated { old, new } => {
            (is_reported(old) || is_reported(new)) && (matters(old, new) || old.template.owners != new.template.owners)
        }
        Change::Deleted(_) => true,
    }
}

/// Whether a change of a Pod can change its endpoint.
pub fn matters(old: &Pod, new: &Pod) -> bool {
    let seen = |pod: &Pod| (pod.phase, pod.ready, pod.deletion);
    seen(old) != seen(new)
        || old.uid != new.uid
        || old.addresses != new.addresses
        || old.node != new.node
        || old.labels != new.labels
}

/// Whether a failed write is worth an event. One that was planned from a stale cache succeeds when it is retried.
pub fn is_refusal(error: &(dyn std::error::Error + 'static)) -> bool {
    !is_code(error, 409) && !is_code(error, 404)
}

impl Controller {
    async fn sync(&self, key: &NamespacedName) -> anyhow::Result<()> {
        let context = &self.context;
        let api: Api<EndpointSlice> = Api::namespaced(self.client.clone(), &key.namespace);
        let mut existing = self.slices.of(context, key);
        let had_hints = self.auto.lock().remove(key) == Some(true);
        let Some(service) = context.services.get(&key.namespace, &key.name) else {
            self.times.forget(key);
            existing.retain(|slice| plan::is_owned(slice));
            return self.slices.delete_all(&api, key, &existing).await;
        };
        let spec = service.spec.as_ref();
        let selects = spec.and_then(|spec| spec.selector.as_ref()).is_some_and(|selector| !selector.is_empty());
        if !selects || spec.and_then(|spec| spec.type_.as_deref()) == Some("ExternalName") {
            // Without a selector somebody else names the endpoints.
            return Ok(());
        }
        let shares = hints::is_auto(&service).then(|| {
            // Registered first, so that no change of a node is missed.
            self.auto.lock().insert(key.clone(), had_hints);
            hints::shares(&context.nodes.list())
        });
        let pods = selected_pods(context, &service);
        let triggered = self.times.look(key, &service, &pods);
        let mut plan = plan::plan(&service, &pods, &existing, |name| context.nodes.get("", name), shares.as_ref());
        let found = canaries::among(&pods, |name| context.replica_sets.get(&key.namespace, name));
        canaries::mark(&mut plan, &existing, &found);
        if !plan.create.is_empty() && owner::is_deleted(&self.client, &*service).await? {
            return Ok(());
        }
        plan.create.iter_mut().chain(&mut plan.update).for_each(|slice| annotate(&mut slice.metadata, triggered));
        let warnings = std::mem::take(&mut plan.warnings);
        let applied = self.slices.apply(&api, key, plan).await;
        match &applied {
            Ok(()) => self.report(key, &service, warnings, had_hints),
            Err(error) if is_refusal(&**error) => {
                let cause = client::error::message(&**error);
                let message = format!("Error updating Endpoint Slices for Service {key}: {cause}");
                self.recorder.about(&*service, EventType::Warning, plan::FAILED, message);
            }
            Err(_) => {}
        }
        applied
    }

    /// Records the warnings of an applied plan, and that the annotation's hints have come or gone.
    fn report(&self, key: &NamespacedName, service: &Service, warnings: Vec<Warning>, had_hints: bool) {
        if hints::is_auto(service) {
            let has_hints = warnings.iter().all(|warning| warning.reason != hints::DISABLED);
            self.auto.lock().insert(key.clone(), has_hints);
            if has_hints && !had_hints {
                self.recorder.about(service, EventType::Normal, hints::ENABLED, "Topology Aware Hints are enabled");
            }
        } else if had_hints {
            self.recorder.about(service, EventType::Warning, hints::DISABLED, "Topology Aware Hints are disabled");
        }
        for Warning { reason, message } in warnings {
            self.recorder.about(service, EventType::Warning, reason, message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_queues_its_services_only_once_it_is_reported() -> serde_json::Result<()> {
        let pod = |node: &str, address: &str| {
            let pod = serde_json::json!({"spec": {"nodeName": node}, "status": {"podIP": address}});
            serde_json::from_value::<Pod>(pod).map(Arc::new)
        };
        let (created, bound, started) = (pod("", "")?, pod("n1", "")?, pod("n1", "10.0.0.1")?);
        for (change, expected) in [
            (Change::Added(&created), false),
            (Change::Updated { old: &created, new: &bound }, false),
            (Change::Updated { old: &bound, new: &started }, true),
            (Change::Updated { old: &started, new: &bound }, true),
            (Change::Added(&started), true),
            (Change::Deleted(&started), true),
        ] {
            assert_eq!(may_change_endpoints(&change), expected, "{change:?}");
        }
        Ok(())
    }
}
