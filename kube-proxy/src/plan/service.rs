//! The ruleset of one Service.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use nft::expr::DynsetOp;
use nft::{Element, Expr, Ip, Reg, Rule, Set, Side, Verdict, concat, octets};

use super::base::{HOST_ENDPOINT_MARK, MASQUERADE_MARK, REJECT, from_this_machine};
use super::endpoints::{self, Usable, is_version};
use super::host::{Frontends, LOOPBACK};
use super::names::{PortName, demand_set};
use super::{Frontend, Node, Plan, Shared};
use crate::model::{Name, Port, Protocol, Service, Slice};

/// How long a new connection to a Service that wakes on demand stays noted.
const DEMAND_TIMEOUT_MS: u64 = 1000;
/// How long a dropped SYN stays noted, unless a connection gets through first. Linux waits up to 64 s before its next
/// SYN, and the app must not go back to sleep in between.
const DROPPED_SYN_TIMEOUT_MS: u64 = 70_000;

/// The part of the ruleset that the Service has for one IP version.
pub fn plan(name: &Name, service: &Service, slices: &[&Slice], node: &Node, ip: Ip) -> Plan {
    let mut plan = Plan::default();
    let Some(cluster_ip) = service.cluster_ips.iter().copied().find(|addr| is_version(*addr, ip)) else {
        return plan;
    };
    plan.elements.push((Shared::ClusterIps, Element::key(octets(cluster_ip))));
    let wakes = slices.iter().any(|slice| slice.wakes);
    plan.affinity_sets.extend(wakes.then(|| Set::dynamic(demand_set(name), &[ip.field()], DEMAND_TIMEOUT_MS)));
    for port in &service.ports {
        let mut all = endpoints::of_port(slices, port, node, ip);
        // A new connection can wait for the next Pod, so it must not go to one that is about to stop.
        all.retain(|endpoint| endpoint.ready || !wakes);
        let names = PortName { service: name, port };
        let mut usable = endpoints::usable(&all, service, port, node);
        let mut serving: BTreeSet<_> = all.iter().filter(|endpoint| endpoint.serving).map(|it| it.to).collect();
        if node.dns_failover && crate::dns::is_service(name) {
            if port.protocol == Protocol::Udp {
                plan.udp.insert(Frontend::LocalDns(SocketAddr::new(cluster_ip, port.port)), serving.clone());
            }
            // A conntrack entry from the time without other nodes would lead its source port to the stopped server.
            if usable.replace_local_dns_server(&all) {
                serving.retain(|to| !usable.here.contains(to));
            }
        }
        let frontends = Frontends::new(service, slices, port, node, ip);
        let plan = &mut plan;
        PortPlan { service, port, names, usable, node, ip, cluster_ip, wakes, plan }.write(frontends, serving);
    }
    plan
}

struct PortPlan<'a> {
    service: &'a Service,
    port: &'a Port,
    names: PortName<'a>,
    usable: Usable,
    node: &'a Node,
    ip: Ip,
    cluster_ip: IpAddr,
    /// Whether an autoscaler wakes the Service on demand.
    wakes: bool,
    plan: &'a mut Plan,
}

