//! Where `--api-address` leads on this machine.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, bail};
use config::api_address::{CHOOSE_ANOTHER, check_network, saved};
use datadir::layout::Layout;
use kube_proxy::address_survey;

use crate::machine::Machine;

/// The URL for kubeconfigs and join commands. `None` without an API address, or if this server is not on its subnet,
/// as after a restore on another network.
pub fn url(layout: &Layout) -> Option<String> {
    let address = saved(layout).ok()??;
    address_survey::subnet(address.ip()).ok().map(|_| format!("https://{address}"))
}

/// Returns where this server accepts the connections for the address.
///
/// # Errors
/// The address does not suit the cluster's ranges, or this server's addresses.
pub fn destination(address: IpAddr, machine: &Machine) -> Result<SocketAddr> {
    check_network(address, &machine.network)?;
    if machine.ips().contains(&address) || machine.external_ip == Some(address) {
        bail!("the API address {address} is an address of node {}\nhint: {CHOOSE_ANOTHER}", machine.name);
    }
    let bound = machine.public_bind_address();
    let is_of_family = |ip: &IpAddr| ip.is_ipv4() == address.is_ipv4();
    let ip = if bound.is_unspecified() && (bound.is_ipv6() || address.is_ipv4()) {
        // Behind NAT, the node's address is on no link.
        match machine.ips().into_iter().find(is_of_family) {
            Some(ip) if host::netif::is_local(ip)? => ip,
            _ => address_survey::subnet(address)?.ip,
        }
    } else if is_of_family(&bound) && !bound.is_loopback() {
        bound
    } else {
        bail!("the API address {address} cannot lead to a server with --bind-address {bound}\nhint: omit that flag");
    };
    Ok(SocketAddr::new(ip, machine.network.https_port))
}
