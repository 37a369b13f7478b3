//! The API requests of a liveness check: to the suspect's kubelet, to witnesses, and the one that declares a node down.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use client::objects::{self, Body, Method, Objects};
use client::reachability::{CHECK_ANNOTATION, Probe};
use client::{Api, EventType, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use serde_json::json;

use super::plan;

/// A witness probes for three seconds. The rest is allowance for a busy one.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(6);

pub struct Checker {
    client: Client,
    nodes: Api<Node>,
    recorder: Recorder,
    /// The name of this server, for messages.
    server: String,
}

/// The value of the check annotation that a kubelet has to remove.
pub struct Challenge(String);

impl Challenge {
    /// Whether the kubelet has removed it. Another server may have set a new one since.
    pub fn is_answered(&self, node: &Node) -> bool {
        node.annotations().get(CHECK_ANNOTATION) != Some(&self.0)
    }
}

impl Checker {
    pub fn new(client: Client, component: &str, server: &str) -> Self {
        let recorder = Recorder::new(client.clone(), component, "");
        Self { nodes: Api::all(client.clone()), client, recorder, server: server.to_owned() }
    }

    /// Reads the Node from the API server, because an informer's copy may lag.
    pub async fn node(&self, name: &str) -> anyhow::Result<Node> {
        self.nodes.get(name).await.with_context(|| format!("read Node {name}"))
    }

    /// Sets the check annotation, or adopts one that is still unanswered, so that concurrent checks share it.
    pub async fn challenge(&self, node: &Node) -> anyhow::Result<Challenge> {
        if let Some(pending) = node.annotations().get(CHECK_ANNOTATION) {
            return Ok(Challenge(pending.clone()));
        }
        let (name, value) = (node.name_any(), Timestamp::now().to_string());
        let patch = json!({"metadata": {
            "resourceVersion": node.resource_version(), "annotations": {CHECK_ANNOTATION: value}}});
        let patched = self.nodes.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await;
        patched.with_context(|| format!("annotate Node {name}"))?;
        Ok(Challenge(value))
    }

    /// Has the kubelet of `witness` probe the addresses. Any failure to get its report is `Inconclusive`.
    pub async fn ask(&self, witness: &str, addresses: &[SocketAddr]) -> Probe {
        let query: Vec<String> = addresses.iter().map(|address| format!("address={address}")).collect();
        let query = query.join("&").replace('[', "%5B").replace(']', "%5D");
        let path = format!("{}/proxy/reachability?{query}", objects::path("v1", None, "nodes", witness));
        let objects = Objects::new(self.client.clone()).with_timeout(WITNESS_TIMEOUT);
        let body = objects.bytes(Method::PUT, &path, Body::Empty);
        let report = async { anyhow::Ok(serde_json::from_slice::<Probe>(&body.await?)?) };
        report.await.unwrap_or_else(|error| {
            tracing::debug!(witness, error = client::error::message(&*error), "a node did not report its probe");
            Probe::Inconclusive
        })
    }

    /// Marks the node as down. Fails with a conflict if the Node has changed, as it does when its kubelet responds.
    pub async fn declare_down(&self, node: &Node, confirmed_by: &[String]) -> anyhow::Result<()> {
        let name = node.name_any();
        let sources = [std::slice::from_ref(&self.server), confirmed_by].concat().join(", ");
        let message = format!("Node {name} does not respond to probes from {sources}");
        let patch = json!({"metadata": {"resourceVersion": node.resource_version()},
            "status": {"conditions": plan::down_conditions(node, &message, Timestamp::now())}});
        let patched = self.nodes.patch_status(&name, &PatchParams::default(), &Patch::Strategic(patch)).await;
        patched.with_context(|| format!("mark Node {name} as unreachable"))?;
        tracing::warn!(node = name, sources, "the node does not respond to probes; removing it from Services");
        self.recorder.about(node, EventType::Warning, client::reachability::DOWN_REASON, message);
        // Upstream's event for this transition, which alerts may depend on.
        let message = format!("Node {name} status is now: NodeNotReady");
        self.recorder.about(node, EventType::Normal, "NodeNotReady", message);
        Ok(())
    }

    /// Records that this server cannot detect a failure of the node early.
    pub fn report_blocked(&self, node: &Node, address: SocketAddr) {
        let message = format!(
            "Server {} cannot reach {address}, although the kubelet is running. Allow TCP port {} from the servers, or \
             a failure of this node takes 50 s to detect",
            self.server,
            address.port()
        );
        self.recorder.about(node, EventType::Warning, "NodeProbesBlocked", message);
    }

    /// Records that the node is cut off from this server, but not from `witness`.
    pub fn report_partition(&self, node: &Node, witness: &str) {
        let message =
            format!("Server {} cannot reach the node, but node {witness} can. Its Pods stay in Services", self.server);
        self.recorder.about(node, EventType::Warning, "NodePartitioned", message);
    }
}
