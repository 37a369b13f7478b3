//! A network's record, and the validation of a request to create one. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use docker_network::{Bridge, Settings, subnets};
use serde::{Deserialize, Serialize};
use util::cidr::IpNet;

use super::types::{NetworkRef, nullable};
use crate::error::{Error, Result};
use crate::query::boolean;

pub(super) const BRIDGE: &str = "bridge";
pub(super) const HOST: &str = "host";
pub(super) const NONE: &str = "none";
const MTU: &str = "com.docker.network.driver.mtu";
const MASQUERADE: &str = "com.docker.network.bridge.enable_ip_masquerade";
const BRIDGE_NAME: &str = "com.docker.network.bridge.name";
const ICC: &str = "com.docker.network.bridge.enable_icc";
const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";
const ENABLE_IPV6: &str = "com.docker.network.enable_ipv6";
const INTERFACE_PREFIX: &str = "com.docker.network.container_iface_prefix";
/// cox deletes links with these prefixes that it does not know.
const OWN_LINK_PREFIXES: [&str; 3] = ["cox", "cxb", "cxv"];
/// Options that are supported only with the value that they have by default.
const FIXED_OPTIONS: [(&str, &str); 5] = [
    ("com.docker.network.bridge.default_bridge", "false"),
    ("com.docker.network.bridge.inhibit_ipv4", "false"),
    ("com.docker.network.bridge.gateway_mode_ipv4", "nat"),
    ("com.docker.network.bridge.gateway_mode_ipv6", "nat"),
    ("com.docker.network.enable_ipv4", "true"),
];

/// A network, as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Network {
    pub id: String,
    pub name: String,
    /// Microseconds since the epoch.
    pub created: i64,
    /// Numbers its bridge.
    pub slot: u16,
    /// `None` for `host` and `none`, and while no subnet is free for `bridge`.
    pub addressing: Option<Addressing>,
    pub has_ipv6: bool,
    /// A stored network has it if it [`Self::has_ipv6`].
    pub ipv6: Option<Addressing>,
    pub is_internal: bool,
    pub is_attachable: bool,
    pub options: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Addressing {
    pub subnet: Cidr,
    pub gateway: IpAddr,
    /// Limits the addresses that are assigned automatically.
    pub range: Option<Cidr>,
    /// Addresses that are never assigned, by name.
    pub auxiliary: BTreeMap<String, IpAddr>,
    /// The subnet came from a pool, so another may replace it.
    pub is_automatic: bool,
}

/// A subnet that is stored as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Cidr(pub IpNet);

impl From<Cidr> for String {
    fn from(cidr: Cidr) -> Self {
        cidr.0.to_string()
    }
}

impl TryFrom<String> for Cidr {
    type Error = String;

    fn try_from(text: String) -> std::result::Result<Self, String> {
        subnets::parse(&text).map(Self).ok_or_else(|| format!("{text:?} is not a subnet"))
    }
}

impl Addressing {
    pub fn automatic(subnet: IpNet) -> Self {
        let gateway = util::cidr::gateway(subnet);
        Self { subnet: Cidr(subnet), gateway, range: None, auxiliary: BTreeMap::new(), is_automatic: true }
    }

    /// Whether no container may have this address.
    pub fn reserves(&self, address: IpAddr) -> bool {
        address == self.gateway || self.auxiliary.values().any(|reserved| *reserved == address)
    }

    /// Whether the address is one of the [`Self::assignable`].
    pub fn is_assignable(&self, address: IpAddr) -> bool {
        let range = self.range.unwrap_or(self.subnet).0;
        range.contains(&address) && subnets::is_host(self.subnet.0, address) && !self.reserves(address)
    }

    /// The address, with the prefix length of the subnet.
    pub fn with_prefix(&self, address: IpAddr) -> Option<IpNet> {
        IpNet::new(address, self.subnet.0.prefix_len()).ok()
    }

    /// The addresses that can be assigned automatically, lowest first.
    pub fn assignable(&self) -> impl Iterator<Item = IpAddr> {
        subnets::hosts(self.subnet.0, self.range.unwrap_or(self.subnet).0).filter(|address| !self.reserves(*address))
    }
}

impl Network {
    /// Its subnets, IPv4 first.
    pub fn addressings(&self) -> impl Iterator<Item = &Addressing> {
        self.addressing.iter().chain(&self.ipv6)
    }

    pub fn is_predefined(&self) -> bool {
        [BRIDGE, HOST, NONE].contains(&self.name.as_str())
    }

