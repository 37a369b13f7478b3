//! The ARP frames that nodes send about a load balancer address, and what a received frame means.
//!
//! Receivers ignore the target hardware address of a request, so nodes use it to recognise each other's frames.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::ndp;

pub type Mac = [u8; 6];

/// The minimum Ethernet frame, without its checksum.
const FRAME_LEN: usize = 60;
const BROADCAST: Mac = [0xff; 6];
/// EtherType ARP; hardware Ethernet, protocol IPv4, and the lengths of their addresses.
const HEADER: [u8; 8] = [0x08, 0x06, 0, 1, 0x08, 0, 6, 4];
const REQUEST: u8 = 1;
const REPLY: u8 = 2;
/// A locally administered prefix. The kind of message and a term follow it.
const MARKER: [u8; 3] = [0x02, b'c', b'x'];

/// The address in its usual notation.
pub fn display_mac(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// What a frame says about an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// A gratuitous request of the node that holds the address. Each takeover increases the term.
    Announce { term: u16 },
    /// An isolated node holds the address until a better one takes it. Unlike an announcement, it attracts no clients.
    Fallback,
    /// A node asks whether anybody responds, before it takes the address.
    Probe,
    /// The holder has given the address up.
    Release,
    /// A reply. Nodes send one when they take an address, for devices that ignore gratuitous requests.
    Reply,
    /// A machine that is not a node uses the address as its own. Never sent.
    Foreign,
}

/// A message, with its sender and the address that it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    pub sender: Mac,
    pub address: IpAddr,
    pub message: Message,
}

impl Message {
    /// The bytes by which nodes recognise it. Other machines send the messages that have none.
    pub(super) fn marker(self) -> Option<Vec<u8>> {
        let (kind, term) = match self {
            Self::Announce { term } => (b'a', term),
            Self::Fallback => (b'f', 0),
            Self::Probe => (b'p', 0),
            Self::Release => (b'r', 0),
            Self::Reply | Self::Foreign => return None,
        };
        Some([&MARKER[..], &[kind], &term.to_be_bytes()].concat())
    }

    pub(super) fn from_marker(bytes: &[u8]) -> Option<Self> {
        match bytes.strip_prefix(&MARKER)? {
            [b'a', high, low] => Some(Self::Announce { term: u16::from_be_bytes([*high, *low]) }),
            [b'f', ..] => Some(Self::Fallback),
            [b'p', ..] => Some(Self::Probe),
            [b'r', ..] => Some(Self::Release),
            _ => None,
        }
    }
}

impl Frame {
    /// The frame for all machines on the link. `own_ip` is the sender's address there: a kernel that responds by proxy
    /// ignores probes from 0.0.0.0. `None` if it is of another IP version than the frame's address.
    pub fn encode(&self, own_ip: IpAddr) -> Option<Vec<u8>> {
        match (self.address, own_ip) {
            (IpAddr::V4(address), IpAddr::V4(own_ip)) => Some(self.encode_arp(address, own_ip)),
            (IpAddr::V6(address), IpAddr::V6(own_ip)) => Some(ndp::encode(self.sender, own_ip, address, self.message)),
            _ => None,
        }
    }

    /// Parses an Ethernet frame. Returns `None` unless it is an ARP or neighbour discovery message.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        Self::parse_arp(bytes).or_else(|| ndp::parse(bytes))
    }

    fn encode_arp(&self, address: Ipv4Addr, own_ip: Ipv4Addr) -> Vec<u8> {
        let marker = self.message.marker().unwrap_or_else(|| vec![0; 6]);
        let (operation, sender_ip, target) = match self.message {
            Message::Announce { .. } | Message::Foreign => (REQUEST, address, marker),
            Message::Fallback | Message::Probe | Message::Release => (REQUEST, own_ip, marker),
            Message::Reply => (REPLY, address, self.sender.to_vec()),
        };
        let mut bytes = [&BROADCAST[..], &self.sender, &HEADER, &[0, operation], &self.sender].concat();
        bytes.extend(sender_ip.octets().into_iter().chain(target).chain(address.octets()));
        bytes.resize(FRAME_LEN, 0);
        bytes
    }

    fn parse_arp(bytes: &[u8]) -> Option<Self> {
        let rest = bytes.get(12..)?.strip_prefix(&HEADER)?;
        let (operation, rest) = rest.split_first_chunk::<2>()?;
        let (sender, rest) = rest.split_first_chunk::<6>()?;
        let (sender_ip, rest) = rest.split_first_chunk::<4>()?;
        let (target, rest) = rest.split_first_chunk::<6>()?;
        let target_ip = rest.first_chunk::<4>()?;
        let (address, message) = match (*operation, Message::from_marker(target)) {
            ([0, REQUEST], Some(message)) => (target_ip, message),
            ([0, REQUEST], _) => (sender_ip, Message::Foreign),
            ([0, REPLY], _) => (sender_ip, Message::Reply),
            _ => return None,
        };
        Some(Self { sender: *sender, address: IpAddr::from(*address), message })
    }
}

/// For the fuzzer: parses a frame and encodes it again.
pub fn untrusted(bytes: &[u8]) -> Option<Vec<u8>> {
    let frame = Frame::parse(bytes)?;
    frame.encode(Ipv4Addr::UNSPECIFIED.into()).or_else(|| frame.encode(Ipv6Addr::UNSPECIFIED.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip_and_truncated_ones_are_ignored() {
        let (address, own) = (Ipv4Addr::new(192, 0, 2, 200), Ipv4Addr::new(192, 0, 2, 1));
        let announce = Message::Announce { term: 258 };
        for message in [announce, Message::Fallback, Message::Probe, Message::Release, Message::Reply, Message::Foreign]
        {
            let frame = Frame { sender: [2, 0, 0, 0, 0, 1], address: address.into(), message };
            let bytes = frame.encode(own.into()).unwrap_or_default();
            assert_eq!(Frame::parse(&bytes), Some(frame));
            assert!((0..42).all(|len| Frame::parse(&bytes[..len]).is_none()));
            // A probe or a release must not put the sender into the neighbours' caches for the address.
            let claims = !matches!(message, Message::Fallback | Message::Probe | Message::Release);
            assert_eq!(bytes[28..32] == address.octets(), claims, "{message:?}");
        }
    }
}
