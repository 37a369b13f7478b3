//! Encodes the IP packets that are sent from an address which is on no interface; pure.

use std::net::{IpAddr, SocketAddr};

use nft::octets;

use super::ndp::checksum;

pub const ICMP: u8 = 1;
pub const TCP: u8 = 6;
const HOP_LIMIT: u8 = 64;

/// Both addresses are of one IP family, and the payload is short.
fn ip(source: IpAddr, destination: IpAddr, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let (addresses, len) = ([octets(source), octets(destination)].concat(), payload.len() as u8);
    if source.is_ipv6() {
        return [&[0x60, 0, 0, 0, 0, len, protocol, HOP_LIMIT][..], &addresses, payload].concat();
    }
    let mut header = [&[0x45, 0, 0, 20 + len, 0, 0, 0x40, 0, HOP_LIMIT, protocol, 0, 0][..], &addresses].concat();
    let sum = checksum(&header);
    header[10..12].copy_from_slice(&sum.to_be_bytes());
    [&header[..], payload].concat()
}

/// An ICMP echo request between two IPv4 addresses.
pub fn echo_request(source: IpAddr, destination: IpAddr) -> Vec<u8> {
    let mut message = [8, 0, 0, 0, b'c', b'x', 0, 1];
    let sum = checksum(&message);
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    ip(source, destination, ICMP, &message)
}

/// A TCP segment with SYN and ACK, and zero for both sequence numbers.
pub fn syn_ack(source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    let ports = [source.port().to_be_bytes(), destination.port().to_be_bytes()].concat();
    let mut segment = [&ports[..], &[0; 8], &[0x50, 0x12, 0xff, 0xff], &[0; 4]].concat();
    let pseudo_header = [octets(source.ip()), octets(destination.ip()), vec![0, TCP, 0, segment.len() as u8]].concat();
    let sum = checksum(&[&pseudo_header[..], &segment].concat());
    segment[16..18].copy_from_slice(&sum.to_be_bytes());
    ip(source.ip(), destination.ip(), TCP, &segment)
}
