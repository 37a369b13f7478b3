//! Finds out whether this machine can hold an API address. It changes nothing here, and the other machines need only
//! their kernels to respond.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sys::socket::{MsgFlags, recv, sendto};
use tokio::time::sleep;

use super::arp::{Frame, Message};
pub use super::arp::{Mac, display_mac};
pub use super::wire::Subnet;
use super::wire::{self, IcmpFilter, MAX_FRAME_LEN, NDP_FILTER, Wire};
use super::{MAX_FRAMES, packet};

/// What to do where the network cannot move an address.
pub const ALTERNATIVE: &str = "omit --api-address, put a load balancer or a DNS name in front of the servers, and pass \
                               its address or name with --tls-san";

const ROUNDS: usize = 10;
const ROUND: Duration = Duration::from_millis(50);
const IPV4: [u8; 2] = [0x08, 0];
const ECHO_REPLIES: IcmpFilter = IcmpFilter { protocol_at: 23, protocol: packet::ICMP, type_at: 34, types: [0; 2] };

/// The subnet on which this machine would announce the address.
///
/// # Errors
/// There is none, or the address cannot be given to a further host on it. The message has a hint.
pub fn subnet(address: IpAddr) -> Result<Subnet> {
    const HINT: &str = "hint: choose an unused address on the servers' subnet";
    let subnets = wire::subnets().context("list the network interfaces")?;
    if let Some(own) = subnets.iter().find(|subnet| subnet.ip == address) {
        bail!("the API address {address} is this machine's own address on {}\n{HINT}", own.link);
    }
    let Some(subnet) = wire::subnet_of(&subnets, address) else {
        let usable = subnets.iter().filter(|it| it.ip.is_ipv4() == address.is_ipv4());
        let usable = usable.filter(|it| it.network.prefix_len() < it.network.max_prefix_len());
        let mut usable = usable.filter(|it| !matches!(it.ip, IpAddr::V6(ip) if ip.is_unicast_link_local()));
        let failed = format!("the API address {address} is on no Ethernet subnet of this machine");
        match usable.next() {
            Some(other) => {
                bail!("{failed}, which has {} on {}\n{HINT}; or {ALTERNATIVE}", other.network.trunc(), other.link)
            }
            None => bail!(
                "{failed}: its links are down, have single addresses (/32 or /128), or do not use ARP, so its network \
                 cannot move an address\nhint: {ALTERNATIVE}"
            ),
        }
    };
    if address == subnet.network.network() || (address.is_ipv4() && address == subnet.network.broadcast()) {
        bail!("the API address {address} is the network or broadcast address of {}\n{HINT}", subnet.network.trunc());
    }
    Ok(subnet.clone())
}

/// A machine that responds for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    pub mac: Mac,
    /// Whether it announces the address as `cox` does, for this cluster or another.
    pub is_cox: bool,
}

/// Probes the subnet for the holder of the address. Returns `None` after half a second without a response.
pub async fn owner(subnet: &Subnet, address: IpAddr) -> Result<Option<Owner>> {
    let mut wire = Wire::open().context("open a packet socket")?;
    wire.receive_ndp(address.is_ipv6()).context("open a packet socket for IPv6")?;
    let mut found = None;
    for _ in 0..ROUNDS {
        wire.send(subnet, address, Message::Probe).with_context(|| format!("send a probe on {}", subnet.link))?;
        sleep(ROUND).await;
        let frames = wire.receive(MAX_FRAMES).into_iter();
        for (_, frame) in frames.filter(|(index, frame)| *index == subnet.index && frame.address == address) {
            match frame.message {
                Message::Announce { .. } | Message::Fallback => {
                    return Ok(Some(Owner { mac: frame.sender, is_cox: true }));
                }
                Message::Reply | Message::Foreign => found = Some(Owner { mac: frame.sender, is_cox: false }),
                Message::Probe | Message::Release => {}
            }
        }
    }
    Ok(found)
}

/// How far an exchange with another machine got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// An ARP reply arrived. In a cloud, the hypervisor may have sent it.
    Arp,
    /// An IP packet arrived: an echo reply, or a neighbour advertisement.
    Ip,
}

/// The best response of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Response {
    pub mac: Mac,
    pub reach: Reach,
}

/// Sends requests from `source` to the `peers` on the subnet for up to half a second, and returns those that responded.
///
/// The peers learn that `source` is at this machine, so it must be this machine's address or an unused one.
pub async fn exchange(subnet: &Subnet, source: IpAddr, peers: &[IpAddr]) -> Result<BTreeMap<IpAddr, Response>> {
    let (ether_type, filter) =
        if source.is_ipv4() { (libc::ETH_P_IP, &ECHO_REPLIES) } else { (libc::ETH_P_IPV6, &NDP_FILTER) };
    let open = |ether_type| wire::open_socket(ether_type).context("open a packet socket");
    let (arp, ip) = (open(libc::ETH_P_ARP)?, open(ether_type)?);
    wire::receive_only(&ip, filter).context("filter a packet socket")?;
    let mut found = BTreeMap::<IpAddr, Response>::new();
    for _ in 0..ROUNDS {
        let mut frames = Vec::new();
        for peer in peers.iter().filter(|peer| found.get(*peer).is_none_or(|it| it.reach < Reach::Ip)) {
            frames.extend(Frame { sender: subnet.mac, address: *peer, message: Message::Probe }.encode(source));
            let echo = |to: &Response| [&to.mac[..], &subnet.mac, &IPV4, &packet::echo_request(source, *peer)].concat();
            frames.extend(found.get(peer).map(echo));
        }
        if frames.is_empty() {
            break;
        }
        for frame in frames {
            sendto(arp.as_raw_fd(), &frame, &subnet.hardware, MsgFlags::empty())
                .with_context(|| format!("send a probe on {}", subnet.link))?;
        }
        sleep(ROUND).await;
        for socket in [&arp, &ip] {
            let mut bytes = [0; MAX_FRAME_LEN];
            let received = std::iter::from_fn(|| {
                let len = recv(socket.as_raw_fd(), &mut bytes, MsgFlags::empty()).ok()?;
                Some(bytes.get(..len).and_then(|frame| response_to(source, frame)))
            });
            for (peer, response) in received.take(MAX_FRAMES).flatten().filter(|(peer, _)| peers.contains(peer)) {
                let best = found.entry(peer).or_insert(response);
                best.reach = best.reach.max(response.reach);
            }
        }
    }
    Ok(found)
}

/// The sender and kind of an Ethernet frame, if it is a response that is addressed to `source`.
fn response_to(source: IpAddr, bytes: &[u8]) -> Option<(IpAddr, Response)> {
    let (mac, rest) = bytes.get(6..)?.split_first_chunk::<6>()?;
    let (peer, destination_at, reach) = if rest.starts_with(&IPV4) {
        (IpAddr::from(*bytes.get(26..)?.first_chunk::<4>()?), 30, Reach::Ip)
    } else {
        let peer = Frame::parse(bytes).filter(|frame| frame.message == Message::Reply)?.address;
        // ARP's target address and IPv6's destination happen to have the same offset.
        (peer, 38, if peer.is_ipv4() { Reach::Arp } else { Reach::Ip })
    };
    bytes.get(destination_at..)?.starts_with(&nft::octets(source)).then_some((peer, Response { mac: *mac, reach }))
}
