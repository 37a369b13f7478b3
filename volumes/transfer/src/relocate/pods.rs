//! Stops the Pods of a held volume, and waits for their replacements.
//!
//! No workload is scaled or edited, so an App or autoscaler has nothing to undo. The replacements stay Pending until
//! the hold ends.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use api::labels::Selector;
use client::error::has_code;
use client::objects::{Body, Method, optional};
use json::{Value, json};
use views::PodPhase;
use views::core::v1::{Node, Pod, PodTemplateSpec};
use views::policy::v1::PodDisruptionBudget;

use super::{Session, plan};
use crate::objects;

const POLL: Duration = Duration::from_millis(100);
/// How long a Pod may take to stop beyond its grace period, and how long a replacement may take to start.
const TIMEOUT: Duration = Duration::from_secs(120);
const BUDGET_POLL: Duration = Duration::from_millis(500);
const EVICTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a drain waits for a Pod that no controller has created, as when its app has gone to sleep.
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);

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

/// Why the budget does not allow these ready Pods to stop at once.
fn shortfall(budget: PodDisruptionBudget<'_>, pods: &[Pod<'_>]) -> Option<String> {
    let selector = budget.spec().selector();
    let selector = Selector::from_label_selector(selector.is_set().then(|| selector.json())).ok()?;
    let is_selected = |pod: &&Pod<'_>| selector.matches(&pod.metadata().labels().iter().collect::<Vec<_>>()[..]);
    let needed = pods.iter().filter(is_selected).count();
    let allowed = usize::try_from(budget.status().disruptions_allowed().unwrap_or(0)).unwrap_or(0);
    let name = budget.metadata().name();
    (allowed < needed)
        .then(|| format!("{needed} Pods must stop together, and disruption budget {name} allows {allowed}"))
}

impl Session<'_> {
    pub(super) async fn pods(&self) -> Result<Vec<Value>> {
        self.api.list(&format!("/api/v1/namespaces/{}/pods", self.namespace)).await.context("list the Pods")
    }

    /// Stands in for the Pods of an app that is scaled to zero, or whose Pod is being replaced.
    pub(super) async fn future_pods(&self, claim: &str) -> Result<Vec<Value>> {
        let mut pods = Vec::new();
        for kind in ["deployments", "statefulsets"] {
            let workloads = match self.api.list(&format!("/apis/apps/v1/namespaces/{}/{kind}", self.namespace)).await {
                Err(error) if has_code(&error, 403) => {
                    self.warn(format!("you may not list {kind}, so an app's other claims may stay on their node"));
                    continue;
                }
                listed => listed.with_context(|| format!("list the {kind}"))?,
            };
            pods.extend(workloads.iter().map(|workload| plan::future_pod(workload, claim)));
        }
        Ok(pods)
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

    /// Returns when the claims' Pods may be stopped. Like an eviction in a drain, it can wait for ever.
    pub(super) async fn await_budgets(&self, claims: &[String]) -> Result<()> {
        if !self.respects_budgets {
            return Ok(());
        }
        let mut shown = String::new();
        while let Some(refusal) = self.budget_refusal(claims).await? {
            if refusal != shown {
                self.say(format!("waiting: {refusal}"));
                shown = refusal;
            }
            tokio::time::sleep(BUDGET_POLL).await;
        }
        Ok(())
    }

    /// Why the budgets do not allow the claims' Pods to stop now.
    async fn budget_refusal(&self, claims: &[String]) -> Result<Option<String>> {
        let all = self.pods().await?;
        let mut running = users(&all, claims);
        running.retain(|pod| !pod.spec().node_name().is_empty() && !pod.metadata().is_terminating());
        for &pod in &running {
            if let Some(refusal) = self.try_evict(pod, &["All"]).await? {
                return Ok(Some(refusal));
            }
        }
        // A dry run spends nothing of a budget, but these Pods stop together.
        running.retain(|pod| pod.is_ready());
        if running.len() < 2 {
            return Ok(None);
        }
        let path = format!("/apis/policy/v1/namespaces/{}/poddisruptionbudgets", self.namespace);
        let budgets = self.api.list(&path).await.context("list the PodDisruptionBudgets")?;
        Ok(budgets.iter().find_map(|budget| shortfall(PodDisruptionBudget::of(budget), &running)))
    }

    /// Returns why a budget refuses the eviction. `dry_run` is the field of `DeleteOptions`.
    async fn try_evict(&self, pod: Pod<'_>, dry_run: &[&str]) -> Result<Option<String>> {
        let (namespace, name) = (self.namespace, pod.metadata().name());
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name, "namespace": namespace},
            "deleteOptions": {"preconditions": {"uid": pod.metadata().uid()}, "dryRun": dry_run},
        });
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction");
        match optional(self.api.create(&path, &eviction).await) {
            Err(error) if has_code(&error, 429) => Ok(Some(format!("a disruption budget protects Pod {name}"))),
            // It has been replaced.
            Err(error) if has_code(&error, 409) => Ok(None),
            other => other.map(|_| None).with_context(|| format!("evict Pod {name}")),
        }
    }

    /// The volume is held by now, so a budget that has changed since [`Self::await_budgets`] gets little time.
    async fn evict(&self, pod: Pod<'_>) -> Result<()> {
        let started = Instant::now();
        while let Some(refusal) = self.try_evict(pod, &[]).await? {
            ensure!(started.elapsed() < EVICTION_TIMEOUT, "{refusal}\nhint: run the command again");
            tokio::time::sleep(BUDGET_POLL).await;
        }
        Ok(())
    }

    /// Deletes or evicts the claims' Pods that have a node, and waits until they have stopped. Those on the node `lost`
    /// cannot confirm that, and are removed at once.
    pub(super) async fn stop(&self, claims: &[String], lost: Option<&str>) -> Result<()> {
        // Later Pods are left alone: the kubelet keeps them from the volume.
        let (started, before) = (Instant::now(), self.pods().await?);
        let mut stopping = Vec::new();
        for pod in users(&before, claims).into_iter().filter(|pod| !pod.spec().node_name().is_empty()) {
            let is_lost = Some(pod.spec().node_name()) == lost;
            self.say(format!("stopping Pod {}", pod.metadata().name()));
            if self.respects_budgets && !is_lost {
                self.evict(pod).await?;
            } else {
                self.delete(pod, is_lost.then_some(0)).await?;
            }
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
            } else if self.respects_budgets && pods.is_empty() && started.elapsed() > CREATION_TIMEOUT {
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