    pub fn driver(&self) -> &'static str {
        match self.name.as_str() {
            HOST => HOST,
            NONE => "null",
            _ => BRIDGE,
        }
    }

    pub fn created(&self) -> jiff::Timestamp {
        jiff::Timestamp::from_microsecond(self.created).unwrap_or_default()
    }

    pub fn reference(&self) -> NetworkRef {
        NetworkRef { id: self.id.clone(), name: self.name.clone() }
    }

    /// The name that the user chose for its bridge.
    pub fn bridge_name(&self) -> Option<&str> {
        self.options.get(BRIDGE_NAME).map(String::as_str)
    }

    /// The host's address for published ports that name none. `None` means all addresses.
    pub fn host_binding(&self) -> Option<IpAddr> {
        self.options.get(HOST_BINDING)?.parse::<IpAddr>().ok().filter(|address| *address != Ipv4Addr::UNSPECIFIED)
    }

    /// What the names of its interfaces in containers begin with.
    pub fn interface_prefix(&self) -> &str {
        self.options.get(INTERFACE_PREFIX).map_or("eth", String::as_str)
    }

    /// `None` without a subnet.
    pub fn bridge(&self, settings: &Settings) -> Option<Bridge> {
        let addressing = self.addressing.as_ref()?;
        let (IpNet::V4(subnet), IpAddr::V4(gateway)) = (addressing.subnet.0, addressing.gateway) else { return None };
        Some(Bridge {
            name: settings.bridge_name(self.slot),
            custom_name: self.bridge_name().map(str::to_owned),
            isolates: self.options.get(ICC).and_then(|value| boolean(value)) == Some(false),
            subnet,
            gateway,
            ipv6: self.ipv6.as_ref().and_then(|ipv6| ipv6.with_prefix(ipv6.gateway)),
            is_internal: self.is_internal,
            masquerades: self.options.get(MASQUERADE).and_then(|value| boolean(value)).unwrap_or(true),
            mtu: self.options.get(MTU).and_then(|value| value.parse().ok()).filter(|mtu| *mtu != 0),
        })
    }
}

