//! Published ports: a socket reserves each one, and the runtime's host-port table translates it. Everything blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::{fmt, io};

use anyhow::{Context, Result, anyhow, bail};
use kube_proxy::firewall::{self, Port};
use kube_proxy::model;
use kube_proxy::relay::{self, Socket};
use kubelet_runtime::cri::PortMapping;
use kubelet_runtime::host_ports::{self, Lead, Loopback};
use nft::{Connection, Family, conntrack};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::Settings;
use crate::bridges::{self, connection};

/// An ephemeral port that is free for IPv4 may be in use for IPv6.
const EPHEMERAL_ATTEMPTS: usize = 16;

/// The protocol of a published port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Tcp,
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Tcp { "tcp" } else { "udp" })
    }
}

/// A port to publish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRequest {
    pub protocol: Protocol,
    pub container_port: u16,
    /// `None` means every IPv4 and IPv6 address.
    pub host_ip: Option<IpAddr>,
    /// The first free one is taken. `None` means an ephemeral port.
    pub host_ports: Option<RangeInclusive<u16>>,
}

/// A port of the host that leads to a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPort {
    pub protocol: Protocol,
    pub container_port: u16,
    pub host_ip: IpAddr,
    pub host_port: u16,
}

impl PublishedPort {
    fn host(&self) -> SocketAddr {
        SocketAddr::new(self.host_ip, self.host_port)
    }

    fn collides(&self, other: &Self) -> bool {
        let (own, others) = (self.host_ip, other.host_ip);
        let shares_address = own == others || own.is_unspecified() || others.is_unspecified();
        (self.protocol, self.host_port, own.is_ipv4()) == (other.protocol, other.host_port, others.is_ipv4())
            && shares_address
    }

    /// `None` for IPv6 if the container has only IPv4. The socket serves it then.
    fn lead(&self, target: &Target) -> Option<Lead> {
        let Self { container_port, host_port, .. } = *self;
        let (protocol, host_ip) = (self.protocol.to_string().to_uppercase(), self.host_ip.to_string());
        Lead::new(&PortMapping { protocol, container_port, host_port, host_ip }, target.address_for(self))
    }
}

/// Where a container's ports lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub address: Ipv4Addr,
    pub ipv6: Option<IpAddr>,
    pub bridge: String,
}

impl Target {
    fn address_for(&self, port: &PublishedPort) -> IpAddr {
        self.ipv6.filter(|_| port.host_ip.is_ipv6()).unwrap_or(self.address.into())
    }
}

struct Publication {
    target: Target,
    ports: Vec<PublishedPort>,
    sockets: JoinSet<()>,
}

/// The published ports of all containers.
pub struct Ports {
    id: String,
    runtime: Handle,
    nft: Option<Connection>,
    by_container: BTreeMap<String, Publication>,
}

impl Ports {
    /// Does no IO.
    pub fn new(settings: &Settings, runtime: Handle) -> Self {
        Self { id: settings.ports_id(), runtime, nft: None, by_container: BTreeMap::new() }
    }

    /// Publishes all of the ports, or none.
    ///
    /// # Errors
    /// A port is in use, in Docker's words.
    pub fn publish(&mut self, container: &str, target: Target, requests: &[PortRequest]) -> Result<Vec<PublishedPort>> {
        let (of_clusters, mut reserved) = (self.ports_of_clusters()?, Vec::new());
        // An ephemeral port must not take one that is requested by number.
        let (fixed, ephemeral): (Vec<_>, Vec<_>) = requests.iter().partition(|request| request.host_ports.is_some());
        for request in fixed.into_iter().chain(ephemeral) {
            let mut outcome = Err(anyhow!("invalid range of host ports"));
            for port in request.host_ports.clone().map_or_else(|| vec![0; EPHEMERAL_ATTEMPTS], Vec::from_iter) {
                outcome = self.reserve(request, port, &reserved, &of_clusters);
                if outcome.is_ok() {
                    break;
                }
            }
            reserved.extend(outcome?);
        }
        let ports: Vec<PublishedPort> = reserved.iter().map(|(port, _)| *port).collect();
        self.insert(container, target, ports.clone(), reserved);
        self.apply(&ports).inspect_err(|_| _ = self.withdraw(container))?;
        Ok(ports)
    }

    /// Takes over ports that are published already, by an earlier process or for another target. Call
    /// [`Self::apply`] afterwards.
    pub fn adopt(&mut self, container: &str, target: Target, ports: &[PublishedPort]) {
        self.release(container);
        let bind = |port: &PublishedPort| {
            let socket = self.bind(port).inspect_err(|error| tracing::warn!(container, "{error}"));
            Some((*port, socket.ok()?))
        };
        let reserved = ports.iter().filter_map(bind).collect();
        self.insert(container, target, ports.to_vec(), reserved);
    }

    /// Frees a container's ports, if it has any.
    pub fn withdraw(&mut self, container: &str) -> Result<()> {
        self.release(container).map_or(Ok(()), |ports| self.apply(&ports))
    }

    /// Writes the table, and redirects the UDP clients of the `changed` ports.
    pub fn apply(&mut self, changed: &[PublishedPort]) -> Result<()> {
        let all = self.by_container.values().flat_map(|it| it.ports.iter().map(|port| port.lead(&it.target)));
        let leads: BTreeSet<Lead> = all.flatten().collect();
        let nft = connection(&mut self.nft)?;
        if leads.is_empty() {
            for table in host_ports::tables(&self.id) {
                // A refused transaction is slow.
                if nft.has_table(&table)? {
                    nft.delete_table(&table).context("remove the published ports")?;
                }
            }
        } else if host_ports::write(nft, &self.id, &leads)? == Loopback::RouteLocalnet {
            for publication in self.by_container.values() {
                host_ports::configure_link(&publication.target.bridge, Loopback::RouteLocalnet)?;
            }
        }
        self.forget_udp_clients(changed)
    }

