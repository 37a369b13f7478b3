//! The messages of [`super::arp`] for IPv6 addresses, as neighbour solicitations and advertisements (RFC 4861).
//!
//! Nodes recognise each other's by an experimental option (RFC 4727), which other receivers ignore. All go to the
//! all-nodes address, because standbys are not in the address's own multicast group.

use std::net::{IpAddr, Ipv6Addr};

use super::arp::{Frame, Mac, Message};

pub const ICMPV6: u8 = 58;
pub const SOLICITATION: u8 = 135;
pub const ADVERTISEMENT: u8 = 136;
/// Offsets in the Ethernet frame.
pub const NEXT_HEADER_AT: usize = 20;
pub const MESSAGE_AT: usize = 54;

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_NODES_MAC: Mac = [0x33, 0x33, 0, 0, 0, 1];
const ETHER_TYPE: [u8; 2] = [0x86, 0xdd];
/// No packet that a router has forwarded has this hop limit.
const ON_LINK: u8 = 255;
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;
const SOURCE_MAC_OPTION: u8 = 1;
const TARGET_MAC_OPTION: u8 = 2;
const MARKER_OPTION: u8 = 253;

/// The Ethernet frame of a message about `address`.
pub fn encode(sender: Mac, own_ip: Ipv6Addr, address: Ipv6Addr, message: Message) -> Vec<u8> {
    let (kind, flags, mac_option) = match message {
        Message::Announce { .. } | Message::Foreign => (ADVERTISEMENT, OVERRIDE, TARGET_MAC_OPTION),
        Message::Reply => (ADVERTISEMENT, 0, TARGET_MAC_OPTION),
        Message::Fallback | Message::Probe | Message::Release => (SOLICITATION, 0, SOURCE_MAC_OPTION),
    };
    let mut body = [&[kind, 0, 0, 0, flags, 0, 0, 0][..], &address.octets(), &[mac_option, 1], &sender].concat();
    if let Some(marker) = message.marker() {
        body.extend([MARKER_OPTION, 1].into_iter().chain(marker));
    }
    let (addresses, len) = ([own_ip.octets(), ALL_NODES.octets()].concat(), body.len() as u8);
    let sum = checksum(&[&addresses[..], &[0, len, 0, ICMPV6], &body].concat());
    body[2..4].copy_from_slice(&sum.to_be_bytes());
    [&ALL_NODES_MAC[..], &sender, &ETHER_TYPE, &[0x60, 0, 0, 0, 0, len, ICMPV6, ON_LINK], &addresses, &body].concat()
}

/// The Internet checksum of an even number of bytes.
pub fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks::<2>().0.iter().map(|word| u16::from_be_bytes(*word));
    !words.fold(0u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}

/// Returns `None` unless the Ethernet frame is an advertisement, or a solicitation of a node.
pub fn parse(bytes: &[u8]) -> Option<Frame> {
    let (sender, rest) = bytes.get(6..)?.split_first_chunk::<6>()?;
    if !rest.starts_with(&ETHER_TYPE) || !bytes.get(NEXT_HEADER_AT..)?.starts_with(&[ICMPV6, ON_LINK]) {
        return None;
    }
    let (&[kind, _, _, _, flags, ..], rest) = bytes.get(MESSAGE_AT..)?.split_first_chunk::<8>()?;
    let (target, options) = rest.split_first_chunk::<16>()?;
    // A node's frame has the marker after its MAC address.
    let marker = options.get(8..16).and_then(|option| option.strip_prefix(&[MARKER_OPTION, 1]));
    let message = match (kind, marker.and_then(Message::from_marker)) {
        (SOLICITATION | ADVERTISEMENT, Some(message)) => message,
        // A kernel that responds by proxy never overrides.
        (ADVERTISEMENT, None) if flags & (SOLICITED | OVERRIDE) == OVERRIDE => Message::Foreign,
        (ADVERTISEMENT, None) => Message::Reply,
        _ => return None,
    };
    Some(Frame { sender: *sender, address: IpAddr::from(*target), message })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip_and_truncated_or_routed_ones_are_ignored() {
        let [own, address] = [1, 200].map(|host| Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, host));
        let announce = Message::Announce { term: 258 };
        for message in [announce, Message::Fallback, Message::Probe, Message::Release, Message::Reply, Message::Foreign]
        {
            let sender = [2, 0, 0, 0, 0, 1];
            let mut bytes = encode(sender, own, address, message);
            assert_eq!(Frame::parse(&bytes), Some(Frame { sender, address: address.into(), message }));
            assert!((0..MESSAGE_AT + 24).all(|len| parse(&bytes[..len]).is_none()));
            bytes[NEXT_HEADER_AT + 1] -= 1;
            assert_eq!(parse(&bytes), None);
        }
    }
}
