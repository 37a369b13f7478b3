//! The nftables table that passes connections for the API address to this server's API port.
//!
//! It exists only on the holder, and does not depend on the Service proxy.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result};
use nft::expr::Reject;
use nft::{Batch, Chain, ChainType, Connection, Family, Hook, Ip, Rule, Side, Table, priority};

use super::kernel::set_sysctl;
use super::packet::TCP;
use super::scope::Scope;
use super::wire::Subnet;
use crate::plan::base::HOST_ENDPOINT_MARK;

const BEFORE_SERVICES: i32 = priority::DSTNAT - 20;
/// After the translation, and before a firewall can drop a packet silently.
const BEFORE_FIREWALLS: i32 = priority::FILTER - 20;

pub struct Translation {
    table: Table,
    connection: Connection,
    address: IpAddr,
    server: SocketAddr,
}

fn table(scope: &Scope, family: Family) -> Table {
    Table::new(family, format!("{}-nat", scope.table))
}

impl Translation {
    /// `server` is where the API server listens, in the IP family of `address`.
    pub fn open(scope: &Scope, address: IpAddr, server: SocketAddr) -> Result<Self> {
        let table = table(scope, if address.is_ipv4() { Family::Ip } else { Family::Ip6 });
        Ok(Self { table, connection: Connection::open().context("open nf_tables")?, address, server })
    }

    /// Writes the table unless it exists. Blocks.
    pub fn ensure(&mut self, subnet: &Subnet) -> Result<()> {
        let (ip, prefix) = if self.address.is_ipv4() { (Ip::V4, 32) } else { (Ip::V6, 128) };
        if ip == Ip::V4 {
            // Proxy ARP needs it, and the Pod network that sets it may start later or belong to another plugin.
            set_sysctl(&format!("ipv4/conf/{}/forwarding", subnet.link), "1")?;
        }
        if self.connection.has_table(&self.table).context("read its rules")? {
            return Ok(());
        }
        let to_address = || Rule::new().addr_in(Side::Destination, ip, &[(self.address, prefix)], false);
        let port = self.server.port();
        // The mark subjects the connection to the firewall's rules for the port. firewalld would accept it otherwise.
        let translate =
            [to_address().l4proto(TCP).dport(port).mark_or(HOST_ENDPOINT_MARK).dnat(self.server.ip(), port)];
        // These get other ports, and those packets of the previous holder's connections that conntrack does not adopt.
        let refuse = [to_address().l4proto(TCP).reject(Reject::TcpReset), to_address().reject(Reject::PortUnreachable)];
        let mut batch = Batch::new(&self.table);
        batch.add_table();
        for (name, hook) in [("nat-prerouting", Hook::Prerouting), ("nat-output", Hook::Output)] {
            batch.write_chain(&Chain::base(name, ChainType::Nat, hook, BEFORE_SERVICES), &translate);
        }
        for (name, hook) in [("filter-forward", Hook::Forward), ("filter-output", Hook::Output)] {
            batch.write_chain(&Chain::base(name, ChainType::Filter, hook, BEFORE_FIREWALLS), &refuse);
        }
        self.connection.apply(batch).context("write its rules")
    }
}

/// Deletes the table, if it exists. Open connections keep their translation.
pub async fn remove(scope: &Scope) -> Result<()> {
    let tables = [Family::Ip, Family::Ip6].map(|family| table(scope, family));
    let work = move || -> Result<(), nft::Error> {
        let mut connection = Connection::open()?;
        for table in tables {
            if connection.has_table(&table)? {
                connection.delete_table(&table)?;
            }
        }
        Ok(())
    };
    task::spawn_blocking(work).await?.context("delete the rules for the API address")
}
