//! The servers that a node knows: the one it joined, and all that the cluster has told it of since.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use client::{Api, Informer, Servers, watch};
pub use config::rules::authority;
use datadir::layout::{Layout, write_or_keep};
use http::uri::Authority;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use tokio_util::sync::CancellationToken;

use crate::enlist::addresses;

/// The server that was named, and those that were known when the node last ran.
pub fn recall(layout: &Layout, server: &str) -> Result<Servers> {
    let written = util::fs::read(layout.servers())?.unwrap_or_default();
    let written = String::from_utf8_lossy(&written);
    let known = written.lines().filter_map(|line| line.parse::<Authority>().ok());
    Ok(Servers::with_named(known, authority(server)?))
}

/// Keeps the list as the cluster has it until the token is cancelled.
pub async fn follow(layout: Layout, servers: Servers, client: Client, stop: CancellationToken) -> Result<()> {
    let slices: Informer<Vec<SocketAddr>> = Informer::idle();
    let changed = std::sync::Arc::new(tokio::sync::Notify::new());
    let wake = changed.clone();
    slices.on_change(move |_| wake.notify_one());
    let only = watch::Config::default().fields("metadata.name=kubernetes");
    let all: Api<EndpointSlice> = Api::namespaced(client, "default");
    slices.watch_keeping(all, only, stop.clone(), |slice| addresses(&slice));
    let mut is_first = true;
    while stop.run_until_cancelled(changed.notified()).await.is_some() {
        let told = slices.list().iter().flat_map(|slice| slice.to_vec()).collect::<Vec<_>>();
        let told: Vec<Authority> = told.iter().filter_map(|at| at.to_string().parse().ok()).collect();
        // The first list is always written, because the run before this one may have failed to.
        if servers.set(told.iter().cloned()) | (!told.is_empty() && std::mem::take(&mut is_first)) {
            let text: String = told.iter().map(|server| format!("{server}\n")).collect();
            write_or_keep(&layout.servers(), text.as_bytes()).context("save the list of servers")?;
        }
    }
    Ok(())
}

/// Leaves servers that stand still, until the token is cancelled. `kubeconfig` says who asks them.
pub async fn listen(servers: Servers, kubeconfig: String, stop: CancellationToken) -> Result<()> {
    let ended = stop.run_until_cancelled(client::pulse::listen(&servers, &kubeconfig)).await;
    ended.unwrap_or(Ok(())).context("check the health of the servers")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn servers_are_remembered_and_the_named_one_is_among_them() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(&dir.path().join("a")).unwrap();
        assert_eq!(recall(&layout, "https://one").unwrap().list(), ["one:6443"]);
        std::fs::write(layout.servers(), "10.0.0.1:6443\n10.0.0.2:6443\nnot one\n").unwrap();
        let list = recall(&layout, "https://[::1]:7000/").unwrap().list();
        assert_eq!(list, ["10.0.0.1:6443", "10.0.0.2:6443", "[::1]:7000"]);
        assert!(recall(&layout, "/x").is_err());
    }
}
