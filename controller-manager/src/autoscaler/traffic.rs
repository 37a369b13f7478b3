//! Sums the demand that the nodes report for each Service. It follows the nodes only while an autoscaler reads it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::NamespacedName;
use client::objects::{Body, Method, Objects};
use client::reachability::is_down;
use client::{Informer, WorkQueue};
use demand::{EXTEND_PATH, Endpoints, HEARTBEAT, Load, PAUSE_PATH, RESUME_PATH, Report, WATCH_PATH};
use futures::{AsyncBufReadExt as _, AsyncReadExt as _, StreamExt as _};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use kube::{Client, ResourceExt as _};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::node_lifecycle::plan::{condition, is_ready, runs_cox};

const REPORT_TIMEOUT: Duration = HEARTBEAT.saturating_mul(3);
const MAX_REPORT_BYTES: u64 = 4 << 20;
const RECONNECT: Duration = Duration::from_secs(1);
/// Meanwhile, the nodes that have responded hold requests.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(3);
const EXTENSION_INTERVAL: Duration = Duration::from_secs(demand::PAUSE.as_secs() / 3);
const CONCURRENT_EXTENSIONS: usize = 8;
const CONCURRENT_PAUSES: usize = 256;
/// A node that is not ready may still serve requests. After this long it no longer prevents a scale-down.
const NOT_READY_WAIT: SignedDuration = SignedDuration::from_mins(5);

/// The demand of all nodes. Services are named `NAMESPACE/NAME`.
pub struct Traffic {
    client: Client,
    nodes: Informer<Node>,
    /// Gets the autoscalers whose Services have traffic.
    queue: WorkQueue<NamespacedName>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The autoscalers of each Service.
    readers: HashMap<String, BTreeSet<NamespacedName>>,
    streams: HashMap<String, Stream>,
    /// By Service and node.
    loads: HashMap<String, HashMap<String, Load>>,
    /// The followed nodes without a current report.
    silent: BTreeSet<String>,
}

struct Stream {
    /// The Services in its last report.
    services: Vec<String>,
    _task: AbortOnDropHandle<()>,
}

impl State {
    fn clear_report(&mut self, node: &str) {
        let services = self.streams.get_mut(node).map(|stream| std::mem::take(&mut stream.services));
        for service in services.unwrap_or_default() {
            self.loads.entry(service.clone()).or_default().remove(node);
            if self.loads.get(&service).is_some_and(HashMap::is_empty) {
                self.loads.remove(&service);
            }
        }
    }
}

/// Other kubelets, such as virtual ones, have no Ingress and no proxy of ours.
fn may_serve(node: &Node) -> bool {
    runs_cox(node) && !is_down(node)
}

fn must_report(node: &Node, now: Timestamp) -> bool {
    let changed = condition(node, "Ready").and_then(|ready| ready.last_transition_time.as_ref());
    may_serve(node) && (is_ready(node) || changed.is_some_and(|at| now.duration_since(at.0) < NOT_READY_WAIT))
}

impl Traffic {
    /// It runs until [`Self::stop`].
    pub fn new(client: Client, nodes: &Informer<Node>, queue: WorkQueue<NamespacedName>) -> Arc<Self> {
        let traffic = Arc::new(Self { client, nodes: nodes.clone(), queue, state: Mutex::default() });
        let weak = Arc::downgrade(&traffic);
        nodes.on_change(move |change| {
            let Some(traffic) = weak.upgrade() else { return };
            let (node, mut state) = (change.object(), traffic.state.lock());
            if !state.readers.is_empty() {
                let is_followed = may_serve(node) && !matches!(change, client::Change::Deleted(_));
                traffic.follow(&mut state, node.name_any(), is_followed);
            }
        });
        traffic
    }

    /// Closes the streams.
    pub fn stop(&self) {
        *self.state.lock() = State::default();
    }

    /// Queues the autoscaler whenever the Service has traffic.
    pub fn subscribe(self: &Arc<Self>, service: String, autoscaler: &NamespacedName) {
        let mut state = self.state.lock();
        let is_first = state.readers.is_empty();
        state.readers.entry(service).or_default().insert(autoscaler.clone());
        // The informer's handler takes this lock, so the informer is read without it.
        drop(state);
        for node in if is_first { self.nodes.list() } else { Vec::new() } {
            self.follow(&mut self.state.lock(), node.name_any(), may_serve(&node));
        }
    }

    /// Undoes [`Self::subscribe`].
    pub fn unsubscribe(&self, service: &str, autoscaler: &NamespacedName) {
        let mut state = self.state.lock();
        if state.readers.get_mut(service).is_some_and(|readers| readers.remove(autoscaler) && readers.is_empty()) {
            state.readers.remove(service);
        }
        if state.readers.is_empty() {
            *state = State::default();
        }
    }

    /// The sum over the nodes that report. `None` if none of them has seen traffic.
    pub fn load(&self, service: &str) -> Option<Load> {
        let add = |a: Load, b: Load| Load {
            in_flight: a.in_flight.saturating_add(b.in_flight),
            per_second: a.per_second.saturating_add(b.per_second),
        };
        self.state.lock().loads.get(service)?.values().copied().reduce(add)
    }

