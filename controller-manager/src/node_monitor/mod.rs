//! The node monitor: detects dead machines within seconds by probing them, long before their Leases expire.
//!
//! It runs on every server, outside leader election, because the dead machine may be the leader. Concurrent monitors
//! are safe: each writes only the Node, with the resource version as a precondition.

mod check;
mod plan;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use check::Checker;
use client::reachability::{self, CLOSED_PORT, CONFIRMATION_ATTEMPTS, Probe};
use client::{Api, Change, Informer, watch};
use futures::future::{join, join_all};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use parking_lot::Mutex;
use plan::{Evidence, Path, Peer, Verdict};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::node_lifecycle::NAME;
use crate::{Clients, IDENTITY};

/// Checks in progress at once. Each holds up to three connections to witnesses.
const CONCURRENT_CHECKS: usize = 128;
/// Timeout for a whole check. The API may be unavailable.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// Time between inconclusive checks of a node that has never responded, and so cannot be declared down.
const UNVERIFIED_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a sign that a node serves its Pods stays valid. It spans several checks.
const SERVING_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a lost node suggests that this server is cut off: the Lease's grace period plus the default toleration.
/// Without a limit, nodes that really died together would stay in Services for ever.
const CUT_OFF_TIMEOUT: Duration = Duration::from_secs(350);

/// What the monitor keeps of a Node object.
struct Target {
    name: String,
    is_ready: bool,
    is_server: bool,
    /// Empty if the node is not to be probed.
    addresses: Vec<SocketAddr>,
}

impl From<Node> for Target {
    fn from(node: Node) -> Self {
        let mut features = node.status.iter().flat_map(|status| status.declared_features.iter().flatten());
        let is_probed = features.any(|feature| feature == reachability::FEATURE) && !reachability::is_down(&node);
        Self {
            name: node.name_any(),
            is_ready: client::nodes::is_ready(&node),
            is_server: node.labels().contains_key(views::CONTROL_PLANE_LABEL),
            addresses: if is_probed { reachability::addresses(&node) } else { Vec::new() },
        }
    }
}

impl Target {
    /// A closed port on the node's Pod gateway address. A reboot or `cox down --pods` removes that address.
    fn pod_network(&self) -> Option<SocketAddr> {
        self.addresses.get(1).map(|gateway| SocketAddr::new(gateway.ip(), CLOSED_PORT))
    }

    /// Whether the node still has its Pod network.
    async fn has_pod_network(&self) -> bool {
        let Some(address) = self.pod_network() else { return false };
        reachability::probe_repeatedly(&[address], 1).await.is_alive()
    }

    /// Probes every address at which the machine may respond.
    async fn probe_all(&self, attempts: u32) -> Probe {
        let addresses: Vec<SocketAddr> = self.addresses.iter().copied().chain(self.pod_network()).collect();
        reachability::probe_repeatedly(&addresses, attempts).await
    }
}

/// What probes have shown about one node.
#[derive(Clone, Copy)]
struct Health {
    path: Path,
    latest: Probe,
    /// When the machine last responded to this server.
    reached_at: Instant,
    /// When there was last reason to assume that it serves its Pods.
    serving_at: Instant,
    /// Whether the current partition has been reported.
    is_partitioned: bool,
    next_check: Instant,
}

impl Health {
    fn record(&mut self, probe: Probe) {
        self.latest = probe;
        if probe.is_alive() {
            (self.path, self.is_partitioned, self.next_check) = (Path::Verified, false, Instant::now());
            self.reached_at = Instant::now();
        }
        if probe == Probe::Accepted {
            self.serving_at = Instant::now();
        }
    }
}

/// A running probe task. Dropping it stops the task.
struct Prober {
    health: Arc<Mutex<Health>>,
    _stop: DropGuard,
}

struct Entry {
    target: Arc<Target>,
    prober: Option<Prober>,
}

/// One server's view of all other nodes. With no other node it has an idle watch and no task or timer.
pub struct Monitor {
    own_name: String,
    informer: Informer<Target>,
    nodes: Mutex<HashMap<String, Entry>>,
    probed: AtomicUsize,
    checks: Semaphore,
    clients: Clients,
    checker: OnceLock<Checker>,
    stop: CancellationToken,
}

