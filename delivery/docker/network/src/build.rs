//! The bridge of build steps, which any number of processes share without a daemon. Everything here blocks.

use std::fs::File;
use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::{Context, Result};
use kubelet_runtime::cri::DnsConfig;
use kubelet_runtime::files;
use kubelet_runtime::node_dns::NodeDns;
use kubelet_runtime::syscall::netlink::Link;
use nft::{Batch, Connection, Family, Table};
use nix::sys::socket::SockaddrStorage;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use util::cidr::{IpNet, Ipv4Net};

use crate::bridges::{self, Bridge, Bridges, Owner};
use crate::namespace::{self, Interface, Namespace};
use crate::resolver::{self, NoNames, Resolver};
use crate::{Settings, bypass, etc};

/// The engine counts its bridges from 0.
const SLOT: u16 = u16::MAX;

/// Connects build steps.
pub struct BuildBridge {
    settings: Settings,
    bridges: Mutex<Bridges>,
}

/// Serves DNS for a step, if it needs that. The step's address is free again when its namespace ends.
pub struct Lease {
    _resolver: Option<Resolver>,
    address: Ipv4Addr,
    /// Owns the table of [`BuildBridge::bypass_services`], which the kernel deletes with it.
    bypass: Option<Connection>,
    runtime: Handle,
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(connection) = self.bypass.take() {
            // Closing it waits for an RCU grace period.
            drop(self.runtime.spawn_blocking(move || drop(connection)));
        }
    }
}

impl BuildBridge {
    /// Does no IO.
    pub fn new(settings: Settings) -> Self {
        Self { bridges: Mutex::new(Bridges::new(settings.clone(), Owner::Builds)), settings }
    }

    /// The resolver configuration of a step.
    pub fn dns(&self) -> DnsConfig {
        etc::without_names(&NodeDns::read(&self.settings.resolv_conf), resolver::is_on_host)
    }

    /// Gives the network namespace of a process an interface and a default route.
    pub fn connect(&self, pid: i32, runtime: &Handle) -> Result<Lease> {
        let namespace = Namespace::of(pid)?;
        let address = {
            let mut bridges = self.bridges.lock();
            let _lock = self.lock()?;
            let (Bridge { subnet, gateway, .. }, link) = self.ensure(&mut bridges)?;
            let if_free = |address| namespace::is_leased(address).map(|is_leased| (!is_leased).then_some(address));
            let mut hosts = subnet.hosts().filter(|address| *address != gateway);
            let address = hosts.find_map(|address| if_free(address).transpose()).transpose()?;
            let address = address.with_context(|| format!("build steps use all addresses of {subnet}"))?;
            let (prefix, mac) = (subnet.prefix_len(), namespace::default_mac(address));
            let interface = Interface {
                name: "eth0".to_owned(),
                address,
                prefix,
                ipv6: None,
                mac,
                hairpin: false,
                is_isolated: false,
            };
            namespace.plug(link, &interface, Some(gateway))?;
            address
        };
        let start = || {
            let upstream = resolver::upstream(self.settings.resolv_conf.clone());
            Resolver::start(&namespace, Arc::new(NoNames), upstream, runtime)
        };
        let resolver = etc::uses_resolver(&self.dns()).then(start).transpose()?;
        Ok(Lease { _resolver: resolver, address, bypass: None, runtime: runtime.clone() })
    }

    /// Keeps Services from taking over a step's connections, except those to `allowed`, while its lease lasts.
    pub fn bypass_services(&self, lease: &mut Lease, allowed: &[IpNet]) -> Result<()> {
        let resolvers: Vec<Ipv4Addr> = self.dns().servers.iter().filter_map(|server| server.parse().ok()).collect();
        let (chain, rules) = bypass::step_chain(lease.address, allowed, &resolvers);
        // The table of the previous step with this address may still exist.
        let name = format!("cox-{}-step-{}", self.settings.id, uuid::Uuid::new_v4().simple());
        let mut batch = Batch::new(&Table::new(Family::Ip, name));
        batch.add_owned_table();
        batch.write_chain(&chain, &rules);
        let mut connection = Connection::open().context("open nf_tables")?;
        connection.apply(batch).context("write the step's nftables table")?;
        lease.bypass = Some(connection);
        Ok(())
    }

