//! Decides which nodes to probe during an outage, what their responses prove, and which nodes to avoid. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use client::down_endpoints::Addresses;
use client::reachability::{self, CLOSED_PORT, Probe};
use k8s_openapi::api::core::v1::Node as ApiNode;
use serde::{Deserialize, Serialize};
use util::cidr::IpNet;
use util::sort::Sort;

use crate::model::{Protocol, Slice, SliceEndpoint};
use crate::node::Settings;

/// Rounds without a response before new connections avoid a node. TCP keep-alive has used up to 6 of the 10 s by then.
pub const ROUNDS_TO_AVOID: u32 = 2;
/// Rounds without a response before its connections are cleared, which cannot be undone.
const ROUNDS_TO_CLEAR: u32 = 4;
const NODES_PER_ROUND: usize = 128;
const ENDPOINTS_PER_NODE: usize = 8;

/// Another node's addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Its InternalIP and kubelet port.
    pub kubelet: SocketAddr,
    /// Empty with another network plugin, which may ignore the Node's ranges and has no gateway address.
    #[serde(with = "crate::model::cidrs")]
    pub pod_cidrs: Vec<IpNet>,
}

/// The other nodes, by name.
pub type Peers = BTreeMap<String, Peer>;

impl Peer {
    /// `None` for a Node that has not reported its address and port.
    pub fn from_api(node: &ApiNode) -> Option<Self> {
        let spec = Settings::of(node).and(node.spec.as_ref());
        let cidrs =
            spec.into_iter().flat_map(|spec| spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten().skip(1)));
        let pod_cidrs = cidrs.filter_map(|cidr| util::cidr::parse(cidr).ok()).collect();
        Some(Self { kubelet: *reachability::addresses(node).first()?, pod_cidrs })
    }

    pub fn gateway(&self) -> Option<IpAddr> {
        self.pod_cidrs.first().copied().map(util::cidr::gateway)
    }
}

/// A node to probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub name: String,
    pub peer: Peer,
    /// Some of its endpoints, each address once. The port is closed unless the endpoint serves TCP.
    pub endpoints: Vec<SocketAddr>,
    pub is_server: bool,
}

/// What a node is probed at.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Probes {
    /// Closed ports in its Pod network, which no application notices. The rest is tried only if these are silent.
    pub closed: Vec<SocketAddr>,
    /// All addresses in its Pod network, including `closed`.
    pub pod_network: Vec<SocketAddr>,
    /// Endpoints on the node's own address.
    pub host_endpoints: Vec<SocketAddr>,
}

impl Target {
    pub fn probes(&self) -> Probes {
        let (host_endpoints, mut pod_network): (Vec<SocketAddr>, Vec<SocketAddr>) =
            self.endpoints.iter().partition(|endpoint| endpoint.ip() == self.peer.kubelet.ip());
        let closed: Vec<SocketAddr> = match self.peer.gateway() {
            Some(gateway) => vec![SocketAddr::new(gateway, CLOSED_PORT)],
            None => pod_network.iter().map(|endpoint| SocketAddr::new(endpoint.ip(), CLOSED_PORT)).collect(),
        };
        pod_network.extend(&closed);
        pod_network.extend(self.peer.gateway().map(|gateway| SocketAddr::new(gateway, self.peer.kubelet.port())));
        Probes { closed, pod_network, host_endpoints }
    }
}

/// The nodes that may have endpoints, in the order of their names.
pub fn targets<'a>(peers: &Peers, slices: impl Iterator<Item = &'a Slice>) -> Vec<Target> {
    let target = |(name, peer): (&String, &Peer)| Target {
        name: name.clone(),
        peer: peer.clone(),
        endpoints: Vec::new(),
        is_server: false,
    };
    let mut targets: Vec<Target> = peers.iter().map(target).collect();
    let by_address: BTreeMap<IpAddr, usize> = peers.values().map(|peer| peer.kubelet.ip()).zip(0..).collect();
    for slice in slices {
        let tcp = slice.ports.iter().find(|(_, protocol, _)| *protocol == Protocol::Tcp);
        let port = tcp.map_or(CLOSED_PORT, |(_, _, port)| *port);
        for endpoint in slice.endpoints.iter().filter(|endpoint| takes_traffic(endpoint)) {
            let position = match &endpoint.node {
                Some(node) => targets.binary_search_by(|target| target.name.cmp(node)).ok(),
                // The API servers' endpoints name no node.
                None => by_address.get(&endpoint.addr).copied(),
            };
            let Some(target) = position.and_then(|position| targets.get_mut(position)) else { continue };
            target.is_server |= slice.service.namespace == "default" && slice.service.name == "kubernetes";
            let address = SocketAddr::new(endpoint.addr, port);
            // Each port of the node's own address is another program.
            let is_host = endpoint.addr == target.peer.kubelet.ip();
            let is_known = target.endpoints.iter().any(|it| *it == address || (!is_host && it.ip() == address.ip()));
            if !is_known && target.endpoints.len() < ENDPOINTS_PER_NODE {
                target.endpoints.push(address);
            }
        }
    }
    // The proxy does not watch headless Services, so any node with our Pod network may have endpoints.
    targets.retain(|target| !target.endpoints.is_empty() || target.peer.gateway().is_some());
    targets
}

/// Whether a Service could send traffic to the endpoint.
pub fn takes_traffic(endpoint: &SliceEndpoint) -> bool {
    endpoint.ready || (endpoint.serving && endpoint.terminating)
}

