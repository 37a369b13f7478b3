//! Avoids dead nodes while no server is serving, when nobody can declare them down or update their EndpointSlices.
//!
//! [`monitor`] notices the outage and runs [`probe`], [`plan`] decides, and [`snapshot`] carries the proxy's input
//! across a restart. While a server is serving, only [`neighbours`] probes, to avoid a dead node sooner.

mod monitor;
mod neighbours;
mod neighbours_plan;
mod plan;
mod probe;
mod snapshot;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use client::down_endpoints::{Addresses, DownEndpoints, Filter};
use futures::Stream;
use kube::Client;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::index::Index;
use crate::model::{Balancer, Name, Slice};
use crate::plan::Node;
use monitor::Targets;
use plan::Verdict;
use snapshot::Snapshot;

pub use monitor::State;
pub use neighbours_plan::Neighbours;
pub use plan::Peer;

/// The other nodes, as the watch of all Nodes has last reported them.
pub type SharedPeers = Arc<Mutex<plan::Peers>>;

/// The proxy's side of the monitor.
pub struct Outage {
    state: State,
    peers: SharedPeers,
    targets: watch::Sender<Targets>,
    /// Only `unresponsive` is set: the proxy filters declared nodes by name.
    down: DownEndpoints,
    /// Whether a node has been found dead since connections were last cleared.
    has_new_dead: bool,
    snapshot_file: Option<PathBuf>,
    /// Whether the file may exist, also from an earlier process.
    has_snapshot: bool,
    neighbours: Neighbours,
    /// The Services that depend on other nodes. The neighbours are probed while there is one.
    dependent: BTreeSet<Name>,
    probes_neighbours: watch::Sender<bool>,
}

impl Outage {
    /// Starts the monitor. Pass each item of the stream to [`Self::set`].
    pub fn start(
        client: Client,
        peers: SharedPeers,
        snapshot_file: Option<PathBuf>,
    ) -> (Self, impl Stream<Item = State> + Send + use<>) {
        let (targets, receiver) = watch::channel(None);
        let (state, down) = (State::Serving, DownEndpoints::default());
        let outage = Self {
            state,
            peers,
            targets,
            down,
            has_new_dead: false,
            snapshot_file,
            has_snapshot: true,
            neighbours: Neighbours::default(),
            dependent: BTreeSet::new(),
            probes_neighbours: watch::Sender::default(),
        };
        (outage, monitor::start(client, receiver))
    }

    /// Starts the probes of the neighbours. Pass each item of the stream to [`Self::set_neighbours`].
    pub fn probe_neighbours(&self, own_name: &str) -> impl Stream<Item = Neighbours> + Send + use<> {
        let (targets, is_needed) = (self.targets.subscribe(), self.probes_neighbours.subscribe());
        neighbours::Prober { own_name: own_name.to_owned(), peers: Arc::clone(&self.peers), targets, is_needed }.start()
    }

    /// Notes which of the changed Services have an endpoint on another node, or an address that one could take.
    pub fn track_services(&mut self, index: &Index, dirty: &BTreeSet<Name>, own_name: &str) {
        for name in dirty {
            let is_dependent = index.get(name).is_some_and(|(service, slices)| {
                let mut nodes = slices.iter().flat_map(|slice| &slice.endpoints).filter_map(|it| it.node.as_deref());
                matches!(service.balancer, Balancer::Range { .. }) || nodes.any(|node| node != own_name)
            });
            if is_dependent {
                self.dependent.insert(name.clone());
            } else {
                self.dependent.remove(name);
            }
        }
        let is_needed = !self.dependent.is_empty();
        self.probes_neighbours.send_if_modified(|old| std::mem::replace(old, is_needed) != is_needed);
    }

    /// Takes in the result of probing the neighbours, and marks the Services whose rules may change.
    pub fn set_neighbours(&mut self, neighbours: Neighbours, index: &mut Index) {
        let was_isolated = self.is_isolated();
        let old = std::mem::replace(&mut self.neighbours, neighbours);
        if old.avoided != self.neighbours.avoided || was_isolated != self.is_isolated() {
            index.touch_all();
        }
        self.neighbours.avoided.difference(&old.avoided).for_each(|node| index.mark_departed(node));
        self.update(index);
    }

    /// See [`Neighbours::is_isolated`].
    pub fn is_isolated(&self) -> bool {
        self.neighbours.is_isolated(self.state == State::Serving)
    }

    /// Whether this node is isolated, and all endpoints of a Service are on nodes that it has lost.
    pub fn is_cut_off_from(&self, slices: &[&Slice]) -> bool {
        let mut all = slices.iter().flat_map(|slice| &slice.endpoints).filter(|it| plan::takes_traffic(it)).peekable();
        self.is_isolated() && all.peek().is_some() && all.all(|endpoint| self.unresponsive().contains(endpoint.addr))
    }

    fn verdict(&self) -> Option<&Verdict> {
        match &self.state {
            State::Judged(verdict) => Some(verdict),
            State::Serving | State::Probing => None,
        }
    }

    pub fn has_verdict(&self) -> bool {
        self.verdict().is_some()
    }

