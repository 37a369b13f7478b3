//! A socket that relays TCP or UDP clients to one address, for what the kernel cannot translate: IPv6 clients of an
//! IPv4 server.

use std::collections::HashMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::libc::in6_pktinfo;
use nix::sys::socket::{
    self, AddressFamily, Backlog, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, SockaddrStorage,
    setsockopt, sockopt,
};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::task::JoinSet;

use crate::model::Protocol;

/// The most TCP connections or UDP clients of one port.
const CLIENTS: usize = 1024;
/// How long a UDP client is remembered without traffic, at least.
const UDP_IDLE: Duration = Duration::from_secs(90);
const DATAGRAM: usize = 65_536;
/// The pause after a failed `accept`, which usually means that descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Where clients are relayed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub address: SocketAddr,
    /// The mark of the packets that are sent there, or 0.
    pub mark: u32,
}

/// Returns the target of a new client.
pub type Targets = Arc<dyn Fn(IpAddr) -> Target + Send + Sync>;

impl Target {
    async fn connect(self) -> io::Result<TcpStream> {
        TcpSocket::from_std_stream(self.socket(SockType::Stream)?.into()).connect(self.address).await
    }

    fn socket(self, kind: SockType) -> io::Result<OwnedFd> {
        let fd = open(self.address, kind)?;
        if self.mark != 0 {
            setsockopt(&fd, sockopt::Mark, &self.mark)?;
        }
        Ok(fd)
    }
}

fn open(address: SocketAddr, kind: SockType) -> nix::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    socket::socket(family, kind, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)
}

/// A bound port.
pub enum Socket {
    Tcp(TcpListener),
    Udp(UdpSocket),
}

impl Socket {
    /// `protocol` is TCP or UDP. It needs the context of a tokio runtime.
    pub fn bind(protocol: Protocol, address: SocketAddr) -> io::Result<Self> {
        let kind = if protocol == Protocol::Tcp { SockType::Stream } else { SockType::Datagram };
        let fd = open(address, kind)?;
        if address.is_ipv6() {
            setsockopt(&fd, sockopt::Ipv6V6Only, &true)?;
            setsockopt(&fd, sockopt::Ipv6RecvPacketInfo, &(protocol == Protocol::Udp))?;
        }
        // For UDP the option would let two sockets share the port.
        setsockopt(&fd, sockopt::ReuseAddr, &(protocol == Protocol::Tcp))?;
        socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(address))?;
        if protocol == Protocol::Udp {
            return UdpSocket::from_std(fd.into()).map(Self::Udp);
        }
        socket::listen(&fd, Backlog::MAXCONN)?;
        TcpListener::from_std(fd.into()).map(Self::Tcp)
    }

    pub fn port(&self) -> io::Result<u16> {
        let address = match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Udp(socket) => socket.local_addr(),
        };
        address.map(|address| address.port())
    }

    /// What identifies it among the [`crate::listeners`].
    pub fn inode(&self) -> io::Result<u64> {
        let fd = match self {
            Self::Tcp(listener) => listener.as_fd(),
            Self::Udp(socket) => socket.as_fd(),
        };
        Ok(nix::sys::stat::fstat(fd)?.st_ino)
    }

    /// Relays to `target`. Dropping the future frees the port at once.
    pub async fn serve(self, target: Target) {
        self.serve_each(Arc::new(move |_| target)).await;
    }

    /// As [`Self::serve`], with a target for each client.
    pub async fn serve_each(self, targets: Targets) {
        match self {
            Self::Tcp(listener) => serve_tcp(listener, targets).await,
            Self::Udp(socket) => serve_udp(Arc::new(socket), targets).await,
        }
    }
}

async fn serve_tcp(listener: TcpListener, targets: Targets) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CLIENTS => match accepted {
                Ok((client, peer)) => _ = connections.spawn(relay(client, peer.ip(), Arc::clone(&targets))),
                Err(_) => tokio::time::sleep(ACCEPT_RETRY).await,
            },
        }
    }
}

