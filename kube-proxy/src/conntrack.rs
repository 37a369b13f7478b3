//! Connection tracking entries of UDP Services. UDP has no end of connection: as long as a client goes on sending, its
//! packets would go on to an endpoint that is gone, or to none at all. Entries of other protocols are deleted only when
//! their endpoint's machine is dead, or when it stopped serving before it replied.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use nft::Error;
use nft::conntrack::{Tuple, delete, delete_udp, delete_unreplied};
use nft::netlink::Socket;

use crate::model::Protocol;
use crate::plan::Frontend;

/// Which entries have to go.
#[derive(Debug)]
pub struct Stale<'a> {
    /// Frontends that changed, with the endpoints whose connections may go on.
    pub frontends: &'a BTreeMap<Frontend, BTreeSet<SocketAddr>>,
    /// Addresses that node ports answer on.
    pub node_ips: &'a [IpAddr],
}

impl Stale<'_> {
    /// Whether an entry leads to something else than an endpoint of its Service.
    fn is_stale(&self, original: Tuple, reply: Tuple) -> bool {
        let to = original.destination;
        let is_local_dns = original.zone == crate::dns::LOCAL_ZONE;
        let frontend = if is_local_dns { Frontend::LocalDns(to) } else { Frontend::Address(to) };
        let endpoints = self.frontends.get(&frontend).or_else(|| {
            let node_port = self.node_ips.contains(&to.ip()).then_some(Frontend::NodePort(to.port()))?;
            self.frontends.get(&node_port)
        });
        endpoints.is_some_and(|endpoints| !endpoints.contains(&reply.source))
    }

    /// Deletes them; says how many.
    pub fn delete(&self, socket: &mut Socket, ipv6: bool) -> Result<usize, Error> {
        if self.frontends.is_empty() {
            return Ok(0);
        }
        delete_udp(socket, ipv6, |original, reply| self.is_stale(original, reply))
    }
}

/// Deletes the TCP and SCTP connections that a Service sent to one of the `dead` addresses, and returns their number.
/// A retransmitted SYN then reaches a live endpoint, and an established connection is reset at its next packet.
pub fn delete_to_dead(socket: &mut Socket, ipv6: bool, dead: &BTreeSet<IpAddr>) -> Result<usize, Error> {
    if dead.is_empty() {
        return Ok(0);
    }
    let protocols = [Protocol::Tcp.number(), Protocol::Sctp.number()];
    delete(socket, ipv6, &protocols, |original, reply| {
        original.destination != reply.source && dead.contains(&reply.source.ip())
    })
}

/// Deletes the TCP and SCTP connection attempts that a Service sent to one of the `departed` addresses without a
/// reply. Such an entry lasts two minutes, and would send a new connection from its source port to the same address.
pub fn delete_attempts(socket: &mut Socket, ipv6: bool, departed: &BTreeSet<IpAddr>) -> Result<usize, Error> {
    if !departed.iter().any(|address| address.is_ipv6() == ipv6) {
        return Ok(0);
    }
    delete_unreplied(socket, ipv6, &[Protocol::Tcp.number(), Protocol::Sctp.number()], |original, reply| {
        original.destination != reply.source && departed.contains(&reply.source.ip())
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn entries_are_stale_when_their_endpoint_is_not_among_the_services() {
        let frontends = BTreeMap::from([
            (Frontend::Address(at("10.96.0.10:53")), BTreeSet::from([at("10.244.0.2:53")])),
            (Frontend::Address(at("10.96.0.11:53")), BTreeSet::new()),
            (Frontend::NodePort(30053), BTreeSet::from([at("10.244.0.2:53")])),
        ]);
        let node_ips = [IpAddr::from([192, 168, 0, 1])];
        let stale = Stale { frontends: &frontends, node_ips: &node_ips };
        let client = at("10.244.0.9:4000");
        for (to, from, expected) in [
            ("10.96.0.10:53", "10.244.0.2:53", false),
            ("10.96.0.10:53", "10.244.0.3:53", true),
            ("10.96.0.10:53", "10.96.0.10:53", true),
            ("10.96.0.11:53", "10.244.0.2:53", true),
            ("10.96.0.10:54", "10.244.0.3:53", false),
            ("192.168.0.1:30053", "10.244.0.3:53", true),
            ("192.168.0.1:30053", "10.244.0.2:53", false),
            ("1.2.3.4:30053", "1.2.3.4:30053", false),
        ] {
            let original = Tuple { source: client, destination: at(to), zone: 0 };
            let reply = Tuple { source: at(from), destination: client, zone: 0 };
            assert_eq!(stale.is_stale(original, reply), expected, "{to} answered by {from}");
        }
    }

    #[test]
    fn only_the_running_dns_servers_own_entries_may_lead_to_it() {
        let (service, local, other) = (at("10.96.0.10:53"), at("10.244.0.1:10053"), at("10.244.1.1:10053"));
        let frontends = BTreeMap::from([
            (Frontend::Address(service), BTreeSet::from([other])),
            (Frontend::LocalDns(service), BTreeSet::from([local, other])),
        ]);
        let (stale, client) = (Stale { frontends: &frontends, node_ips: &[] }, at("10.244.0.9:4000"));
        for (zone, expected) in [(0, true), (crate::dns::LOCAL_ZONE, false)] {
            let original = Tuple { source: client, destination: service, zone };
            assert_eq!(stale.is_stale(original, Tuple { source: local, destination: client, zone: 0 }), expected);
        }
    }
}
