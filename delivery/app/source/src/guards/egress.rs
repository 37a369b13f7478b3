//! Resolves the egress NetworkPolicies that select a build to addresses and ports.
//!
//! A build's filter sees a Service's address, where a policy sees the endpoint. Isolation hides all Pods and Services
//! but those in the settings' `allow`, so only those are looked up.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result};
use client::Objects;
use client::objects::collection;
use json::Value;
use sandbox_spec::egress::{self, Cidr, Egress, PortRange};
use semantics::network_policy::{
    DNS_LABEL, DNS_PORTS, Direction, Peer, Policy, Port, Protocol, Rule, SYSTEM_NAMESPACE,
};
use util::cidr::IpNet;
use views::Object;
use views::networking::v1::NetworkPolicySpec;

use super::BUILD_LABEL;
use crate::Input;
use crate::error::some_of;

/// Of all rules' peers and exceptions, counted once for each port.
const MAX_PEERS: usize = 20_000;
/// Each is an nftables rule in every step.
const MAX_RULES: usize = 1000;

type Labels = BTreeMap<String, String>;

/// The objects that peers refer to. What is missing here is not allowed.
#[derive(Default)]
pub(super) struct Peers {
    pub namespaces: Vec<Value>,
    /// From `/api/v1/podaddresses`.
    pub pods: Vec<Value>,
    pub services: Vec<Value>,
    pub slices: Vec<Value>,
}

/// The policies that isolate a build.
pub(super) struct Selected {
    names: Vec<String>,
    rules: Vec<Rule>,
}

pub(super) async fn read(reader: &Objects, input: &Input) -> Result<Option<Egress>> {
    let path = collection("networking.k8s.io/v1", Some(&input.id.namespace), "networkpolicies");
    let policies = reader.list(&path).await.context("list the NetworkPolicies")?;
    let Some(selected) = select(&policies, input) else { return Ok(None) };
    let list = async |path: &str| match reader.list(path).await {
        // Only root on a node reads with a user's rights.
        Err(error) if client::error::has_code(&error, 403) => Ok(Vec::new()),
        result => result.with_context(|| format!("list {path}")),
    };
    let mut peers = Peers::default();
    if selected.rules.iter().any(|rule| rule.peers.is_some()) {
        peers.namespaces = list("/api/v1/namespaces").await?;
        if !input.settings.allow.is_empty() {
            peers.pods = list("/api/v1/podaddresses").await?;
            peers.services = list("/api/v1/services").await?;
            peers.slices = list("/apis/discovery.k8s.io/v1/endpointslices").await?;
        }
    }
    Ok(Some(resolve(&selected, &peers, input)))
}

/// `None` if no policy isolates the build.
pub(super) fn select(policies: &[Value], input: &Input) -> Option<Selected> {
    let labels = [(BUILD_LABEL, input.id.name.as_str())];
    let mut selected = Selected { names: Vec::new(), rules: Vec::new() };
    for object in policies {
        let policy = Policy::new(&input.id.namespace, NetworkPolicySpec::of(&object["spec"]));
        if let Some(rules) = policy.rules(Direction::Egress).filter(|_| policy.pods.matches(&labels[..])) {
            selected.names.push(Object::of(object).metadata().name().to_owned());
            selected.rules.extend_from_slice(rules);
        }
    }
    (!selected.names.is_empty()).then_some(selected)
}

/// Policies that are too large allow nothing.
pub(super) fn resolve(selected: &Selected, peers: &Peers, input: &Input) -> Egress {
    let names = some_of(&Vec::from_iter(selected.names.iter().map(String::as_str)));
    let subject = format!("the NetworkPolicy {names} of the namespace {}", input.id.namespace);
    let too_large = || Egress {
        hint: format!(
            "{subject} allows a build nothing, because it has more than {MAX_RULES} rules or {MAX_PEERS} peers; \
             make the large policies select only other Pods"
        ),
        ..Egress::default()
    };
    if selected.rules.iter().map(size).fold(0, usize::saturating_add) > MAX_PEERS {
        return too_large();
    }
    let cluster = Cluster::new(peers, input);
    let mut rules: Vec<egress::Rule> = selected.rules.iter().flat_map(|rule| cluster.compile(rule)).collect();
    rules.extend(cluster.services(&selected.rules));
    if rules.len() > MAX_RULES {
        return too_large();
    }
    Egress {
        rules,
        allows_dns: selected.rules.iter().any(|rule| cluster.allows_dns(rule)),
        hint: format!(
            "{subject} limits what a build reaches; to allow more, add an egress policy for Pods with the label \
             {BUILD_LABEL}"
        ),
    }
}

