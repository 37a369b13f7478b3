//! Lists the TCP sockets of the thread's network namespace with `sock_diag(7)`. `/proc/net/tcp` lacks their times.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::ControlFlow;
use std::time::Duration;

use netlink::{Attrs, Protocol, Writer};

/// The kernel lists listening sockets first. Those beyond this number are left out.
const MAX_SOCKETS: usize = 20_000;
/// The kernel's largest datagram of a dump.
const BUFFER: usize = 32 * 1024;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const INET_DIAG_INFO: u16 = 2;
const TCP_ESTABLISHED: u8 = 1;
const TCP_LISTEN: u8 = 10;
/// The sizes of `inet_diag_req_v2` and `inet_diag_msg`.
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
    let socket = netlink::Socket::open(Protocol::NetlinkSockDiag)?;
    socket.send(request(family).bytes())?;
    let (mut sockets, mut buffer) = (Vec::new(), vec![0; BUFFER]);
    socket.receive_dump(&mut buffer, 0, |message| {
        sockets.extend(parse(message.body));
        if sockets.len() < MAX_SOCKETS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(sockets)
}

fn request(family: i32) -> Writer {
    let states: u32 = (1 << TCP_ESTABLISHED) | (1 << TCP_LISTEN);
    let mut body = vec![family as u8, libc::IPPROTO_TCP as u8, 1 << (INET_DIAG_INFO - 1), 0];
    body.extend(states.to_ne_bytes());
    body.resize(REQUEST, 0);
    let mut request = Writer::default();
    request.begin_message(SOCK_DIAG_BY_FAMILY, (libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16, 0);
    request.append(&body);
    request.end();
    request
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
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
    let info = Attrs(message.get(MESSAGE..)?).get(INET_DIAG_INFO)?;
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
