//! The accept loop: a bounded number of connections, each in its own task, and the ways to end them.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::task::JoinSet;

/// The pause after a failed accept, which usually means that the process is out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// The length of the queue of connections that wait to be accepted, where a server has no reason for another.
pub const BACKLOG: u32 = 1024;

/// Listens on `address`. `[::]` also accepts IPv4 clients, whatever `net.ipv6.bindv6only` says. Their addresses are
/// then IPv4-mapped, so callers apply `to_canonical` to a peer's.
pub fn bind(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6V6Only, &false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(backlog)
}

/// A listening socket.
pub trait Listener: Sync {
    type Stream;

    fn poll_stream(&self, context: &mut Context<'_>) -> Poll<io::Result<Self::Stream>>;
}

/// Accepted connections have `TCP_NODELAY` set.
impl Listener for TcpListener {
    type Stream = TcpStream;

    fn poll_stream(&self, context: &mut Context<'_>) -> Poll<io::Result<TcpStream>> {
        let (stream, _) = ready!(self.poll_accept(context))?;
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "failed to set TCP_NODELAY");
        }
        Poll::Ready(Ok(stream))
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;

    fn poll_stream(&self, context: &mut Context<'_>) -> Poll<io::Result<UnixStream>> {
        self.poll_accept(context).map_ok(|(stream, _)| stream)
    }
}

/// Returns the next connection. Errors are logged and retried after a pause. Cancelling it loses no connection.
pub async fn next<L: Listener>(listener: &L) -> L::Stream {
    loop {
        match poll_fn(|context| listener.poll_stream(context)).await {
            Ok(stream) => return stream,
            Err(error) => tracing::warn!(%error, "accepting a connection failed"),
        }
        tokio::time::sleep(ACCEPT_RETRY).await;
    }
}

/// The open connections of a listener. Dropping it aborts their tasks.
pub struct Connections {
    tasks: JoinSet<()>,
    limit: usize,
}

impl Connections {
    /// Beyond `limit` open connections, clients wait in the kernel's backlog.
    pub fn new(limit: usize) -> Self {
        Self { tasks: JoinSet::new(), limit }
    }

    /// Accepts connections and runs the future that `serve` returns for each in its own task. Never returns: cancel it
    /// to stop accepting, which leaves the open connections running.
    ///
    /// The futures are boxed so that all servers share one compiled copy of the task machinery.
    pub async fn accept<L: Listener>(
        &mut self,
        listener: &L,
        mut serve: impl FnMut(L::Stream) -> BoxFuture<'static, ()>,
    ) {
        loop {
            let has_room = self.tasks.len() < self.limit;
            tokio::select! {
                biased;
                Some(_) = self.tasks.join_next() => {}
                stream = next(listener), if has_room => self.spawn(serve(stream)),
                else => std::future::pending().await,
            }
        }
    }

    fn spawn(&mut self, connection: BoxFuture<'static, ()>) {
        self.tasks.spawn(connection);
    }

    /// Waits until all connections have ended, or until `deadline` completes. Returns how many are still open; those
    /// keep running.
    pub async fn drain(mut self, deadline: impl Future<Output = ()>) -> usize {
        tokio::select! {
            () = async { while self.tasks.join_next().await.is_some() {} } => {}
            () = deadline => {}
        }
        let open = self.tasks.len();
        self.tasks.detach_all();
        open
    }

    /// Aborts all connections and waits until they are closed.
    pub async fn abort(mut self) {
        self.tasks.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn clients_beyond_the_limit_wait_and_open_connections_outlive_the_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let open = Arc::new(AtomicUsize::new(0));
        // Sends the number of open connections, then echoes.
        let serve = |mut stream: TcpStream| -> BoxFuture<'static, ()> {
            let open = open.clone();
            Box::pin(async move {
                stream.write_u8(open.fetch_add(1, Ordering::SeqCst) as u8 + 1).await.unwrap();
                while let Ok(byte) = stream.read_u8().await {
                    stream.write_u8(byte).await.unwrap();
                }
                open.fetch_sub(1, Ordering::SeqCst);
            })
        };
        let clients = async {
            let mut first = TcpStream::connect(address).await.unwrap();
            let mut second = TcpStream::connect(address).await.unwrap();
            assert_eq!(first.read_u8().await.unwrap(), 1);
            first.write_u8(7).await.unwrap();
            assert_eq!(first.read_u8().await.unwrap(), 7);
            drop(first);
            assert_eq!(second.read_u8().await.unwrap(), 1);
            second
        };
        let mut connections = Connections::new(1);
        let mut client = tokio::select! {
            () = connections.accept(&listener, serve) => unreachable!("accepting never ends"),
            client = clients => client,
        };
        drop(listener);
        assert_eq!(connections.drain(async {}).await, 1);
        client.write_u8(8).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 8);
    }
}
