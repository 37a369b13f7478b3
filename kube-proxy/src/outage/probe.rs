//! Sends one round of probes: TCP connection attempts, and ARP requests for nodes on this segment.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use client::reachability::{CLOSED_PORT, probe_any};
use futures::future::{join, join_all, join4};

use super::plan::{self, Evidence, Responses, Target};
use crate::announce::arp::{Mac, Message};
use crate::announce::wire::{self, Wire};

/// How long the closed ports have before everything else is tried.
const FIRST_STAGE: Duration = Duration::from_millis(200);
const SECOND_STAGE: Duration = Duration::from_millis(800);
/// The duration of a round in which a node is silent, and the interval of all rounds.
pub const ROUND: Duration = FIRST_STAGE.saturating_add(SECOND_STAGE);
/// A bound during a flood.
const MAX_FRAMES: usize = 4096;

type Replies = BTreeSet<(IpAddr, Mac)>;

/// Probes the targets concurrently. Returns within [`ROUND`].
pub async fn round(targets: Vec<&Target>) -> Vec<(&Target, Evidence)> {
    let first = join_all(targets.iter().copied().map(refuses_closed_port)).await;
    let (mut found, mut silent) = (Vec::new(), Vec::new());
    for (target, is_alive) in targets.into_iter().zip(first) {
        if is_alive {
            found.push((target, Evidence::Alive));
        } else {
            silent.push(target);
        }
    }
    let (responses, replies) = join(join_all(silent.iter().copied().map(connect_to_all)), ask_arp(&silent)).await;
    let replies = replies.inspect_err(|error| tracing::debug!(%error, "failed to probe with ARP")).unwrap_or_default();
    for (target, mut responses) in silent.into_iter().zip(responses) {
        responses.has_gateway_by_arp = plan::has_gateway_by_arp(&target.peer, &replies);
        found.push((target, responses.evidence(&target.peer)));
    }
    found
}

async fn refuses_closed_port(target: &Target) -> bool {
    probe_any(&target.probes().closed, FIRST_STAGE).await.is_alive()
}

async fn connect_to_all(target: &Target) -> Responses {
    let (probes, kubelet) = (target.probes(), target.peer.kubelet);
    // Each on its own, because a refusal from one must not hide that another accepts.
    let hosts = probes.host_endpoints.chunks(1).map(|address| probe_any(address, SECOND_STAGE));
    let (pod_network, hosts, closed_port, kubelet_port) = join4(
        probe_any(&probes.pod_network, SECOND_STAGE),
        join_all(hosts.collect::<Vec<_>>()),
        probe_any(&[SocketAddr::new(kubelet.ip(), CLOSED_PORT)], SECOND_STAGE),
        probe_any(&[kubelet], SECOND_STAGE),
    )
    .await;
    let host_endpoints = hosts.into_iter().max().unwrap_or(client::reachability::Probe::Inconclusive);
    Responses { pod_network, host_endpoints, closed_port, kubelet_port, has_gateway_by_arp: false }
}

/// The neighbour table would not do: it lists a dead machine as reachable for up to 45 s.
async fn ask_arp(targets: &[&Target]) -> io::Result<Replies> {
    let mut replies = Replies::new();
    if targets.is_empty() {
        return Ok(replies);
    }
    let (subnets, wire) = (wire::subnets()?, Wire::open()?);
    for target in targets {
        // Neighbour discovery gets no reply for the gateway address, which is on another link.
        let node = target.peer.kubelet.ip();
        let Some(subnet) = wire::subnet_of(&subnets, node).filter(|_| node.is_ipv4()) else { continue };
        for address in plan::arp_questions(&target.peer).into_iter().flatten().filter(IpAddr::is_ipv4) {
            wire.send(subnet, address, Message::Probe)?;
        }
    }
    let mut end = std::pin::pin!(tokio::time::sleep(SECOND_STAGE));
    let mut is_over = false;
    while !is_over && replies.len() < MAX_FRAMES {
        is_over = tokio::select! {
            biased;
            () = &mut end => true,
            () = wire.readable() => false,
        };
        let frames = wire.receive(MAX_FRAMES).into_iter().filter(|(_, frame)| frame.message == Message::Reply);
        replies.extend(frames.map(|(_, frame)| (frame.address, frame.sender)));
    }
    Ok(replies)
}
