//! The service load balancer: Services of type LoadBalancer get addresses, from a range or those of the nodes. The
//! service proxy of each node takes what is sent to them.
//!
//! Services compete for addresses and ports, so each pass decides about all of them.

mod grants;
mod local;
mod nodes;
mod plan;
mod ports;
mod request;
mod sharing;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use api::NamespacedName;
use client::informer::{Change, key_of};
use client::load_balancer::{self, CONDITION, FROM_RANGE};
use client::{Api, EventType, Informer, Recorder, WorkQueue, watch};
use k8s_openapi::api::core::v1::{ConfigMap, LoadBalancerIngress, LoadBalancerStatus, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::api::PostParams;
use kube::{Client, ResourceExt as _};
use parking_lot::Mutex;
use tokio_util::sync::DropGuard;

use crate::context::{Context, is_code, synced};
use crate::endpointslice::SERVICE_NAME;
use crate::pods::Pod;
use grants::{Cluster, Grant};
use nodes::Node;

pub use plan::Ranges;

const NAME: &str = "service-controller";
/// The queue's only key.
const PASS: &str = "Services";
/// The namespace and name of the ConfigMap whose keys are the ports that the built-in Ingress has.
const INGRESS: &str = "cox-ingress";
/// The time that nodes get to report a program on a Service's new port, so that the Service never shows their address.
/// A later report withdraws it. The nodes protect their programs either way.
const REPORT_DELAY: Duration = Duration::from_millis(300);

struct Controller {
    context: Arc<Context>,
    client: Client,
    recorder: Recorder,
    triggers: Arc<Triggers>,
    /// The results of writes that the informer may not show yet.
    written: Mutex<HashMap<NamespacedName, Arc<Service>>>,
    /// Runs only while there is a LoadBalancer Service.
    ingress: Mutex<Option<(Informer<ConfigMap>, DropGuard)>>,
    /// The hidden node ports that have an event.
    hidden: Mutex<HashSet<(NamespacedName, String)>>,
}

struct Triggers {
    queue: WorkQueue<&'static str>,
    /// Whether there is a LoadBalancer Service. Without one, nothing else starts a pass.
    is_in_use: AtomicBool,
    /// The Services with new ports, and the end of their [`REPORT_DELAY`].
    delayed: Mutex<HashMap<NamespacedName, Instant>>,
    /// The Services whose addresses depend on their endpoints.
    local: Mutex<HashSet<NamespacedName>>,
}

impl Triggers {
    fn pass(&self) {
        if self.is_in_use.load(Ordering::SeqCst) {
            self.queue.add(PASS);
        }
    }

    fn on_service(&self, change: &Change<'_, Service>) {
        let (old, new) = match change {
            Change::Updated { old, new } => (Some(&***old), &***new),
            _ => (None, &**change.object()),
        };
        let had =
            |port| old.is_some_and(|old| plan::wants(old) && ports::of(old).any(|it| ports::Port::of(it) == port));
        if plan::wants(new) && !ports::of(new).map(ports::Port::of).all(had) {
            self.delayed.lock().insert(key_of(new), Instant::now() + REPORT_DELAY);
        }
        let competes = |service: &Service| {
            ports::node_ports(service).next().is_some()
                || ports::foreign_addresses(service).next().is_some()
                || ports::is_api(service)
        };
        if plan::wants(new) || plan::must_release(new) || old.is_some_and(plan::wants) {
            self.queue.add(PASS);
        } else if competes(new) || old.is_some_and(competes) {
            self.pass();
        }
    }
}

/// Without a range, Services get the nodes' addresses.
pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let triggers = Triggers {
        queue: queue.clone(),
        is_in_use: AtomicBool::new(false),
        delayed: Mutex::default(),
        local: Mutex::default(),
    };
    let triggers = Arc::new(triggers);
    watch(context, &triggers);
    let controller = Arc::new(Controller {
        context: Arc::clone(context),
        client: context.client(NAME),
        recorder: context.recorder(NAME),
        triggers,
        written: Mutex::default(),
        ingress: Mutex::default(),
        hidden: Mutex::default(),
    });
    let synced = synced!(context.services, context.nodes, context.pods, context.endpoint_slices);
    context.spawn(NAME, queue, 1, synced, move |_| {
        let controller = Arc::clone(&controller);
        async move { controller.pass().await }
    });
}

fn has_host_ports(pod: &Pod) -> bool {
    !pod.template.host_ports.is_empty() && !pod.node.is_empty() && !pod.is_terminal()
}