    /// Takes in the monitor's state, and marks the Services whose rules may change.
    pub fn set(&mut self, state: State, index: &mut Index) {
        if let State::Judged(new) = &state {
            self.has_new_dead |= new.dead.iter().any(|name| self.verdict().is_none_or(|old| !old.dead.contains(name)));
        }
        let changes_isolation = self.is_isolated() != self.neighbours.is_isolated(state == State::Serving);
        if self.has_verdict() || matches!(state, State::Judged(_)) || changes_isolation {
            index.touch_all();
        }
        self.state = state;
        self.update(index);
    }

    /// Follows a change of the slices.
    pub fn update(&mut self, index: &Index) {
        let peers = self.peers.lock();
        let nodes = self.verdict().into_iter().flat_map(|verdict| &verdict.avoided).chain(&self.neighbours.avoided);
        let avoided = plan::addresses(&nodes.cloned().collect(), &peers, index.slices());
        let needs_targets = self.state != State::Serving || self.neighbours.has_suspects;
        let targets = needs_targets.then(|| plan::targets(&peers, index.slices()));
        drop(peers);
        self.down.unresponsive = avoided;
        self.targets.send_replace(targets);
    }

    /// The addresses on the nodes that do not respond.
    pub fn unresponsive(&self) -> &Addresses {
        &self.down.unresponsive
    }

    /// The Pod ranges of the named nodes.
    pub fn pod_cidrs<'a>(&self, nodes: impl Iterator<Item = &'a String>) -> Vec<util::cidr::IpNet> {
        let peers = self.peers.lock();
        nodes.filter_map(|name| peers.get(name)).flat_map(|peer| peer.pod_cidrs.iter().copied()).collect()
    }

    fn filter_of<'a>(&self, slices: impl Iterator<Item = &'a Slice>) -> Filter<'_> {
        let serving = slices.flat_map(|slice| &slice.endpoints).filter(|endpoint| plan::takes_traffic(endpoint));
        self.down.for_service(serving.map(|endpoint| endpoint.addr))
    }

    /// Removes the endpoints on unresponsive nodes from the slices of one Service, unless it has no others.
    pub fn filter(&self, slices: &mut [Cow<'_, Slice>]) {
        let filter = self.filter_of(slices.iter().map(|slice| &**slice));
        for slice in slices {
            if slice.endpoints.iter().any(|endpoint| filter.excludes(endpoint.addr)) {
                slice.to_mut().endpoints.retain(|endpoint| !filter.excludes(endpoint.addr));
            }
        }
    }

    /// The excluded endpoints whose connections must be cleared. Empty unless a node has died since the last call.
    pub fn take_dead_endpoints(&mut self, index: &Index) -> BTreeSet<IpAddr> {
        let has_new_dead = std::mem::take(&mut self.has_new_dead);
        let Some(verdict) = self.verdict().filter(|_| has_new_dead) else { return BTreeSet::new() };
        let dead = plan::addresses(&verdict.dead, &self.peers.lock(), index.slices());
        let mut found = BTreeSet::new();
        for slice in index.slices() {
            let Some((_, slices)) = index.get(&slice.service) else { continue };
            let filter = self.filter_of(slices.into_iter());
            let addresses = slice.endpoints.iter().map(|endpoint| endpoint.addr);
            found.extend(addresses.filter(|address| dead.contains(*address) && filter.excludes(*address)));
        }
        found
    }

    /// A line for `cox status` about each avoided node.
    pub fn problems(&self) -> impl Iterator<Item = String> {
        let avoided = self.verdict().into_iter().flat_map(|verdict| &verdict.avoided);
        avoided.map(|name| {
            format!("no server is available and node {name} does not respond, so this node avoids its endpoints")
        })
    }

    /// Saves the input of the kernel's rules for the next process. Blocks.
    pub fn save(&mut self, index: &Index, node: &Node) {
        let Some(path) = &self.snapshot_file else { return };
        self.has_snapshot = true;
        let peers = self.peers.lock().clone();
        if let Err(error) = Snapshot::new(index, node, peers).write(path) {
            tracing::warn!(%error, path = %path.display(), "failed to save the Services");
            self.discard();
        }
    }

    /// Removes the snapshot, which the kernel's rules are about to leave behind. Blocks.
    pub fn discard(&mut self) {
        let has_snapshot = std::mem::take(&mut self.has_snapshot);
        let Some(path) = self.snapshot_file.as_ref().filter(|_| has_snapshot) else { return };
        if let Err(error) = Snapshot::remove(path) {
            tracing::warn!(%error, path = %path.display(), "failed to remove the saved Services");
        }
    }

    /// Loads what an earlier process saved into an empty index. Returns whether there was anything.
    pub fn restore(&self, index: &mut Index, node: &mut Node) -> bool {
        let Some(path) = &self.snapshot_file else { return false };
        let read = Snapshot::read(path);
        let read = read.inspect_err(|error| tracing::warn!(%error, path = %path.display(), "ignoring saved Services"));
        let Ok(Some(snapshot)) = read else { return false };
        let saved = snapshot.restore(index, node);
        let mut peers = self.peers.lock();
        if peers.is_empty() {
            *peers = saved;
        }
        true
    }
}
