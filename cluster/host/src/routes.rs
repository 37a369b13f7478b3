//! The networks that this machine already uses: its addresses and the destinations of its routes.

use std::collections::HashMap;
use std::net::IpAddr;

use anyhow::{Context, Result};
use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::packet_route::link::LinkAttribute;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteType};
pub use util::addresses::HostNetwork;
use util::cidr::IpNet;

/// The protocol numbers of the routes that our proxy adds: to Pods, and beside a CNI plugin to Services.
const OWN_PROTOCOLS: [RouteProtocol; 2] = [RouteProtocol::Other(203), RouteProtocol::Other(204)];
/// A route with a shorter prefix is a default route, or a part of one such as a VPN's 0.0.0.0/1.
const SHORTEST_PREFIX: u8 = 8;

/// Lists the networks of the calling thread's network namespace, from all routing tables, addresses first.
///
/// Default routes are left out, and so is whatever a cluster of ours created, running or not.
pub async fn networks() -> Result<Vec<HostNetwork>> {
    let (connection, handle, _) = rtnetlink::new_connection().context("open rtnetlink")?;
    let _connection = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    list(&handle).await.context("list this machine's addresses and routes")
}

async fn list(handle: &Handle) -> Result<Vec<HostNetwork>, rtnetlink::Error> {
    let mut links = HashMap::new();
    for link in netlink::dump(|| handle.link().dump().execute()).await? {
        for attribute in link.attributes {
            if let LinkAttribute::IfName(name) = attribute {
                links.insert(link.header.index, name);
            }
        }
    }
    let mut found = Vec::new();
    for message in netlink::dump(|| handle.address().dump().execute()).await? {
        found.extend(of_address(&message, &links));
    }
    let ipv6 = crate::netif::has_ipv6().then_some(AddressFamily::Inet6);
    for family in std::iter::once(AddressFamily::Inet).chain(ipv6) {
        for message in netlink::dump(|| handle.route().dump().match_family(family).execute()).await? {
            found.extend(of_route(&message, &links));
        }
    }
    Ok(found)
}

fn of_address(message: &AddressMessage, links: &HashMap<u32, String>) -> Option<HostNetwork> {
    let link = links.get(&message.header.index).filter(|name| !is_own_link(name))?;
    let ip = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(ip @ IpAddr::V4(_)) | AddressAttribute::Address(ip @ IpAddr::V6(_)) => Some(*ip),
        _ => None,
    })?;
    Some(HostNetwork::Address { address: IpNet::new(ip, message.header.prefix_len).ok()?, link: link.clone() })
}

fn of_route(message: &RouteMessage, links: &HashMap<u32, String>) -> Vec<HostNetwork> {
    // Local and broadcast routes repeat the addresses, and a blackhole leads to nothing that could be hidden.
    if message.header.kind != RouteType::Unicast || OWN_PROTOCOLS.contains(&message.header.protocol) {
        return Vec::new();
    }
    let prefix = message.header.destination_prefix_length;
    let mut found = Vec::new();
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Oif(index) if links.get(index).is_some_and(|name| is_own_link(name)) => return Vec::new(),
            RouteAttribute::Destination(address) if prefix >= SHORTEST_PREFIX => {
                found.extend(ip_of(address).and_then(|ip| IpNet::new(ip, prefix).ok()).map(HostNetwork::Route));
            }
            RouteAttribute::Gateway(address) => found.extend(ip_of(address).map(HostNetwork::Gateway)),
            _ => {}
        }
    }
    found
}

fn ip_of(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(ip) => Some((*ip).into()),
        RouteAddress::Inet6(ip) => Some((*ip).into()),
        _ => None,
    }
}

/// Whether a link is one of ours: `cox`, a cluster ID of eight hex digits, and a suffix.
pub fn is_own_link(name: &str) -> bool {
    let id = name.strip_prefix("cox").and_then(|rest| rest.get(..8));
    id.is_some_and(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
