//! Parses and checks a container's network options. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use docker_network::subnets;
use kubelet_runtime::syscall::netlink::Mac;

use super::record::{BRIDGE, Network, is_link_name};
use super::types::{Dns, EndpointSettings, PortBinding, PortMap, PortRequest, Protocol};
use crate::error::{Error, Result};

/// Compose's `interface_name`.
const INTERFACE_NAME: &str = "com.docker.network.endpoint.ifname";

/// The ports to publish for `HostConfig.PortBindings`. With `publish_all`, each exposed port without a binding gets an
/// ephemeral one.
///
/// # Errors
/// 400 for a malformed port or address, 501 for SCTP.
pub fn port_requests<'a>(
    exposed: impl IntoIterator<Item = &'a str>,
    bindings: &PortMap,
    publish_all: bool,
) -> Result<Vec<PortRequest>> {
    let mut requests = Vec::new();
    for (port, list) in bindings {
        for binding in list.iter().flatten() {
            requests.push(port_request(port, binding)?);
        }
    }
    for port in exposed.into_iter().filter(|_| publish_all) {
        let new = port_request(port, &PortBinding::default())?;
        if !requests.iter().any(|old| (old.protocol, old.container_port) == (new.protocol, new.container_port)) {
            requests.push(new);
        }
    }
    Ok(requests)
}

fn port_request(port: &str, binding: &PortBinding) -> Result<PortRequest> {
    let invalid = |text: &str| Error::invalid(format!("invalid port specification: {text:?}"));
    let (number, protocol) = port.split_once('/').unwrap_or((port, ""));
    let protocol = match protocol.to_ascii_lowercase().as_str() {
        "" | "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        "sctp" => return Err(Error::unsupported(format!("publishing the SCTP port {number}"))),
        _ => return Err(invalid(port)),
    };
    let host_ip = (!binding.host_ip.is_empty()).then(|| binding.host_ip.parse::<IpAddr>()).transpose();
    let host_ip = host_ip.map_err(|_| Error::invalid(format!("invalid IP address: {}", binding.host_ip)))?;
    let host_ports = match binding.host_port.as_str() {
        "" | "0" => None,
        text => Some(port_range(text).ok_or_else(|| invalid(text))?),
    };
    let container_port = number.parse().ok().filter(|number| *number != 0).ok_or_else(|| invalid(port))?;
    Ok(PortRequest { protocol, container_port, host_ip: host_ip.map(|ip| ip.to_canonical()), host_ports })
}

fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| *range.start() != 0 && !range.is_empty())
}

/// Checks `--dns`, `--dns-search`, `--dns-option` and `--add-host`.
///
/// # Errors
/// 400 for a value that does not fit into its file.
pub fn validate(dns: &Dns, extra_hosts: &[String]) -> Result<()> {
    let is_address = |text: &&String| text.split('%').next().is_some_and(|ip| ip.parse::<IpAddr>().is_ok());
    if let Some(server) = dns.servers.iter().find(|server| !is_address(server) || !is_word(server)) {
        return Err(Error::invalid(format!("bad nameserver address {server}: not an IP address")));
    }
    if let Some(word) = dns.searches.iter().chain(&dns.options).find(|word| word.contains(char::is_control)) {
        return Err(Error::invalid(format!("invalid DNS search domain or option: {word:?}")));
    }
    extra_hosts.iter().try_for_each(|entry| extra_host(entry).map(drop))
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

/// Splits `NAME:ADDRESS`. The address is `None` for `host-gateway`.
pub(super) fn extra_host(entry: &str) -> Result<(&str, Option<IpAddr>)> {
    let parts = entry.split_once([':', '=']).filter(|(name, _)| !name.is_empty() && !name.contains(char::is_control));
    let (name, address) = parts.ok_or_else(|| Error::invalid(format!("bad format for add-host: {entry:?}")))?;
    match address.trim_matches(['[', ']']).parse() {
        Ok(address) => Ok((name, Some(address))),
        Err(_) if address == "host-gateway" => Ok((name, None)),
        Err(_) => Err(Error::invalid(format!("invalid IP address in add-host: {address:?}"))),
    }
}

/// Splits a link into the container's name and the alias. The engine's own form is `/db:/web/alias`.
pub(crate) fn link(entry: &str) -> (&str, &str) {
    let (name, alias) = entry.split_once(':').unwrap_or((entry, entry));
    (name.trim_start_matches('/'), alias.rsplit('/').next().unwrap_or(alias))
}

/// What a client requests of an endpoint.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Requested {
    pub address: Option<IpAddr>,
    pub ipv6: Option<IpAddr>,
    pub mac: Option<Mac>,
    pub interface: Option<String>,
}

