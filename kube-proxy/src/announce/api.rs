//! Runs the election for `--api-address` on a server, for as long as that server is ready.
//!
//! Unlike a load balancer address, it is useless without the process, so a stop or a restart gives it up.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use client::Recorder;
use k8s_openapi::api::core::v1::ObjectReference;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sendto, socket};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::arp::Message;
use super::translation::{self, Translation};
use super::{Candidates, REFRESH, Scope, Task, fence, kernel, packet, send, survey};

/// How often readiness is read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One server's part in the election.
pub struct Candidate {
    pub cluster_id: String,
    pub node_name: String,
    pub address: IpAddr,
    /// Where the API server listens, in the IP family of `address`.
    pub server: SocketAddr,
    /// Records events about `subject`.
    pub recorder: Recorder,
    pub subject: ObjectReference,
    /// Whether this server can serve clients. It must not block.
    pub is_ready: Box<dyn FnMut() -> bool + Send>,
    pub state: watch::Sender<State>,
}

/// The election as this server sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Whether this server holds the address.
    pub is_held: bool,
    /// Whether any server does.
    pub has_holder: bool,
    pub problems: Vec<String>,
}

impl Candidate {
    /// Takes part until `stop` is cancelled, and then hands the address over. Failures are reported in the state, and
    /// retried. It makes short blocking calls and must not be delayed, so it needs a thread of its own.
    pub async fn run(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let ended = Box::pin(self.take_part(&stop)).await;
            let error = ended.and(remove(&self.cluster_id).await).err();
            let problem = error.map(|error| format!("cannot announce the API address {}: {error:#}", self.address));
            self.state.send_replace(State { problems: problem.into_iter().collect(), ..State::default() });
            stop.run_until_cancelled(tokio::time::sleep(REFRESH)).await;
        }
    }

    async fn take_part(&mut self, stop: &CancellationToken) -> Result<()> {
        if self.address.is_ipv6() {
            crate::node::enable_ipv6_forwarding()?;
        }
        remove(&self.cluster_id).await?;
        let mut task = Task::open(Scope::api(&self.cluster_id), &self.node_name, self.recorder.clone())?;
        task.translation = Some(Translation::open(&task.scope, self.address, self.server)?);
        let (mut refresh_at, mut was_ready, mut subnet_problem) = (Instant::now(), false, None);
        loop {
            let is_stopping = stop.is_cancelled();
            let is_ready = !is_stopping && (self.is_ready)();
            if let Some(own) = task.addresses.get(&self.address).filter(|own| own.is_held && !is_ready) {
                // The standbys need not wait until the kernel has deleted the link.
                send(&task.wire, &own.subnet, self.address, Message::Release);
            }
            if is_stopping {
                return Ok(());
            }
            if std::mem::replace(&mut was_ready, is_ready) != is_ready || Instant::now() >= refresh_at {
                let candidates = Candidates::from_iter(is_ready.then(|| (self.address, self.subject.clone())));
                task.refresh(&candidates, BTreeSet::new()).await?;
                let error = task.addresses.is_empty().then(|| survey::subnet(self.address).err()).flatten();
                subnet_problem = error.map(|error| format!("{error:#}").replace('\n', "; "));
                refresh_at = Instant::now() + REFRESH;
            }
            task.step().await?;
            let own = task.addresses.get(&self.address);
            let state = State {
                is_held: own.is_some_and(|own| own.is_held),
                has_holder: own.is_some_and(|own| own.election.has_holder()),
                problems: task.problems().into_iter().chain(subnet_problem.clone()).collect(),
            };
            let is_held = state.is_held;
            if *self.state.borrow() != state && self.state.send_replace(state).is_held && !is_held {
                translation::remove(&task.scope).await?;
            }
            tokio::select! {
                () = stop.cancelled() => {}
                () = task.wire.readable() => {}
                () = tokio::time::sleep_until(task.due(Instant::now() + POLL_INTERVAL).into()) => {}
            }
        }
    }
}

/// Whether this machine's kernel responds for the cluster's API address.
pub fn is_held(cluster_id: &str) -> bool {
    kernel::is_in_use(&Scope::api(cluster_id))
}

/// Gives up the address if a killed process has left it on this machine. Otherwise it costs one system call.
pub async fn release(cluster_id: &str) -> Result<()> {
    if is_held(cluster_id) { remove(cluster_id).await } else { Ok(()) }
}

/// Removes the link, the proxy entry and the tables, as far as they exist.
pub(crate) async fn remove(cluster_id: &str) -> Result<()> {
    let scope = Scope::api(cluster_id);
    let removed = translation::remove(&scope).await;
    kernel::release_all(&scope).await?;
    removed.and(fence::remove(&scope).await)
}

/// Resets the connections that `clients` had to the previous holder of `address`. Call it on the new holder.
///
/// A reset needs the connection's sequence number. A client reveals that in the ACK with which it responds to an
/// unexpected SYN (RFC 5961), and this machine's kernel responds to that ACK with the reset.
pub fn reset_connections(address: SocketAddr, clients: &BTreeSet<SocketAddr>) -> Result<()> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    for client in clients.iter().filter(|client| client.is_ipv4() == address.is_ipv4()) {
        // One socket's buffer would fill with the packets that wait for an absent neighbour.
        let socket = socket(family, SockType::Raw, flags, SockProtocol::Raw).context("open a raw socket")?;
        let to = SockaddrStorage::from(SocketAddr::new(client.ip(), 0));
        if let Err(error) = sendto(socket.as_raw_fd(), &packet::syn_ack(address, *client), &to, MsgFlags::empty()) {
            tracing::debug!(%error, %client, "failed to reset a connection");
        }
    }
    Ok(())
}
