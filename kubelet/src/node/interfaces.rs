//! Publishes the addresses of all the machine's interfaces on its Node, so that isolated builds on other nodes can be
//! kept away from them.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use client::{Api, Backoff};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use nix::errno::Errno;
use nix::sys::socket::{self, MsgFlags};
use serde_json::json;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use util::addresses::NODE_ANNOTATION;

use crate::agent::Agent;

/// Keeps the annotation within 64 KiB.
const MAX_ADDRESSES: usize = 4096;
/// Changes within this time become one write, and the watch delivers the previous one.
const PAUSE: Duration = Duration::from_secs(1);

/// The value of the annotation. It blocks.
pub(super) fn annotation() -> io::Result<String> {
    let all = util::addresses::of_machine()?;
    Ok(all.iter().take(MAX_ADDRESSES).map(ToString::to_string).collect::<Vec<_>>().join(","))
}

/// Keeps the annotation current.
pub(super) async fn run(agent: &Agent) {
    let mut backoff = Backoff::default();
    loop {
        match follow_one_change(agent).await {
            Ok(()) => backoff = Backoff::default(),
            Err(error) => {
                tracing::warn!(error = client::error::message(&*error), "publishing the node's addresses failed");
                tokio::time::sleep(backoff.wait()).await;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns when the machine's addresses have changed, or after correcting a Node that has others.
async fn follow_one_change(agent: &Agent) -> Result<()> {
    // Before the addresses are read, so that no change is missed.
    let changes = subscribe().context("watch the machine's addresses")?;
    let current = task::spawn_blocking(annotation).await?.context("list the machine's addresses")?;
    let is_outdated = |node: &Option<Arc<Node>>| {
        node.as_ref().is_some_and(|node| node.annotations().get(NODE_ANNOTATION) != Some(&current))
    };
    let mut node = agent.node.subscribe();
    let receive = |socket: &OwnedFd| match socket::recv(socket.as_raw_fd(), &mut [0], MsgFlags::empty()) {
        Ok(_) | Err(Errno::ENOBUFS) => Ok(()),
        Err(error) => Err(io::Error::from(error)),
    };
    tokio::select! {
        biased;
        true = async { node.wait_for(is_outdated).await.is_ok() } => {}
        changed = changes.async_io(Interest::READABLE, receive) => {
            return changed.context("watch the machine's addresses");
        }
    }
    let patch = Patch::Merge(json!({"metadata": {"annotations": {NODE_ANNOTATION: current}}}));
    let api: Api<Node> = Api::all(agent.client.clone());
    api.patch(&agent.config.node_name, &PatchParams::default(), &patch).await.context("annotate the Node")
}

/// A socket that gets a message when an IPv4 address is added or removed.
fn subscribe() -> io::Result<AsyncFd<OwnedFd>> {
    let socket = netlink::Socket::open_nonblocking(netlink::Protocol::NetlinkRoute)?;
    socket.bind(0, nix::libc::RTMGRP_IPV4_IFADDR.cast_unsigned())?;
    kubelet_runtime::syscall::watched::watch(socket.into_fd())
}