fn watch(context: &Context, triggers: &Arc<Triggers>) {
    let of_services = Arc::clone(triggers);
    context.services.on_change(move |change| of_services.on_service(change));
    let of_nodes = Arc::clone(triggers);
    context.nodes.on_change(move |change| match change {
        _ if !of_nodes.is_in_use.load(Ordering::SeqCst) => {}
        Change::Updated { old, new } if Node::from_api(old) == Node::from_api(new) => {}
        _ => of_nodes.pass(),
    });
    let of_slices = Arc::clone(triggers);
    context.endpoint_slices.on_change(move |change| {
        let slice = change.object();
        let Some(name) = slice.labels().get(SERVICE_NAME) else { return };
        let service = NamespacedName { name: name.as_str().into(), ..key_of(&**slice) };
        match change {
            _ if !of_slices.local.lock().contains(&service) => {}
            Change::Updated { old, new } if local::ready_nodes(old) == local::ready_nodes(new) => {}
            _ => of_slices.pass(),
        }
    });
    let of_pods = Arc::clone(triggers);
    context.pods.on_change(move |change| {
        let matters = match change {
            Change::Updated { old, new } if has_host_ports(new) => {
                !has_host_ports(old) || !old.labels.iter().eq(new.labels.iter())
            }
            Change::Updated { old, .. } => has_host_ports(old),
            Change::Added(pod) | Change::Deleted(pod) => has_host_ports(pod),
        };
        if matters {
            of_pods.pass();
        }
    });
}

impl Controller {
    async fn pass(&self) -> anyhow::Result<()> {
        // Set before the lists are read, so that no later change is missed.
        self.triggers.is_in_use.store(true, Ordering::SeqCst);
        let services = self.services();
        self.triggers.is_in_use.store(services.iter().any(|service| plan::wants(service)), Ordering::SeqCst);
        let ingress_ports = self.ingress_ports(&services).await;
        let nodes: Vec<Node> = self.context.nodes.list().iter().map(|node| Node::from_api(node)).collect();
        let pods = self.context.pods.filter(has_host_ports);
        let range = self.context.load_balancer_range;
        *self.triggers.local.lock() =
            services.iter().filter(|it| range.is_none() && local::is_local(it)).map(|it| key_of(&**it)).collect();
        let slices = |service: &Service| {
            let key = key_of(service);
            self.context.endpoint_slices.indexed(&key.namespace, &key.name)
        };
        let cluster = Cluster {
            services: &services,
            slices: &slices,
            nodes: &nodes,
            pods: &pods,
            ingress_ports: &ingress_ports,
            range,
        };
        let grants = grants::decide(&cluster);
        self.report_hidden(&grants);
        let now = Instant::now();
        self.triggers.delayed.lock().retain(|_, until| *until > now);
        // One Service that cannot be written must not hold up the others.
        let mut result = Ok(());
        for grant in &grants {
            let delayed = self.triggers.delayed.lock().get(&key_of(grant.service)).copied();
            match delayed.filter(|_| !grant.is_from_range) {
                Some(until) => self.triggers.queue.add_after(PASS, until.saturating_duration_since(Instant::now())),
                None => result = result.and(self.apply(grant).await),
            }
        }
        for service in services.iter().filter(|service| plan::must_release(service)) {
            result = result.and(self.release(service).await);
        }
        result
    }

    /// All Services, including this controller's own writes.
    fn services(&self) -> Vec<Arc<Service>> {
        let mut services = self.context.services.list();
        let mut written = self.written.lock();
        let mut earlier = std::mem::take(&mut *written);
        for service in &mut services {
            let own = if earlier.is_empty() { None } else { earlier.remove_entry(&key_of(&**service)) };
            if let Some((key, own)) = own.filter(|(_, own)| plan::version(own) > plan::version(service)) {
                *service = Arc::clone(&own);
                written.insert(key, own);
            }
        }
        services
    }

    async fn ingress_ports(&self, services: &[Arc<Service>]) -> Vec<i32> {
        if !services.iter().any(|service| plan::wants(service)) {
            *self.ingress.lock() = None;
            return Vec::new();
        }
        let informer = self.ingress.lock().get_or_insert_with(|| self.watch_ingress()).0.clone();
        self.context.stop.run_until_cancelled(informer.synced()).await;
        let map = informer.get(INGRESS, INGRESS);
        let data = map.as_ref().and_then(|map| map.data.as_ref());
        data.into_iter().flatten().filter_map(|(key, _)| key.parse().ok()).collect()
    }

    fn watch_ingress(&self) -> (Informer<ConfigMap>, DropGuard) {
        let (informer, triggers) = (Informer::<ConfigMap>::idle(), Arc::clone(&self.triggers));
        informer.on_change(move |_| triggers.pass());
        let only = watch::Config::default().fields(&format!("metadata.name={INGRESS}"));
        let stop = self.context.stop.child_token();
        informer.watch(Api::namespaced(self.context.reader(), INGRESS), only, stop.clone());
        (informer, stop.drop_guard())
    }

