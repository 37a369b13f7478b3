//! Predicts where Pods would run, with a scheduler that reads the cluster and never binds, evicts or reports.

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use api::NamespacedName;
use client::FromJson as _;
use futures::future::{BoxFuture, try_join_all};
use k8s_openapi::api::core::v1::Taint;
use kube::Client;
use kube::api::ListParams;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Inbox, Informers, Scheduler};
use crate::model::{NodeInfo, PodInfo, Version};
use crate::plan::{Decision, Request};

/// What [`Informers`] lists.
const RESOURCES: [&str; 10] = [
    "/api/v1/nodes",
    "/api/v1/pods",
    "/api/v1/namespaces",
    "/api/v1/services",
    "/api/v1/persistentvolumeclaims",
    "/api/v1/persistentvolumes",
    "/apis/apps/v1/replicasets",
    "/apis/apps/v1/statefulsets",
    "/apis/policy/v1/poddisruptionbudgets",
    "/apis/storage.k8s.io/v1/storageclasses",
];
/// What is listed for the first Pod with a CSI volume.
const CSI_RESOURCES: [&str; 4] = [
    "/apis/storage.k8s.io/v1/csidrivers",
    "/apis/storage.k8s.io/v1/csinodes",
    "/apis/storage.k8s.io/v1/csistoragecapacities",
    "/apis/storage.k8s.io/v1/volumeattachments",
];
/// The taint that the node controller gives a cordoned node.
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";

/// What the scheduler would do with a Pod.
#[derive(Debug, PartialEq, Eq)]
pub enum Prediction {
    /// It gets this node, after these Pods have been preempted.
    Fits { node: String, victims: Vec<NamespacedName> },
    /// It stays pending, for this reason.
    Unschedulable(String),
}

/// A copy of the cluster's nodes and Pods, which only its methods change. Terminating Pods count as gone.
///
/// It sets no timeout: the caller drops a future that takes too long.
pub struct Simulation {
    scheduler: Scheduler,
    client: Client,
    _informers: DropGuard,
}

impl Simulation {
    /// Lists what the scheduler needs.
    ///
    /// # Errors
    /// A resource cannot be listed, as when the client lacks the right.
    pub fn start(client: Client) -> BoxFuture<'static, Result<Self>> {
        // Boxed for the same reason as `run`.
        Box::pin(async move {
            check_access(&client, &RESOURCES).await?;
            let (inbox, stop) = (Inbox::default(), CancellationToken::new());
            let guard = stop.clone().drop_guard();
            let informers = Informers::start(&client, &inbox, &stop);
            informers.synced().await;
            let mut scheduler = Scheduler::new(client.clone(), informers, inbox, stop);
            while let Some(news) = scheduler.inbox.take() {
                scheduler.learn(news);
            }
            scheduler.shared_images.require_access();
            let mut simulation = Self { scheduler, client, _informers: guard };
            for pod in simulation.scheduler.informers.pods.filter(|pod| pod.deleting) {
                simulation.remove(&pod.key());
            }
            Ok(simulation)
        })
    }

    /// Does nothing for an unknown node.
    pub fn set_cordoned(&mut self, name: &str, is_cordoned: bool) {
        let Some(node) = self.scheduler.informers.nodes.get("", name) else { return };
        let mut node = NodeInfo::clone(&node);
        (node.version, node.object_version) = (Version::next(), Version::next());
        node.unschedulable = is_cordoned;
        node.taints.retain(|taint| taint.key != CORDON_TAINT);
        if is_cordoned {
            node.taints.push(Taint { key: CORDON_TAINT.into(), effect: "NoSchedule".into(), ..Taint::default() });
        }
        self.scheduler.planner.node_changed(name, Some(&node), Instant::now());
    }

    /// Frees the room of a Pod, if it has any.
    pub fn remove(&mut self, pod: &NamespacedName) {
        self.scheduler.planner.pod_changed(pod, None, Instant::now());
    }

    /// Schedules a Pod, given as JSON, which needs a name and a UID that no other has. If it fits, it takes up room
    /// until it is removed. The caller removes the victims.
    ///
    /// # Errors
    /// The Pod has another scheduler, or something that it depends on cannot be listed.
    pub fn place(&mut self, pod: String) -> BoxFuture<'_, Result<Prediction>> {
        Box::pin(async move {
            let pod = PodInfo::of(client::sparse::Pod::from_json(&pod).context("read a Pod")?);
            ensure!(pod.ours, "a Pod in namespace {} has another scheduler", pod.namespace);
            let request = self.request(&pod).await?;
            let wait = match self.scheduler.attempt(&request) {
                Decision::Bind(node) => return Ok(Prediction::Fits { node, victims: Vec::new() }),
                Decision::Wait(wait) => wait,
            };
            let Some(node) = wait.report.nominated_node else {
                let reason = self.scheduler.planner.refusal(&request);
                return Ok(Prediction::Unschedulable(reason.unwrap_or(wait.report.message)));
            };
            // Ends the nomination, which would reserve the room a second time.
            self.remove(&pod.key());
            self.scheduler.planner.cache.put_pod(Arc::clone(&request.pod), &node, true);
            Ok(Prediction::Fits { node, victims: wait.victims.iter().map(|victim| victim.key()).collect() })
        })
    }

    async fn request(&mut self, pod: &PodInfo) -> Result<Request> {
        loop {
            let request = self.scheduler.request(pod).await.map_err(|cause| anyhow!("cannot {cause}"))?;
            // The scheduler refuses a Pod with a CSI volume until it has the drivers' objects.
            if request.volumes.is_ok() || !self.scheduler.drivers.is_listing() {
                return Ok(request);
            }
            check_access(&self.client, &CSI_RESOURCES).await?;
            self.scheduler.drivers.synced().await;
        }
    }
}

/// An informer would retry a refused list for ever.
async fn check_access(client: &Client, paths: &[&'static str]) -> Result<()> {
    let check = |path: &'static str| {
        let request = kube::core::Request::new(path).list(&ListParams::default().limit(1));
        let (response, resource) = (client::request::bytes(client.clone(), request), path.rsplit('/').next());
        async move {
            let resource = resource.unwrap_or(path);
            response.await.map_err(|error| anyhow!("cannot list {resource}: {}", client::error::message(&error)))
        }
    };
    try_join_all(paths.iter().copied().map(check)).await.map(drop)
}
