//! A container's network namespace, and the veth pairs that connect it to bridges. Everything here blocks.
//!
//! The host's end of a pair is named after the container's address. So the link is the lease of that address, for
//! every process, and the kernel ends the lease with the namespace.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result, anyhow, ensure};
use kubelet_runtime::mac_of;
use kubelet_runtime::syscall::netlink::{Batch, Link, Mac, Socket, VethEnd};
use nix::sched::{CloneFlags, setns};
use parking_lot::Mutex;
use util::cidr::{IpNet, Ipv4Net};

const PORT_PREFIX: &str = "cxv";

/// An interface of a container.
#[derive(Clone, Debug)]
pub struct Interface {
    /// Such as `eth0`.
    pub name: String,
    pub address: Ipv4Addr,
    pub prefix: u8,
    /// Its IPv6 address, with the prefix length of the subnet.
    pub ipv6: Option<IpNet>,
    pub mac: Mac,
    /// Whether the container has published ports, which it must reach through the host's address too.
    pub hairpin: bool,
    /// Whether the bridge keeps it from the other isolated interfaces.
    pub is_isolated: bool,
}

/// Keeps a network namespace alive, so that a reused process ID cannot lead to another.
pub struct Namespace {
    file: File,
    /// The socket that [`Self::plug`] opened inside. Reusing it saves [`Self::set_gateway`] a thread.
    spare_socket: Mutex<Option<Socket>>,
}

impl Namespace {
    /// The namespace of a process.
    ///
    /// # Errors
    /// The process is gone, or is in the host's namespace.
    pub fn of(pid: i32) -> Result<Self> {
        let path = format!("/proc/{pid}/ns/net");
        let file = File::open(&path).with_context(|| format!("open {path}"))?;
        let host = fs::metadata("/proc/thread-self/ns/net").context("read the host's network namespace")?;
        ensure!(file.metadata()?.ino() != host.ino(), "process {pid} has no network namespace of its own");
        Ok(Self { file, spare_socket: Mutex::default() })
    }

    /// Runs `work` on a thread in the namespace. The sockets that it opens stay there. It must not call
    /// `spawn_blocking`, which may start a thread of the pool that would stay there too.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, || {
                setns(&self.file, CloneFlags::CLONE_NEWNET).context("enter the container's network namespace")?;
                work()
            });
            thread.context("start a thread")?.join().map_err(|_| anyhow!("a thread in a network namespace panicked"))?
        })
    }

    /// Adds an interface on a bridge, with a default route if there is a `gateway`. It takes over a lease that is left
    /// from an earlier container. After a failure the interface does not exist.
    pub fn plug(&self, bridge: Link, interface: &Interface, gateway: Option<Ipv4Addr>) -> Result<()> {
        let (host, port) = (Socket::open().context("open netlink")?, port_name(interface.address));
        if host.link(&port)?.is_some() {
            unplug(interface.address)?;
        }
        let inside = self.enter(|| {
            // A kernel may lack IPv6, and /proc/sys may be read-only. The interface works without these settings.
            let settings: &[_] = match interface.ipv6 {
                Some(_) => &[("disable_ipv6", "0"), ("accept_ra", "0"), ("accept_dad", "0"), ("ndisc_notify", "1")],
                None => &[("disable_ipv6", "1")],
            };
            for (name, value) in settings {
                _ = fs::write(format!("/proc/sys/net/ipv6/conf/default/{name}"), value);
            }
            _ = fs::write("/proc/sys/net/ipv4/conf/default/arp_notify", "1");
            Socket::open().context("open netlink")
        })?;
        let mut batch = Batch::default();
        let outer = VethEnd { name: &port, mac: mac_of(interface.address, true) };
        batch.veth(
            &outer,
            &VethEnd { name: &interface.name, mac: interface.mac },
            Some(self.file.as_raw_fd()),
            bridge.mtu,
        );
        host.apply(&batch)?;
        let configured = configure(&host, &inside, bridge, interface, gateway);
        configured.inspect_err(|_| _ = unplug(interface.address))?;
        *self.spare_socket.lock() = Some(inside);
        Ok(())
    }

    /// Replaces the default route of the gateway's IP version.
    pub fn set_gateway(&self, interface: &str, gateway: IpAddr) -> Result<()> {
        let spare = self.spare_socket.lock().take();
        let inside = spare.map_or_else(|| self.enter(|| Socket::open().context("open netlink")), Ok)?;
        let mut batch = Batch::default();
        batch.default_route(inside.index(interface).with_context(|| format!("find {interface}"))?, gateway);
        Ok(inside.apply(&batch)?)
    }
}