fn size(rule: &Rule) -> usize {
    let weight = |peer: &Peer| if let Peer::Block(block) = peer { 1 + block.except.len() } else { 1 };
    let peers: usize = rule.peers.iter().flatten().map(weight).sum();
    peers.max(1).saturating_mul(rule.ports.0.as_ref().map_or(1, Vec::len).max(1))
}

fn labels_of(object: &Value) -> Labels {
    let labels = Object::of(object).metadata().labels();
    labels.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn address_of(text: &Value) -> Option<IpAddr> {
    text.as_str()?.parse().ok()
}

fn port_of(number: &Value) -> Option<u16> {
    number.as_i64()?.try_into().ok()
}

fn one_port(protocol: Protocol, number: u16) -> PortRange {
    PortRange { protocol: protocol.number(), first: number, last: number }
}

struct Pod<'a> {
    namespace: &'a str,
    labels: Labels,
    ports: &'a Value,
}

impl Pod<'_> {
    fn named_port(&self, protocol: Protocol, name: &str) -> Option<u16> {
        let is_it = |port: &&Value| {
            port["name"].as_str() == Some(name) && Protocol::parse(port["protocol"].as_str()) == Some(protocol)
        };
        port_of(&items(self.ports).find(is_it)?["containerPort"])
    }
}

/// [`Peers`], indexed.
struct Cluster<'a> {
    peers: &'a Peers,
    namespaces: BTreeMap<&'a str, Labels>,
    pods: BTreeMap<IpAddr, Pod<'a>>,
    /// The settings' `allow`.
    visible: Vec<IpNet>,
    /// Those of Pods and Services.
    ranges: Vec<IpNet>,
}

