//! Follows the cluster's revocations, and keeps a copy on disk for a start without an API server.

use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::Context as _;
use client::objects::{Body, Method, Objects};
use http::StatusCode;
use revocation::{Gate, List, Snapshot};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::route::{Answer, Query, text};
use crate::agent::Agent;

/// Longer than the API server waits for a change.
const POLL_TIMEOUT: Duration = Duration::from_secs(330);
const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// How often an API server without the route is asked whether it has been upgraded.
const UNSUPPORTED_RETRY: Duration = Duration::from_secs(60);
/// How many refusals in a row of a registered node mean that. The first may date from before its registration.
const UNSUPPORTED_AFTER: u32 = 3;
/// A node is also refused until it has registered, and needs the list right afterwards.
const REFUSED_RETRY: Duration = Duration::from_secs(1);
/// How long [`confirm`] waits for the running poll, and then for a new one.
const CONFIRM_TIMEOUTS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(5)];

/// One for the process, because upgraded connections can outlive a restart of the kubelet within it.
pub(super) static GATE: LazyLock<Arc<Gate>> = LazyLock::new(Arc::default);
static POLL_AGAIN: Notify = Notify::const_new();

/// Enforces the saved list, unless this process has one already.
pub(super) fn load(path: &Path) {
    if !GATE.current().list.is_empty() {
        return;
    }
    let list = List::read(path).unwrap_or_else(|error| {
        let path = path.display();
        tracing::error!(%error, "cannot read {path}; refusing client certificates until an API server responds");
        List { unknown: true, ..List::default() }
    });
    GATE.set(Arc::new(Snapshot::new(list)));
}

/// Keeps the list up to date. Never returns.
pub(super) async fn follow(agent: &Agent) {
    let Some(path) = &agent.config.revocations_file else { return std::future::pending().await };
    let objects = Objects::new(agent.client.clone()).with_timeout(POLL_TIMEOUT);
    let (nodes, node) = (Objects::new(agent.client.clone()), format!("/api/v1/nodes/{}", agent.config.node_name));
    let (mut backoff, mut refusals) = (client::Backoff::default(), 0);
    loop {
        let round = async {
            let Err(error) = poll(&objects, path).await else {
                refusals = 0;
                return sleep(MIN_INTERVAL).await;
            };
            tracing::debug!(error = client::error::message(&*error), "failed to update the revocations");
            let is_refused = client::error::status(&*error).is_some_and(|status| matches!(status.code, 403 | 404));
            refusals = if is_refused && nodes.get(&node).await.is_ok() { refusals + 1 } else { 0 };
            let retry = if is_refused { REFUSED_RETRY } else { backoff.wait() };
            sleep(if refusals >= UNSUPPORTED_AFTER { UNSUPPORTED_RETRY } else { retry }).await;
        };
        tokio::select! {
            () = round => {}
            () = POLL_AGAIN.notified() => {}
        }
    }
}

async fn poll(objects: &Objects, path: &Path) -> anyhow::Result<()> {
    // Before each request, so that a write that failed is retried.
    let (current, file) = (GATE.current(), path.to_owned());
    let route = format!("{}?known={}", revocation::PATH, current.digest);
    let save = move || if current.list.unknown { Ok(()) } else { current.list.save(&file) };
    if let Err(error) = tokio::task::spawn_blocking(save).await? {
        tracing::error!(%error, "failed to save the revocations to {}", path.display());
    }
    let body = objects.bytes(Method::GET, &route, Body::Empty).await?;
    if !body.is_empty() {
        GATE.set(Arc::new(Snapshot::parse(body).context("parse the revocations")?));
    }
    Ok(())
}

/// `GET /revocations`: the digest of the list in force. With `wait=DIGEST`, it first tries to get that list.
pub(super) async fn confirm(query: &Query) -> Answer {
    if let Some(expected) = query.all("wait").first() {
        for limit in CONFIRM_TIMEOUTS {
            if timeout(limit, GATE.until(|digest| digest == expected)).await.is_err() {
                POLL_AGAIN.notify_waiters();
            }
        }
    }
    text(StatusCode::OK, GATE.current().digest.clone())
}
