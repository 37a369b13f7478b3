//! The connections that a namespace's NetworkPolicies allow, resolved to addresses and ports.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use util::cidr::IpNet;

/// Protocol numbers in an IP header.
pub const TCP: u8 = 6;
pub const UDP: u8 = 17;

/// Denies every connection that no rule allows. It opens nothing that a [`crate::Restriction`] denies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Egress {
    pub rules: Vec<Rule>,
    /// Whether the node's resolvers are open. They stand for the cluster's DNS.
    pub allows_dns: bool,
    /// Names the policies, and says how to allow more.
    pub hint: String,
}

/// Allows the addresses that are in `to` and not in `except`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Rule {
    pub to: Vec<Cidr>,
    pub except: Vec<Cidr>,
    /// `None` is every port of every protocol.
    pub ports: Option<PortRange>,
}

/// Destination ports of one protocol, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct PortRange {
    pub protocol: u8,
    pub first: u16,
    pub last: u16,
}

/// An address range that is serialized as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cidr(pub IpNet);

impl TryFrom<String> for Cidr {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        crate::parse_range(&text).map(Self)
    }
}

impl From<Cidr> for String {
    fn from(cidr: Cidr) -> Self {
        cidr.0.to_string()
    }
}

impl Egress {
    /// Whether a rule allows a connection to `target`.
    pub fn permits(&self, protocol: u8, target: SocketAddr) -> bool {
        let address = target.ip().to_canonical();
        let has_address = |ranges: &[Cidr]| ranges.iter().any(|range| range.0.contains(&address));
        let has_port = |it: PortRange| it.protocol == protocol && (it.first..=it.last).contains(&target.port());
        self.rules.iter().any(|it| it.ports.is_none_or(has_port) && has_address(&it.to) && !has_address(&it.except))
    }

    /// Checks a TCP connection that a process of the node makes on behalf of the work.
    ///
    /// # Errors
    /// A message with the hint, if no rule allows it.
    pub fn check(&self, address: IpAddr, port: u16) -> Result<(), String> {
        let target = SocketAddr::new(address, port);
        if self.permits(TCP, target) { Ok(()) } else { Err(format!("{target} is not allowed: {}", self.hint)) }
    }
}
