//! Chooses the node's address when no flag names one.
//!
//! It is the source address of the default route, or else the first address that other machines may be able to reach.
//! The bridges of containers and virtual machines are up before DHCP responds, so they must never be chosen.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use anyhow::{Context as _, Result};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo, LinkMessage};
use util::cidr::IpNet;
use util::sort::Sort;

use crate::{netif, routes};

/// Name prefixes of the links that container engines, network plugins and hypervisors create for their guests.
const GUEST_LINKS: &[&str] = &[
    "cali",
    "cilium_",
    "cni",
    "docker",
    "flannel",
    "incusbr",
    "kube-",
    "lxc",
    "lxd",
    "mpqemubr",
    "nerdctl",
    "nodelocaldns",
    "podman",
    "tunl",
    "vboxnet",
    "virbr",
    "vmnet",
    "vxlan.calico",
    "weave",
];
/// Name prefixes of the bridge ports that lead to a guest.
const GUEST_PORTS: &[&str] = &["cox", "cxv", "fwpr", "tap", "vb-", "veth", "vnet"];

/// The address that a node takes by default.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Choice {
    /// With the prefix length of its subnet.
    pub address: IpNet,
    /// Whether it is the source address of the default route.
    pub is_routed: bool,
}

struct Address {
    link: String,
    address: IpNet,
}

/// An IP family.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    pub fn other(self) -> Self {
        if self == Self::V4 { Self::V6 } else { Self::V4 }
    }
}

/// Returns `None` if the machine has no usable address, as before its first DHCP lease. Without a `family`, IPv4 is
/// preferred.
pub fn find(family: Option<Family>) -> Result<Option<Choice>> {
    let Some(family) = family else {
        return find(Some(Family::V4))?.map_or_else(|| find(Some(Family::V6)), |choice| Ok(Some(choice)));
    };
    let (addresses, mut routed) = (addresses(family)?, netif::routed_address(family)?);
    // The kernel prefers a temporary IPv6 address as the source. The stable one of the same subnet stands in for it.
    if let Some(source) = routed.filter(|ip| ip.is_ipv6() && !addresses.iter().any(|it| it.address.addr() == *ip)) {
        routed = addresses.iter().find(|it| it.address.contains(&source)).map(|it| it.address.addr());
    }
    choose(&addresses, routed, bridges_without_uplink)
}

/// The first address of a link that a node can use.
pub fn on_link(link: &str, family: Family) -> Result<Option<IpAddr>> {
    let all = addresses(family)?.into_iter().filter(|found| found.link == link);
    Ok(all.map(|found| found.address.addr()).find(|ip| is_reachable(*ip)))
}

/// Whether other machines may be able to reach the address: it is neither loopback nor link-local.
pub fn is_reachable(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    }
}

fn addresses(family: Family) -> Result<Vec<Address>> {
    if family == Family::V6 {
        // Unlike getifaddrs, this file has the flags. A kernel without IPv6 lacks it.
        let table = util::fs::read("/proc/thread-self/net/if_inet6")?.unwrap_or_default();
        return Ok(stable_ipv6(&String::from_utf8_lossy(&table)));
    }
    let entries = nix::ifaddrs::getifaddrs().context("list the machine's addresses")?;
    let addresses = entries.filter_map(|entry| {
        let (ip, mask) = (entry.address?.as_sockaddr_in()?.ip(), entry.netmask?.as_sockaddr_in()?.ip());
        // An address with a label appears as `eth0:label`.
        let link = entry.interface_name.split(':').next()?.to_owned();
        Some(Address { link, address: IpNet::with_netmask(ip.into(), mask.into()).ok()? })
    });
    Ok(addresses.collect())
}

/// The addresses in `if_inet6` that can be bound and will last, sorted, so that each start chooses the same.
fn stable_ipv6(table: &str) -> Vec<Address> {
    use nix::libc::{IFA_F_DADFAILED, IFA_F_DEPRECATED, IFA_F_TEMPORARY, IFA_F_TENTATIVE};
    let parse = |line: &str| {
        let [ip, _, prefix, _, flags, link] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        let ip = Ipv6Addr::from_bits(u128::from_str_radix(ip, 16).ok()?);
        let address = IpNet::new(ip.into(), u8::from_str_radix(prefix, 16).ok()?).ok()?;
        let unstable = IFA_F_TEMPORARY | IFA_F_DADFAILED | IFA_F_DEPRECATED | IFA_F_TENTATIVE;
        (u32::from_str_radix(flags, 16).ok()? & unstable == 0).then(|| Address { link: link.to_owned(), address })
    };
    let mut addresses: Vec<Address> = table.lines().filter_map(parse).collect();
    addresses.order_by_key(|found| found.address);
    addresses
}

/// Whether the name is that of a link for containers or virtual machines, including our own.
pub fn is_guest_link(name: &str) -> bool {
    let is_network_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    GUEST_LINKS.iter().any(|prefix| name.starts_with(prefix))
        || name.strip_prefix("br-").is_some_and(is_network_id)
        || docker_network::is_bridge(name)
        || routes::is_own_link(name)
}