/// The body of `POST /networks/create`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct CreateRequest {
    #[serde(deserialize_with = "nullable")]
    name: String,
    #[serde(deserialize_with = "nullable")]
    driver: String,
    #[serde(deserialize_with = "nullable")]
    scope: String,
    #[serde(rename = "EnableIPv4")]
    enable_ipv4: Option<bool>,
    #[serde(rename = "EnableIPv6")]
    enable_ipv6: Option<bool>,
    #[serde(rename = "IPAM", deserialize_with = "nullable")]
    ipam: Ipam,
    internal: Option<bool>,
    attachable: Option<bool>,
    ingress: Option<bool>,
    config_only: Option<bool>,
    #[serde(deserialize_with = "nullable")]
    config_from: BTreeMap<String, String>,
    #[serde(deserialize_with = "nullable")]
    options: BTreeMap<String, String>,
    #[serde(deserialize_with = "nullable")]
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ipam {
    #[serde(deserialize_with = "nullable")]
    driver: String,
    #[serde(deserialize_with = "nullable")]
    options: BTreeMap<String, String>,
    #[serde(deserialize_with = "nullable")]
    config: Vec<Pool>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Pool {
    #[serde(deserialize_with = "nullable")]
    subnet: String,
    #[serde(rename = "IPRange", deserialize_with = "nullable")]
    ip_range: String,
    #[serde(deserialize_with = "nullable")]
    gateway: String,
    #[serde(deserialize_with = "nullable")]
    auxiliary_addresses: BTreeMap<String, String>,
}

impl CreateRequest {
    /// The record without its ID, time and slot. It has no addressing if the request names no subnet.
    pub fn validate(mut self) -> Result<Network> {
        if self.name.trim().is_empty() || self.name.contains(['/', '\0']) {
            return Err(Error::invalid(format!("invalid name: {:?}", self.name)));
        }
        if [BRIDGE, HOST, NONE, "default", "container"].contains(&self.name.split(':').next().unwrap_or_default()) {
            return Err(Error::forbidden(format!("operation is not permitted on predefined {} network", self.name)));
        }
        match self.driver.as_str() {
            "" | BRIDGE => {}
            driver @ (HOST | "null") => {
                return Err(Error::forbidden(format!("only one instance of {driver:?} network is allowed")));
            }
            driver => return Err(Error::unsupported(format!("the network driver {driver:?}"))),
        }
        self.ipam.config.retain(|pool| *pool != Pool::default());
        let (ipv6, ipv4): (Vec<&Pool>, Vec<&Pool>) = self.ipam.config.iter().partition(|it| it.subnet.contains(':'));
        let has_ipv6 = self.enable_ipv6.or_else(|| boolean(self.options.get(ENABLE_IPV6)?)) == Some(true);
        let unsupported = [
            (self.enable_ipv4 == Some(false), "a network without IPv4"),
            (!["", "local"].contains(&self.scope.as_str()), "a network scope other than local"),
            (self.ingress == Some(true), "--ingress"),
            (self.config_only == Some(true), "--config-only"),
            (self.config_from.values().any(|name| !name.is_empty()), "--config-from"),
            (!["", "default"].contains(&self.ipam.driver.as_str()), "--ipam-driver"),
            (!self.ipam.options.is_empty(), "--ipam-opt"),
            (ipv4.len() > 1 || ipv6.len() > 1, "more than one subnet of an IP version in a network"),
        ];
        if let Some((_, feature)) = unsupported.iter().find(|(is_requested, _)| *is_requested) {
            return Err(Error::unsupported(feature));
        }
        self.options.iter().try_for_each(|(name, value)| check_option(name, value))?;
        let invalid = |cause| Error::invalid(format!("invalid network config:\n{cause}"));
        if let Some(pool) = ipv6.first().filter(|_| !has_ipv6) {
            return Err(invalid(format!("the subnet {} needs --ipv6, or enable_ipv6 in Compose", pool.subnet)));
        }
        Ok(Network {
            addressing: ipv4.first().copied().map(addressing).transpose().map_err(invalid)?,
            has_ipv6,
            ipv6: ipv6.first().copied().map(addressing).transpose().map_err(invalid)?,
            name: self.name,
            is_internal: self.internal == Some(true),
            is_attachable: self.attachable == Some(true),
            options: self.options,
            labels: self.labels,
            ..Network::default()
        })
    }
}

/// Whether the kernel, nftables and /proc/sys all take it as the name of one link.
pub(super) fn is_link_name(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    is_plain && name.len() < libc::IFNAMSIZ && !["", ".", "..", "all", "default"].contains(&name)
}

fn check_option(name: &str, value: &str) -> Result<()> {
    let invalid = |expected| Err(Error::invalid(format!("invalid value {value:?} for {name}: expected {expected}")));
    let is_default = |default: &str| value == default || boolean(value).is_some_and(|it| Some(it) == boolean(default));
    match name {
        MTU if value.parse::<u16>().is_ok_and(|mtu| mtu == 0 || mtu >= 68) => Ok(()),
        MTU => invalid("a number from 68 to 65535"),
        MASQUERADE | ICC | ENABLE_IPV6 if boolean(value).is_some() => Ok(()),
        MASQUERADE | ICC | ENABLE_IPV6 => invalid("true or false"),
        HOST_BINDING if value.parse::<IpAddr>().is_ok() => Ok(()),
        HOST_BINDING => invalid("an IP address"),
        BRIDGE_NAME if OWN_LINK_PREFIXES.iter().any(|prefix| value.starts_with(prefix)) => {
            invalid("a name that does not begin with cox, cxb or cxv")
        }
        BRIDGE_NAME if is_link_name(value) => Ok(()),
        BRIDGE_NAME => invalid("at most 15 letters, digits, '.', '_' and '-'"),
        INTERFACE_PREFIX if is_link_name(&format!("{value}00")) && !value.is_empty() => Ok(()),
        INTERFACE_PREFIX => invalid("at most 13 letters, digits, '.', '_' and '-'"),
        _ if FIXED_OPTIONS.iter().any(|(known, default)| *known == name && is_default(default)) => Ok(()),
        _ => Err(Error::unsupported(format!("the network option {name}={value}"))),
    }
}

fn addressing(pool: &Pool) -> std::result::Result<Addressing, String> {
    let cidr = |kind: &str, text: &str| match subnets::parse(text) {
        None => Err(format!("invalid {kind} {text}: invalid CIDR block notation")),
        Some(parsed) if parsed != parsed.trunc() => {
            Err(format!("invalid {kind} {text}: it should be {}", parsed.trunc()))
        }
        Some(parsed) => Ok(parsed),
    };
    let subnet = cidr("subnet", &pool.subnet)?;
    let (shortest, longest, is_special) = match subnet.network() {
        IpAddr::V4(first) => (8, 30, matches!(first.octets()[0], 0 | 127 | 224..)),
        // Anything but global and unique local addresses.
        IpAddr::V6(first) => (16, 126, !matches!(first.octets()[0], 0x20..=0x3f | 0xfc | 0xfd)),
    };
    if !(shortest..=longest).contains(&subnet.prefix_len()) {
        return Err(format!("invalid subnet {subnet}: the prefix length must be from {shortest} to {longest}"));
    }
    if is_special {
        return Err(format!("invalid subnet {subnet}: its addresses cannot be assigned to hosts"));
    }
    let range = (!pool.ip_range.is_empty()).then(|| cidr("ip-range", &pool.ip_range)).transpose()?;
    if let Some(range) = range.filter(|range| !subnet.contains(range)) {
        return Err(format!("invalid ip-range {range}: parent subnet {subnet} doesn't contain ip-range"));
    }
    let host = |kind: &str, text: &str| match text.parse() {
        Ok(address) if subnets::is_host(subnet, address) => Ok(address),
        Ok(_) => Err(format!("invalid {kind} {text}: parent subnet {subnet} doesn't contain this address")),
        Err(_) => Err(format!("invalid {kind} {text}: invalid address")),
    };
    let mut addressing = Addressing { range: range.map(Cidr), is_automatic: false, ..Addressing::automatic(subnet) };
    for (name, text) in &pool.auxiliary_addresses {
        addressing.auxiliary.insert(name.clone(), host("auxiliary address", text)?);
    }
    let mut free = subnets::hosts(subnet, range.unwrap_or(subnet));
    addressing.gateway = match pool.gateway.as_str() {
        "" => free
            .find(|address| !addressing.auxiliary.values().any(|reserved| reserved == address))
            .ok_or_else(|| format!("invalid subnet {subnet}: no address is left for the gateway"))?,
        text => host("gateway", text)?,
    };
    Ok(addressing)
}
