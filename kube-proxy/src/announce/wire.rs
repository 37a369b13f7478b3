//! The node's Ethernet links, and the packet sockets for ARP and neighbour discovery on them.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrStorage, recvfrom, sendto};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use util::cidr::IpNet;

use super::arp::{Frame, Mac, Message};
use super::ndp;

/// Holds all that is read of a frame.
pub(super) const MAX_FRAME_LEN: usize = 128;

/// A subnet on an Ethernet link that is up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subnet {
    pub link: String,
    pub index: u32,
    pub mac: Mac,
    /// This node's address in it.
    pub ip: IpAddr,
    pub network: IpNet,
    pub(super) hardware: LinkAddr,
}

/// The subnets on which this node can announce addresses.
pub fn subnets() -> io::Result<Vec<Subnet>> {
    let is_usable = |flags: InterfaceFlags| {
        flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING)
            && !flags.contains(InterfaceFlags::IFF_NOARP)
    };
    let all: Vec<_> = getifaddrs()?.filter(|entry| is_usable(entry.flags)).collect();
    let subnets = all.iter().filter_map(|entry| {
        let ip = ip_of(entry.address?)?;
        let network = IpNet::with_netmask(ip, ip_of(entry.netmask?)?).ok()?;
        // An address with a label is listed as `eth0:1`.
        let link = entry.interface_name.split(':').next()?;
        let mut of_link = all.iter().filter(|other| other.interface_name == link);
        let hardware = of_link.find_map(|other| other.address?.as_link_addr().copied())?;
        let (index, mac) = (u32::try_from(hardware.ifindex()).ok()?, hardware.addr()?);
        let subnet = Subnet { link: link.to_owned(), index, mac, ip, network, hardware };
        (hardware.hatype() == libc::ARPHRD_ETHER).then_some(subnet)
    });
    Ok(subnets.collect())
}

fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    address.as_sockaddr_in().map(|it| it.ip().into()).or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
}

/// The narrowest subnet that contains the address. `None` also if the address is the node's own.
pub fn subnet_of(subnets: &[Subnet], address: IpAddr) -> Option<&Subnet> {
    let containing = subnets.iter().filter(|subnet| subnet.network.contains(&address));
    let narrowest = containing.min_by_key(|subnet| std::cmp::Reverse(subnet.network.prefix_len()));
    narrowest.filter(|_| subnets.iter().all(|subnet| subnet.ip != address))
}

/// Receives the ARP frames of all links, and on request those of neighbour discovery.
pub struct Wire {
    arp: AsyncFd<OwnedFd>,
    ndp: Option<AsyncFd<OwnedFd>>,
}

pub(super) fn open_socket(ether_type: i32) -> io::Result<AsyncFd<OwnedFd>> {
    let kind = libc::SOCK_RAW | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
    let protocol = i32::from((ether_type as u16).to_be());
    // SAFETY: the call takes no pointers. nix has no name for this protocol.
    let fd = nix::errno::Errno::result(unsafe { libc::socket(libc::AF_PACKET, kind, protocol) })?;
    // SAFETY: the descriptor is new, so nothing else owns it.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    // SAFETY: an `OwnedFd` always gives the same descriptor, which is open until it is dropped.
    Ok(unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?)
}

/// Selects ICMP or ICMPv6 messages. The offsets count from the start of the Ethernet frame.
pub(super) struct IcmpFilter {
    pub protocol_at: usize,
    pub protocol: u8,
    pub type_at: usize,
    pub types: [u8; 2],
}

pub(super) const NDP_FILTER: IcmpFilter = IcmpFilter {
    protocol_at: ndp::NEXT_HEADER_AT,
    protocol: ndp::ICMPV6,
    type_at: ndp::MESSAGE_AT,
    types: [ndp::SOLICITATION, ndp::ADVERTISEMENT],
};

/// Makes the kernel keep all other packets from the socket.
pub(super) fn receive_only(socket: &AsyncFd<OwnedFd>, filter: &IcmpFilter) -> io::Result<()> {
    let step = |code: u32, k: usize, jt, jf| libc::sock_filter { code: code as u16, jt, jf, k: k as u32 };
    let load = |offset| step(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, offset, 0, 0);
    let equals = |value: u8, yes, no| step(libc::BPF_JMP | libc::BPF_JEQ, value.into(), yes, no);
    let mut steps = [
        load(filter.protocol_at),
        equals(filter.protocol, 0, 4),
        load(filter.type_at),
        equals(filter.types[0], 1, 0),
        equals(filter.types[1], 0, 1),
        step(libc::BPF_RET, MAX_FRAME_LEN, 0, 0),
        step(libc::BPF_RET, 0, 0, 0),
    ];
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    let (value, len) = ((&raw const program).cast(), size_of_val(&program) as libc::socklen_t);
    // SAFETY: `program` and its steps outlive the call, and the kernel copies them.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, value, len) };
    Ok(nix::errno::Errno::result(result).map(drop)?)
}

impl Wire {
    pub fn open() -> io::Result<Self> {
        Ok(Self { arp: open_socket(libc::ETH_P_ARP)?, ndp: None })
    }

    /// Starts or stops receiving neighbour discovery, which costs every IPv6 packet a filter.
    pub fn receive_ndp(&mut self, is_needed: bool) -> io::Result<()> {
        if !is_needed {
            self.ndp = None;
        } else if self.ndp.is_none() {
            let socket = open_socket(libc::ETH_P_IPV6)?;
            receive_only(&socket, &NDP_FILTER)?;
            self.ndp = Some(socket);
        }
        Ok(())
    }

    /// `address` must be of the subnet's IP version.
    pub fn send(&self, subnet: &Subnet, address: IpAddr, message: Message) -> io::Result<()> {
        let bytes = Frame { sender: subnet.mac, address, message }.encode(subnet.ip);
        // The socket's protocol selects only what it receives.
        sendto(self.arp.as_raw_fd(), &bytes.ok_or(io::ErrorKind::InvalidInput)?, &subnet.hardware, MsgFlags::empty())?;
        Ok(())
    }

    /// Waits until a frame may have arrived. The caller then reads all that have.
    pub async fn readable(&self) {
        let ready = tokio::select! {
            ready = self.arp.readable() => ready,
            Some(ready) = async { Some(self.ndp.as_ref()?.readable().await) } => ready,
        };
        match ready {
            Ok(mut ready) => ready.clear_ready(),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }

    /// Up to `limit` frames of each protocol that have arrived, each with the index of its link.
    pub fn receive(&self, limit: usize) -> Vec<(u32, Frame)> {
        let (mut bytes, mut frames) = ([0; MAX_FRAME_LEN], Vec::new());
        for socket in std::iter::once(&self.arp).chain(&self.ndp) {
            let received = std::iter::from_fn(|| {
                let (len, from) = recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut bytes).ok()?;
                let index = from.and_then(|from| u32::try_from(from.ifindex()).ok());
                Some(index.zip(bytes.get(..len).and_then(Frame::parse)))
            });
            frames.extend(received.take(limit).flatten());
        }
        frames
    }
}