async fn relay(mut client: TcpStream, peer: IpAddr, targets: Targets) -> io::Result<()> {
    let target = targets(peer);
    let mut server = match target.connect().await {
        // The connection may have waited for a sleeping app, whose Pod and policies were not known before.
        Err(_) if targets(peer) != target => targets(peer).connect().await?,
        connected => connected?,
    };
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    setsockopt(&client, sockopt::KeepAlive, &true)?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}

/// The socket through which one UDP client reaches the target.
struct Flow {
    socket: UdpSocket,
    is_active: AtomicBool,
}

async fn serve_udp(socket: Arc<UdpSocket>, targets: Targets) {
    let (mut flows, mut tasks) = (HashMap::<SocketAddr, Arc<Flow>>::new(), JoinSet::new());
    loop {
        tokio::select! {
            Some(Ok(client)) = tasks.join_next() => {
                flows.remove(&client);
                continue;
            }
            _ = socket.readable() => {}
        }
        // A range of ports has thousands of these tasks, so an idle one holds no buffer.
        let Ok(Request { datagram, client, destination }) = socket.try_io(Interest::READABLE, || receive(&socket))
        else {
            continue;
        };
        if flows.len() < CLIENTS && !flows.contains_key(&client) {
            let Ok(flow) = open_flow(targets(client.ip())).await else { continue };
            flows.insert(client, flow.clone());
            let socket = Arc::downgrade(&socket);
            tasks.spawn(async move {
                while let Some((response, socket)) = next_response(&flow).await.zip(socket.upgrade()) {
                    _ = socket.async_io(Interest::WRITABLE, || respond(&socket, &response, client, destination)).await;
                }
                client
            });
        }
        if let Some(flow) = flows.get(&client) {
            flow.is_active.store(true, Ordering::Relaxed);
            _ = flow.socket.send(&datagram).await;
        }
    }
}

struct Request {
    datagram: Vec<u8>,
    client: SocketAddr,
    /// The IPv6 address that it was sent to. A host often has several, and the client accepts a response only from it.
    destination: Option<in6_pktinfo>,
}

fn receive(socket: &UdpSocket) -> io::Result<Request> {
    let (mut datagram, mut control) = (vec![0; DATAGRAM], nix::cmsg_space!(in6_pktinfo));
    let mut parts = [IoSliceMut::new(&mut datagram)];
    let message =
        socket::recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
    let destination = message.cmsgs()?.find_map(|it| match it {
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(info),
        _ => None,
    });
    let (length, source) = (message.bytes, message.address.ok_or(io::ErrorKind::InvalidData)?);
    let ipv4 = source.as_sockaddr_in().map(|it| SocketAddr::from(*it));
    let client = ipv4.or(source.as_sockaddr_in6().map(|it| (*it).into())).ok_or(io::ErrorKind::InvalidData)?;
    datagram.truncate(length);
    Ok(Request { datagram, client, destination })
}

fn respond(socket: &UdpSocket, datagram: &[u8], client: SocketAddr, source: Option<in6_pktinfo>) -> io::Result<usize> {
    // The routes choose the interface.
    let source = source.map(|info| in6_pktinfo { ipi6_ifindex: 0, ..info });
    let control = source.as_ref().map(ControlMessage::Ipv6PacketInfo);
    let (parts, client) = ([IoSlice::new(datagram)], SockaddrStorage::from(client));
    Ok(socket::sendmsg(socket.as_raw_fd(), &parts, control.as_slice(), MsgFlags::empty(), Some(&client))?)
}

async fn open_flow(target: Target) -> io::Result<Arc<Flow>> {
    let socket = UdpSocket::from_std(target.socket(SockType::Datagram)?.into())?;
    socket.connect(target.address).await?;
    Ok(Arc::new(Flow { socket, is_active: AtomicBool::new(true) }))
}

/// `None` when the flow has failed or become idle.
async fn next_response(flow: &Flow) -> Option<Vec<u8>> {
    let mut datagram = Vec::with_capacity(DATAGRAM);
    loop {
        match tokio::time::timeout(UDP_IDLE, flow.socket.recv_buf(&mut datagram)).await {
            Ok(received) => return received.ok().map(|_| datagram),
            Err(_) if flow.is_active.swap(false, Ordering::Relaxed) => {}
            Err(_) => return None,
        }
    }
}
