//! The table `ip cox-ID-firewall`, which defines cluster traffic. It marks those packets before the host's firewall
//! sees them, and clears the mark afterwards. So a firewall needs one constant rule per chain, which accepts the mark.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use nft::expr::{Cmp, CtKey, ct_state, ct_status};
use nft::{Batch, Chain, ChainType, Connection, Element, Family, Field, Hook, Ip, Part, Rule, Set, Side, Table};
use util::cidr::Ipv4Net;

use super::exposure::Exposure;
use super::region::{Axis, Span};
use super::trace::Protocol;
use super::{Config, gate};
use crate::config::table_name;
use crate::node::link_name;
use crate::plan::base::{HOST_ENDPOINT_MARK, MASQUERADE_MARK};

/// The bit of the packet mark that our rule in a firewall accepts.
pub const ACCEPT_MARK: u32 = 0x1000;
/// The set of all nodes' addresses.
const NODES: &str = "nodes";
/// The set of all nodes' Pod CIDRs.
const POD_CIDRS: &str = "pod-cidrs";
const ICMP: u8 = 1;
/// The priority of the chains that set the mark.
pub const BEFORE_FIREWALLS: i32 = nft::priority::RAW - 100;
/// The node's own connections to a Service have a Pod's address only from here on.
pub const AFTER_DNAT: i32 = nft::priority::DSTNAT + 1;
/// Routing rules and tunnels must not see the mark.
pub const AFTER_FIREWALLS: i32 = 1_000_000;

pub fn table(cluster_id: &str) -> Table {
    Table::new(Family::Ip, format!("{}-firewall", table_name(cluster_id)))
}

/// The nodes in the kernel's table, if there is one. They stand in until the API responds.
pub fn nodes(cluster_id: &str) -> Option<BTreeSet<Ipv4Addr>> {
    let (mut conn, table) = (Connection::open().ok()?, table(cluster_id));
    conn.has_table(&table).ok().filter(|exists| *exists)?;
    let elements = conn.elements(&table, NODES).ok()?;
    Some(elements.iter().filter_map(|element| element.key.first_chunk::<4>()).map(|key| (*key).into()).collect())
}

/// What the table is made from, besides the configuration.
#[derive(PartialEq, Eq)]
pub struct Content {
    pub nodes: BTreeSet<Ipv4Addr>,
    pub pod_cidrs: BTreeSet<Ipv4Net>,
    pub exposure: Exposure,
}

/// Replaces the table in one transaction.
pub fn write(config: &Config, Content { nodes, pod_cidrs, exposure }: &Content) -> Result<(), nft::Error> {
    let mut batch = Batch::new(&table(&config.cluster_id));
    // Adding first makes the deletion succeed whether or not the table exists.
    batch.add_table();
    batch.delete_table();
    batch.add_table();
    batch.add_set(&Set::of(NODES, &[Field::Ipv4Addr]));
    batch.add_elements(NODES, &nodes.iter().map(|ip| Element::key(ip.octets())).collect::<Vec<_>>());
    batch.add_set(&Set::networks(POD_CIDRS, Field::Ipv4Addr));
    batch.add_elements(POD_CIDRS, &gate::elements(Axis::Source, &pod_cidrs.iter().copied().map(Span::from).collect()));
    let traffic = Traffic { config };
    gate::write(&mut batch, exposure, traffic.members(), config.service_cidr.into());
    // Docker and firewalld translate connections too, and decide about those themselves.
    let translated = || dnat(Rule::new().ct_new());
    let to_node = vec![translated().mark_has(MASQUERADE_MARK | HOST_ENDPOINT_MARK)];
    let to_others = vec![traffic.to_pods(translated()), translated().mark_has(MASQUERADE_MARK)];
    for (name, hook, priority, rules, published) in [
        ("input", Hook::Input, BEFORE_FIREWALLS, traffic.input(), to_node),
        ("forward", Hook::Forward, BEFORE_FIREWALLS, traffic.forward(), to_others),
        ("output", Hook::Output, AFTER_DNAT, vec![traffic.to_pods(Rule::new())], Vec::new()),
    ] {
        let rules = rules.into_iter().map(|rule| rule.mark_or(ACCEPT_MARK).accept());
        let rules: Vec<Rule> = rules.chain(published.into_iter().map(|rule| rule.goto(gate::CHAIN))).collect();
        batch.write_chain(&Chain::base(format!("mark-{name}"), ChainType::Filter, hook, priority), &rules);
        let clear = [Rule::new().mark_has(ACCEPT_MARK).mark_xor(ACCEPT_MARK)];
        batch.write_chain(&Chain::base(format!("unmark-{name}"), ChainType::Filter, hook, AFTER_FIREWALLS), &clear);
    }
    Connection::open()?.apply(batch)
}

