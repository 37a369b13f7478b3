//! Finds the machines that respond to ARP for an address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd as _, OwnedFd};

use anyhow::{Context as _, Result};
use nix::sys::socket::{self, AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType};

/// Not the client's own addresses. Otherwise the replies would repair its ARP cache, and hide a missing announcement.
const SENDER_MAC: [u8; 6] = [2, 0, 0, 0, 0x63, 201];
const SENDER_IP: [u8; 4] = [172, 31, 99, 201];
/// The Ethernet type of ARP, and the header for IPv4 over Ethernet up to the operation's low byte.
const HEADER: [u8; 9] = [8, 6, 0, 1, 8, 0, 6, 4, 0];
const REQUEST: u8 = 1;
const REPLY: u8 = 2;

pub struct Prober {
    socket: OwnedFd,
    link: LinkAddr,
}

impl Prober {
    /// Uses the only Ethernet link of the thread's network namespace.
    pub fn open() -> Result<Self> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let socket = socket::socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll)?;
        socket::setsockopt(&socket, socket::sockopt::RcvBufForce, &(8 << 20))?;
        let mut links = nix::ifaddrs::getifaddrs()?.filter_map(|link| link.address?.as_link_addr().copied());
        let link = links.find(|link| link.hatype() == nix::libc::ARPHRD_ETHER).context("find the client's link")?;
        Ok(Self { socket, link })
    }

    pub fn ask(&self, address: Ipv4Addr) -> Result<()> {
        let parts: [&[u8]; 8] =
            [&[0xff; 6], &SENDER_MAC, &HEADER, &[REQUEST], &SENDER_MAC, &SENDER_IP, &[0; 6], &address.octets()];
        socket::sendto(self.socket.as_raw_fd(), &parts.concat(), &self.link, MsgFlags::empty())?;
        Ok(())
    }

    /// The machines that have replied since the last call, by address. A machine's MAC address ends with its number.
    pub fn replies(&self) -> BTreeMap<Ipv4Addr, BTreeSet<usize>> {
        let (mut machines, mut frame) = (BTreeMap::<_, BTreeSet<usize>>::new(), [0; 42]);
        while socket::recv(self.socket.as_raw_fd(), &mut frame, MsgFlags::empty()).is_ok() {
            if frame[..6] == SENDER_MAC && frame[12..21] == HEADER && frame[21] == REPLY {
                let address = Ipv4Addr::new(frame[28], frame[29], frame[30], frame[31]);
                machines.entry(address).or_default().insert(frame[11].into());
            }
        }
        machines
    }
}
