//! `cox check --network`: creates Pods on every node, has the kubelets probe from inside them, and removes them.

mod connection;
mod objects;
mod plan;
mod run;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use client::Objects;
use host::progress::note;
use json::Value;
use kubelet::network_check::LABEL;
use tokio::signal::unix::{SignalKind, signal};
use views::core::v1::{Namespace, Node};

use self::connection::{Connection, describe};
use self::run::Run;
use crate::args::CheckArgs;
use crate::report::Finding;

const NAMESPACE_PREFIX: &str = "cox-check-";
const NAMESPACES: &str = "/api/v1/namespaces";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Tests the cluster of `kubeconfig`, or of kubectl's default one.
///
/// # Errors
/// The API server refuses the check's objects, or a signal interrupts the check. The objects are removed either way.
pub async fn check(args: &CheckArgs, kubeconfig: Option<&Path>) -> Result<Vec<Finding>> {
    let Connection { api, url } = Connection::open(kubeconfig, args.context.clone()).await?;
    let nodes = api.list("/api/v1/nodes").await.with_context(|| format!("cannot list the nodes of {url}"))?;
    let nodes = select(nodes, &args.nodes)?;
    let namespace = format!("{NAMESPACE_PREFIX}{:08x}", uuid::Uuid::new_v4().as_fields().0);
    let run = Run { api: &api, namespace: &namespace, nodes: &nodes, timeout: args.timeout.unwrap_or(DEFAULT_TIMEOUT) };

    // From here on, a signal waits until the namespace exists and can be deleted.
    let listen = |kind| signal(kind).context("install a signal handler");
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let mut hangup = listen(SignalKind::hangup())?;
    let created = api.create(NAMESPACES, &objects::namespace(&namespace, run.lifetime_seconds())).await;
    let created = created.map_err(|error| {
        anyhow!("cannot create a namespace: {}\nhint: the check needs an administrator's kubeconfig", describe(&error))
    })?;
    note(&format!("testing {url} with Pods in the temporary namespace {namespace}"));
    let work = async {
        remove_abandoned(&api, Namespace::of(&created)).await;
        run.test().await
    };
    let findings = tokio::select! {
        findings = work => findings,
        _ = interrupt.recv() => Err(anyhow!("interrupted")),
        _ = terminate.recv() => Err(anyhow!("interrupted")),
        _ = hangup.recv() => Err(anyhow!("interrupted")),
    };
    let removed = tokio::select! {
        removed = remove(&api, &namespace) => removed,
        _ = interrupt.recv() => Err(anyhow!("interrupted again")),
    };
    let Err(error) = removed else { return findings };
    let message = format!("cannot delete the namespace {namespace}: {}", describe(&*error));
    let leftover = Finding::warning("cleanup", message, format!("kubectl delete namespace {namespace}"));
    if findings.is_err() {
        note(&format!("warning: {}", leftover.line()));
    }
    Ok([findings?, vec![leftover]].concat())
}

/// The nodes with the given names, or all if there are none.
fn select(mut nodes: Vec<Value>, names: &[String]) -> Result<Vec<Value>> {
    if let Some(name) = names.iter().find(|name| !nodes.iter().any(|node| Node::of(node).metadata().name() == **name)) {
        bail!("the cluster has no node {name:?}\nhint: `kubectl get nodes` lists them");
    }
    nodes.retain(|node| names.is_empty() || names.iter().any(|name| Node::of(node).metadata().name() == *name));
    if nodes.is_empty() {
        bail!("the cluster has no nodes");
    }
    Ok(nodes)
}

/// The namespace goes first, because that is what removes everything in the end. Its controller waits some seconds,
/// so the content is deleted here.
async fn remove(api: &Objects, namespace: &str) -> Result<()> {
    for path in ["", "/pods", "/services"] {
        api.delete(&format!("{NAMESPACES}/{namespace}{path}")).await?;
    }
    Ok(())
}

/// Deletes what checks that were killed have left behind. `own` supplies the API server's time.
async fn remove_abandoned(api: &Objects, own: Namespace<'_>) {
    let Some(now) = objects::created(own) else { return };
    let namespaces = api.list(&format!("{NAMESPACES}?labelSelector={LABEL}")).await.unwrap_or_default();
    let abandoned = namespaces.iter().map(Namespace::of).filter(|namespace| objects::is_abandoned(*namespace, now));
    for name in abandoned.map(|namespace| namespace.metadata().name()) {
        if let Err(error) = remove(api, name).await {
            note(&format!("warning: cannot delete the namespace {name} of an earlier check: {}", describe(&*error)));
        }
    }
}
