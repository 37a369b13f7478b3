//! Makes the kernel respond to ARP or neighbour solicitations for an address that the node does not have.
//!
//! A proxy ARP entry responds only if the address is routed through another link. That is an empty bridge, where
//! whatever the Service rules do not translate ends. So the address never reaches the host's own ports, and no program
//! can mistake it for an address of the node. The routes also record which addresses an earlier process held.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result};
use futures::TryStreamExt as _;
use nix::net::if_::if_nametoindex;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourFlags};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteScope};
use rtnetlink::{Handle, LinkBridge, NeighbourMessageBuilder, RouteMessageBuilder, new_connection};
use tokio_util::task::AbortOnDropHandle;

use super::fence;
use super::scope::Scope;
use super::wire::Subnet;

pub struct Kernel {
    handle: Handle,
    link: String,
    _driver: AbortOnDropHandle<Result<(), rtnetlink::proto::NetlinkProtoError>>,
}

/// Whether this node may hold addresses. It costs one system call.
pub fn is_in_use(scope: &Scope) -> bool {
    !matches!(link_index(&scope.link), Ok(None))
}

/// `None` if there is no such link. The lookup opens a socket, so it can fail for other reasons.
fn link_index(link: &str) -> Result<Option<u32>> {
    match if_nametoindex(link) {
        Err(nix::errno::Errno::ENODEV) => Ok(None),
        found => found.map(Some).with_context(|| format!("look up link {link}")),
    }
}

fn unless_gone(result: Result<(), rtnetlink::Error>) -> Result<(), rtnetlink::Error> {
    match result {
        Err(rtnetlink::Error::NetlinkError(message))
            if matches!(-message.code, libc::ENOENT | libc::ESRCH | libc::ENODEV) =>
        {
            Ok(())
        }
        other => other,
    }
}

fn host_route(address: IpAddr, link: u32, scope: RouteScope) -> RouteMessage {
    let mut route = match address {
        IpAddr::V4(address) => RouteMessageBuilder::<Ipv4Addr>::new_static().destination_prefix(address, 32).build(),
        IpAddr::V6(address) => RouteMessageBuilder::<Ipv6Addr>::new_static().destination_prefix(address, 128).build(),
    };
    route.header.scope = scope;
    route.attributes.push(RouteAttribute::Oif(link));
    route
}

fn sysctl(name: &str) -> Result<String> {
    let value = std::fs::read_to_string(format!("/proc/sys/net/{name}")).with_context(|| format!("read net/{name}"))?;
    Ok(value.trim().to_owned())
}

/// Writes only a difference, because /proc/sys may be read-only.
pub(super) fn set_sysctl(name: &str, value: &str) -> Result<()> {
    if sysctl(name)? != value {
        std::fs::write(format!("/proc/sys/net/{name}"), value).with_context(|| format!("set net/{name} to {value}"))?;
    }
    Ok(())
}

fn prepare_ipv6(own_link: &str, uplink: &str) -> Result<()> {
    anyhow::ensure!(
        sysctl(&format!("ipv6/conf/{uplink}/forwarding"))? != "0",
        "the kernel responds by proxy only on a link that forwards; hint: set net.ipv6.conf.{uplink}.forwarding to 1"
    );
    set_sysctl(&format!("ipv6/conf/{own_link}/disable_ipv6"), "0")?;
    // It affects only addresses with an entry. Older kernels ignore the link's own setting for unicast solicitations.
    set_sysctl("ipv6/conf/all/proxy_ndp", "1")
}

impl Kernel {
    pub fn open(scope: &Scope) -> Result<Self> {
        let (connection, handle, _) = new_connection().context("open rtnetlink")?;
        let driver = AbortOnDropHandle::new(client::spawn(connection));
        Ok(Self { handle, link: scope.link.clone(), _driver: driver })
    }

    fn index(&self) -> Result<Option<u32>> {
        link_index(&self.link)
    }

