//! Which addresses untrusted work may reach.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result};
use util::cidr::{IpNet, Ipv4Net};

/// Multicast, and all above it.
const NOT_UNICAST: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 3);

/// The content of a resolv.conf.
pub struct Dns {
    pub servers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<String>,
}

/// Connects the network namespaces of build steps and sandboxed programs.
#[async_trait::async_trait]
pub trait Network: Send + Sync {
    /// Gives the namespace of this process an interface, an address and a route out. Dropping the result frees them.
    async fn connect(&self, sandbox_pid: i32) -> Result<Box<dyn Send>>;
    /// As [`Self::connect`], but no Service takes over its connections, except those to `allowed`. A Service can name
    /// any address as its own, so the work could otherwise reach the Service's Pods, or be led to another tenant's.
    async fn connect_isolated(&self, sandbox_pid: i32, allowed: &[IpNet]) -> Result<Box<dyn Send>>;
    /// The address at which a connected namespace reaches the host. No Service takes over a connection that the host
    /// makes from this address. It blocks.
    fn gateway(&self) -> Result<IpAddr>;
    /// The resolver configuration for a connected namespace.
    fn dns(&self) -> Result<Dns>;
    /// The ranges of the cluster's Pods and Services, and of this node's containers and build steps. It blocks.
    fn internal_ranges(&self) -> Result<Vec<Ipv4Net>>;
}

/// Keeps work away from the node and the cluster. IPv6 is denied as a whole, because a cluster does not know its
/// nodes' IPv6 addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restriction {
    /// What the node cannot know by itself, such as the other nodes' addresses.
    pub deny: Vec<IpNet>,
    /// Takes precedence over all that is denied.
    pub allow: Vec<IpNet>,
    /// A connection must pass this too. It needs the port, so [`Self::permits`] and [`ProcessRules`] leave it out.
    pub egress: Option<crate::Egress>,
}

/// Parses a CIDR or a single address.
pub fn parse_range(text: &str) -> Result<IpNet, String> {
    let parsed = text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse::<IpNet>());
    parsed.map(|it| it.trunc()).map_err(|_| format!("invalid address range {text:?}: expected one such as 10.0.0.0/24"))
}

impl Restriction {
    /// From CIDRs or single addresses.
    pub fn parse(deny: &[String], allow: &[String]) -> Result<Self, String> {
        let parse = |all: &[String]| all.iter().map(|text| parse_range(text)).collect::<Result<Vec<_>, _>>();
        Ok(Self { deny: parse(deny)?, allow: parse(allow)?, egress: None })
    }

    /// Also denies the addresses that this node has now, and its internal ranges. It blocks.
    pub fn on_node(&self, network: &dyn Network) -> Result<Self> {
        let mut deny = self.deny.clone();
        deny.extend(network.internal_ranges()?.into_iter().map(IpNet::V4));
        let own = util::addresses::of_machine().context("list the node's addresses")?;
        deny.extend(own.into_iter().map(|address| IpNet::V4(address.into())));
        Ok(Self { deny, ..self.clone() })
    }

    /// Call it on the result of [`Self::on_node`].
    pub fn permits(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.allows(address) || (address.is_ipv4() && !self.denied().any(|range| range.contains(&address)))
    }

    fn allows(&self, address: IpAddr) -> bool {
        self.allow.iter().any(|range| range.contains(&address.to_canonical()))
    }

    /// The rules for connections that this process makes on behalf of the work. It blocks.
    pub fn for_this_process(&self, network: &dyn Network) -> Result<ProcessRules> {
        Ok(ProcessRules { restriction: self.on_node(network)?, gateway: network.gateway()? })
    }

    /// Every IPv4 range that is denied unless it is allowed.
    pub fn denied(&self) -> impl Iterator<Item = IpNet> {
        let local = util::addresses::LOCAL_RANGES.into_iter().map(|(range, _)| range);
        local.chain([NOT_UNICAST]).map(IpNet::V4).chain(self.deny.iter().copied())
    }
}

/// Where a process of the node may connect to on behalf of untrusted work, and from which address.
#[derive(Clone, Debug)]
pub struct ProcessRules {
    restriction: Restriction,
    gateway: IpAddr,
}

impl ProcessRules {
    /// Returns the local address to connect from, if it must be a certain one.
    ///
    /// # Errors
    /// The result of `refusal`, if the address is denied.
    pub fn check(&self, address: IpAddr, refusal: impl FnOnce() -> String) -> Result<Option<IpAddr>, String> {
        if !self.restriction.permits(address) {
            return Err(refusal());
        }
        Ok((!self.restriction.allows(address)).then_some(self.gateway))
    }
}
