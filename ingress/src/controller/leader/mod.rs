//! What is done once for the whole cluster, by the server that holds the Lease: the published state, the copies of
//! Secrets, and the status and events of Ingresses.

mod certificates;
mod copies;
mod events;
mod gateways;
mod publish;
mod status;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use client::leader::Election;
use client::{Api, Change, Driver, Informer, Recorder, WorkQueue, watch};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1 as core;
use kube::Client;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use super::Server;
use super::session::Shared;
use super::state::NAME;
use crate::plan::model::Key;
use crate::plan::nodes::Node;
use crate::plan::{BackendKind, Problem, Update};
use crate::table::Settings;

pub(super) use events::reference;
pub(super) use gateways::remove_class as remove_gateway_class;
pub(super) use publish::remove_state;
pub(super) use status::write_status;

/// A manifest often creates an Ingress just before its Service or Secret. That is not worth a warning.
const EVENT_DELAY: Duration = Duration::from_secs(1);
const STATUS_WORKERS: usize = 4;

#[derive(Clone, Eq, Hash, PartialEq)]
enum Task {
    State,
    Copy(String),
    Certificates,
    GatewayClass,
    GatewayStatuses,
    GatewayAddresses,
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State => write!(f, "ConfigMap {NAME}"),
            Self::Copy(name) => write!(f, "Secret {name}"),
            Self::Certificates => f.write_str("the requests for certificates"),
            Self::GatewayClass => f.write_str("GatewayClass cox"),
            Self::GatewayStatuses => f.write_str("the statuses of Gateways and routes"),
            Self::GatewayAddresses => f.write_str("the addresses of Gateways"),
        }
    }
}

/// The leader's work queues. Statuses and events have their own, so that thousands of them delay no certificate.
#[derive(Clone)]
pub(super) struct Queues {
    tasks: WorkQueue<Task>,
    gateways: WorkQueue<Task>,
    statuses: WorkQueue<Key>,
    events: WorkQueue<Key>,
}

impl Queues {
    /// Queues the work that follows from an update of the plan.
    pub fn add(&self, update: &Update, check_state: bool) {
        if check_state || update.record_changed {
            self.tasks.add(Task::State);
        }
        if check_state || update.record_changed || !update.ingresses.is_empty() {
            self.tasks.add(Task::Certificates);
        }
        update.copies.iter().for_each(|name| self.tasks.add(Task::Copy(name.clone())));
        update.ingresses.iter().for_each(|key| self.check_events(key));
    }

    pub fn check_gateways(&self) {
        for task in [Task::GatewayClass, Task::GatewayAddresses, Task::GatewayStatuses] {
            self.gateways.add(task);
        }
    }

    pub fn check_status(&self, key: &Key) {
        self.statuses.add(Arc::clone(key));
    }

    fn check_events(&self, key: &Key) {
        self.events.add_after(Arc::clone(key), EVENT_DELAY);
    }
}

/// The problems that have been reported for an Ingress.
struct Reported {
    uid: String,
    problems: Vec<Problem>,
}

/// What the leader has worked out so far.
#[derive(Default)]
struct Findings {
    /// The addresses for the status. `None` until the state is first published.
    addresses: Option<Vec<String>>,
    /// The ports that Services hold.
    port_problems: Vec<Problem>,
    /// Why a Secret has no copy, by the copy's name.
    copy_problems: HashMap<String, Problem>,
    reported: BTreeMap<Key, Reported>,
    /// The addresses that each of our Ingresses was given, to take them back if it changes its class.
    published: HashMap<Key, Vec<String>>,
    /// By the name of the Service.
    own_addresses: HashMap<String, gateways::Written>,
}

struct Leader {
    shared: Arc<Shared>,
    client: Client,
    allowed: Vec<BackendKind>,
    settings: Settings,
    recorder: Recorder,
    queues: Queues,
    nodes: Informer<Node>,
    findings: Mutex<Findings>,
    /// Locked after `findings`, if both are.
    orders: Arc<Mutex<certificates::Orders>>,
    watching_secrets: OnceCell<()>,
    watching_config_maps: OnceCell<()>,
    stop: CancellationToken,
}

