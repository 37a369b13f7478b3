//! Controllers and scheduler: a large Deployment over many nodes that exist in the API only.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::http::{Access, Connection, Lines, Verb};
use crate::load::{self, CLIENTS, Next};
use crate::meter::Figure;
use crate::side::{Components, Target};

const NODES: u64 = 1000;
const PODS: usize = 2000;
/// Marks the nodes; the Pods ask for it, so that none lands on a node that would run it.
const MARK: &str = "bench.cox/fake";
/// What new nodes set in motion (networks, slices of the cluster's DNS) comes to rest before the measurement begins.
const SETTLE: Duration = Duration::from_secs(5);
/// Ends a run that hangs.
const PATIENCE: Duration = Duration::from_secs(240);
/// What a watch's line of a new object begins with: with a field selector, an object is new when it comes to match.
const ADDED: &[u8] = br#""type":"ADDED""#;
/// A server may end a watch that lags. More often than this, and the run has failed.
const MAX_WATCHES: usize = 100;

/// Pods made and bound per second, from the Deployment's creation to the last binding.
pub async fn deployment(target: &Target) -> Result<Figure> {
    let namespace = target.namespace().await?;
    let access = target.access()?;
    let nodes: Next = Arc::new(|_, number| (Verb::Post, "/api/v1/nodes".to_owned(), node(number)));
    load::once_each(&access, CLIENTS, NODES, nodes).await.context("make the nodes")?;
    let mut connection = access.connect().await?;
    schedulable(&mut connection).await.context("wait until the nodes are schedulable")?;
    tokio::time::sleep(SETTLE).await;
    let bound = format!("/api/v1/namespaces/{namespace}/pods?watch=true&fieldSelector=spec.nodeName%21%3D");
    let watch = access.connect().await?.lines(&bound).await.context("watch the bound Pods")?;
    let meter = target.meter(Components::All)?;
    let path = format!("/apis/apps/v1/namespaces/{namespace}/deployments");
    connection.json(Verb::Post, &path, object().to_string().as_bytes()).await.context("create the Deployment")?;
    let seen = tokio::time::timeout(PATIENCE, all_bound(&access, &bound, watch)).await;
    seen.with_context(|| format!("not all Pods were bound within {PATIENCE:?}"))??;
    let rate = meter.rate(PODS as u64)?;
    remove(target, &mut access.connect().await?, &namespace).await?;
    Ok(rate)
}

/// A Node that says it is ready.
fn node(number: u64) -> String {
    let now = "2100-01-01T00:00:00Z";
    let conditions = json!([{"type": "Ready", "status": "True", "reason": "KubeletReady", "message": "fake",
        "lastHeartbeatTime": now, "lastTransitionTime": now}]);
    let resources = json!({"cpu": "32", "memory": "256Gi", "pods": "110", "ephemeral-storage": "100Gi"});
    json!({
        "metadata": {"name": format!("fake-{number}"),
            "labels": {MARK: "", "kubernetes.io/hostname": format!("fake-{number}")}},
        "status": {"conditions": conditions, "capacity": resources, "allocatable": resources},
    })
    .to_string()
}

fn object() -> Value {
    let labels = json!({"app": "bench"});
    let requests = json!({"cpu": "10m", "memory": "16Mi"});
    let container = json!({"name": "c", "image": "nginx:1.25", "resources": {"requests": requests}});
    json!({
        "metadata": {"name": "bench"},
        "spec": {"replicas": PODS, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"nodeSelector": {MARK: ""}, "containers": [container]}}},
    })
}

/// Returns when no node has a taint any more that admission or the node controller put on a new one.
async fn schedulable(connection: &mut Connection) -> Result<()> {
    let start = Instant::now();
    loop {
        let nodes = connection.json(Verb::Get, &format!("/api/v1/nodes?labelSelector={MARK}"), b"").await?;
        let items = nodes["items"].as_array().context("a list of nodes")?;
        if items.iter().all(|node| node["spec"]["taints"].is_null()) {
            return Ok(());
        }
        ensure!(start.elapsed() < PATIENCE, "the nodes keep their taints");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Returns when `watch` has shown all Pods as new. If it ends, a new watch of `path` starts with the present ones.
async fn all_bound(access: &Access, path: &str, mut watch: Lines) -> Result<()> {
    for _ in 0..MAX_WATCHES {
        let mut seen = 0;
        while let Some(line) = watch.next().await.context("watch the bound Pods")? {
            seen += usize::from(memchr::memmem::find(&line, ADDED).is_some());
            if seen == PODS {
                return Ok(());
            }
        }
        watch = access.connect().await?.lines(path).await?;
    }
    bail!("the watch of the bound Pods ended {MAX_WATCHES} times")
}

/// Removes Deployment, Pods (no kubelet ends them) and nodes. A temporary cluster goes with the row.
async fn remove(target: &Target, connection: &mut Connection, namespace: &str) -> Result<()> {
    if target.is_temporary() {
        return Ok(());
    }
    let deployment = format!("/apis/apps/v1/namespaces/{namespace}/deployments/bench");
    connection.json(Verb::Delete, &deployment, br#"{"propagationPolicy":"Background"}"#).await?;
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    let start = Instant::now();
    loop {
        connection.json(Verb::Delete, &format!("{pods}?gracePeriodSeconds=0"), b"").await?;
        let sets = format!("/apis/apps/v1/namespaces/{namespace}/replicasets");
        let left = [&pods, &sets];
        let mut count = 0;
        for path in left {
            count += connection.json(Verb::Get, path, b"").await?["items"].as_array().map_or(0, Vec::len);
        }
        if count == 0 {
            break;
        }
        ensure!(start.elapsed() < PATIENCE, "the Pods are not gone");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    connection.json(Verb::Delete, &format!("/api/v1/nodes?labelSelector={MARK}"), b"").await?;
    target.remove(namespace).await
}