impl<'a> Cluster<'a> {
    fn new(peers: &'a Peers, input: &Input) -> Self {
        let parse = |all: &[String]| Vec::from_iter(all.iter().filter_map(|it| sandbox_spec::parse_range(it).ok()));
        let pod = |pod: &'a Value| {
            let namespace = Object::of(pod).metadata().namespace();
            Some((address_of(&pod["address"])?, Pod { namespace, labels: labels_of(pod), ports: &pod["ports"] }))
        };
        let mut ranges = parse(&input.cluster.addresses);
        ranges.retain(|range| range.prefix_len() < range.max_prefix_len());
        Self {
            peers,
            namespaces: peers.namespaces.iter().map(|it| (Object::of(it).metadata().name(), labels_of(it))).collect(),
            pods: peers.pods.iter().filter_map(pod).collect(),
            visible: parse(&input.settings.allow),
            ranges,
        }
    }

    fn is_visible(&self, address: IpAddr) -> bool {
        self.visible.iter().any(|range| range.contains(&address))
    }

    fn selects(&self, peer: &Peer, namespace: &str, labels: &Labels) -> bool {
        let Peer::Pods(pods) = peer else { return false };
        pods.selects(namespace, self.namespaces.get(namespace), labels) == Some(true)
    }

    fn has_peer(&self, rule: &Rule, address: IpAddr) -> bool {
        let matches = |peer: &Peer| match peer {
            Peer::Block(block) => block.contains(address),
            Peer::Pods(_) => self.pods.get(&address).is_some_and(|it| self.selects(peer, it.namespace, &it.labels)),
        };
        rule.peers.as_ref().is_none_or(|peers| peers.iter().any(matches))
    }

    fn allows_dns(&self, rule: &Rule) -> bool {
        let labels = Labels::from([(DNS_LABEL.0.to_owned(), DNS_LABEL.1.to_owned())]);
        let matches = |peer: &Peer| match peer {
            Peer::Block(block) => self.ranges.iter().any(|range| block.contains(range.network())),
            Peer::Pods(_) => self.selects(peer, SYSTEM_NAMESPACE, &labels),
        };
        DNS_PORTS.into_iter().any(|port| rule.ports.include_server(port))
            && rule.peers.as_ref().is_none_or(|peers| peers.iter().any(matches))
    }

    /// The rule's blocks and visible Pods, for each of its ports.
    fn compile(&self, rule: &Rule) -> Vec<egress::Rule> {
        let is_peer = |address: IpAddr| self.is_visible(address) && self.has_peer(rule, address);
        let pods: Vec<(&IpAddr, &Pod<'_>)> = self.pods.iter().filter(|(address, _)| is_peer(**address)).collect();
        let mut whole: Vec<Cidr> = pods.iter().map(|(address, _)| Cidr((**address).into())).collect();
        let mut targets = Vec::new();
        if rule.peers.is_none() {
            let all = [IpAddr::from(Ipv4Addr::UNSPECIFIED), Ipv6Addr::UNSPECIFIED.into()];
            whole = all.into_iter().filter_map(|address| IpNet::new(address, 0).ok()).map(Cidr).collect();
        }
        for peer in rule.peers.iter().flatten() {
            match peer {
                Peer::Block(block) if block.except.is_empty() => whole.push(Cidr(block.cidr)),
                Peer::Block(block) => {
                    let except = block.except.iter().copied().map(Cidr).collect();
                    targets.push(egress::Rule { to: vec![Cidr(block.cidr)], except, ports: None });
                }
                Peer::Pods(_) => {}
            }
        }
        targets.extend((!whole.is_empty()).then_some(egress::Rule { to: whole, except: Vec::new(), ports: None }));
        let Some(ports) = &rule.ports.0 else { return targets };
        let mut rules = Vec::new();
        for port in ports {
            match port {
                Port::Range { protocol, first, last } => {
                    let ports = Some(PortRange { protocol: protocol.number(), first: *first, last: *last });
                    rules.extend(targets.iter().map(|target| egress::Rule { ports, ..target.clone() }));
                }
                Port::Named { protocol, name } => rules.extend(pods.iter().filter_map(|(address, pod)| {
                    Some(to_one(**address, one_port(*protocol, pod.named_port(*protocol, name)?)))
                })),
            }
        }
        rules
    }

    /// The ports of visible Services, if the rules allow every endpoint that a connection could be led to.
    fn services(&self, rules: &[Rule]) -> Vec<egress::Rule> {
        let mut slices: BTreeMap<(&str, &str), Vec<&Value>> = BTreeMap::new();
        for slice in &self.peers.slices {
            let metadata = Object::of(slice).metadata();
            let service = metadata.labels().get("kubernetes.io/service-name").unwrap_or_default();
            slices.entry((metadata.namespace(), service)).or_default().push(slice);
        }
        let mut open = Vec::new();
        for service in &self.peers.services {
            let address = address_of(&service["spec"]["clusterIP"]).filter(|address| self.is_visible(*address));
            let metadata = Object::of(service).metadata();
            let Some((address, slices)) = address.zip(slices.get(&(metadata.namespace(), metadata.name()))) else {
                continue;
            };
            for port in items(&service["spec"]["ports"]) {
                let Some((protocol, number)) = Protocol::parse(port["protocol"].as_str()).zip(port_of(&port["port"]))
                else {
                    continue;
                };
                let endpoints = endpoints(slices, port["name"].as_str().unwrap_or_default(), address);
                let is_allowed = |(address, number): &(IpAddr, u16)| {
                    let pod = self.pods.get(address);
                    let is_named = |name: &str| pod.and_then(|pod| pod.named_port(protocol, name)) == Some(*number);
                    rules.iter().any(|it| it.ports.include(protocol, *number, is_named) && self.has_peer(it, *address))
                };
                if !endpoints.is_empty() && endpoints.iter().all(is_allowed) {
                    open.push(to_one(address, one_port(protocol, number)));
                }
            }
        }
        open
    }
}

fn to_one(address: IpAddr, ports: PortRange) -> egress::Rule {
    egress::Rule { to: vec![Cidr(address.into())], except: Vec::new(), ports: Some(ports) }
}

/// The addresses and ports behind one port of a Service, in the IP family of its address.
fn endpoints(slices: &[&Value], port_name: &str, service: IpAddr) -> Vec<(IpAddr, u16)> {
    let mut all = Vec::new();
    for slice in slices {
        let port = items(&slice["ports"]).find(|port| port["name"].as_str().unwrap_or_default() == port_name);
        let Some(number) = port.and_then(|port| port_of(&port["port"])) else { continue };
        let addresses = items(&slice["endpoints"]).flat_map(|it| items(&it["addresses"])).filter_map(address_of);
        all.extend(addresses.filter(|it| it.is_ipv4() == service.is_ipv4()).map(|address| (address, number)));
    }
    all
}