/// Stands for election, and leads when elected, until the token is cancelled.
pub(super) async fn run(server: &Server, shared: &Arc<Shared>, stop: &CancellationToken) {
    while !stop.is_cancelled() {
        let _reset = task::defer(|| {
            *shared.leader.lock() = None;
            shared.planner.lock().set_gateway_findings(None);
        });
        let election =
            Election { namespace: "kube-system".to_owned(), name: NAME.to_owned(), identity: server.identity.clone() };
        client::leader::run(server.client.clone(), election, stop.clone(), |stop| lead(server, shared, stop)).await;
    }
}

async fn lead(server: &Server, shared: &Arc<Shared>, stop: CancellationToken) {
    let [tasks, gateways] = [WorkQueue::new(), WorkQueue::new()];
    let queues = Queues { tasks, gateways, statuses: WorkQueue::new(), events: WorkQueue::new() };
    let (nodes, tasks) = (Informer::<Node>::idle(), queues.tasks.clone());
    nodes.on_change(move |change| {
        if !matches!(change, Change::Updated { old, new } if old == new) {
            tasks.add(Task::State);
        }
    });
    let api = Api::<core::Node>::all(server.client.clone());
    nodes.watch_keeping(api, watch::Config::default(), stop.clone(), Into::into);
    let leader = Arc::new(Leader {
        shared: Arc::clone(shared),
        client: server.client.clone(),
        allowed: server.allowed_backends.clone(),
        settings: server.settings.clone(),
        recorder: Recorder::new(server.client.clone(), NAME, ""),
        queues: queues.clone(),
        nodes,
        findings: Mutex::default(),
        orders: Arc::new(Mutex::new(certificates::Orders::new(server, shared.watches.state().as_deref()))),
        watching_secrets: OnceCell::new(),
        watching_config_maps: OnceCell::new(),
        stop: stop.clone(),
    });
    // From here on, no change is missed.
    *shared.leader.lock() = Some(queues.clone());
    queues.tasks.add(Task::State);
    queues.tasks.add(Task::Certificates);
    queues.check_gateways();
    leader.queue_all_copies();
    shared.keys().iter().for_each(|key| queues.check_events(key));
    let (for_tasks, for_statuses, for_events) = (Arc::clone(&leader), Arc::clone(&leader), Arc::clone(&leader));
    let task = move |task| -> BoxFuture<'static, _> { Box::pin(Arc::clone(&for_tasks).sync(task)) };
    let status = move |key| -> BoxFuture<'static, _> { Box::pin(Arc::clone(&for_statuses).sync_status(key)) };
    let events = move |key| -> BoxFuture<'static, _> { Box::pin(Arc::clone(&for_events).sync_events(key)) };
    let work = async {
        leader.nodes.synced().await;
        tokio::join!(
            Driver::new("gateway", queues.gateways.clone()).run(1, Arc::new(task.clone())),
            Driver::new("ingress", queues.tasks.clone()).run(1, Arc::new(task)),
            Driver::new("ingress-status", queues.statuses.clone()).run(STATUS_WORKERS, Arc::new(status)),
            Driver::new("ingress-events", queues.events.clone()).run(1, Arc::new(events)),
        )
    };
    stop.run_until_cancelled(work).await;
}

impl Drop for Leader {
    fn drop(&mut self) {
        self.queues.tasks.close();
        self.queues.gateways.close();
        self.queues.statuses.close();
        self.queues.events.close();
    }
}

impl Leader {
    async fn sync(self: Arc<Self>, task: Task) -> anyhow::Result<()> {
        match task {
            Task::State => self.sync_state().await,
            Task::Copy(name) => self.sync_copy(&name).await,
            Task::Certificates => self.sync_certificates().await,
            Task::GatewayClass => self.sync_gateway_class().await,
            Task::GatewayStatuses => self.sync_gateway_statuses().await,
            Task::GatewayAddresses => self.sync_gateway_addresses().await,
        }
    }
}

/// Creates or updates an object with server-side apply.
async fn apply<K>(api: &Api<K>, name: &str, object: Value) -> client::Result<()> {
    api.patch(name, &PatchParams::apply(NAME).force(), &Patch::Apply(object)).await
}

pub(super) fn ignore_not_found(result: client::Result<()>) -> client::Result<()> {
    match result {
        Err(client::Error::Api(status)) if status.is_not_found() => Ok(()),
        other => other,
    }
}
