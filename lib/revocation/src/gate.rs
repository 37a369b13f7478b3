//! Applies the list to the connections of one port.
//!
//! A certificate is looked up once per connection, and again when the list changes. If the result changes, the socket
//! is shut down. That ends watches and upgraded connections alike, whichever task holds them, and costs requests
//! nothing.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, IoSlice};
use std::os::fd::RawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use nix::sys::socket::{Shutdown, shutdown};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::list::{Certificate, List, sha256};

/// The most certificates of closed connections whose use is kept until [`Gate::take_uses`].
const MAX_USES: usize = 65_536;

/// One version of the list, encoded once for all nodes.
pub struct Snapshot {
    pub list: List,
    pub json: Bytes,
    /// The hash of `json`.
    pub digest: String,
}

impl Snapshot {
    pub fn new(list: List) -> Self {
        // Encoding cannot fail, because all keys are strings.
        let json = Bytes::from(serde_json::to_vec(&list).unwrap_or_default());
        Self { list, digest: sha256(&json), json }
    }

    /// Keeps the sender's digest, even if the sender is newer and has more fields.
    pub fn parse(json: Bytes) -> serde_json::Result<Self> {
        Ok(Self { list: serde_json::from_slice(&json)?, digest: sha256(&json), json })
    }
}

impl Default for Snapshot {
    fn default() -> Self {
        Self::new(List::default())
    }
}

/// The current list, and the open connections that it applies to.
#[derive(Default)]
pub struct Gate {
    current: watch::Sender<Arc<Snapshot>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    open: HashMap<RawFd, Arc<Connection>>,
    uses: BTreeMap<String, i64>,
}

/// The credentials that a connection has shown.
#[derive(Debug)]
pub struct Connection {
    certificate: Option<Certificate>,
    is_revoked: AtomicBool,
    last_use: AtomicI64,
    /// The nodes whose Pods' tokens it has used.
    nodes: Mutex<Vec<String>>,
}

impl Connection {
    /// Whether its requests must be refused.
    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Relaxed)
    }

    /// Notes that it authenticated a request at this Unix time.
    pub fn used(&self, now: i64) {
        self.last_use.store(now, Ordering::Relaxed);
    }

    /// Notes that it used the token of a Pod on `node`, so that revoking the node closes it. Returns true the first
    /// time. The caller then verifies the token again, because the node may have been revoked in between.
    pub fn add_node(&self, node: &str) -> bool {
        let mut nodes = self.nodes.lock();
        let is_new = !nodes.iter().any(|known| known == node);
        if is_new {
            nodes.push(node.to_owned());
        }
        is_new
    }

    fn take_use(&self, uses: &mut BTreeMap<String, i64>) {
        let time = self.last_use.swap(0, Ordering::Relaxed);
        if let Some(certificate) = self.certificate.as_ref().filter(|_| time > 0 && uses.len() < MAX_USES) {
            let last = uses.entry(certificate.id.clone()).or_default();
            *last = time.max(*last);
        }
    }
}

fn refuses(list: &List, certificate: Option<&Certificate>) -> bool {
    certificate.is_some_and(|certificate| list.refuses(&certificate.id, &certificate.user))
}

impl Gate {
    pub fn current(&self) -> Arc<Snapshot> {
        self.current.borrow().clone()
    }

    /// Returns once the current list's digest satisfies `holds`.
    pub async fn until(&self, holds: impl Fn(&str) -> bool) {
        // This fails only without a sender, and `self` has it.
        drop(self.current.subscribe().wait_for(|current| holds(&current.digest)).await);
    }

    /// Enforces a new list, and closes the connections that it judges differently. A client whose certificate has
    /// become valid must also connect again, so that the handshake checks its expiry.
    pub fn set(&self, new: Arc<Snapshot>) {
        let state = self.state.lock();
        let old = self.current.send_replace(Arc::clone(&new));
        for (socket, connection) in &state.open {
            let has_revoked_node = connection.nodes.lock().iter().any(|it| new.list.node(it) != old.list.node(it));
            if has_revoked_node || refuses(&new.list, connection.certificate.as_ref()) != connection.is_revoked() {
                connection.is_revoked.store(true, Ordering::Relaxed);
                // This fails only if the client has disconnected already.
                _ = shutdown(*socket, Shutdown::Both);
            }
        }
    }

    /// Applies the list to a connection until it is dropped. `stream` must own `socket`.
    pub fn guard<S>(self: &Arc<Self>, stream: S, socket: RawFd, certificate: Option<Certificate>) -> Guarded<S> {
        let mut state = self.state.lock();
        let is_revoked = refuses(&self.current().list, certificate.as_ref()).into();
        let connection = Arc::new(Connection { certificate, is_revoked, last_use: 0.into(), nodes: Mutex::default() });
        state.open.insert(socket, Arc::clone(&connection));
        Guarded { stream, socket, connection, gate: Arc::clone(self) }
    }

    /// The Unix time of the last use of each certificate that was used since the previous call, by ID.
    pub fn take_uses(&self) -> BTreeMap<String, i64> {
        let State { open, uses } = &mut *self.state.lock();
        open.values().for_each(|connection| connection.take_use(uses));
        std::mem::take(uses)
    }
}

/// A stream that its [`Gate`] can shut down.
pub struct Guarded<S> {
    stream: S,
    socket: RawFd,
    connection: Arc<Connection>,
    gate: Arc<Gate>,
}

impl<S> Guarded<S> {
    pub fn connection(&self) -> Arc<Connection> {
        Arc::clone(&self.connection)
    }
}

/// Runs before the stream closes the socket, so the gate never holds a descriptor that was reused.
impl<S> Drop for Guarded<S> {
    fn drop(&mut self) {
        let mut state = self.gate.state.lock();
        state.open.remove(&self.socket);
        self.connection.take_use(&mut state.uses);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guarded<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guarded<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