    fn release(&mut self, container: &str) -> Option<Vec<PublishedPort>> {
        let mut publication = self.by_container.remove(container)?;
        // A restart binds the same ports right away.
        self.runtime.block_on(publication.sockets.shutdown());
        Some(publication.ports)
    }

    fn insert(&mut self, container: &str, target: Target, ports: Vec<PublishedPort>, reserved: Vec<Reserved>) {
        let mut sockets = JoinSet::new();
        for (port, socket) in reserved {
            let address = (target.address_for(&port), port.container_port).into();
            sockets.spawn_on(socket.serve(relay::Target { address, mark: 0 }), &self.runtime);
        }
        self.by_container.insert(container.to_owned(), Publication { target, ports, sockets });
    }

    /// Binds one port number, or any if it is 0, on each address of the request.
    fn reserve(
        &self,
        request: &PortRequest,
        mut host_port: u16,
        own: &[Reserved],
        of_clusters: &[Port],
    ) -> Result<Vec<Reserved>> {
        let both = || vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        let PortRequest { protocol, container_port, .. } = *request;
        let mut reserved = Vec::new();
        for host_ip in request.host_ip.map_or_else(both, |address| vec![address]) {
            let port = PublishedPort { protocol, container_port, host_ip, host_port };
            let others = self.by_container.values().flat_map(|publication| &publication.ports);
            if others.chain(own.iter().map(|(port, _)| port)).any(|other| port.collides(other)) {
                bail!("Bind for {} failed: port is already allocated", port.host());
            }
            if let Some(other) = of_clusters.iter().find(|other| is_same(&port, other)) {
                bail!(
                    "Bind for {} failed: port is already allocated to a {} of the cluster",
                    port.host(),
                    other.purpose
                );
            }
            let socket = match self.bind(&port) {
                Err(error) if error.kind() == io::ErrorKind::Unsupported && request.host_ip.is_none() => continue,
                socket => socket?,
            };
            host_port = socket.port()?;
            reserved.push((PublishedPort { host_port, ..port }, socket));
        }
        Ok(reserved)
    }

    /// The error's kind is `Unsupported` if the kernel has no IPv6.
    fn bind(&self, port: &PublishedPort) -> io::Result<Socket> {
        let _context = self.runtime.enter();
        let protocol = if port.protocol == Protocol::Tcp { model::Protocol::Tcp } else { model::Protocol::Udp };
        Socket::bind(protocol, port.host()).map_err(|error| {
            let errno = nix::errno::Errno::from_raw(error.raw_os_error().unwrap_or(0));
            let kind = if errno == nix::errno::Errno::EAFNOSUPPORT { io::ErrorKind::Unsupported } else { error.kind() };
            let cause = errno.desc().to_lowercase();
            io::Error::new(kind, format!("failed to bind host port {}/{}: {cause}", port.host(), port.protocol))
        })
    }

    /// The ports of this machine that clusters translate. They have no socket, so binding them would succeed.
    fn ports_of_clusters(&mut self) -> Result<Vec<Port>> {
        let mut ports = Vec::new();
        for info in connection(&mut self.nft)?.tables().context("list nftables tables")? {
            let id = info.table.name.strip_prefix("cox-").filter(|id| !id.contains('-'));
            if let Some(id) = id.filter(|_| info.table.family == Family::Ip) {
                ports.extend(firewall::published_ports(id, Ipv4Addr::UNSPECIFIED)?);
            }
        }
        if !ports.is_empty() {
            let local = local_addresses()?;
            ports.retain(|port| port.address.is_none_or(|address| local.contains(&address)));
        }
        Ok(ports)
    }

    /// A client that keeps sending from one port would otherwise stay with the previous target for ever.
    fn forget_udp_clients(&self, changed: &[PublishedPort]) -> Result<()> {
        let udp = changed.iter().filter(|port| port.protocol == Protocol::Udp);
        let numbers: BTreeSet<u16> = udp.map(|port| port.host_port).collect();
        if numbers.is_empty() {
            return Ok(());
        }
        let local = local_addresses()?;
        let is_stale = |original: conntrack::Tuple, _| match original.destination {
            SocketAddr::V4(to) => numbers.contains(&to.port()) && (to.ip().is_loopback() || local.contains(to.ip())),
            // Only one of the host's own addresses can be bound.
            SocketAddr::V6(to) => numbers.contains(&to.port()) && std::net::UdpSocket::bind((*to.ip(), 0)).is_ok(),
        };
        let mut socket = nft::netlink::Socket::open().context("open connection tracking")?;
        for is_ipv6 in changed.iter().map(|port| port.host_ip.is_ipv6()).collect::<BTreeSet<_>>() {
            conntrack::delete_udp(&mut socket, is_ipv6, is_stale).context("delete UDP conntrack entries")?;
        }
        // Closing it may wait for an RCU grace period.
        self.runtime.spawn_blocking(move || drop(socket));
        Ok(())
    }
}

type Reserved = (PublishedPort, Socket);

fn is_same(port: &PublishedPort, other: &Port) -> bool {
    let protocol = if other.protocol == firewall::Protocol::Udp { Protocol::Udp } else { Protocol::Tcp };
    let host_ip = other.address.unwrap_or(Ipv4Addr::UNSPECIFIED).into();
    port.collides(&PublishedPort { protocol, container_port: 0, host_ip, host_port: other.number })
}

fn local_addresses() -> Result<BTreeSet<Ipv4Addr>> {
    Ok(bridges::routes()?.into_iter().filter(|route| route.is_local).map(|route| route.destination).collect())
}
