//! Follows the machine's addresses, to find those that `nodeport-addresses` selects.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::AddressScope;
use rtnetlink::{MulticastGroup, new_multicast_connection};

use crate::config::Config;

const RETRY: Duration = Duration::from_secs(1);
/// The most notifications that one reading of the addresses covers.
const BATCH: usize = 1024;

/// The addresses that serve node ports now, in the calling thread's network namespace. Blocks briefly.
pub fn read(config: &Config) -> io::Result<Vec<IpAddr>> {
    let setting = &config.node_port_addresses;
    let local = if setting.ranges.is_empty() { Vec::new() } else { local_addresses()? };
    Ok(setting.select(&config.node_ips, &local))
}

/// Leaves out link-local IPv6 addresses, of which each Pod's link has one.
fn local_addresses() -> io::Result<Vec<IpAddr>> {
    let addresses = nix::ifaddrs::getifaddrs()?.filter_map(|entry| {
        let address = entry.address?;
        let v6 = address.as_sockaddr_in6().map(|it| it.ip()).filter(|ip| !ip.is_unicast_link_local());
        address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip())).or(v6.map(IpAddr::V6))
    });
    Ok(addresses.collect())
}

/// Yields the result of [`read`] whenever it may have changed. Without ranges it cannot, and no socket is opened.
pub fn changes(config: &Config) -> io::Result<BoxStream<'static, Vec<IpAddr>>> {
    if config.node_port_addresses.ranges.is_empty() {
        return Ok(stream::empty().boxed());
    }
    let groups = [MulticastGroup::Ipv4Ifaddr, MulticastGroup::Ipv6Ifaddr];
    let (connection, _, messages) = new_multicast_connection(&groups)?;
    client::spawn(connection);
    let config = config.clone();
    let changes = messages.filter(|it| std::future::ready(it.as_ref().map_or(true, |(message, _)| matters(message))));
    Ok(changes.ready_chunks(BATCH).then(move |_| read_with_retries(config.clone())).boxed())
}

fn matters(message: &NetlinkMessage<RouteNetlinkMessage>) -> bool {
    match &message.payload {
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(it) | RouteNetlinkMessage::DelAddress(it)) => {
            it.header.scope != AddressScope::Link || it.header.family == rtnetlink::packet_route::AddressFamily::Inet
        }
        NetlinkPayload::Overrun(_) => true,
        _ => false,
    }
}

async fn read_with_retries(config: Config) -> Vec<IpAddr> {
    loop {
        let result = read(&config);
        let problem = |error: &io::Error| format!("cannot list this node's addresses for nodeport-addresses: {error}");
        config.problems.set("nodeport-addresses", result.as_ref().err().map(problem));
        match result {
            Ok(addresses) => return addresses,
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}
