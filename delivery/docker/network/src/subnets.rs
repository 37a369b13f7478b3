//! Chooses subnets, and the addresses in them. Pure.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use util::cidr::{IpNet, Ipv4Net};

/// Outside Docker's pools (172.17 to 172.31 and 192.168) and a cluster's default ranges. The later ones are for hosts
/// that route all of 10.0.0.0/8.
const POOLS: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 208, 0, 0), 12),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
];
/// The prefix length of a subnet from a /16 or a larger pool.
const PREFIX: u8 = 20;
/// A smaller pool is divided into 16 subnets.
const SUBNET_BITS: u8 = 4;
/// The prefix lengths that a pool may have.
pub const POOL_PREFIXES: RangeInclusive<u8> = 8..=24;

/// Where subnets may come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ranges {
    /// In the order of preference.
    pub pools: Vec<Ipv4Net>,
    /// The cluster's Pod and Service ranges, which no subnet may overlap.
    pub reserved: Vec<IpNet>,
}

impl Default for Ranges {
    fn default() -> Self {
        Self { pools: POOLS.into(), reserved: Vec::new() }
    }
}

impl Ranges {
    /// Whether a subnet that was chosen earlier is still in a pool, and outside the cluster's ranges.
    pub fn allows(&self, subnet: IpNet) -> bool {
        self.pools.iter().any(|pool| IpNet::V4(*pool).contains(&subnet))
            && conflict(subnet, &self.reserved_as_taken()).is_none()
    }

    /// The lowest free subnet of the first pool that has one.
    pub fn lowest_free(&self, taken: &[Taken]) -> Option<Ipv4Net> {
        self.pools.iter().find_map(|pool| free(*pool, taken).next())
    }

    /// The highest free subnet of the first pool that has one. Builds take it, because they do not know the subnets of
    /// networks that have no bridge yet.
    pub fn highest_free(&self, taken: &[Taken]) -> Option<Ipv4Net> {
        self.pools.iter().find_map(|pool| free(*pool, taken).last())
    }

    pub(crate) fn reserved_as_taken(&self) -> Vec<Taken> {
        self.reserved.iter().map(|&range| Taken { range, by: User::Cluster }).collect()
    }
}

fn free(pool: Ipv4Net, taken: &[Taken]) -> impl Iterator<Item = Ipv4Net> {
    let prefix = PREFIX.max(pool.prefix_len() + SUBNET_BITS);
    pool.subnets(prefix).into_iter().flatten().filter(|subnet| conflict((*subnet).into(), taken).is_none())
}

/// The lowest free /64 of a unique local prefix (RFC 4193) that derives from the data directory's ID.
pub fn lowest_free_ipv6(id: &str, taken: &[Taken]) -> Option<IpNet> {
    let id = u128::from(u32::from_str_radix(id, 16).unwrap_or_default());
    let pool = IpNet::new_assert(Ipv6Addr::from_bits(0xfdc0 << 112 | id << 80).into(), 48);
    pool.subnets(64).ok()?.find(|subnet| conflict(*subnet, taken).is_none())
}

/// An address range that a new subnet must not overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Taken {
    pub range: IpNet,
    pub by: User,
}

/// What uses a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum User {
    Route,
    Cluster,
    NameServer,
    Network,
}

impl fmt::Display for Taken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.by {
            User::Route => write!(f, "this machine's route to {}", self.range),
            User::Cluster => write!(f, "the cluster's range {}", self.range),
            User::NameServer => write!(f, "the name server {}", self.range.addr()),
            User::Network => write!(f, "another network's subnet {}", self.range),
        }
    }
}

/// Parses a subnet, and keeps its host bits.
pub fn parse(text: &str) -> Option<IpNet> {
    IpNet::new(text.split_once('/')?.0.parse().ok()?, util::cidr::parse(text).ok()?.prefix_len()).ok()
}

/// The first of `taken` that overlaps the subnet.
pub fn conflict(subnet: IpNet, taken: &[Taken]) -> Option<Taken> {
    taken.iter().copied().find(|it| it.range.contains(&subnet) || subnet.contains(&it.range))
}

/// The addresses of `range` that a host in `subnet` can have, lowest first.
pub fn hosts(subnet: IpNet, range: IpNet) -> impl Iterator<Item = IpAddr> {
    let all = range.subnets(range.max_prefix_len()).into_iter().flatten().map(|single| single.addr());
    all.filter(move |address| is_host(subnet, *address))
}

/// Whether a host in the subnet can have this address.
pub fn is_host(subnet: IpNet, address: IpAddr) -> bool {
    subnet.contains(&address) && address != subnet.network() && (address.is_ipv6() || address != subnet.broadcast())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn subnets_avoid_what_is_taken() {
        for (routes, lowest, highest) in [
            ("", "10.208.0.0/20", "10.223.240.0/20"),
            ("10.208.0.0/20 10.208.17.4/32 10.223.0.0/16", "10.208.32.0/20", "10.222.240.0/20"),
            ("10.0.0.0/8", "172.16.0.0/20", "172.16.240.0/20"),
            ("10.0.0.0/8 172.16.0.0/12", "198.18.0.0/20", "198.19.240.0/20"),
            ("10.0.0.0/8 172.16.0.0/12 198.18.0.0/15", "", ""),
        ] {
            let route = |text| Taken { range: parse(text).unwrap(), by: User::Route };
            let taken: Vec<Taken> = routes.split_whitespace().map(route).collect();
            let chosen = (Ranges::default().lowest_free(&taken), Ranges::default().highest_free(&taken));
            assert_eq!(chosen, (lowest.parse().ok(), highest.parse().ok()), "{routes}");
        }
    }

    #[test]
    fn the_pools_avoid_docker_and_a_default_cluster() {
        let others =
            "172.17.0.0/16 172.18.0.0/15 172.20.0.0/14 172.24.0.0/13 192.168.0.0/16 10.244.0.0/16 10.96.0.0/12";
        let taken: Vec<_> = others.split(' ').map(|it| Taken { range: parse(it).unwrap(), by: User::Route }).collect();
        assert_eq!(POOLS.map(|pool| conflict(pool.into(), &taken)), [None; 3]);
    }

    #[test]
    fn only_the_ends_of_the_subnet_are_no_hosts() {
        let last_octets = |range| -> Vec<u8> {
            hosts(parse("10.1.0.0/28").unwrap(), parse(range).unwrap()).map(|it| nft::octets(it)[3]).collect()
        };
        assert_eq!(last_octets("10.1.0.0/30"), [1, 2, 3]);
        assert_eq!(last_octets("10.1.0.4/30"), [4, 5, 6, 7]);
        assert_eq!(last_octets("10.1.0.12/30"), [12, 13, 14]);
    }
}
