//! Notifications of the changes that other programs make to the ruleset.
//!
//! A notification carries the port ID of the socket that made the change. Every [`crate::Connection`] binds one from a
//! range of its own, and a socket filter discards that range in the kernel. So our own transactions, however large,
//! neither wake a monitor nor overflow its buffer.

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use netlink::{Message, Protocol, Socket, messages};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv, setsockopt, sockopt};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

use crate::netlink::failed;
use crate::subscriptions::{GROUP, Subscription};
use crate::{Error, Table, uapi};

/// The kernel assigns process IDs and negative numbers as port IDs, so this range is otherwise unused.
const OWN_PORTS: u32 = 0x6378_0000;
const OWN_PORTS_MASK: u32 = 0xffff_0000;
const MSG_NEWGEN: u16 = 15;
/// Tables, chains, rules, sets, elements and objects all name their table in their first attribute.
const TABLE_OF_OBJECT: u16 = 1;
/// The kernel's notifications are at most 8 KiB.
const DATAGRAM: usize = 16 * 1024;
const QUEUE_BYTES: usize = 1 << 20;
/// More datagrams than the queue holds: after an overflow, the kernel drops notifications silently until it is empty.
const BURST: usize = 8192;
/// Bounds the work that a program can cause by changing the ruleset all the time.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

/// Binds a socket to a port ID that monitors ignore.
pub(crate) fn bind_own_port(socket: &Socket) -> nix::Result<()> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    for _ in 0..=u16::MAX {
        let port = OWN_PORTS | u32::from(NEXT.fetch_add(1, Ordering::Relaxed));
        match socket.bind(port, 0) {
            Err(Errno::EADDRINUSE) => {}
            result => return result,
        }
    }
    Err(Errno::EADDRINUSE)
}

#[derive(Debug)]
enum Scope {
    Table(Table),
    /// Everything but set elements, which blocklists change all the time.
    AllRules,
}

impl Scope {
    fn includes(&self, message: &Message<'_>) -> bool {
        let kind = message.kind & 0xff;
        match self {
            _ if kind == MSG_NEWGEN => false,
            Self::Table(table) => {
                message.family == table.family.number()
                    && message.attrs().get_str(TABLE_OF_OBJECT) == Some(table.name.as_str())
            }
            Self::AllRules => !matches!(kind, uapi::MSG_NEWSETELEM | uapi::MSG_DELSETELEM),
        }
    }
}

/// A subscription to other programs' changes in the calling thread's network namespace. It needs a tokio runtime.
#[derive(Debug)]
pub struct Monitor {
    fd: AsyncFd<Arc<Subscription>>,
    scope: Scope,
    is_pending: bool,
    not_before: Instant,
}

impl Monitor {
    /// Monitors one table, which need not exist. Open it before writing the table, so that no change is missed.
    pub fn open(table: &Table) -> Result<Self, Error> {
        Self::subscribe(Scope::Table(table.clone()))
    }

    /// Monitors the chains and rules of all tables.
    pub fn open_all() -> Result<Self, Error> {
        Self::subscribe(Scope::AllRules)
    }

    fn subscribe(scope: Scope) -> Result<Self, Error> {
        let socket = Socket::open_nonblocking(Protocol::NetlinkNetFilter).map_err(failed("open socket"))?;
        ignore_own_ports(socket.fd()).map_err(failed("attach socket filter"))?;
        setsockopt(socket.fd(), sockopt::RcvBufForce, &QUEUE_BYTES)
            .or_else(|_| setsockopt(socket.fd(), sockopt::RcvBuf, &QUEUE_BYTES))
            .map_err(failed("set socket option"))?;
        socket.bind(0, 1 << (GROUP - 1)).map_err(failed("subscribe to nf_tables"))?;
        let fd = Subscription::register(socket.into_fd());
        // SAFETY: a `Subscription` always gives the same descriptor, which is open until it is dropped.
        let fd = unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }
            .map_err(|error| Error::Socket { operation: "register socket", source: error.into() })?;
        Ok(Self { fd, scope, is_pending: false, not_before: Instant::now() })
    }

    /// Waits until another program has made a change, or notifications were lost. It returns at once for the first
    /// change, and then at most four times a second. Cancel-safe.
    pub async fn changed(&mut self) {
        while !self.is_pending {
            let ready = tokio::select! {
                ready = self.fd.readable() => ready,
                () = self.fd.get_ref().missed.notified() => {
                    self.is_pending = true;
                    break;
                }
            };
            // This fails only while the runtime shuts down.
            let Ok(mut ready) = ready else { return std::future::pending().await };
            if drain(&self.fd.get_ref().fd, &self.scope, &mut self.is_pending) {
                ready.clear_ready();
            } else {
                tokio::task::yield_now().await;
            }
        }
        tokio::time::sleep_until(self.not_before).await;
        // The caller reads or rewrites the ruleset next, which covers all that is queued now.
        drain(&self.fd.get_ref().fd, &self.scope, &mut self.is_pending);
        self.is_pending = false;
        self.not_before = Instant::now() + MIN_INTERVAL;
    }
}

/// Reads queued notifications, and sets `changed` if one is in scope. Returns whether the queue is empty.
fn drain(fd: &OwnedFd, scope: &Scope, changed: &mut bool) -> bool {
    let mut buffer = vec![0; DATAGRAM];
    for _ in 0..BURST {
        match recv(fd.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
            Ok(len) => *changed |= messages(&buffer[..len]).any(|message| scope.includes(&message)),
            Err(Errno::EAGAIN) => return true,
            Err(Errno::EINTR) => {}
            // ENOBUFS: the queue overflowed, so anything may have changed.
            Err(_) => *changed = true,
        }
    }
    false
}

/// One datagram holds notifications of one transaction only, so its first header decides.
fn ignore_own_ports(fd: &OwnedFd) -> nix::Result<()> {
    const PORT_ID_OFFSET: u32 = 12;
    // BPF loads words in network byte order, and netlink headers are in host byte order.
    let loaded = |value: u32| u32::from_be_bytes(value.to_ne_bytes());
    let step = |code: u32, k, jf| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, PORT_ID_OFFSET, 0),
        step(libc::BPF_ALU | libc::BPF_AND | libc::BPF_K, loaded(OWN_PORTS_MASK), 0),
        step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, loaded(OWN_PORTS), 1),
        step(libc::BPF_RET | libc::BPF_K, 0, 0),
        step(libc::BPF_RET | libc::BPF_K, u32::MAX, 0),
    ];
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // SAFETY: the pointer and length describe `program`. It and its steps outlive the call, which copies them.
    let result = unsafe {
        libc::setsockopt(
            fd.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_FILTER,
            std::ptr::from_ref(&program).cast(),
            size_of::<libc::sock_fprog>() as libc::socklen_t,
        )
    };
    Errno::result(result).map(drop)
}