impl Monitor {
    /// Creates a monitor that probes nothing until [`Monitor::start`]. `own_name` is this machine's node name.
    pub fn new(own_name: &str, clients: Clients, stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            own_name: own_name.to_owned(),
            informer: Informer::idle(),
            nodes: Mutex::default(),
            probed: AtomicUsize::new(0),
            checks: Semaphore::new(CONCURRENT_CHECKS),
            clients,
            checker: OnceLock::new(),
            stop,
        })
    }

    /// Watches the Nodes and probes them until the token is cancelled.
    pub fn start(self: &Arc<Self>) {
        let monitor = Arc::downgrade(self);
        self.informer.on_change(move |change| {
            if let Some(monitor) = monitor.upgrade() {
                monitor.update(change);
            }
        });
        let nodes = Api::<Node>::all((self.clients)(IDENTITY));
        self.informer.watch_keeping(nodes, watch::Config::default(), self.stop.clone(), Target::from);
    }

    /// Whether a node that does not report probably serves its Pods: this server or a witness reaches its kubelet,
    /// this server reaches its Pod network, or this server is cut off from most nodes.
    /// A node gets the benefit of the doubt until the monitor has had time to probe it.
    pub fn is_serving(&self, name: &str) -> bool {
        if !self.informer.is_synced() {
            return true;
        }
        let nodes = self.nodes.lock();
        let Some(Entry { target, prober: Some(prober) }) = nodes.get(name) else { return false };
        // Another machine, or the same one under a new name, may have taken over the address.
        let is_reused =
            |other: &Entry| other.target.is_ready && other.target.addresses.first() == target.addresses.first();
        let serving_at = prober.health.lock().serving_at;
        serving_at.elapsed() < SERVING_TIMEOUT
            && !nodes.values().any(|other| other.target.name != name && is_reused(other))
    }

    fn update(self: &Arc<Self>, change: &Change<'_, Target>) {
        let target = Arc::clone(change.object());
        if target.name == self.own_name {
            return;
        }
        let mut nodes = self.nodes.lock();
        let old = nodes.remove(&target.name);
        if old.as_ref().is_some_and(|old| old.prober.is_some()) {
            self.probed.fetch_sub(1, Ordering::Relaxed);
        }
        if matches!(change, Change::Deleted(_)) {
            return;
        }
        let kept = old.filter(|old| old.target.addresses == target.addresses).and_then(|old| old.prober);
        let prober = kept.or_else(|| self.start_prober(&target));
        if prober.is_some() {
            self.probed.fetch_add(1, Ordering::Relaxed);
        }
        nodes.insert(target.name.clone(), Entry { target, prober });
    }

    fn start_prober(self: &Arc<Self>, target: &Arc<Target>) -> Option<Prober> {
        let address = *target.addresses.first()?;
        let now = Instant::now();
        let health = Arc::new(Mutex::new(Health {
            path: Path::Unverified,
            latest: Probe::Inconclusive,
            reached_at: now,
            serving_at: now,
            is_partitioned: false,
            next_check: now,
        }));
        let stop = self.stop.child_token();
        let probing = Arc::clone(self).probe_forever(Arc::clone(target), address, Arc::clone(&health));
        client::spawn(stop.clone().run_until_cancelled_owned(probing));
        Some(Prober { health, _stop: stop.drop_guard() })
    }

    async fn probe_forever(self: Arc<Self>, target: Arc<Target>, address: SocketAddr, health: Arc<Mutex<Health>>) {
        loop {
            let schedule = plan::schedule(&target.name, self.probed.load(Ordering::Relaxed));
            client::beat::next(schedule.period).await;
            if !schedule.offset.is_zero() {
                tokio::time::sleep(schedule.offset).await;
            }
            let mut probe = reachability::probe_repeatedly(&[address], 1).await;
            if !probe.is_alive() {
                probe = target.probe_all(1).await;
            }
            // Containers outlive `cox`.
            if probe == Probe::Refused && target.has_pod_network().await {
                health.lock().serving_at = Instant::now();
            }
            let is_check_due = {
                let mut health = health.lock();
                health.record(probe);
                !probe.is_alive() && health.path != Path::Blocked && health.next_check <= Instant::now()
            };
            if is_check_due {
                // Boxed so that the tasks of healthy nodes stay small.
                Box::pin(self.check_in_turn(&target, address, &health)).await;
            }
        }
    }

    /// Runs a check when a slot is free. A failed check is repeated after the next failed probe.
    async fn check_in_turn(self: &Arc<Self>, target: &Target, address: SocketAddr, health: &Mutex<Health>) {
        let _slot = self.checks.acquire().await;
        let checked = tokio::time::timeout(CHECK_TIMEOUT, self.check(target, address, health)).await;
        if let Err(error) = checked.context("check the node").and_then(|result| result) {
            tracing::debug!(node = target.name, error = client::error::message(&*error), "a liveness check failed");
        }
    }

    async fn check(
        self: &Arc<Self>,
        target: &Target,
        address: SocketAddr,
        health: &Mutex<Health>,
    ) -> anyhow::Result<()> {
        let (name, checker) = (&target.name, self.checker());
        let challenge = checker.challenge(&checker.node(name).await?).await?;
        let others = self.others(name);
        let witnesses = plan::witnesses(name, &peers(&others));
        let own = target.probe_all(CONFIRMATION_ATTEMPTS);
        let asked = join_all(witnesses.iter().map(|witness| checker.ask(witness, &target.addresses)));
        let (own, reports) = join(own, asked).await;
        let node = checker.node(name).await?;
        let reporting = |probe: Probe| -> Vec<&str> {
            witnesses.iter().zip(&reports).filter(|(_, report)| **report == probe).map(|(name, _)| *name).collect()
        };
        // Other nodes may have failed their probes in the meantime.
        let (others, path) = (self.others(name), health.lock().path);
        let kubelet_responded = challenge.is_answered(&node);
        match plan::verdict(&Evidence { path, own, kubelet_responded, reports: &reports, peers: &peers(&others) }) {
            Verdict::Reached(probe) => health.lock().record(probe),
            Verdict::ProbesBlocked => {
                health.lock().path = Path::Blocked;
                checker.report_blocked(&node, address);
            }
            Verdict::ReachedByPeer(probe) => {
                let mut health = health.lock();
                if probe == Probe::Accepted {
                    health.serving_at = Instant::now();
                }
                if !std::mem::replace(&mut health.is_partitioned, true) {
                    checker.report_partition(&node, &reporting(probe).join(", "));
                }
            }
            Verdict::CutOff if path == Path::Verified => {
                let mut health = health.lock();
                if health.reached_at.elapsed() < CUT_OFF_TIMEOUT {
                    health.serving_at = Instant::now();
                }
            }
            Verdict::Undecided | Verdict::CutOff if path == Path::Unverified => {
                health.lock().next_check = Instant::now() + UNVERIFIED_CHECK_INTERVAL;
            }
            Verdict::Down if !reachability::is_down(&node) => {
                let confirmed_by: Vec<String> = reporting(Probe::NoResponse).into_iter().map(str::to_owned).collect();
                let monitor = Arc::clone(self);
                // The write cancels this task through the informer, and its events must still be recorded.
                client::spawn(async move { monitor.checker().declare_down(&node, &confirmed_by).await }).await??;
            }
            Verdict::Undecided | Verdict::CutOff | Verdict::Down => {}
        }
        Ok(())
    }

    fn checker(&self) -> &Checker {
        self.checker.get_or_init(|| {
            Checker::new((self.clients)(&format!("system:serviceaccount:kube-system:{NAME}")), NAME, &self.own_name)
        })
    }

    /// A snapshot of all nodes but `suspect`.
    fn others(&self, suspect: &str) -> Vec<Observed> {
        let nodes = self.nodes.lock();
        let observe = |entry: &Entry| {
            let health = entry.prober.as_ref().map(|prober| *prober.health.lock());
            let counts =
                |health: &Health| health.path == Path::Verified && health.reached_at.elapsed() < CUT_OFF_TIMEOUT;
            let latest = health.filter(counts).map(|health| health.latest);
            Observed { target: Arc::clone(&entry.target), latest }
        };
        nodes.values().filter(|entry| entry.target.name != suspect).map(observe).collect()
    }
}

/// The owned form of a [`Peer`].
struct Observed {
    target: Arc<Target>,
    latest: Option<Probe>,
}

fn peers(others: &[Observed]) -> Vec<Peer<'_>> {
    others
        .iter()
        .map(|Observed { target, latest }| Peer {
            name: &target.name,
            is_ready: target.is_ready,
            is_server: target.is_server,
            latest: *latest,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_kubelet_with_a_full_accept_queue_is_not_taken_for_dead() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let frozen = socket.listen(1).unwrap();
        let address = frozen.local_addr().unwrap();
        let target = Target { name: "n".to_owned(), is_ready: true, is_server: false, addresses: vec![address; 2] };
        // Probes stay in the queue although they are reset.
        let mut latest = Probe::Accepted;
        for _ in 0..20 {
            latest = reachability::probe_any(&[address], Duration::from_millis(100)).await;
        }
        assert_eq!(latest, Probe::NoResponse);
        assert!(target.probe_all(60).await.is_alive());
    }
}