    /// A node whose traffic is unknown.
    pub fn silent_node(&self) -> Option<String> {
        let (silent, now) = (self.state.lock().silent.clone(), Timestamp::now());
        silent.into_iter().find(|name| self.nodes.get("", name).is_some_and(|node| must_report(&node, now)))
    }

    /// Makes every node keep new requests from these endpoints. Returns false if one has traffic or an open connection.
    /// Unless their Pods are then deleted, the caller must [`Self::resume`] them, also after false or an error.
    pub async fn pause(&self, service: &str, endpoints: &Endpoints) -> Result<bool> {
        let mut is_idle = true;
        for (node, response) in self.ask_nodes(PAUSE_PATH, service, endpoints).await {
            let response = response.and_then(|body| Ok(serde_json::from_slice::<bool>(&body)?));
            is_idle &= response.with_context(|| format!("ask node {node} whether the Service is idle"))?;
        }
        Ok(is_idle)
    }

    /// Keeps a pause from ending by itself, until the future is dropped.
    pub async fn extend(self: Arc<Self>, services: Vec<String>, endpoints: Endpoints) {
        let tick = |()| async {
            tokio::time::sleep(EXTENSION_INTERVAL).await;
            Some(((), ()))
        };
        let pass = |()| async {
            let requests: Vec<_> = services.iter().map(|it| self.ask_nodes(EXTEND_PATH, it, &endpoints)).collect();
            futures::future::join_all(requests).await;
        };
        // Passes overlap, so that neither a slow node nor many nodes delay the next extension for any of them.
        futures::stream::unfold((), tick).for_each_concurrent(CONCURRENT_EXTENSIONS, pass).await;
    }

    /// Undoes [`Self::pause`]. On a node that does not respond, the pause ends by itself.
    pub async fn resume(&self, service: &str, endpoints: &Endpoints) {
        self.ask_nodes(RESUME_PATH, service, endpoints).await;
    }

    /// Waits for all responses, so that a later request cannot overtake one of these.
    async fn ask_nodes(&self, path: &str, service: &str, endpoints: &Endpoints) -> Vec<(String, Result<Vec<u8>>)> {
        let (objects, now) = (Objects::new(self.client.clone()).with_timeout(PAUSE_TIMEOUT), Timestamp::now());
        let ask = |node: Arc<Node>| {
            let (name, service) = (node.name_any(), util::percent::encode(service));
            let path = format!("/api/v1/nodes/{name}/proxy{path}?service={service}&addresses={endpoints}");
            let response = objects.bytes(Method::PUT, &path, Body::Empty);
            async move { (name, response.await.map(Vec::from).map_err(anyhow::Error::from)) }
        };
        let requests: Vec<_> = self.nodes.filter(|node| must_report(node, now)).into_iter().map(ask).collect();
        futures::stream::iter(requests).buffer_unordered(CONCURRENT_PAUSES).collect().await
    }

    fn follow(self: &Arc<Self>, state: &mut State, node: String, is_followed: bool) {
        if !is_followed {
            state.clear_report(&node);
            state.streams.remove(&node);
            state.silent.remove(&node);
        } else if !state.streams.contains_key(&node) {
            let task = client::spawn(Arc::clone(self).read_reports(node.clone()));
            state.streams.insert(node.clone(), Stream { services: Vec::new(), _task: AbortOnDropHandle::new(task) });
            state.silent.insert(node);
        }
    }

    async fn read_reports(self: Arc<Self>, node: String) {
        loop {
            let next_attempt = tokio::time::Instant::now() + RECONNECT;
            if let Err(error) = self.read_stream(&node).await {
                tracing::debug!(node, error = client::error::message(&*error), "reading a node's demand failed");
            }
            self.store(&node, None);
            tokio::time::sleep_until(next_attempt).await;
        }
    }

    async fn read_stream(&self, node: &str) -> Result<()> {
        let request = http::Request::put(format!("/api/v1/nodes/{node}/proxy{WATCH_PATH}")).body(Vec::new())?;
        let mut body = Box::pin(timeout(REPORT_TIMEOUT, self.client.request_stream(request)).await??);
        loop {
            let mut line = String::new();
            timeout(REPORT_TIMEOUT, (&mut body).take(MAX_REPORT_BYTES).read_line(&mut line)).await??;
            ensure!(!line.is_empty(), "the stream ended");
            self.store(node, Some(serde_json::from_str(&line).context("decode the report")?));
        }
    }

    fn store(&self, node: &str, report: Option<Report>) {
        let state = &mut *self.state.lock();
        state.clear_report(node);
        let Some(stream) = state.streams.get_mut(node) else { return };
        let Some(report) = report else {
            state.silent.insert(node.to_owned());
            return;
        };
        state.silent.remove(node);
        for (service, load) in report {
            let Some(readers) = state.readers.get(&service) else { continue };
            state.loads.entry(service.clone()).or_default().insert(node.to_owned(), load);
            readers.iter().for_each(|autoscaler| self.queue.add(autoscaler.clone()));
            stream.services.push(service);
        }
    }
}