/// Checks an endpoint's settings, also against its network if that exists.
pub(super) fn endpoint(settings: &EndpointSettings, network: Option<&Network>) -> Result<Requested> {
    let invalid = |cause: String| Error::invalid(format!("invalid endpoint settings:\n{cause}"));
    let ipam = settings.ipam_config.clone().unwrap_or_default();
    if !ipam.link_local_ips.is_empty() {
        return Err(Error::unsupported("--link-local-ip"));
    }
    // Docker's bridge driver stores the options outside its own prefix, and gives them no meaning.
    let mut options = settings.driver_opts.iter().flat_map(|options| options.keys());
    if let Some(name) = options.find(|name| name.starts_with("com.docker.network.") && *name != INTERFACE_NAME) {
        return Err(Error::unsupported(format!("the endpoint option {name}")));
    }
    let interface = settings.driver_opts.as_ref().and_then(|options| options.get(INTERFACE_NAME)).cloned();
    if let Some(name) = interface.as_ref().filter(|name| !is_link_name(name)) {
        return Err(invalid(format!("invalid interface name {name:?}")));
    }
    let address = (!ipam.ipv4_address.is_empty()).then(|| ipam.ipv4_address.parse::<Ipv4Addr>()).transpose();
    let address = address.map_err(|_| invalid(format!("invalid IPv4 address: {}", ipam.ipv4_address)))?.map(IpAddr::V4);
    let ipv6 = (!ipam.ipv6_address.is_empty()).then(|| ipam.ipv6_address.parse::<Ipv6Addr>()).transpose();
    let ipv6 = ipv6.map_err(|_| invalid(format!("invalid IPv6 address: {}", ipam.ipv6_address)))?.map(IpAddr::V6);
    let mac = match settings.mac_address.as_str() {
        "" => None,
        text => Some(parse_mac(text).ok_or_else(|| invalid(format!("invalid MAC address {text}")))?),
    };
    if network.is_some_and(Network::is_predefined) {
        if address.or(ipv6).is_some() {
            return Err(invalid("user-specified IP address is supported on user-defined networks only".to_owned()));
        }
        if settings.aliases.iter().flatten().next().is_some() {
            return Err(invalid("network-scoped aliases are only supported for user-defined networks".to_owned()));
        }
    }
    if let Some(network) = network.filter(|network| mac.is_some() && network.driver() != BRIDGE) {
        return Err(Error::invalid(format!("conflicting options: mac-address and the network mode {}", network.name)));
    }
    let is_outside = |address: &IpAddr| {
        let network = network.filter(|network| network.addressing.is_some());
        network.is_some_and(|network| !network.addressings().any(|it| subnets::is_host(it.subnet.0, *address)))
    };
    if let Some(address) = address.into_iter().chain(ipv6).find(is_outside) {
        return Err(invalid(format!("no configured subnet contains IP address {address}")));
    }
    Ok(Requested { address, ipv6, mac, interface })
}

/// Accepts only what an interface can have: a unicast address other than zero.
fn parse_mac(text: &str) -> Option<Mac> {
    let is_octet = |part: &str| part.len() == 2 && part.bytes().all(|digit| digit.is_ascii_hexdigit());
    let octets = text.split([':', '-']).map(|part| u8::from_str_radix(part, 16).ok().filter(|_| is_octet(part)));
    let mac = Mac::try_from(octets.collect::<Option<Vec<u8>>>()?).ok()?;
    (mac[0] & 1 == 0 && mac != [0; 6]).then_some(mac)
}

pub(super) fn format_mac(mac: Mac) -> String {
    mac.map(|octet| format!("{octet:02x}")).join(":")
}
