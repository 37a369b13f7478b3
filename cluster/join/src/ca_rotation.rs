//! A machine's part in a CA rotation: it carries out the orders on its Node, and reports its phase there.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use authorities::order::{self, ORDER_ANNOTATION, REPORT_ANNOTATION, Report};
use authorities::{Directory, Phase, State, bundle, names};
use client::Objects;
use datadir::layout::Layout;
use json::{Value, json};
use k8s_openapi::api::core::v1::Node;
use keys::certificates::Certificates;
use kube::{Client, ResourceExt as _};
use startup::machine::Machine;
use tokio::sync::watch;

use crate::credentials;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Follows the orders for one running machine.
pub struct Follower<'a> {
    layout: &'a Layout,
    machine: &'a Machine,
    client: &'a Client,
    directory: Directory,
    loaded: Option<State>,
}

impl<'a> Follower<'a> {
    /// `client` is the node's own. `loaded` is the state of the files when the process started.
    pub fn new(layout: &'a Layout, machine: &'a Machine, client: &'a Client, loaded: Option<State>) -> Self {
        Self { layout, machine, client, loaded, directory: Directory::new(layout.pki()) }
    }

    /// Returns the reason when the process must restart to load changed files. Call it when the node has started,
    /// because the report lets the next machine restart. Without an order, it only waits for changes of the Node.
    pub async fn restart_needed(&self, mut nodes: watch::Receiver<Option<Arc<Node>>>) -> String {
        let mut backoff = client::Backoff::default();
        loop {
            let node = nodes.borrow_and_update().clone();
            if let Some(node) = node {
                let error = match self.reconcile(&node).await {
                    Ok(Some(phase)) => return format!("the CA rotation is in {phase}"),
                    Ok(None) => None,
                    Err(error) => Some(client::error::message(&*error)),
                };
                let reported = self.report(&node, error.as_deref()).await;
                if let Err(error) = &reported {
                    tracing::debug!(error = client::error::message(&**error), "cannot report this node's CA; retrying");
                }
                if error.is_some() || reported.is_err() {
                    tokio::time::sleep(backoff.wait()).await;
                    continue;
                }
            }
            if nodes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Returns the phase if the files differ from those that this process has loaded.
    async fn reconcile(&self, node: &Node) -> Result<Option<Phase>> {
        if let Some(order) = node.annotations().get(ORDER_ANNOTATION) {
            self.directory.recover()?;
            let trusted = self.directory.read(names::CA)?;
            self.directory.enter(order::verify(order, &node.uid().unwrap_or_default(), &trusted)?)?;
        }
        let Some(state) = self.directory.state()? else { return Ok(None) };
        let is_changed = self.loaded.as_ref() != Some(&state);
        let is_agent = self.layout.is_agent()?;
        if is_changed && !is_agent {
            // A start that cannot write its new certificates fails, so a server with a full disk must keep running.
            Certificates::new(self.layout, self.machine, self.machine.api_url()).ensure(jiff::Timestamp::now())?;
        }
        let is_reissued = is_agent && state.phase >= Phase::Issue && self.reissue(&state).await?;
        Ok((is_reissued || is_changed).then_some(state.phase))
    }

    /// Replaces an agent's certificates of the old CA. Returns whether the client certificate was one of them.
    async fn reissue(&self, state: &State) -> Result<bool> {
        let ca = state.rotation.new.get(names::CA);
        let is_new = |file: &str| self.directory.read(file).map(|pem| bundle::issuer(&pem, ca).is_some());
        let outdated = "a server still signs with the old CA";
        if !is_new("kubelet-server.crt")? {
            credentials::renew_serving(self.layout, self.client, self.machine, credentials::SIGNING_LIMIT).await?;
            ensure!(is_new("kubelet-server.crt")?, outdated);
        }
        self.directory.bridge_kubelet()?;
        if is_new("kubelet-client.crt")? {
            return Ok(false);
        }
        credentials::renew_client(self.layout, self.client, ca, self.machine).await?;
        ensure!(is_new("kubelet-client.crt")?, outdated);
        Ok(true)
    }

    /// Writes the report if it has changed, and removes an order that was carried out.
    async fn report(&self, node: &Node, error: Option<&str>) -> Result<()> {
        let finished = self.loaded.as_ref().filter(|_| error.is_none());
        let report = serde_json::to_string(&Report {
            server: !self.layout.is_agent()?,
            rotation: finished.map(|state| state.rotation.id.clone()),
            phase: finished.map(|state| state.phase),
            error: error.map(str::to_owned),
        })?;
        let is_carried_out = error.is_none() && node.annotations().contains_key(ORDER_ANNOTATION);
        if !is_carried_out && node.annotations().get(REPORT_ANNOTATION) == Some(&report) {
            return Ok(());
        }
        if let Some(error) = error {
            tracing::error!(error, "cannot take part in the CA rotation");
        }
        let mut patch = json!({"metadata": {"annotations": {REPORT_ANNOTATION: report}}});
        if is_carried_out {
            patch["metadata"]["annotations"][ORDER_ANNOTATION] = Value::Null;
            // The next order may have arrived meanwhile.
            patch["metadata"]["resourceVersion"] = node.resource_version().unwrap_or_default().into();
        }
        let path = client::objects::path("v1", None, "nodes", &self.machine.name);
        let api = Objects::new(self.client.clone()).with_timeout(REQUEST_TIMEOUT);
        api.merge_patch(&path, &patch).await.map(drop).context("annotate the Node")
    }
}
