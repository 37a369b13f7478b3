//! Waits for a server's own node to become Ready, and reports why it is late.
//!
//! A late node does not end the server: the administrator may need its API to remove the cause, such as a webhook.

use std::time::Duration;

use anyhow::{Result, anyhow};
use client::Api;
use config::data_dir::place;
use datadir::layout::Layout;
use host::daemon;
use host::progress::note;
use join::registration::{self, Started};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Client;
use kube::api::{Patch, PatchParams, PostParams};
use kube_proxy::Problems;
use serde_json::json;
use tokio::time::{sleep, timeout};
use views::{ConditionStatus, ConditionType};

use crate::problems;

/// Longer than the longest timeout of an admission webhook, so that the cause names a webhook that hangs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(35);
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// The name of this problem among those that `cox status` prints.
const SOURCE: &str = "readiness";

/// Fails with the cause if the running server has reported that its node is late.
pub fn require_not_late(layout: &Layout) -> Result<()> {
    match util::fs::read_to_string(problems::problems_dir(layout).join(SOURCE))? {
        Some(problem) => Err(anyhow!("{problem}\n{}", hint(layout))),
        None => Ok(()),
    }
}

fn hint(layout: &Layout) -> String {
    format!(
        "hint: the API server is running and the node keeps trying; remove the cause with `kubectl --kubeconfig {}`, \
         or stop the server with `cox down{}`",
        layout.kubeconfig().display(),
        place(layout)
    )
}

/// A server's own node.
pub struct Readiness<'a> {
    pub layout: &'a Layout,
    pub name: &'a str,
    /// Has the node's identity.
    pub client: &'a Client,
    pub problems: Problems,
    pub timeout: Duration,
    /// Whether the node waits for a network plugin. One that lacks only that is not late.
    pub may_lack_plugin: bool,
}

impl Readiness<'_> {
    /// The node's state, if it starts within the timeout.
    pub async fn in_time(&self) -> Option<Started> {
        timeout(self.timeout, self.until_started()).await.ok()
    }

    /// Returns when a late node is Ready. Until then `cox status` shows the cause. Whoever waits for the start is told
    /// the cause and released.
    pub async fn wait_and_report(&self) -> Option<Started> {
        let started = tokio::select! {
            started = self.until_started() => Some(started),
            () = self.report() => None,
        };
        self.problems.set(SOURCE, []);
        started
    }

    async fn until_started(&self) -> Started {
        loop {
            if let Ok(started) = registration::started(self.client.clone(), self.name, self.may_lack_plugin).await {
                return started;
            }
        }
    }

    /// Never returns.
    async fn report(&self) {
        let (name, seconds) = (self.name, self.timeout.as_secs());
        let mut is_first = true;
        loop {
            let cause = timeout(PROBE_TIMEOUT, self.cause()).await;
            let cause = cause.unwrap_or_else(|_| "the API server does not respond to its requests".to_owned());
            self.problems.set(SOURCE, [format!("node {name} has not become Ready: {cause}")]);
            if std::mem::take(&mut is_first) {
                let message = format!("node {name} is not Ready after {seconds} s: {cause}\n{}", hint(self.layout));
                note(&format!("warning: {message}"));
                if let Err(error) = daemon::say_not_ready(&message) {
                    tracing::error!("cannot report that the node is not Ready: {error:#}");
                }
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    async fn cause(&self) -> String {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = match nodes.get_opt(self.name).await {
            Ok(node) => node,
            Err(error) => return format!("cannot read its Node: {}", client::error::message(&error)),
        };
        // First, because the condition is outdated while the kubelet cannot write.
        if let Err(error) = self.try_writes(&nodes, node.is_some()).await {
            return format!("the API server rejects its Node: {}", client::error::message(&error));
        }
        let Some(node) = node else { return "the kubelet has not registered it".to_owned() };
        let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
        let ready = conditions.into_iter().find(|condition| condition.type_ == ConditionType::Ready.as_str());
        let ready = ready.filter(|ready| ready.status != ConditionStatus::True.as_str());
        ready.and_then(|ready| ready.message).unwrap_or_else(|| "the kubelet has not reported its status".to_owned())
    }

    /// Makes the requests of the kubelet's registration as dry runs.
    async fn try_writes(&self, nodes: &Api<Node>, exists: bool) -> client::Result<()> {
        let metadata = ObjectMeta { name: Some(self.name.to_owned()), ..ObjectMeta::default() };
        let params = PostParams { dry_run: true, ..PostParams::default() };
        match nodes.create(&params, &Node { metadata, ..Node::default() }).await {
            Err(client::Error::Api(status)) if status.code == 409 => {}
            created => drop(created?),
        }
        if exists {
            let params = PatchParams::default().dry_run();
            nodes.patch_status(self.name, &params, &Patch::Merge(&json!({}))).await?;
        }
        Ok(())
    }
}
