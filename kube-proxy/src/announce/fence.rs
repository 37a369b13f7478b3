//! The nftables rules that end this node's claim to an address when `cox` is killed or frozen.
//!
//! The kernel would otherwise respond for the address for ever, with Service rules that nobody updates. These rules
//! hide the standbys' probes from it, so that only a running process can defend the address. Clients get replies until
//! another node announces the address, so it survives where no node can take over. The sets' timeouts count kernel
//! ticks, which a change of the wall clock does not affect.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use nft::expr::{Cmp, DynsetOp, Header, SetRef};
use nft::{Batch, Chain, ChainType, Connection, Element, Expr, Family, Hook, Ip, Reg, Rule, Set, Table};
use nft::{octets, priority};

use super::arp::{Mac, Message};
use super::ndp;
use super::scope::Scope;
use crate::plan::endpoints::is_version;

/// The addresses for which the kernel responds to probes, because `cox` was stopped on purpose.
const RESTARTING: &str = "restarting";
/// As long as a node stays Ready without `cox`.
const RESTARTING_MS: u64 = 50_000;
/// The next process moves them here. Its start, and the requests that have queued up, can delay its announcements.
/// A start after a crash adds nothing, so a crash loop cannot keep an address.
const STARTING: &str = "starting";
const STARTING_MS: u64 = 10_000;
/// The addresses that another node has announced. The kernel responds to nobody for them.
const SUPERSEDED: &str = "superseded";
/// Longer than a restart of the new holder. If that is gone for good, outdated rules are better than no address.
const SUPERSEDED_MS: u64 = RESTARTING_MS + 10_000;
const CLAIMS: &str = "claims";

/// An address that this node holds, with the name and MAC address of its link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub address: IpAddr,
    pub link: String,
    pub mac: Mac,
}

/// The offsets of the fields in an ARP or neighbour discovery message.
struct Layout {
    header: Header,
    sender: u32,
    marker: u32,
    address: u32,
}

const ARP: Layout = Layout { header: Header::Network, sender: 8, marker: 18, address: 24 };
const NDP: Layout = Layout { header: Header::Transport, sender: 26, marker: 34, address: 8 };

impl Layout {
    fn compare(&self, offset: u32, op: Cmp, data: &[u8]) -> Vec<Expr> {
        let load = Expr::Payload { dreg: Reg::FIRST, header: self.header, offset, len: data.len() as u32 };
        vec![load, Expr::Cmp { op, sreg: Reg::FIRST, data: data.to_vec() }]
    }

    /// Matches the kind of message, whatever its term.
    fn is_kind_of(&self, message: Message) -> Vec<Expr> {
        let mut marker = message.marker().unwrap_or_default();
        marker.truncate(marker.len().saturating_sub(size_of::<u16>()));
        self.compare(self.marker, Cmp::Eq, &marker)
    }
}

fn table(scope: &Scope, ip: Ip) -> Table {
    Table::new(if ip == Ip::V4 { Family::Arp } else { Family::Ip6 }, scope.table.clone())
}

fn rules(claim: &Claim) -> [Rule; 4] {
    let layout = if claim.address.is_ipv4() { ARP } else { NDP };
    let address = octets(claim.address);
    let load =
        Expr::Payload { dreg: Reg::FIRST, header: layout.header, offset: layout.address, len: address.len() as u32 };
    let lookup = |set: &str, invert| {
        vec![load.clone(), Expr::Lookup { set: SetRef::Named(set.to_owned()), sreg: Reg::FIRST, invert }]
    };
    let update = Expr::Dynset { set: SUPERSEDED.to_owned(), op: DynsetOp::Update, sreg: Reg::FIRST, timeout_ms: None };
    let supersede = vec![load.clone(), update];
    // A Pod must not end the claim from its own link.
    let rule = |parts: &[Vec<Expr>]| {
        let mut rule = Rule::new().iifname(Cmp::Eq, &claim.link);
        rule.exprs.extend(layout.compare(layout.address, Cmp::Eq, &address));
        rule.exprs.extend(parts.concat());
        rule
    };
    // Some switches and access points return a broadcast to its sender.
    let from_other = layout.compare(layout.sender, Cmp::Neq, &claim.mac);
    [
        rule(&[layout.is_kind_of(Message::Announce { term: 0 }), from_other, supersede.clone()]),
        rule(&[layout.is_kind_of(Message::Fallback), lookup(SUPERSEDED, false), supersede]),
        rule(&[lookup(SUPERSEDED, false)]).drop(),
        rule(&[layout.is_kind_of(Message::Probe), lookup(RESTARTING, true), lookup(STARTING, true)]).drop(),
    ]
}

