//! Stops the Pods of a held volume, and waits for their replacements.
//!
//! No workload is scaled or edited, so an App or autoscaler has nothing to undo. The replacements stay Pending until
//! the hold ends.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use client::error::has_code;
use client::objects::{Body, Method, optional};
use json::{Value, json};
use views::PodPhase;
use views::core::v1::{Node, Pod, PodTemplateSpec};

use super::{Session, plan};
use crate::objects;

const POLL: Duration = Duration::from_millis(100);
/// How long a Pod may take to stop beyond its grace period, and how long a replacement may take to start.
const TIMEOUT: Duration = Duration::from_secs(120);

views::view! {
    /// Any kind that creates Pods from a template.
    struct Workload<'a> {
        spec: WorkloadSpec<'a>,
    }

    struct WorkloadSpec<'a> {
        template: PodTemplateSpec<'a>,
    }
}

/// The Pods that use one of the claims.
pub fn users<'a>(pods: &'a [Value], claims: &[String]) -> Vec<Pod<'a>> {
    pods.iter().map(Pod::of).filter(|pod| claims.iter().any(|claim| objects::uses(*pod, claim))).collect()
}

impl Session<'_> {
    pub(super) async fn pods(&self) -> Result<Vec<Value>> {
        self.api.list(&format!("/api/v1/namespaces/{}/pods", self.namespace)).await.context("list the Pods")
    }

    /// Fails unless each running Pod would come back on `target`.
    pub(super) async fn require_replaceable(&self, pods: &[Pod<'_>], target: Node<'_>) -> Result<()> {
        let (node, volumes) = (target.metadata().name(), self.volumes().await?);
        if let Some(claim) = plan::unreachable_claim(target, pods, &volumes) {
            bail!("its Pod also needs claim {claim}, which is not local-path and cannot be used on node {node}");
        }
        let is_running = |pod: &&Pod<'_>| !pod.metadata().is_terminating() && !pod.spec().node_name().is_empty();
        for pod in pods.iter().filter(is_running) {
            let (name, namespace) = (pod.metadata().name(), self.namespace);
            let Some(owner) = pod.metadata().controller() else {
                bail!(
                    "Pod {name} uses it, and has no controller that would start it again\nhint: delete the Pod, and \
                     create it again afterwards"
                );
            };
            let (version, kind, owner) = (owner.api_version(), owner.kind(), owner.name());
            if !["apps/v1", "batch/v1"].contains(&version) {
                continue;
            }
            let path = format!("/apis/{version}/namespaces/{namespace}/{}s/{owner}", kind.to_lowercase());
            let workload =
                self.api.get_opt(&path).await.with_context(|| format!("read {kind} {owner}"))?.unwrap_or_default();
            let pinned = Workload::of(&workload).spec().template().spec().node_name();
            if !pinned.is_empty() && pinned != node {
                bail!("{kind} {owner} puts its Pods on node {pinned}\nhint: remove nodeName from its Pod template");
            }
        }
        Ok(())
    }

    pub(super) async fn delete(&self, pod: Pod<'_>, grace_seconds: Option<u64>) -> Result<()> {
        let path = format!("/api/v1/namespaces/{}/pods/{}", self.namespace, pod.metadata().name());
        let options = json!({"preconditions": {"uid": pod.metadata().uid()}, "gracePeriodSeconds": grace_seconds});
        match optional(self.api.send(Method::DELETE, &path, Body::Json(&options)).await) {
            // It has been replaced.
            Err(error) if has_code(&error, 409) => Ok(()),
            other => other.map(drop).with_context(|| format!("delete Pod {}", pod.metadata().name())),
        }
    }

    /// Deletes the claims' Pods that have a node, and waits until they have stopped. Those on the node `lost` cannot
    /// confirm that, and are removed at once.
    pub(super) async fn stop(&self, claims: &[String], lost: Option<&str>) -> Result<()> {
        // Later Pods are left alone: the kubelet keeps them from the volume.
        let (started, before) = (Instant::now(), self.pods().await?);
        let mut stopping = Vec::new();
        for pod in users(&before, claims).into_iter().filter(|pod| !pod.spec().node_name().is_empty()) {
            let is_lost = Some(pod.spec().node_name()) == lost;
            self.say(format!("stopping Pod {}", pod.metadata().name()));
            self.delete(pod, is_lost.then_some(0)).await?;
            stopping.extend((!is_lost).then(|| pod.metadata().uid()));
        }
        loop {
            let all = self.pods().await?;
            let left = users(&all, claims).into_iter().find(|pod| stopping.contains(&pod.metadata().uid()));
            let Some(pod) = left else { return Ok(()) };
            let node = pod.spec().node_name();
            if self.is_down(node).await? {
                bail!("Pod {} cannot be stopped, because node {node} is not Ready", pod.metadata().name());
            }
            let grace =
                Duration::from_secs(pod.spec().termination_grace_period_seconds().map_or(30, i64::unsigned_abs));
            if started.elapsed() > TIMEOUT.saturating_add(grace) {
                let name = pod.metadata().name();
                bail!("Pod {name} has not stopped\nhint: see `cox why pod/{name} -n {}`", self.namespace);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits until the claims' Pods run on `node`. A failure is only a warning, because the transfer is complete.
    pub(super) async fn await_start(&self, claims: &[String], node: &str) {
        if let Err(error) = self.poll_start(claims, node).await {
            self.warn(format!("cannot check whether the Pod has started: {}", client::error::message(&*error)));
        }
    }

    async fn poll_start(&self, claims: &[String], node: &str) -> Result<()> {
        let started = Instant::now();
        loop {
            let all = self.pods().await?;
            let mut pods = users(&all, claims);
            pods.retain(|pod| !pod.metadata().is_terminating());
            let is_pending = |pod: &&Pod<'_>| pod.status().phase() != Some(PodPhase::Running);
            let pending = pods.iter().find(is_pending).map(|pod| format!("pod/{}", pod.metadata().name()));
            if !pods.is_empty() && pending.is_none() {
                pods.iter().for_each(|pod| self.say(format!("Pod {} runs on {node}", pod.metadata().name())));
                return Ok(());
            } else if started.elapsed() > TIMEOUT || self.is_down(node).await? {
                let subject = pending.unwrap_or_else(|| format!("pvc/{}", claims.join(" pvc/")));
                self.warn(format!("the Pod has not started yet; see `cox why {subject} -n {}`", self.namespace));
                return Ok(());
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