    fn report_hidden(&self, grants: &[Grant<'_>]) {
        let mut reported = self.hidden.lock();
        let earlier = std::mem::take(&mut *reported);
        for grant in grants {
            for (other, port) in &grant.hides {
                let report = (key_of(*other), grants::describe_hidden(grant.service, *port));
                if !earlier.contains(&report) {
                    self.recorder.about(*other, EventType::Warning, "PortConflict", report.1.clone());
                }
                reported.insert(report);
            }
        }
    }

    async fn apply(&self, grant: &Grant<'_>) -> anyhow::Result<()> {
        let service = grant.service;
        let old = load_balancer::condition(service);
        let new = condition(grant, old);
        if old == Some(&new) && plan::entries(service) == grant.entries {
            return Ok(());
        }
        let is_new_message = old.is_none_or(|old| old.message != new.message);
        let message = Some(new.message.clone()).filter(|message| is_new_message && !message.is_empty());
        if !self.write(service, &grant.entries, Some(new)).await? {
            return Ok(());
        }
        if let Some(message) = message {
            let reason = grant.problem.as_ref().map_or("RequestIgnored", |problem| problem.reason);
            self.recorder.about(service, EventType::Warning, reason, message);
        }
        let addresses = |entries: &[LoadBalancerIngress]| entries.iter().map(|it| it.ip.clone()).collect::<Vec<_>>();
        let has_address = grant.entries.iter().any(|entry| entry.ip.is_some());
        if has_address && addresses(plan::entries(service)) != addresses(&grant.entries) {
            self.recorder.about(service, EventType::Normal, "EnsuringLoadBalancer", "Ensuring load balancer");
            self.recorder.about(service, EventType::Normal, "EnsuredLoadBalancer", "Ensured load balancer");
        }
        Ok(())
    }

    /// Clears the status of a Service that is no longer this controller's.
    async fn release(&self, service: &Service) -> anyhow::Result<()> {
        // With a class, the addresses are another implementation's.
        let has_class = service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_some());
        if self.write(service, if has_class { plan::entries(service) } else { &[] }, None).await? {
            self.recorder.about(service, EventType::Normal, "DeletingLoadBalancer", "Deleting load balancer");
            self.recorder.about(service, EventType::Normal, "DeletedLoadBalancer", "Deleted load balancer");
        }
        Ok(())
    }

    /// Returns `false` if the Service has changed or gone, which starts another pass.
    async fn write(
        &self,
        service: &Service,
        entries: &[LoadBalancerIngress],
        condition: Option<Condition>,
    ) -> anyhow::Result<bool> {
        let (key, mut changed) = (key_of(service), service.clone());
        let status = changed.status.get_or_insert_default();
        status.load_balancer = Some(LoadBalancerStatus { ingress: Some(entries.to_vec()).filter(|it| !it.is_empty()) });
        let others = status.conditions.take().into_iter().flatten().filter(|other| other.type_ != CONDITION);
        status.conditions = Some(others.chain(condition).collect::<Vec<_>>()).filter(|all| !all.is_empty());
        let api: Api<Service> = Api::namespaced(self.client.clone(), &key.namespace);
        match api.replace_status(&service.name_any(), &PostParams::default(), &changed).await {
            Ok(written) => {
                self.written.lock().insert(key, Arc::new(client::informer::whole(written)));
                Ok(true)
            }
            Err(error) if is_code(&error, 404) || is_code(&error, 409) => Ok(false),
            Err(error) => Err(error).with_context(|| format!("write the addresses of Service {key}")),
        }
    }
}

fn condition(grant: &Grant<'_>, old: Option<&Condition>) -> Condition {
    let status = if grant.problem.is_none() { "True" } else { "False" };
    let reason = match &grant.problem {
        _ if grant.is_from_range => FROM_RANGE,
        Some(problem) => problem.reason,
        None => "NodeAddresses",
    };
    let message = grant.problem.as_ref().map(|problem| problem.message.clone()).or_else(|| request::ignored(grant));
    let message = match (request::other_controller(grant.service), message) {
        (Some(warning), Some(message)) => Some(format!("{warning}. {message}")),
        (warning, message) => message.or_else(|| warning.map(str::to_owned)),
    };
    let since = old.filter(|old| old.status == status).map(|old| old.last_transition_time.clone());
    Condition {
        type_: CONDITION.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.unwrap_or_default(),
        last_transition_time: since.unwrap_or_else(|| Time(jiff::Timestamp::now())),
        observed_generation: None,
    }
}