/// The best result of each kind of probe of one node.
#[derive(Clone, Copy, Debug)]
pub struct Responses {
    pub pod_network: Probe,
    pub host_endpoints: Probe,
    /// Of the node's own address.
    pub closed_port: Probe,
    pub kubelet_port: Probe,
    /// See [`has_gateway_by_arp`].
    pub has_gateway_by_arp: bool,
}

/// What one round shows about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// Its Pod network or an endpoint responds, whether or not `cox` runs.
    Alive,
    /// The probes could not be sent, or only the machine responds: its Pods may be behind a firewall, or gone.
    Unclear,
    /// Nothing responds, or the machine has lost its Pod network, as after a reboot.
    Silent,
}

impl Responses {
    pub fn evidence(self, peer: &Peer) -> Evidence {
        if self.pod_network.is_alive() || self.host_endpoints == Probe::Accepted || self.has_gateway_by_arp {
            return Evidence::Alive;
        }
        if self.pod_network.max(self.host_endpoints) == Probe::Inconclusive {
            return Evidence::Unclear;
        }
        // No firewall is in the way if a closed port is refused, so the gateway address would have refused it too.
        let has_lost_gateway = peer.gateway().is_some() && self.closed_port.is_alive();
        let is_machine_up = self.closed_port.max(self.kubelet_port).max(self.host_endpoints).is_alive();
        if is_machine_up && !has_lost_gateway { Evidence::Unclear } else { Evidence::Silent }
    }
}

/// The addresses that ARP asks for: the node's, its gateway's, and one that no machine has.
pub fn arp_questions(peer: &Peer) -> Option<[IpAddr; 3]> {
    Some([peer.kubelet.ip(), peer.gateway()?, peer.pod_cidrs.first()?.broadcast()])
}

/// Whether the node's kernel has replied to ARP for its gateway address, which IP firewalls do not prevent. Clouds and
/// routers reply for dead machines, but then also for an unused address. Another cluster may have the same gateway
/// address, but has another hardware address.
pub fn has_gateway_by_arp(peer: &Peer, replies: &BTreeSet<(IpAddr, [u8; 6])>) -> bool {
    let Some([node, gateway, unused]) = arp_questions(peer) else { return false };
    let mut senders = replies.iter().filter(|(address, _)| *address == node).map(|(_, sender)| *sender);
    senders.any(|sender| replies.contains(&(gateway, sender)) && !replies.contains(&(unused, sender)))
}

/// The nodes that do not respond.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// New connections avoid these.
    pub avoided: BTreeSet<String>,
    /// Those of them whose connections are cleared too.
    pub dead: BTreeSet<String>,
}

#[derive(Clone, Copy, Default)]
struct Record {
    silent_rounds: u32,
    /// Counted from 1.
    last_round: u64,
}

/// The evidence of one outage.
#[derive(Default)]
pub struct Ledger {
    records: BTreeMap<String, Record>,
    rounds: u64,
}

impl Ledger {
    /// The targets of the next round: suspects first, then those that have waited longest, then servers.
    pub fn due<'a>(&self, targets: &'a [Target]) -> Vec<&'a Target> {
        let mut due: Vec<&Target> = targets.iter().collect();
        due.order_by_key(|target| {
            let record = self.records.get(&target.name).copied().unwrap_or_default();
            (!(1..ROUNDS_TO_CLEAR).contains(&record.silent_rounds), record.last_round, !target.is_server)
        });
        due.truncate(NODES_PER_ROUND);
        due
    }

    /// Takes in a round. Returns no verdict until there have been enough rounds to avoid a node.
    pub fn record(&mut self, round: &[(&Target, Evidence)]) -> Option<Verdict> {
        self.rounds += 1;
        for (target, evidence) in round {
            let record = self.records.entry(target.name.clone()).or_default();
            record.last_round = self.rounds;
            record.silent_rounds = match evidence {
                Evidence::Silent => record.silent_rounds.saturating_add(1),
                // A machine that returns has lost its Pods, unless only its network was away.
                Evidence::Unclear if record.silent_rounds >= ROUNDS_TO_AVOID => record.silent_rounds,
                Evidence::Unclear | Evidence::Alive => 0,
            };
        }
        let silent_for = |rounds: u32| -> BTreeSet<String> {
            let silent = self.records.iter().filter(|(_, record)| record.silent_rounds >= rounds);
            silent.map(|(name, _)| name.clone()).collect()
        };
        (self.rounds >= u64::from(ROUNDS_TO_AVOID))
            .then(|| Verdict { avoided: silent_for(ROUNDS_TO_AVOID), dead: silent_for(ROUNDS_TO_CLEAR) })
    }
}

/// The addresses on the named nodes: their own, their Pod ranges, and their endpoints.
pub fn addresses<'a>(nodes: &BTreeSet<String>, peers: &Peers, slices: impl Iterator<Item = &'a Slice>) -> Addresses {
    let endpoints = slices.take_while(|_| !nodes.is_empty()).flat_map(|slice| &slice.endpoints);
    let hosted = endpoints.filter(|endpoint| endpoint.node.as_ref().is_some_and(|node| nodes.contains(node)));
    let named = || nodes.iter().filter_map(|name| peers.get(name));
    Addresses {
        hosts: hosted.map(|endpoint| endpoint.addr).chain(named().map(|peer| peer.kubelet.ip())).collect(),
        pod_cidrs: named().flat_map(|peer| peer.pod_cidrs.iter().copied()).collect(),
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
