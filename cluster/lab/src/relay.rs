//! Gives the Ingress one address that survives the loss of a node, by relaying TCP connections to a node that responds.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use nix::sys::socket::{setsockopt, sockopt};
use server::listener::Connections;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Each takes two file descriptors.
const MAX_CONNECTIONS: usize = 1024;
/// A node without power sends no refusal, so the next one is tried in parallel after this time.
const NEXT_ATTEMPT: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// An idle connection to a node without power ends after ten such intervals.
const KEEPALIVE_SECONDS: u32 = 1;

struct Backends {
    addresses: Vec<SocketAddr>,
    /// The index of the one that responded last.
    preferred: AtomicUsize,
}

/// Never returns.
pub async fn serve(listener: TcpListener, addresses: Vec<SocketAddr>) {
    let backends = Arc::new(Backends { addresses, preferred: AtomicUsize::new(0) });
    let serve = |client| -> futures::future::BoxFuture<'static, ()> {
        let backends = Arc::clone(&backends);
        Box::pin(async move {
            if let Err(error) = relay(client, &backends).await {
                tracing::debug!(%error, "a relayed connection failed");
            }
        })
    };
    Connections::new(MAX_CONNECTIONS).accept(&listener, serve).await;
}

async fn relay(mut client: TcpStream, backends: &Backends) -> io::Result<()> {
    let mut node = backends.connect().await.ok_or(io::ErrorKind::ConnectionRefused)?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    setsockopt(&node, sockopt::KeepAlive, &true)?;
    setsockopt(&node, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    setsockopt(&node, sockopt::TcpKeepInterval, &KEEPALIVE_SECONDS)?;
    tokio::io::copy_bidirectional(&mut client, &mut node).await.map(drop)
}

impl Backends {
    async fn connect(&self) -> Option<TcpStream> {
        let all = self.addresses.iter().copied().enumerate().cycle();
        let mut untried = all.skip(self.preferred.load(Ordering::Relaxed)).take(self.addresses.len());
        let mut attempts = FuturesUnordered::new();
        loop {
            if let Some((index, address)) = untried.next() {
                attempts.push(async move { (index, timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await) });
            }
            if let Ok(finished) = timeout(NEXT_ATTEMPT, attempts.next()).await
                && let (index, Ok(Ok(stream))) = finished?
            {
                self.preferred.store(index, Ordering::Relaxed);
                return Some(stream);
            }
        }
    }
}