fn write_input_chain(batch: &mut Batch, ip: Ip) {
    let of_type = |kind: u8| {
        let mut rule = Rule::new().l4proto(ndp::ICMPV6);
        rule.exprs.extend(NDP.compare(0, Cmp::Eq, &[kind]));
        rule.goto(CLAIMS)
    };
    let (hook, rules) = match ip {
        Ip::V4 => (Hook::ARP_INPUT, vec![Rule::new().goto(CLAIMS)]),
        Ip::V6 => (Hook::Input, vec![of_type(ndp::SOLICITATION), of_type(ndp::ADVERTISEMENT)]),
    };
    batch.write_chain(&Chain::base("input", ChainType::Filter, hook, priority::RAW), &rules);
}

/// Whether a process writes the rules for the first time.
#[derive(Clone, Copy, PartialEq)]
enum Write {
    First,
    Later,
}

/// Writes the rules for the claims, and forgets that they were superseded. A table without claims is deleted.
async fn write(scope: &Scope, claims: &[Claim], kind: Write) -> Result<()> {
    let (scope, claims) = (scope.clone(), claims.to_vec());
    let work = move || -> Result<(), nft::Error> {
        let mut connection = Connection::open()?;
        // IPv6 comes first, because a kernel may lack tables for ARP.
        for ip in [Ip::V6, Ip::V4] {
            let table = table(&scope, ip);
            let rules: Vec<Rule> = claims.iter().filter(|it| is_version(it.address, ip)).flat_map(rules).collect();
            if rules.is_empty() {
                if connection.has_table(&table)? {
                    connection.delete_table(&table)?;
                }
                continue;
            }
            let mut batch = Batch::new(&table);
            batch.add_table();
            batch.add_set(&Set::dynamic(RESTARTING, &[ip.field()], RESTARTING_MS));
            batch.add_set(&Set::dynamic(SUPERSEDED, &[ip.field()], SUPERSEDED_MS));
            batch.add_set(&Set::dynamic(STARTING, &[ip.field()], STARTING_MS));
            batch.flush_set(SUPERSEDED);
            if kind == Write::First {
                // The earlier process may have left no table.
                let restarting = match connection.elements(&table, RESTARTING) {
                    Err(error) if error.is_not_found() => Vec::new(),
                    found => found?,
                };
                batch.flush_set(RESTARTING);
                batch.flush_set(STARTING);
                batch.add_elements(STARTING, &restarting);
            }
            batch.write_chain(&Chain::regular(CLAIMS), &rules);
            write_input_chain(&mut batch, ip);
            connection.apply(batch)?;
        }
        Ok(())
    };
    task::spawn_blocking(work).await?.context("write the rules for address failover")
}

/// Deletes the tables, if they exist.
pub async fn remove(scope: &Scope) -> Result<()> {
    write(scope, &[], Write::Later).await
}

/// Lets the kernel defend the addresses for the time of a restart. Blocks.
pub fn allow_restart(scope: &Scope, addresses: &BTreeSet<IpAddr>) -> Result<(), nft::Error> {
    let mut connection = Connection::open()?;
    for ip in [Ip::V6, Ip::V4] {
        let own = addresses.iter().filter(|address| is_version(**address, ip));
        let elements: Vec<Element> = own.map(|address| Element::key(octets(*address))).collect();
        if !elements.is_empty() {
            let mut batch = Batch::new(&table(scope, ip));
            // Right after a takeover, the announcer may be about to write the table.
            batch.add_table();
            batch.add_set(&Set::dynamic(RESTARTING, &[ip.field()], RESTARTING_MS));
            batch.flush_set(RESTARTING);
            batch.add_elements(RESTARTING, &elements);
            connection.apply(batch)?;
        }
    }
    Ok(())
}

/// The rules of a running announcer.
pub struct Fence {
    scope: Scope,
    /// Only for reads, which do not wait for other programs' transactions.
    connection: Connection,
    /// The claims of the latest write. `None` before the first.
    claims: Option<Vec<Claim>>,
}

impl Fence {
    pub fn open(scope: &Scope) -> Result<Self> {
        let connection = Connection::open().context("open nf_tables")?;
        Ok(Self { scope: scope.clone(), connection, claims: None })
    }

    /// Whether the kernel has seen another node announce the address. `None` if the rules are missing.
    pub fn is_superseded(&mut self, address: IpAddr) -> Option<bool> {
        let table = table(&self.scope, if address.is_ipv4() { Ip::V4 } else { Ip::V6 });
        let elements = self.connection.elements(&table, SUPERSEDED).ok()?;
        Some(elements.iter().any(|element| element.key == octets(address)))
    }

    /// Whether the latest [`Self::write`] had these claims.
    pub fn has(&self, claims: &[Claim]) -> bool {
        self.claims.as_deref() == Some(claims)
    }

    /// Makes the kernel respond to clients for all claims. The first call also replaces the allowance for a restart
    /// with the shorter one for a start.
    pub async fn write(&mut self, claims: Vec<Claim>) -> Result<()> {
        let kind = if self.claims.is_none() { Write::First } else { Write::Later };
        write(&self.scope, self.claims.insert(claims), kind).await
    }
}
