//! The netlink socket for the netfilter subsystem, with this crate's errors.

use std::io;
use std::ops::ControlFlow;
use std::os::fd::AsRawFd;

use netlink::Protocol;
pub use netlink::{Attrs, Message, Nest, Refusal, Writer};

use crate::Error;

/// Receive buffer for one datagram, bytes: the kernel's dumps use at most 32 KiB a datagram.
const RECEIVE: usize = 64 * 1024;

/// A blocking NETLINK_NETFILTER socket.
#[derive(Debug)]
pub struct Socket {
    pub(crate) inner: netlink::Socket,
    buffer: Vec<u8>,
    send_limit: usize,
}

pub(crate) fn failed(operation: &'static str) -> impl FnOnce(nix::Error) -> Error {
    move |errno| Error::Socket { operation, source: errno.into() }
}

impl Socket {
    /// Opens a socket in the calling thread's network namespace.
    pub fn open() -> Result<Self, Error> {
        let inner = netlink::Socket::open(Protocol::NetlinkNetFilter).map_err(failed("open socket"))?;
        crate::monitor::bind_own_port(&inner).map_err(failed("bind socket"))?;
        let socket = Self { inner, buffer: vec![0; RECEIVE], send_limit: 0 };
        socket.set_option(libc::SOL_NETLINK, libc::NETLINK_EXT_ACK, 1)?;
        socket.set_option(libc::SOL_NETLINK, libc::NETLINK_CAP_ACK, 1)?;
        Ok(socket)
    }

    /// Opens a generic netlink socket. Its messages have the same layout, with the command in place of the family.
    pub fn open_generic() -> Result<Self, Error> {
        let inner = netlink::Socket::open(Protocol::NetlinkGeneric).map_err(failed("open socket"))?;
        Ok(Self { inner, buffer: vec![0; RECEIVE], send_limit: 0 })
    }

    fn set_option(&self, level: i32, option: i32, value: i32) -> Result<(), Error> {
        // SAFETY: the pointer and length describe one i32 that outlives the call.
        let result = unsafe {
            libc::setsockopt(
                self.inner.fd().as_raw_fd(),
                level,
                option,
                std::ptr::from_ref(&value).cast(),
                size_of::<i32>() as libc::socklen_t,
            )
        };
        match result {
            0 => Ok(()),
            _ => Err(Error::Socket { operation: "set socket option", source: io::Error::last_os_error() }),
        }
    }

    /// Sends one or more messages as a single datagram, with a send buffer that holds it.
    pub fn send(&mut self, bytes: &[u8]) -> Result<(), Error> {
        // The kernel keeps a whole batch in one buffer and counts its own overhead against the limit.
        let needed = bytes.len().saturating_mul(2).max(256 * 1024);
        if needed > self.send_limit {
            let value = i32::try_from(needed).unwrap_or(i32::MAX);
            self.set_option(libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, value)
                .or_else(|_| self.set_option(libc::SOL_SOCKET, libc::SO_SNDBUF, value))?;
            self.send_limit = needed;
        }
        self.inner.send(bytes).map_err(failed("send"))
    }

    /// Collects what the kernel refused of what was just sent. It handles a batch within `send`, so everything it has
    /// to say is already queued: never waits.
    pub fn refusals(&mut self) -> Result<Vec<Refusal>, Error> {
        self.inner.refusals(&mut self.buffer).map_err(failed("receive"))
    }

    /// Sends a dump request and calls `each` for every answer; `Ok(false)` if the kernel says that the dump was
    /// interrupted by a change and must be repeated.
    pub fn dump(&mut self, request: &[u8], seq: u32, mut each: impl FnMut(&Message<'_>)) -> Result<bool, Error> {
        self.send(request)?;
        let whole = self.inner.receive_dump(&mut self.buffer, seq, |message| {
            each(message);
            ControlFlow::Continue(())
        });
        whole.map_err(failed("dump"))
    }
}