fn configure(
    host: &Socket,
    inside: &Socket,
    bridge: Link,
    interface: &Interface,
    gateway: Option<Ipv4Addr>,
) -> Result<()> {
    let port = port_name(interface.address);
    _ = fs::write(format!("/proc/sys/net/ipv6/conf/{port}/disable_ipv6"), "1");
    join(bridge, interface.address, interface.hairpin, interface.is_isolated)?;
    let index = inside.index(&interface.name).with_context(|| format!("find {}", interface.name))?;
    let mut batch = Batch::default();
    batch.link_up(&interface.name);
    batch.subnet_address(index, interface.address, interface.prefix);
    if let Some(address) = interface.ipv6 {
        batch.subnet_address(index, address.addr(), address.prefix_len());
    }
    if let Some(gateway) = gateway {
        batch.default_route(index, gateway);
    }
    inside.apply(&batch)?;
    // Carrier changes take effect in the background, or when a link is read. Until then packets are lost.
    inside.link(&interface.name)?;
    host.link(&port)?;
    host.link_at(bridge.index)?;
    // This sends a gratuitous ARP request, for neighbours that knew the address with another MAC address.
    let mut batch = Batch::default();
    batch.mac(&interface.name, interface.mac);
    Ok(inside.apply(&batch)?)
}

/// Makes the host's end of an interface a port of the bridge.
pub fn join(bridge: Link, address: Ipv4Addr, hairpin: bool, is_isolated: bool) -> Result<()> {
    let (mut batch, port) = (Batch::default(), port_name(address));
    batch.join_bridge(&port, bridge.index);
    if hairpin {
        batch.hairpin(&port);
    }
    if is_isolated {
        batch.isolate(&port);
    }
    Ok(Socket::open().context("open netlink")?.apply(&batch)?)
}

/// Deletes the interface with this address, if there is one. It waits for an RCU grace period.
pub fn unplug(address: Ipv4Addr) -> Result<()> {
    Ok(kubelet_runtime::delete_link(&port_name(address))?)
}

/// Whether an interface has this address. That of an exited container lasts until the kernel has freed its namespace.
pub fn is_leased(address: Ipv4Addr) -> Result<bool> {
    // `if_nametoindex` would make the kernel run modprobe for a missing link.
    Ok(Socket::open().and_then(|socket| socket.link(&port_name(address))).context("look for a link")?.is_some())
}

/// Whether an interface has an address in the subnet.
pub(crate) fn has_leases(subnet: Ipv4Net) -> Result<bool> {
    let ports = Socket::open().and_then(|socket| socket.links(PORT_PREFIX)).context("list links")?;
    let mut leased = ports.iter().filter_map(|port| u32::from_str_radix(port.strip_prefix(PORT_PREFIX)?, 16).ok());
    Ok(leased.any(|bits| subnet.contains(&Ipv4Addr::from_bits(bits))))
}

/// The MAC address for an interface that requests none. Neighbours' caches stay valid when the address is reused.
pub fn default_mac(address: Ipv4Addr) -> Mac {
    mac_of(address, false)
}

fn port_name(address: Ipv4Addr) -> String {
    format!("{PORT_PREFIX}{:08x}", address.to_bits())
}
