//! Lists the TCP sockets of the thread's network namespace with `sock_diag(7)`. `/proc/net/tcp` lacks their times.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

/// The kernel lists listening sockets first. Those beyond this number are left out.
const MAX_SOCKETS: usize = 20_000;
/// The kernel's largest datagram of a dump.
const BUFFER: usize = 32 * 1024;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const INET_DIAG_INFO: u16 = 2;
const TCP_ESTABLISHED: u8 = 1;
const TCP_LISTEN: u8 = 10;
/// The sizes of `nlmsghdr`, `inet_diag_req_v2` and `inet_diag_msg`.
const HEADER: usize = 16;
const REQUEST: usize = 56;
const MESSAGE: usize = 72;

/// A socket that listens or is connected.
#[derive(Debug)]
pub struct Socket {
    /// The local one.
    pub port: u16,
    /// `None` if it listens.
    pub connection: Option<Connection>,
}

/// The data that has passed a connection. Without any, the times count from its start.
#[derive(Clone, Copy, Debug)]
pub struct Connection {
    pub is_loopback: bool,
    pub since_sent: Duration,
    pub since_received: Duration,
    pub has_sent: bool,
    pub has_received: bool,
    /// The bytes that the peer has not acknowledged.
    pub unsent: u32,
}

/// The sockets of both IP versions. It blocks, but only on the kernel.
pub fn list() -> io::Result<Vec<Socket>> {
    let mut sockets = dump(libc::AF_INET)?;
    // The kernel may have no IPv6.
    sockets.extend(dump(libc::AF_INET6).unwrap_or_default());
    Ok(sockets)
}

fn dump(family: i32) -> io::Result<Vec<Socket>> {
    let fd = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkSockDiag)?;
    send(fd.as_raw_fd(), &request(family), MsgFlags::empty())?;
    let (mut sockets, mut buffer) = (Vec::new(), vec![0; BUFFER]);
    while sockets.len() < MAX_SOCKETS {
        let length = recv(fd.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        let mut rest = &buffer[..length];
        while let Some((kind, body)) = next_message(&mut rest) {
            match i32::from(kind) {
                libc::NLMSG_DONE => return Ok(sockets),
                libc::NLMSG_ERROR => {
                    return Err(io::Error::from_raw_os_error(-field(body, 0).map_or(-libc::EIO, i32::from_ne_bytes)));
                }
                _ => sockets.extend(parse(body)),
            }
        }
    }
    Ok(sockets)
}

fn request(family: i32) -> Vec<u8> {
    let states: u32 = (1 << TCP_ESTABLISHED) | (1 << TCP_LISTEN);
    let mut bytes = Vec::from(((HEADER + REQUEST) as u32).to_ne_bytes());
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
    bytes.resize(HEADER, 0);
    bytes.extend([family as u8, libc::IPPROTO_TCP as u8, 1 << (INET_DIAG_INFO - 1), 0]);
    bytes.extend(states.to_ne_bytes());
    bytes.resize(HEADER + REQUEST, 0);
    bytes
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn next_message<'a>(datagram: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let length = u32::from_ne_bytes(field(datagram, 0)?) as usize;
    let message = (u16::from_ne_bytes(field(datagram, 4)?), datagram.get(HEADER..length)?);
    *datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some(message)
}

fn attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes(field(attributes, 2)?) == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// The offsets are those in `inet_diag_msg` and `tcp_info`.
fn parse(message: &[u8]) -> Option<Socket> {
    let ([family, state], port) = (field(message, 0)?, u16::from_be_bytes(field(message, 4)?));
    if state == TCP_LISTEN {
        return Some(Socket { port, connection: None });
    }
    let peer = match i32::from(family) {
        libc::AF_INET => IpAddr::from(Ipv4Addr::from(field::<4>(message, 24)?)),
        _ => Ipv6Addr::from(field::<16>(message, 24)?).to_canonical(),
    };
    let info = attribute(message.get(MESSAGE..)?, INET_DIAG_INFO)?;
    let time = |offset| field(info, offset).map(|millis| Duration::from_millis(u32::from_ne_bytes(millis).into()));
    let bytes = |offset| field(info, offset).map(u64::from_ne_bytes);
    let connection = Connection {
        is_loopback: peer.is_loopback(),
        since_sent: time(44)?,
        since_received: time(52)?,
        has_sent: bytes(120)? > 0,
        has_received: bytes(128)? > 0,
        unsent: u32::from_ne_bytes(field(message, 60)?),
    };
    Some(Socket { port, connection: Some(connection) })
}
