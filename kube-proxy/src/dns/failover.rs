//! Sends this node's lookups to other nodes whenever its own DNS server does not run, with no process involved.
//!
//! The proxy's rules for the Service kube-dns lead to the other nodes. A running server overrides them with the table
//! `cox-ID-dns`, which its netlink socket owns, so the kernel removes the override when the process ends in any way.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nft::expr::{CtKey, ct_state};
use nft::{Batch, Chain, ChainType, Connection, Expr, Family, Hook, Ip, Reg, Rule, Side, Table, priority};
use tokio::time::Instant;

use super::Config;
use crate::config::table_name;
use crate::model::Protocol;
use crate::plan::endpoints::version_of;

const SERVICE_PORT: u16 = 53;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The conntrack zone of UDP queries to the local server. Their entries would keep sending a source port to the dead
/// server, but without the table no query is in this zone, so none matches them.
pub(crate) const ZONE: u16 = 10053;
const HOOKS: [(&str, Hook); 2] = [("prerouting", Hook::Prerouting), ("output", Hook::Output)];

/// Whether the kernel has owned tables, which came with Linux 5.12.
pub fn supports_failover() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    release.split(['.', '-']).map_while(|number| number.parse::<u32>().ok()).ge([5, 12])
}

/// The rules that keep lookups on this node. Dropping it removes them.
#[derive(Default)]
pub struct LocalRules {
    server: Option<SocketAddr>,
    owner: Option<Connection>,
    /// Set while the last write has failed.
    retry_at: Option<Instant>,
}

impl LocalRules {
    /// When [`Self::set`] must be called again, because it has failed.
    pub fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Sends lookups to the one of `servers` that has the Service's IP version, or else leaves them to the proxy's
    /// rules. A failure does the latter, and is reported as a problem of the node.
    pub async fn set(&mut self, config: &Config, servers: &[SocketAddr]) {
        let service = config.cluster_ip;
        let server = servers.iter().copied().find(|server| server.is_ipv4() == service.is_ipv4());
        let is_due = server != self.server || self.retry_at.is_some_and(|time| time <= Instant::now());
        let Some(cluster_id) = config.failover_cluster_id.as_ref().filter(|_| is_due) else { return };
        self.server = server;
        let (name, previous) = (format!("{}-dns", table_name(cluster_id)), self.owner.take());
        let written = task::spawn_blocking(move || {
            drop(previous);
            server.map(|server| write(name, service, server)).transpose()
        });
        let mut problems = Vec::new();
        match written.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(owner) => self.owner = owner,
            Err(error) => problems.push(format!(
                "cannot write the nftables rules that keep DNS lookups on this node: {error}; hint: run `cox check`"
            )),
        }
        self.retry_at = (!problems.is_empty()).then(|| Instant::now() + RETRY_INTERVAL);
        config.problems.set("dns-failover", problems);
    }
}

/// Creates the table, and returns the connection that owns it. Blocks.
fn write(name: String, service: IpAddr, server: SocketAddr) -> anyhow::Result<Connection> {
    let ip = version_of(service);
    let table = Table::new(if ip == Ip::V4 { Family::Ip } else { Family::Ip6 }, name);
    let queries = |protocol: Protocol| {
        let to_port = Rule::new().l4proto(protocol.number()).dport(SERVICE_PORT);
        to_port.addr_in(Side::Destination, ip, &[(service, ip.len() as u8 * 8)], false)
    };
    let mut owner = Connection::open()?;
    // A saved ruleset may have brought the table back without an owner.
    if owner.has_table(&table)? {
        owner.delete_table(&table)?;
    }
    let translate = [Protocol::Udp, Protocol::Tcp].map(|protocol| queries(protocol).dnat(server.ip(), server.port()));
    // Before conntrack, every packet is invalid unless it is exempt from tracking, as for NodeLocal DNSCache.
    let mut set_zone = queries(Protocol::Udp).ct_bits(CtKey::State, ct_state::INVALID);
    set_zone.exprs.extend([
        Expr::Immediate { dreg: Reg::FIRST, value: ZONE.to_ne_bytes().to_vec() },
        Expr::CtSetOriginalZone { sreg: Reg::FIRST },
    ]);
    let batch = |zone_rules: &[Rule]| {
        let mut batch = Batch::new(&table);
        batch.add_owned_table();
        for (name, hook) in HOOKS {
            let zone = Chain::base(format!("zone-{name}"), ChainType::Filter, hook, priority::RAW + 10);
            batch.write_chain(&zone, zone_rules);
            let nat = Chain::base(format!("nat-{name}"), ChainType::Nat, hook, priority::DSTNAT - 1);
            batch.write_chain(&nat, &translate);
        }
        batch
    };
    if let Err(error) = owner.apply(batch(&[set_zone])) {
        owner.apply(batch(&[]))?;
        tracing::warn!(%error, "no conntrack zones; DNS clients that reuse a source port will not fail over");
    }
    Ok(owner)
}
