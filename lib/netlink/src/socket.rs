//! Sends requests to the kernel and receives its responses.

use std::ops::ControlFlow;
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockType, bind, recv, sendto, socket};

use crate::{Message, Protocol, messages};

/// The kernel's error for one message of a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    pub seq: u32,
    pub errno: i32,
    /// The kernel's explanation, if the socket asked for extended acknowledgements.
    pub extended: Option<String>,
}

/// A socket. It stays in the network namespace of the thread that opened it.
///
/// Callers supply the buffer for one datagram, and a longer datagram is truncated. Those of a dump have up to 32 KiB.
#[derive(Debug)]
pub struct Socket(OwnedFd);

impl Socket {
    /// Opens a blocking socket.
    pub fn open(protocol: Protocol) -> nix::Result<Self> {
        socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol).map(Self)
    }

    /// Opens a socket for an event loop.
    pub fn open_nonblocking(protocol: Protocol) -> nix::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        socket(AddressFamily::Netlink, SockType::Raw, flags, protocol).map(Self)
    }

    /// Sets the port ID, which the kernel chooses if it is 0, and subscribes to a bit mask of multicast groups.
    pub fn bind(&self, port: u32, groups: u32) -> nix::Result<()> {
        bind(self.0.as_raw_fd(), &NetlinkAddr::new(port, groups))
    }

    /// The descriptor, for socket options.
    pub fn fd(&self) -> &OwnedFd {
        &self.0
    }

    /// The descriptor, for an event loop.
    pub fn into_fd(self) -> OwnedFd {
        self.0
    }

    /// Sends one or more messages as a single datagram.
    pub fn send(&self, bytes: &[u8]) -> nix::Result<()> {
        let kernel = NetlinkAddr::new(0, 0);
        retry_interrupted(|| sendto(self.0.as_raw_fd(), bytes, &kernel, MsgFlags::empty())).map(drop)
    }

    /// Waits for one datagram, which [`messages`] splits.
    pub fn receive<'a>(&self, buffer: &'a mut [u8]) -> nix::Result<&'a [u8]> {
        self.receive_with(buffer, MsgFlags::empty())
    }

    fn receive_with<'a>(&self, buffer: &'a mut [u8], flags: MsgFlags) -> nix::Result<&'a [u8]> {
        let length = retry_interrupted(|| recv(self.0.as_raw_fd(), &mut *buffer, flags))?;
        Ok(&buffer[..length])
    }

    /// The errors for what was just sent. It never waits, because the kernel handles a request within [`Self::send`].
    pub fn refusals(&self, buffer: &mut [u8]) -> nix::Result<Vec<Refusal>> {
        let mut found = Vec::new();
        loop {
            let datagram = match self.receive_with(buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(datagram) => datagram,
                Err(Errno::EAGAIN) => return Ok(found),
                Err(Errno::ENOBUFS) => continue,
                Err(errno) => return Err(errno),
            };
            for message in messages(datagram) {
                if let Some((errno, extended)) = message.error()
                    && errno != 0
                {
                    found.push(Refusal { seq: message.seq, errno, extended });
                }
            }
        }
    }

    /// Calls `each` for the responses to the request `seq`, up to the end of its dump or its acknowledgement. Returns
    /// `false` if a change interrupted the dump. If `each` breaks, the rest stays queued, so drop the socket.
    pub fn receive_dump(
        &self,
        buffer: &mut [u8],
        seq: u32,
        mut each: impl FnMut(&Message<'_>) -> ControlFlow<()>,
    ) -> nix::Result<bool> {
        let mut is_consistent = true;
        loop {
            for message in messages(self.receive(buffer)?).filter(|message| message.seq == seq) {
                is_consistent &= message.flags & (libc::NLM_F_DUMP_INTR as u16) == 0;
                let is_last = match message.error() {
                    Some((0, _)) => true,
                    Some((errno, _)) => return Err(Errno::from_raw(errno)),
                    None => i32::from(message.kind) == libc::NLMSG_DONE || each(&message).is_break(),
                };
                if is_last {
                    return Ok(is_consistent);
                }
            }
        }
    }
}

fn retry_interrupted(mut call: impl FnMut() -> nix::Result<usize>) -> nix::Result<usize> {
    loop {
        match call() {
            Err(Errno::EINTR) => {}
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::{Attrs, Writer};

    /// Asks for the link with this index, which changes nothing and needs no privileges.
    fn get_link(socket: &Socket, flags: i32, index: i32) {
        let mut request = Writer::default();
        request.begin_message(libc::RTM_GETLINK, (libc::NLM_F_REQUEST | flags) as u16, 7);
        request.append(&[0, index, 0, 0].map(i32::to_ne_bytes).concat());
        request.end();
        socket.send(request.bytes()).unwrap();
    }

    #[test]
    fn a_dump_is_read_to_its_end_and_an_error_is_reported() {
        let (socket, mut buffer) = (Socket::open(Protocol::NetlinkRoute).unwrap(), vec![0; 32 << 10]);
        let mut has_loopback = false;
        get_link(&socket, libc::NLM_F_DUMP, 0);
        let dumped = socket.receive_dump(&mut buffer, 7, |message| {
            has_loopback |= Attrs(&message.body[16..]).get_str(libc::IFLA_IFNAME) == Some("lo");
            ControlFlow::Continue(())
        });
        assert!(dumped.is_ok() && has_loopback);

        get_link(&socket, 0, i32::MAX);
        assert_eq!(socket.receive_dump(&mut buffer, 7, |_| ControlFlow::Continue(())), Err(Errno::ENODEV));
        get_link(&socket, 0, i32::MAX);
        assert_eq!(socket.refusals(&mut buffer).unwrap(), [Refusal { seq: 7, errno: libc::ENODEV, extended: None }]);
    }
}
