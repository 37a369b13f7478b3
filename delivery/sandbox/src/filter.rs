//! Enforces a [`Restriction`] with nftables rules inside the work's own network namespace.
//!
//! The rules end with the namespace, and see a Service's address before the node translates it. They hold because the
//! work has neither CAP_NET_ADMIN, to change them, nor CAP_NET_RAW, to send past them.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use nft::expr::{Cmp, Header, Reject};
use nft::{Batch, Chain, ChainType, Connection, Expr, Family, Hook, Ip, Reg, Rule, Side, Table, priority};
use nix::sched::{CloneFlags, setns};
use util::cidr::IpNet;

use crate::egress::{Cidr, Egress, PortRange, TCP, UDP};
use crate::network::{Network, Restriction};

/// Connects the network namespace of a process, and restricts it. Nothing untrusted may run there before this returns.
/// Dropping the result frees the connection.
pub async fn connect(network: &Arc<dyn Network>, restriction: &Restriction, pid: i32) -> Result<Box<dyn Send>> {
    let connection = network.connect_isolated(pid, &restriction.allow).await?;
    let (network, restriction) = (Arc::clone(network), restriction.clone());
    let restrict = move || {
        let servers = network.dns()?.servers;
        let resolvers: Vec<Ipv4Addr> = servers.iter().filter_map(|server| server.parse().ok()).collect();
        install(pid, &rules(&restriction.on_node(&*network)?, &resolvers))
    };
    let nft = task::spawn_blocking(restrict).await?.context("restrict the network")?;
    // Closing it waits for an RCU grace period.
    drop(task::spawn_blocking(move || drop(nft)));
    Ok(connection)
}

fn ipv4(ranges: impl Iterator<Item = IpNet>) -> Vec<(IpAddr, u8)> {
    ranges.filter(|range| range.addr().is_ipv4()).map(|range| (range.network(), range.prefix_len())).collect()
}

fn to(ranges: impl Iterator<Item = IpNet>) -> Option<Rule> {
    let ranges = ipv4(ranges);
    (!ranges.is_empty()).then(|| Rule::new().addr_in(Side::Destination, Ip::V4, &ranges, false))
}

fn own_loopback() -> Rule {
    Rule::new().oifname(Cmp::Eq, "lo").accept()
}

fn rules(restriction: &Restriction, resolvers: &[Ipv4Addr]) -> Vec<Rule> {
    let egress = restriction.egress.as_ref();
    let is_open = |resolver: &&Ipv4Addr| {
        egress.is_none_or(|it| it.allows_dns || it.permits(UDP, SocketAddr::from((**resolver, 53))))
    };
    let (resolvers, closed): (Vec<Ipv4Addr>, Vec<Ipv4Addr>) = resolvers.iter().partition(is_open);
    // The node serves this address inside the namespace, on a port that it has already translated.
    let embedded = closed.into_iter().filter(|address| address.is_loopback() && *address != Ipv4Addr::LOCALHOST);
    let mut rules = Vec::from_iter(to(embedded.map(|address| IpNet::V4(address.into()))).map(reject));
    rules.push(own_loopback());
    // A cloud's resolver may share its link-local address with the metadata service, so only the port is open.
    for protocol in [UDP, TCP] {
        let resolvers = to(resolvers.iter().map(|address| IpNet::V4((*address).into())));
        rules.extend(resolvers.map(|rule| rule.l4proto(protocol).dport(53).accept()));
    }
    let allowed = ipv4(restriction.allow.iter().copied());
    rules.extend(to(restriction.denied()).map(|denied| reject(except(denied, &allowed))));
    if let Some(egress) = egress {
        rules.extend(egress_rules(egress));
        rules.push(reject(Rule::new()));
    }
    rules
}

fn reject(rule: Rule) -> Rule {
    rule.reject(Reject::AdminProhibited)
}

fn except(rule: Rule, ranges: &[(IpAddr, u8)]) -> Rule {
    if ranges.is_empty() { rule } else { rule.addr_in(Side::Destination, Ip::V4, ranges, true) }
}

/// Accepts what the policies allow.
fn egress_rules(egress: &Egress) -> impl Iterator<Item = Rule> {
    let range = |cidr: &Cidr| cidr.0;
    egress.rules.iter().filter_map(move |allowed| {
        let rule = except(to(allowed.to.iter().map(range))?, &ipv4(allowed.except.iter().map(range)));
        let Some(PortRange { protocol, first, last }) = allowed.ports else { return Some(rule.accept()) };
        let compare = |op, port: u16| Expr::Cmp { op, sreg: Reg::FIRST, data: port.to_be_bytes().to_vec() };
        let port = Expr::Payload { dreg: Reg::FIRST, header: Header::Transport, offset: 2, len: 2 };
        let mut rule = rule.l4proto(protocol);
        rule.exprs.extend([port, compare(Cmp::Gte, first), compare(Cmp::Lte, last)]);
        Some(rule.accept())
    })
}

fn install(pid: i32, rules: &[Rule]) -> Result<Connection> {
    let namespace = File::open(format!("/proc/{pid}/ns/net")).context("open the network namespace")?;
    let own = fs::metadata("/proc/thread-self/ns/net")?;
    ensure!(namespace.metadata()?.ino() != own.ino(), "process {pid} has no network namespace of its own");
    let write = || {
        setns(&namespace, CloneFlags::CLONE_NEWNET)?;
        let mut nft = Connection::open()?;
        nft.apply(table(Family::Ip, rules))?;
        // The network turns IPv6 off, unless /proc/sys is read-only.
        let disabled = util::fs::read_to_string("/proc/sys/net/ipv6/conf/default/disable_ipv6")?;
        if disabled.is_some_and(|text| text.trim() == "0") {
            nft.apply(table(Family::Ip6, &[own_loopback(), Rule::new().drop()]))?;
        }
        Ok(nft)
    };
    // The thread does not return to the node's namespace, so it must not be a pooled one.
    std::thread::scope(|scope| std::thread::Builder::new().spawn_scoped(scope, write).map(|thread| thread.join()))?
        .map_err(|_| anyhow!("the thread panicked"))?
}

fn table(family: Family, rules: &[Rule]) -> Batch {
    let mut batch = Batch::new(&Table::new(family, "cox-sandbox"));
    batch.add_table();
    batch.write_chain(&Chain::base("output", ChainType::Filter, Hook::Output, priority::FILTER), rules);
    batch
}