    /// The host's address on the bridge, which is created if it is missing.
    pub fn gateway(&self) -> Result<Ipv4Addr> {
        let mut bridges = self.bridges.lock();
        let _lock = self.lock()?;
        Ok(self.ensure(&mut bridges)?.0.gateway)
    }

    /// The cluster's ranges, and the subnets of all bridges of containers and builds.
    pub fn internal_ranges(&self) -> Result<Vec<Ipv4Net>> {
        let ipv4 = |range| if let IpNet::V4(range) = range { Some(range) } else { None };
        let mut ranges: Vec<Ipv4Net> = (self.settings.ranges)()?.reserved.into_iter().filter_map(ipv4).collect();
        for interface in nix::ifaddrs::getifaddrs().context("list the host's addresses")? {
            let ipv4 = |address: Option<SockaddrStorage>| Some(address?.as_sockaddr_in()?.ip());
            if let Some((address, mask)) = ipv4(interface.address).zip(ipv4(interface.netmask))
                && crate::is_bridge(&interface.interface_name)
            {
                ranges.push(Ipv4Net::with_netmask(address, mask)?.trunc());
            }
        }
        Ok(ranges)
    }

    /// Moves an existing bridge into the current pools, unless a step is using it.
    pub fn follow_pools(&self) -> Result<()> {
        if bridges::find_link(&self.settings.bridge_name(SLOT))?.is_some() {
            self.gateway()?;
        }
        Ok(())
    }

    /// The caller holds [`Self::lock`].
    fn ensure(&self, bridges: &mut Bridges) -> Result<(Bridge, Link)> {
        let name = self.settings.bridge_name(SLOT);
        let mut existing = subnet_of(&name)?;
        if let Some(subnet) = existing
            && !(self.settings.ranges)()?.allows(subnet.into())
            && !namespace::has_leases(subnet)?
        {
            kubelet_runtime::delete_link(&name)?;
            existing = None;
        }
        let subnet = existing.map_or_else(|| self.choose_subnet(), Ok)?;
        let gateway = subnet.hosts().next();
        let gateway = gateway.with_context(|| format!("the subnet {subnet} of {name} is too small"))?;
        let bridge = Bridge {
            name,
            custom_name: None,
            subnet,
            gateway,
            ipv6: None,
            is_internal: false,
            masquerades: true,
            isolates: false,
            mtu: None,
        };
        let link = bridges.ensure_shared(&bridge, existing.is_none())?;
        Ok((bridge, link))
    }

    fn choose_subnet(&self) -> Result<Ipv4Net> {
        (self.settings.ranges)()?.highest_free(&bridges::taken(&self.settings)?).context(
            "no subnet is free for build steps: this machine's routes cover all pools\n\
             hint: set another pool with `cox docker-engine pools`, or use --network host",
        )
    }

    /// Excludes other processes until the file is dropped.
    fn lock(&self) -> Result<File> {
        files::private_directory(&self.settings.directory)?;
        let path = self.settings.directory.join("build.lock");
        let file = File::create(&path).and_then(|file| file.lock().map(|()| file));
        file.with_context(|| format!("lock {}", path.display()))
    }
}

/// The subnet that is routed to a link. The kernel is the only record of it.
fn subnet_of(name: &str) -> Result<Option<Ipv4Net>> {
    let Some(link) = bridges::find_link(name)? else { return Ok(None) };
    let route = bridges::routes()?.into_iter().find(|route| route.is_in_main_table && route.link == Some(link.index));
    if route.is_none() {
        // It is down, and may still have the address of a subnet that is not free any more.
        kubelet_runtime::delete_link(name)?;
    }
    Ok(route.and_then(|route| Ipv4Net::new(route.destination, route.prefix).ok()))
}