impl PortPlan<'_> {
    fn write(mut self, frontends: Frontends, serving: BTreeSet<SocketAddr>) {
        let Frontends { external, mut balanced, secondary, node_port, loopback, shared } = frontends;
        if self.is_waking() {
            let rules = vec![self.note_demand(Some(DROPPED_SYN_TIMEOUT_MS)), Rule::new().drop()];
            self.plan.chains.insert(self.names.wake(), rules);
        }
        self.internal();
        for addr in balanced.iter().copied().chain([self.cluster_ip]) {
            self.plan.allocated.push(self.key(addr));
        }
        // Not allocated: a Service that has such an address as its own goes first.
        balanced.extend(secondary);
        self.external(&external, &balanced, node_port);
        self.loopback(&loopback);
        for addr in shared {
            self.plan.elements.push((Shared::HostEndpoints, Element::key(self.key(addr))));
        }
        self.firewall(&balanced);
        self.endpoint_chains();
        self.hairpin();
        if self.port.protocol == Protocol::Udp {
            let addresses = std::iter::once(self.cluster_ip).chain(external).chain(balanced);
            let addresses = addresses.map(|addr| Frontend::Address(SocketAddr::new(addr, self.port.port)));
            let loopback = loopback.into_iter().map(|port| Frontend::Address(SocketAddr::new(LOOPBACK, port)));
            let frontends = addresses.chain(node_port.map(Frontend::NodePort)).chain(loopback);
            self.plan.udp.extend(frontends.map(|frontend| (frontend, serving.clone())));
        }
    }

    /// This node's own traffic to 127.0.0.1, which reaches every endpoint. Without one, the kernel refuses it.
    fn loopback(&mut self, ports: &[u16]) {
        if self.usable.cluster.is_empty() && !self.is_waking() {
            return;
        }
        let chain = if self.is_waking() { self.names.wake() } else { self.names.cluster() };
        for port in ports {
            let key = concat(&[&[self.port.protocol.number()], &port.to_be_bytes()]);
            self.element(Shared::LoopbackPorts, key, Verdict::Goto(chain.clone()));
        }
    }

    /// Whether a SYN is dropped rather than refused, so that its retransmission reaches the Pod that it starts.
    fn is_waking(&self) -> bool {
        self.wakes && !self.usable.any && self.port.protocol == Protocol::Tcp
    }

    /// Notes a new connection, by default for the set's timeout. The key is constant, so that the set cannot grow, and
    /// the last connection decides when the element expires.
    fn note_demand(&self, timeout_ms: Option<u64>) -> Rule {
        let (mut rule, set) = (Rule::new(), demand_set(self.names.service));
        rule.exprs.extend([
            Expr::Immediate { dreg: Reg::FIRST, value: octets(self.cluster_ip) },
            Expr::Dynset { set, op: DynsetOp::Update, sreg: Reg::FIRST, timeout_ms },
        ]);
        rule
    }

    fn key(&self, addr: IpAddr) -> Vec<u8> {
        concat(&[&octets(addr), &[self.port.protocol.number()], &self.port.port.to_be_bytes()])
    }

    fn element(&mut self, shared: Shared, key: Vec<u8>, verdict: Verdict) {
        self.plan.elements.push((shared, Element::verdict(key, verdict)));
    }

    /// What becomes of traffic that has nowhere to go: refused if the Service has no endpoint at all, dropped if only
    /// the traffic policy leaves none here (somebody else may answer).
    fn nowhere(&self) -> Verdict {
        if self.is_waking() {
            return Verdict::Goto(self.names.wake());
        }
        if self.usable.any { Verdict::Drop } else { Verdict::Goto(REJECT.into()) }
    }

    /// Traffic to the cluster IP.
    fn internal(&mut self) {
        let (chain, available) = match self.service.internal_local {
            true => (self.names.local(), !self.usable.local.is_empty()),
            false => (self.names.cluster(), self.usable.any),
        };
        let key = self.key(self.cluster_ip);
        match available {
            true => self.element(Shared::ServiceIps, key, Verdict::Goto(chain)),
            false => self.element(Shared::NoEndpointServices, key, self.nowhere()),
        }
    }

    /// Traffic to external IPs, load balancer addresses and the node port.
    fn external(&mut self, external: &[IpAddr], balanced: &[IpAddr], node_port: Option<u16>) {
        if external.is_empty() && balanced.is_empty() && node_port.is_none() {
            return;
        }
        let available = match self.service.external_local {
            true => !self.usable.local.is_empty(),
            false => self.usable.any,
        };
        let chain = Verdict::Goto(self.names.external());
        let node_port = node_port.map(|port| concat(&[&[self.port.protocol.number()], &port.to_be_bytes()]));
        let keys: Vec<Vec<u8>> = external.iter().chain(balanced).map(|addr| self.key(*addr)).collect();
        // Even without endpoints for outside traffic the chain exists: it lets this node's own traffic through.
        if self.usable.any {
            keys.iter().for_each(|key| self.element(Shared::ServiceIps, key.clone(), chain.clone()));
            node_port.iter().for_each(|key| self.element(Shared::NodePorts, key.clone(), chain.clone()));
            let rules = self.external_rules(available);
            self.plan.chains.insert(self.names.external(), rules);
        }
        if !available {
            let verdict = self.nowhere();
            keys.into_iter().for_each(|key| self.element(Shared::NoEndpointServices, key, verdict.clone()));
            node_port.into_iter().for_each(|key| self.element(Shared::NoEndpointNodePorts, key, verdict.clone()));
        }
    }

    fn external_rules(&self, available: bool) -> Vec<Rule> {
        let mut rules = Vec::new();
        if !self.service.external_local {
            // The endpoint may be on another node: its answer has to come back this way.
            rules.push(Rule::new().mark_or(MASQUERADE_MARK));
        } else if !self.usable.cluster.is_empty() {
            let pods: Vec<_> = self
                .node
                .pod_cidrs
                .iter()
                .filter(|cidr| is_version(cidr.addr(), self.ip))
                .map(|cidr| (cidr.addr(), cidr.prefix_len()))
                .collect();
            if !pods.is_empty() {
                let own = Rule::new().addr_in(Side::Source, self.ip, &pods, false);
                rules.push(own.goto(self.names.cluster()).comment("Pods reach every endpoint"));
            }
            rules.push(from_this_machine().mark_or(MASQUERADE_MARK));
            rules.push(from_this_machine().goto(self.names.cluster()).comment("this node reaches every endpoint"));
        }
        if self.service.external_local && self.usable.local.iter().any(|to| self.node.ips.contains(&to.ip())) {
            rules.push(Rule::new().mark_or(HOST_ENDPOINT_MARK));
        }
        if available {
            let chain = if self.service.external_local { self.names.local() } else { self.names.cluster() };
            rules.push(Rule::new().goto(chain));
        }
        rules
    }

    /// Traffic to load balancer addresses from sources that are not allowed.
    fn firewall(&mut self, balanced: &[IpAddr]) {
        let ranges = self.service.source_ranges.iter().filter(|range| is_version(range.addr(), self.ip));
        let mut allowed: Vec<(IpAddr, u8)> = ranges.map(|range| (range.addr(), range.prefix_len())).collect();
        // Ranges of one IP version close the other, which would otherwise be open to everybody. A Service without IPv6
        // ignores IPv6 ranges, as upstream does.
        let has_ipv6 = self.service.cluster_ips.iter().any(IpAddr::is_ipv6);
        let is_restricted = !allowed.is_empty() || (has_ipv6 && !self.service.source_ranges.is_empty());
        if !is_restricted || allowed.iter().any(|(_, prefix)| *prefix == 0) || balanced.is_empty() {
            return;
        }
        // This node's own requests to a load balancer address that it holds come from that address.
        let mut node_ips = self.node.ips.iter().filter(|addr| is_version(**addr, self.ip));
        let node_allowed = node_ips.any(|addr| self.service.source_ranges.iter().any(|r| r.contains(addr)));
        if node_allowed {
            let whole = if self.ip == Ip::V4 { 32 } else { 128 };
            allowed.extend(balanced.iter().map(|addr| (*addr, whole)));
        }
        let rule = match allowed.is_empty() {
            true => Rule::new().drop(),
            false => Rule::new().addr_in(Side::Source, self.ip, &allowed, true).drop(),
        };
        self.plan.chains.insert(self.names.firewall(), vec![rule]);
        let chain = Verdict::Goto(self.names.firewall());
        for addr in balanced {
            self.element(Shared::FirewallIps, self.key(*addr), chain.clone());
        }
    }

    /// Chains that choose an endpoint.
    fn endpoint_chains(&mut self) {
        let lists = [
            (self.names.cluster(), std::mem::take(&mut self.usable.cluster)),
            (self.names.local(), std::mem::take(&mut self.usable.local)),
        ];
        for (chain, endpoints) in lists {
            if endpoints.is_empty() {
                continue;
            }
            let mut rules = match self.service.affinity_seconds {
                None => {
                    let targets: Vec<_> = endpoints.iter().map(|to| (to.ip(), to.port())).collect();
                    let protocol = self.port.protocol.number();
                    let mut rules = vec![Rule::new().l4proto(protocol).random_dnat(self.ip, &targets)];
                    // While a transaction is committed, a packet under way may find the old rule's map empty already.
                    if let [(addr, port), _, ..] = targets[..] {
                        rules.push(Rule::new().l4proto(protocol).dnat(addr, port));
                    }
                    rules
                }
                Some(seconds) => self.sticky(&endpoints, seconds),
            };
            if self.wakes {
                rules.insert(0, self.note_demand(None));
            }
            self.plan.chains.insert(chain, rules);
        }
    }

    /// Sends known clients to their endpoint and others to a random one, which then remembers them.
    fn sticky(&mut self, endpoints: &[SocketAddr], seconds: u32) -> Vec<Rule> {
        let from = [nft::Part::Addr(Side::Source, self.ip)];
        let mut rules = Vec::with_capacity(endpoints.len() + 1);
        for to in endpoints {
            let set = self.names.affinity(*to, seconds);
            let chain = self.names.endpoint(*to);
            rules.push(Rule::new().in_set(&from, set.clone()).goto(chain.clone()));
            if self.plan.chains.contains_key(&chain) {
                continue;
            }
            let remember = Rule::new().update_saddr(self.ip, set.clone());
            let rewrite = Rule::new().l4proto(self.port.protocol.number()).dnat(to.ip(), to.port());
            self.plan.chains.insert(chain, vec![remember, rewrite]);
            self.plan.affinity_sets.push(Set::dynamic(set, &[self.ip.field()], u64::from(seconds) * 1000));
        }
        let chains = endpoints.iter().map(|to| Verdict::Goto(self.names.endpoint(*to)));
        rules.push(Rule::new().random_verdict(chains.collect()));
        // As above: the map may be empty already.
        rules.extend(endpoints.first().map(|to| Rule::new().goto(self.names.endpoint(*to))));
        rules
    }

    /// An endpoint of this node that reaches itself through the Service must see another source than itself.
    fn hairpin(&mut self) {
        for to in &self.usable.here {
            let addr = octets(to.ip());
            let key = concat(&[&addr, &addr, &[self.port.protocol.number()], &to.port().to_be_bytes()]);
            self.plan.elements.push((Shared::HairpinConnections, Element::key(key)));
        }
    }
}