/// `isolated` lists the bridges that lead only to guests. It is called only if no default route decides.
fn choose(
    addresses: &[Address],
    routed: Option<IpAddr>,
    isolated: impl FnOnce() -> Result<BTreeSet<String>>,
) -> Result<Option<Choice>> {
    let is_usable = |found: &&Address| is_reachable(found.address.addr()) && !is_guest_link(&found.link);
    let usable: Vec<&Address> = addresses.iter().filter(is_usable).collect();
    if let Some(found) = usable.iter().find(|found| routed == Some(found.address.addr())) {
        return Ok(Some(Choice { address: found.address, is_routed: true }));
    }
    if usable.is_empty() {
        return Ok(None);
    }
    let isolated = isolated()?;
    let reachable = usable.into_iter().filter(|found| !isolated.contains(&found.link));
    let first = reachable.min_by_key(|found| found.link == "lo");
    Ok(first.map(|found| Choice { address: found.address, is_routed: false }))
}

#[derive(Default)]
struct Link {
    index: u32,
    name: String,
    is_bridge: bool,
    /// The index of the bridge that it is a port of.
    controller: Option<u32>,
}

impl From<LinkMessage> for Link {
    fn from(message: LinkMessage) -> Self {
        let mut link = Self { index: message.header.index, ..Self::default() };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Controller(index) => link.controller = Some(index),
                LinkAttribute::LinkInfo(infos) => {
                    link.is_bridge = infos.iter().any(|info| matches!(info, LinkInfo::Kind(InfoKind::Bridge)));
                }
                _ => {}
            }
        }
        link
    }
}

/// Users can give a guest bridge any name, so its ports are what identifies it.
fn without_uplink(links: &[Link]) -> BTreeSet<String> {
    let is_uplink = |port: &Link| !GUEST_PORTS.iter().any(|prefix| port.name.starts_with(prefix));
    let has_uplink = |bridge: &Link| links.iter().any(|port| port.controller == Some(bridge.index) && is_uplink(port));
    links.iter().filter(|link| link.is_bridge && !has_uplink(link)).map(|link| link.name.clone()).collect()
}

fn bridges_without_uplink() -> Result<BTreeSet<String>> {
    let list = || -> Result<Vec<Link>> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let (connection, handle, _) = rtnetlink::new_connection()?;
            tokio::spawn(connection);
            Ok(netlink::dump(|| handle.link().dump().execute()).await?.into_iter().map(Link::from).collect())
        })
    };
    // On its own thread, because the caller may be inside an async runtime.
    let links = std::thread::spawn(list).join().ok().context("the thread that lists the links panicked")?;
    Ok(without_uplink(&links.context("list the machine's links")?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn chosen(addresses: &str, routed: Option<&str>) -> Option<String> {
        let parse = |text: &str| {
            let (link, ip) = text.split_once('=').unwrap();
            Address { link: link.to_owned(), address: format!("{ip}/24").parse().unwrap() }
        };
        let addresses: Vec<Address> = addresses.split(' ').map(parse).collect();
        let isolated = || Ok(BTreeSet::from(["br-shop".to_owned()]));
        let choice = choose(&addresses, routed.map(|ip| ip.parse().unwrap()), isolated).unwrap();
        choice.map(|choice| choice.address.addr().to_string())
    }

    #[test]
    fn a_guest_bridge_is_never_chosen() {
        let names = "docker0 br-0123456789ab cni0 cni-podman0 podman1 virbr0 lxcbr0 lxdbr0 cxb0 cox0123abcdgw";
        for name in names.split(' ') {
            let addresses = format!("lo=127.0.0.1 {name}=172.17.0.1 eth0=169.254.3.4");
            for routed in [None, Some("172.17.0.1"), Some("169.254.3.4")] {
                assert_eq!(chosen(&addresses, routed), None, "{name} {routed:?}");
            }
        }
    }

    #[test]
    fn the_default_route_decides_and_then_the_first_reachable_address() {
        for (addresses, routed, expected) in [
            ("eth1=10.0.0.1 vmbr0=10.1.0.1", Some("10.1.0.1"), "10.1.0.1"),
            ("eth1=10.0.0.1 br-lan=10.1.0.1", Some("10.1.0.1"), "10.1.0.1"),
            ("lo=10.9.0.1 docker0=172.17.0.1 br-shop=172.18.0.1 br0=10.1.0.1 eth1=10.0.0.1", None, "10.1.0.1"),
            ("lo=127.0.0.1 lo=10.9.0.1 br-shop=172.18.0.1", None, "10.9.0.1"),
        ] {
            assert_eq!(chosen(addresses, routed).as_deref(), Some(expected), "{addresses}");
        }
    }

    #[test]
    fn a_bridge_needs_a_port_that_is_not_a_guests() {
        let bridge = |index, name: &str| Link { index, name: name.to_owned(), is_bridge: true, controller: None };
        let port = |of, name: &str| Link { name: name.to_owned(), controller: Some(of), ..Link::default() };
        let links = [
            bridge(1, "empty"),
            bridge(2, "apps"),
            port(2, "veth1a"),
            bridge(3, "br0"),
            port(3, "tap0"),
            port(3, "eno1"),
        ];
        assert!(without_uplink(&links).iter().eq(["apps", "empty"]));
    }

    #[test]
    fn temporary_and_unconfirmed_ipv6_addresses_are_left_out() {
        let line = |last: u8, flags: &str| format!("20010db80000000000000000000000{last:02x} 02 40 00 {flags}  eth0\n");
        let table = [line(9, "00"), line(1, "01"), line(2, "c0"), line(3, "20"), line(4, "88"), line(5, "80")].concat();
        let found: Vec<String> = stable_ipv6(&table).iter().map(|it| it.address.to_string()).collect();
        assert_eq!(found, ["2001:db8::5/64", "2001:db8::9/64"]);
    }
}