pub fn remove(cluster_id: &str) -> Result<(), nft::Error> {
    let (mut conn, table) = (Connection::open()?, table(cluster_id));
    // A refused transaction waits for the kernel to synchronize, which takes milliseconds.
    if conn.has_table(&table)? {
        conn.delete_table(&table)?;
    }
    Ok(())
}

/// Builds the matches for cluster traffic.
struct Traffic<'a> {
    config: &'a Config,
}

impl Traffic<'_> {
    fn forward(&self) -> Vec<Rule> {
        vec![
            self.to_pods(established()).comment("responses to Pods"),
            self.of_pods(established()).comment("responses from Pods"),
            dnat(established()).comment("established connections to Services"),
            self.of_pods(self.on_own_link()).comment("Pods to anywhere"),
            self.to_pods(of_pod_cidrs()).comment("other nodes' Pods to Pods"),
            self.to_pods(of_nodes()).comment("nodes to Pods"),
        ]
    }

    /// The cluster's own clients of node ports, load balancers and host ports.
    fn members(&self) -> Vec<Rule> {
        vec![Rule::new().iifname(Cmp::Eq, "lo"), of_pod_cidrs(), of_nodes()]
    }

    /// On this hook, a destination in the Pod range is the node's gateway address.
    fn input(&self) -> Vec<Rule> {
        let tcp = |rule: Rule, port| rule.l4proto(Protocol::Tcp.number()).dport(port);
        let mut rules = vec![
            self.of_pods(established()).comment("responses from Pods"),
            self.to_pods(established()).comment("responses to the gateway address"),
            dnat(self.of_pods(self.on_own_link())).comment("Pods to Services on this node"),
        ];
        rules.extend(self.config.ports_for_pods().map(|port| tcp(of_pod_cidrs(), port).comment("API and kubelet")));
        for source in [of_pod_cidrs(), of_nodes()] {
            let gateway = self.to_pods(source);
            let port = |(protocol, port): (Protocol, u16)| gateway.clone().l4proto(protocol.number()).dport(port);
            rules.extend(self.config.gateway_ports().map(|it| port(it).comment("DNS and node probes")));
            rules.push(gateway.l4proto(ICMP));
        }
        rules
    }

    fn of_pods(&self, rule: Rule) -> Rule {
        rule.addr_in(Side::Source, Ip::V4, &self.pods(), false)
    }

    fn to_pods(&self, rule: Rule) -> Rule {
        rule.addr_in(Side::Destination, Ip::V4, &self.pods(), false)
    }

    fn pods(&self) -> [(IpAddr, u8); 1] {
        [(self.config.pod_cidr.network().into(), self.config.pod_cidr.prefix_len())]
    }

    /// Packets that arrive on a Pod's link or from the tunnel.
    fn on_own_link(&self) -> Rule {
        gate::on_link(&link_name(&self.config.cluster_id, "").into_bytes())
    }
}

fn established() -> Rule {
    Rule::new().ct_bits(CtKey::State, ct_state::ESTABLISHED | ct_state::RELATED)
}

fn dnat(rule: Rule) -> Rule {
    rule.ct_bits(CtKey::Status, ct_status::DNAT)
}

fn of_nodes() -> Rule {
    Rule::new().in_set(&[Part::Addr(Side::Source, Ip::V4)], NODES)
}

/// Unlike the rest of the Pod range, these addresses are routed to a node, so whoever forges one gets no response.
fn of_pod_cidrs() -> Rule {
    Rule::new().in_set(&[Part::Addr(Side::Source, Ip::V4)], POD_CIDRS)
}