    /// The addresses that this node holds.
    pub async fn held(&self) -> Result<BTreeSet<IpAddr>> {
        let mut found = BTreeSet::new();
        let Some(index) = self.index()? else { return Ok(found) };
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut routes = Box::pin(self.handle.route().dump().match_family(family).execute());
            while let Some(route) = routes.try_next().await.context("list routes")? {
                // The kernel adds link-local routes of its own, and its addresses to another table.
                let is_ours = route.header.table == RouteHeader::RT_TABLE_MAIN
                    && matches!(route.header.destination_prefix_length, 32 | 128);
                if is_ours && route.attributes.contains(&RouteAttribute::Oif(index)) {
                    found.extend(route.attributes.iter().find_map(|attribute| match attribute {
                        RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(IpAddr::V4(*address)),
                        RouteAttribute::Destination(RouteAddress::Inet6(address)) => Some(IpAddr::V6(*address)),
                        _ => None,
                    }));
                }
            }
        }
        Ok(found)
    }

    /// Starts responding for the address, or restores what a link reset or a network manager has removed.
    pub async fn hold(&self, address: IpAddr, subnet: &Subnet, is_isolated: bool) -> Result<()> {
        if self.index()?.is_none() {
            let link = LinkBridge::new(&self.link).arp(false).up().build();
            self.handle.link().add(link).execute().await.with_context(|| format!("create link {}", self.link))?;
        }
        let index = self.index()?.with_context(|| format!("link {} is missing", self.link))?;
        if address.is_ipv6() {
            prepare_ipv6(&self.link, &subnet.link)?;
        }
        let mut route = host_route(address, index, RouteScope::Link);
        route.attributes.push(RouteAttribute::PrefSource(subnet.ip.into()));
        self.handle.route().replace(route).execute().await.context("add its route")?;
        // By default the kernel delays each proxy reply by up to 0.8 s. An isolated node keeps that, so that a holder
        // across the partition replies first.
        let delay = format!("ipv{}/neigh/{}/proxy_delay", if address.is_ipv4() { 4 } else { 6 }, subnet.link);
        if let Err(error) = set_sysctl(&delay, if is_isolated { "80" } else { "0" }) {
            tracing::debug!("{error:#}");
        }
        let entry =
            NeighbourMessageBuilder::new().ifindex(subnet.index).destination(address).flags(NeighbourFlags::Proxy);
        self.handle.neighbour().replace(entry.build()).execute().await.context("add its proxy entry")
    }

    /// Stops responding for the address. The link goes with the last one.
    pub async fn release(&self, address: IpAddr) -> Result<()> {
        let Some(index) = self.index()? else { return Ok(()) };
        let entries = self.handle.neighbour().dump().proxy().execute();
        let entries: Vec<_> = entries.try_collect().await.context("list proxy entries")?;
        let destination = NeighbourAttribute::Destination(match address {
            IpAddr::V4(address) => NeighbourAddress::Inet(address),
            IpAddr::V6(address) => NeighbourAddress::Inet6(address),
        });
        for entry in entries.into_iter().filter(|entry| entry.attributes.contains(&destination)) {
            unless_gone(self.handle.neighbour().del(entry).execute().await).context("delete its proxy entry")?;
        }
        let route = host_route(address, index, RouteScope::Nowhere);
        unless_gone(self.handle.route().del(route).execute().await).context("delete its route")?;
        self.remove_unused_link().await
    }

    pub async fn remove_unused_link(&self) -> Result<()> {
        match self.index()? {
            Some(index) if self.held().await?.is_empty() => {
                unless_gone(self.handle.link().del_ifindex(index).execute().await)
                    .with_context(|| format!("delete link {}", self.link))
            }
            _ => Ok(()),
        }
    }
}

/// Stops responding for all addresses of the scope, so that other nodes take them over.
pub async fn release_all(scope: &Scope) -> Result<()> {
    if !is_in_use(scope) {
        return Ok(());
    }
    let kernel = Kernel::open(scope)?;
    for address in kernel.held().await? {
        kernel.release(address).await.with_context(|| format!("release the {} {address}", scope.noun))?;
    }
    fence::remove(scope).await?;
    kernel.remove_unused_link().await
}

/// Keeps the other nodes from taking this node's addresses during a restart. Call it when the proxy is told to stop.
pub async fn keep_during_restart(scope: &Scope) -> Result<()> {
    if !is_in_use(scope) {
        return Ok(());
    }
    let (held, scope) = (Kernel::open(scope)?.held().await?, scope.clone());
    Ok(task::spawn_blocking(move || fence::allow_restart(&scope, &held)).await??)
}
