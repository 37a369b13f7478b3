//! Which address this machine is known by.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::fd::AsRawFd as _;

use anyhow::{Context, Result, bail};

use crate::node_address::Family;

/// The address that [`crate::node_address`] chooses. Fails if the machine has none.
pub fn default_address() -> Result<IpAddr> {
    match crate::node_address::find(None)? {
        Some(choice) => Ok(choice.address.addr()),
        None => bail!(
            "this machine has only loopback addresses, link-local ones or those of container bridges\n\
             hint: connect it to a network, or set the node's address with --node-ip"
        ),
    }
}

/// Connecting a datagram socket sends nothing; it only asks the routing table.
pub fn routed_address(family: Family) -> Result<Option<IpAddr>> {
    let (any, remote): (IpAddr, IpAddr) = match family {
        Family::V4 => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into()),
        Family::V6 => (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()),
    };
    let Some(socket) = probe_socket(any)? else { return Ok(None) };
    let address = socket.connect((remote, 9)).and_then(|()| socket.local_addr()).ok().map(|local| local.ip());
    Ok(address.filter(|address| !address.is_loopback() && !address.is_unspecified()))
}

/// A UDP socket on `any`, or `None` if the machine lacks that family. A lack of descriptors or memory is an error.
fn probe_socket(any: IpAddr) -> Result<Option<UdpSocket>> {
    use nix::libc::{EMFILE, ENFILE, ENOBUFS, ENOMEM};
    match UdpSocket::bind((any, 0)) {
        Err(error) if matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOBUFS | ENOMEM)) => {
            Err(error).context("open a socket to inspect the network")
        }
        bound => Ok(bound.ok()),
    }
}

/// Whether `[::]` can be bound. It cannot on a kernel that was built or booted without IPv6.
pub fn has_ipv6() -> bool {
    // If that is unknown, the caller's own use of IPv6 works or reports the error.
    !matches!(probe_socket(Ipv6Addr::UNSPECIFIED.into()), Ok(None))
}

/// The addresses of each interface, by its name.
pub type Interfaces = BTreeMap<String, Vec<IpAddr>>;

pub fn interfaces() -> Result<Interfaces> {
    let mut all = Interfaces::new();
    for entry in nix::ifaddrs::getifaddrs().context("list the machine's addresses")? {
        // An address with a label appears as `eth0:label`.
        let name = entry.interface_name.split(':').next().unwrap_or_default().to_owned();
        let v4 = entry.address.and_then(|it| Some(IpAddr::V4(it.as_sockaddr_in()?.ip())));
        let v6 = entry.address.and_then(|it| Some(IpAddr::V6(it.as_sockaddr_in6()?.ip())));
        all.entry(name).or_default().extend(v4.or(v6));
    }
    Ok(all)
}

/// Whether one of this machine's interfaces has the address.
pub fn is_local(ip: IpAddr) -> Result<bool> {
    Ok(interfaces()?.values().any(|addresses| addresses.contains(&ip)))
}

/// The interface through which a node reaches the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Uplink {
    pub name: String,
    pub mtu: u32,
}

/// The interface with the address `ip`. If that is the loopback interface or there is none, as behind NAT, it is the
/// interface of the default address.
pub fn uplink(ip: IpAddr) -> Result<Option<Uplink>> {
    let all = interfaces()?;
    let holder = |ip| all.iter().find(|(name, addresses)| *name != "lo" && addresses.contains(&ip));
    let found = match holder(ip) {
        None => crate::node_address::find(None)?.and_then(|choice| holder(choice.address.addr())),
        found => found,
    };
    let Some(((name, _), socket)) = found.zip(probe_socket(Ipv4Addr::UNSPECIFIED.into())?) else { return Ok(None) };
    Ok(mtu_of(&socket, name).map(|mtu| Uplink { name: name.clone(), mtu }))
}

/// Asks the kernel, because /sys may show another network namespace.
fn mtu_of(socket: &UdpSocket, interface: &str) -> Option<u32> {
    use nix::libc;
    let ifr_ifru = libc::__c_anonymous_ifr_ifru { ifru_mtu: 0 };
    let mut request = libc::ifreq { ifr_name: [0; libc::IFNAMSIZ], ifr_ifru };
    for (slot, byte) in request.ifr_name.iter_mut().zip(interface.bytes().take(libc::IFNAMSIZ - 1)) {
        *slot = byte as libc::c_char;
    }
    // SAFETY: the call writes only within `request`, and `ifru_mtu` is initialised whether or not it succeeds.
    let (result, mtu) = unsafe {
        (libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFMTU as _, &raw mut request), request.ifr_ifru.ifru_mtu)
    };
    u32::try_from(mtu).ok().filter(|_| result == 0)
}

/// The node's default name: the host name in lower case, as the kubelet has it.
pub fn host_name() -> Result<String> {
    let name = nix::unistd::gethostname().context("get the host name")?;
    let name = name.to_string_lossy().trim().to_lowercase();
    if name.is_empty() {
        bail!("this machine has no host name\nhint: set the node's name with --node-name");
    }
    Ok(name)
}
