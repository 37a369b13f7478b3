//! Asks kubelets which Pods are working on a long request, so that another Pod is deleted, or the deletion waits.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client::Informer;
use client::objects::{Body, Method, Objects};
use demand::{BUSY_PATH, MAX_BUSY_PODS};
use k8s_openapi::api::core::v1::Node;
use kube::Client;
use util::percent::encode;

use crate::node_lifecycle::plan::{is_ready, runs_cox};
use crate::pods::Pod;

/// A scale-down waits this long for a kubelet that does not respond.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks as one controller.
pub struct BusyPods {
    objects: Objects,
    nodes: Informer<Node>,
}

impl BusyPods {
    pub fn new(client: Client, nodes: &Informer<Node>) -> Self {
        Self { objects: Objects::new(client).with_timeout(TIMEOUT), nodes: nodes.clone() }
    }

    /// The names of the busy ones among the Pods of one namespace.
    ///
    /// A Pod counts as idle if its kubelet cannot tell, and so do all if there are more than [`MAX_BUSY_PODS`].
    pub async fn among(&self, pods: &[Arc<Pod>]) -> HashSet<String> {
        let serving: Vec<&Arc<Pod>> = pods.iter().filter(|pod| pod.is_active() && pod.ready).collect();
        let Some(first) = serving.first().filter(|_| serving.len() <= MAX_BUSY_PODS) else { return HashSet::new() };
        let mut by_node = BTreeMap::<&str, Vec<&str>>::new();
        for pod in &serving {
            by_node.entry(&pod.node).or_default().push(&pod.name);
        }
        by_node.retain(|node, _| self.nodes.get("", node).is_some_and(|node| runs_cox(&node) && is_ready(&node)));
        let requests: Vec<_> = by_node.iter().map(|(node, names)| self.ask(node, &first.namespace, names)).collect();
        futures::future::join_all(requests).await.into_iter().flatten().collect()
    }

    async fn ask(&self, node: &str, namespace: &str, names: &[&str]) -> Vec<String> {
        let pods = encode(&names.join(",")).to_string();
        let path = format!("/api/v1/nodes/{node}/proxy{BUSY_PATH}?namespace={namespace}&pods={pods}");
        let response = self.objects.bytes(Method::PUT, &path, Body::Empty).await;
        let response = response.inspect_err(|error| tracing::debug!(node, %error, "asking for busy Pods failed"));
        let mut busy: Vec<String> = response.ok().and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default();
        // A node speaks only for its own Pods.
        busy.retain(|name| names.contains(&name.as_str()));
        busy
    }
}

/// Sets [`Pod::is_busy`] in copies of the Pods with these names.
pub fn mark(pods: &mut [Arc<Pod>], busy: &HashSet<String>) {
    for pod in pods.iter_mut().filter(|pod| busy.contains(pod.name.as_str())) {
        Arc::make_mut(pod).is_busy = true;
    }
}
