//! The task that probes a few other nodes every second, whether or not a server is available.
//!
//! Declaring a node down takes the servers about 6 s, because it cannot be undone. Sending new connections elsewhere
//! can, so each node decides that by itself, and sooner. [`super::neighbours_plan`] judges the results.

use std::net::SocketAddr;
use std::time::Duration;

use client::reachability::{CLOSED_PORT, Probe, probe_any};
use futures::Stream;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;

use super::SharedPeers;
use super::monitor::Targets;
use super::neighbours_plan::{self, Ledger, Neighbours, Outcome};
use super::plan::Peer;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long the closed port has before everything else is tried too.
const FIRST_STAGE: Duration = Duration::from_millis(300);
/// Ends early enough for the next round to start on time.
const SECOND_STAGE: Duration = Duration::from_millis(600);

/// The task's inputs.
pub struct Prober {
    pub own_name: String,
    pub peers: SharedPeers,
    /// The nodes' endpoints. The proxy sets them while [`Neighbours::has_suspects`].
    pub targets: watch::Receiver<Targets>,
    /// While this is false, there is no probe and no timer.
    pub is_needed: watch::Receiver<bool>,
}

impl Prober {
    /// Starts the task, and returns the changes of its result. The task ends when the stream is dropped.
    pub fn start(self) -> impl Stream<Item = Neighbours> + Send + use<> {
        let (result, receiver) = watch::channel(Neighbours::default());
        client::spawn(async move {
            tokio::select! {
                () = result.closed() => {}
                () = self.run(&result) => {}
            }
        });
        crate::watch::changes(receiver)
    }

    async fn run(mut self, result: &watch::Sender<Neighbours>) {
        while self.is_needed.wait_for(|is_needed| *is_needed).await.is_ok() {
            let mut ledger = Ledger::default();
            while *self.is_needed.borrow() {
                let peers = neighbours_plan::select(&self.own_name, &self.peers.lock());
                let probes: Vec<_> = peers.iter().map(|(name, peer)| self.probe(name, peer, &ledger)).collect();
                let outcomes = join_all(probes).await;
                publish(result, ledger.record(peers.into_keys().zip(outcomes)));
                client::beat::next(INTERVAL).await;
            }
            publish(result, Neighbours::default());
        }
    }

    async fn probe(&self, name: &str, peer: &Peer, ledger: &Ledger) -> Outcome {
        let closed = [SocketAddr::new(peer.gateway().unwrap_or(peer.kubelet.ip()), CLOSED_PORT)];
        let first = async { probe_any(&closed, FIRST_STAGE + SECOND_STAGE).await.is_alive() };
        if !ledger.has_reached(name) {
            return if first.await { Outcome::Reached } else { Outcome::Unclear };
        }
        let second = async {
            sleep(FIRST_STAGE).await;
            let mut all = vec![closed[0], peer.kubelet, SocketAddr::new(peer.kubelet.ip(), CLOSED_PORT)];
            all.extend(self.endpoints(name));
            probe_any(&all, SECOND_STAGE).await
        };
        tokio::select! {
            biased;
            true = first => Outcome::Reached,
            probe = second => if probe == Probe::NoResponse { Outcome::Silent } else { Outcome::Unclear },
        }
    }

    fn endpoints(&self, name: &str) -> Vec<SocketAddr> {
        let targets = self.targets.borrow();
        let target = targets.iter().flatten().find(|target| target.name == name);
        target.map(|target| target.endpoints.clone()).unwrap_or_default()
    }
}

fn publish(result: &watch::Sender<Neighbours>, new: Neighbours) {
    result.send_if_modified(|old| {
        for node in new.avoided.difference(&old.avoided) {
            tracing::info!(node, "the node does not respond; sending new connections to other endpoints");
            // It may be the server that this node's watches are on.
            client::outage::suspect();
        }
        std::mem::replace(old, new) != *old
    });
}
