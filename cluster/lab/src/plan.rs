//! What a lab consists of, and its addresses. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use util::cidr::{IpNet, Ipv4Net};

/// The most nodes of a lab, with its servers.
pub const MAX_NODES: usize = 32;
/// The most servers of a lab.
pub const MAX_SERVERS: usize = 7;
/// The name is part of the paths of Unix sockets, which have at most 107 bytes.
const MAX_NAME: usize = 24;
/// Outside a cluster's default ranges. The later ones are for hosts that route all of 10.0.0.0/8.
const POOLS: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 207, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 29, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 19, 0, 0), 16),
];

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    Server,
    Agent,
}

impl Role {
    /// The `cox` command that runs such a node.
    pub fn command(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
        }
    }
}

/// What the nodes can connect to. The host can always connect to them.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Network {
    /// What the host can, except other labs and the Pods and Services of the host's cluster.
    Connected,
    /// Only each other. Image pulls use the host's network namespace.
    Isolated,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct NodeSpec {
    pub name: String,
    pub role: Role,
    /// Flags for every start of the node's `cox`.
    pub args: Vec<String>,
    /// Variables for every command in the node.
    pub env: BTreeMap<String, String>,
}

impl NodeSpec {
    pub fn new(name: impl Into<String>, role: Role) -> Self {
        Self { name: name.into(), role, args: Vec::new(), env: BTreeMap::new() }
    }
}

/// A lab to create.
#[derive(Clone, Debug)]
pub struct Spec {
    pub name: String,
    /// The first one is a server.
    pub nodes: Vec<NodeSpec>,
    pub network: Network,
    /// Whether the nodes also get IPv6 addresses, which work only inside the lab.
    pub ipv6: bool,
    /// Ranges that the lab's subnet must not overlap, beside the host's.
    pub avoid: Vec<IpNet>,
}

impl Spec {
    pub(crate) fn check(&self) -> Result<()> {
        check_name(&self.name)?;
        let (nodes, servers) = (self.nodes.len(), self.nodes.iter().filter(|node| node.role == Role::Server).count());
        ensure!(nodes <= MAX_NODES, "a lab can have at most {MAX_NODES} nodes, not {nodes}");
        ensure!(servers <= MAX_SERVERS, "a lab can have at most {MAX_SERVERS} servers, not {servers}");
        let starts_with_server = self.nodes.first().is_some_and(|node| node.role == Role::Server);
        ensure!(starts_with_server, "a lab's first node must be a server");
        let mut seen = BTreeSet::new();
        for NodeSpec { name, .. } in &self.nodes {
            ensure!(api::names::dns1123_subdomain(name).is_empty(), "\"{name}\" is not a valid node name");
            ensure!(seen.insert(name), "two nodes are named {name}");
        }
        Ok(())
    }
}

/// Fails unless a lab can have this name.
pub fn check_name(name: &str) -> Result<()> {
    ensure!(
        name.len() <= MAX_NAME && api::names::dns1123_label(name).is_empty(),
        "a lab's name has 1 to {MAX_NAME} lowercase letters, digits and hyphens, with no hyphen at either end"
    );
    Ok(())
}

/// A lab's /24, as its first address.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Subnet(Ipv4Addr);

impl Subnet {
    pub const PREFIX: u8 = 24;

    /// The first subnet that overlaps none of `taken`.
    pub fn free(taken: &[IpNet]) -> Option<Self> {
        let all = POOLS.iter().flat_map(|pool| pool.subnets(Self::PREFIX).into_iter().flatten());
        all.map(|range| Self(range.network())).find(|subnet| !taken.iter().any(|range| subnet.overlaps(*range)))
    }

    pub fn overlaps(self, other: IpNet) -> bool {
        let own = IpNet::V4(self.range());
        own.contains(&other) || other.contains(&own)
    }

    pub fn range(self) -> Ipv4Net {
        Ipv4Net::new_assert(self.0, Self::PREFIX)
    }

    fn address(self, last: u8) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.0.to_bits() | u32::from(last))
    }

    pub fn host(self) -> Ipv4Addr {
        self.address(1)
    }

    pub fn router(self) -> Ipv4Addr {
        self.address(2)
    }

    pub fn api(self) -> Ipv4Addr {
        self.address(3)
    }

    /// Nodes are numbered from 1.
    pub fn node(self, number: u8) -> Ipv4Addr {
        self.address(number.saturating_add(10))
    }

    /// As a value for `--load-balancer-range`.
    pub fn load_balancers(self) -> String {
        format!("{}-{}", self.address(100), self.address(250))
    }
}

/// The IPv6 address that goes with an IPv4 address. All labs use the same prefix, since it is not routed.
pub fn ipv6_of(address: Ipv4Addr) -> IpNet {
    IpNet::new_assert(Ipv6Addr::new(0xfdc1, 0x1ab, 0, 0, 0, 0, 0, address.octets()[3].into()).into(), 64)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_subnet_avoids_larger_and_smaller_ranges() {
        for (taken, expected) in [
            ("fd00::/8", Some("10.207.0.0/24")),
            ("10.207.0.53/32 10.207.1.0/24", Some("10.207.2.0/24")),
            ("10.0.0.0/8 172.16.0.0/12", Some("198.19.0.0/24")),
            ("10.0.0.0/8 172.16.0.0/12 198.18.0.0/15", None),
        ] {
            let ranges: Vec<IpNet> = taken.split(' ').map(|range| range.parse().unwrap()).collect();
            assert_eq!(Subnet::free(&ranges).map(|subnet| subnet.range().to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn invalid_nodes_are_refused() {
        for (names, role, expected) in [
            ("", Role::Server, "must be a server"),
            ("a", Role::Agent, "must be a server"),
            ("a.example b a.example", Role::Server, "two nodes"),
            ("a ../b", Role::Server, "not a valid node name"),
            ("a b c d e f g h", Role::Server, "at most 7 servers"),
        ] {
            let nodes = names.split_whitespace().map(|name| NodeSpec::new(name, role)).collect();
            let spec = Spec { name: "x".into(), nodes, network: Network::Isolated, ipv6: false, avoid: Vec::new() };
            assert!(spec.check().unwrap_err().to_string().contains(expected), "{names}");
        }
    }
}
