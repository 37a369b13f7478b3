//! `cargo xtask bench charts`: the life of many apps in one namespace, as Helm charts install them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::counter::Counter;
use crate::fleet::{Fleet, Shared, app, objects};
use crate::growth::{self, Sizes, Step, Steps, TIMEOUT, send_all};
use crate::http::{Access, Verb};
use crate::load::CLIENTS;
use crate::side::{Side, Target};

pub const REPLICAS: u32 = 3;
const SCALED_REPLICAS: u32 = 5;
const APPS_PER_NODE: u32 = 10;
/// Four in each zone.
const MIN_NODES: u32 = 12;
const LOST_NODE: u32 = 0;
const ROLLOUT_ANNOTATION: &str = "bench.cox/rollout";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Which steps a cluster runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    CreateAndScale,
    All,
}

/// Measures each size on a new cluster, and the largest also on the reference.
pub fn run(ours: &Side, reference: Option<&Side>, reference_steps: Extent, sizes: &Sizes) -> Result<()> {
    let on = |side: &Side, apps: u32, extent: Extent| {
        eprintln!("measuring {apps} apps on {} nodes", nodes(apps));
        side.run(async |target| measure(target, apps, extent).await)
    };
    let runs = sizes.all().iter().map(|apps| on(ours, *apps, Extent::All)).collect::<Result<Vec<Vec<Step>>>>()?;
    growth::print(sizes, &runs);
    if let (Some(reference), Some(largest)) = (reference, runs.last()) {
        let steps = on(reference, sizes.largest(), reference_steps).context("measure the reference")?;
        growth::print_comparison(sizes.largest(), largest, &steps);
    }
    Ok(())
}

/// How many simulated nodes this many apps get.
pub fn nodes(apps: u32) -> u32 {
    (apps / APPS_PER_NODE).max(MIN_NODES)
}

/// Creates the objects of this many apps.
pub async fn create(access: &Access, namespace: &str, apps: u32) -> Result<()> {
    let manifests = (0..apps).flat_map(|number| app::manifests(namespace, number, REPLICAS));
    send_all(access, CLIENTS, Verb::Post, manifests.map(|manifest| (manifest.path, manifest.object))).await
}

async fn measure(target: &Target, apps: u32, extent: Extent) -> Result<Vec<Step>> {
    let (access, namespace) = (target.access()?, target.namespace().await?);
    let mut fleet = Fleet::start_paused(&access, nodes(apps)).await?;
    let load = Load { access, namespace, apps, nodes: Arc::clone(&fleet.shared) };
    let mut steps = Steps::new(target, "charts");
    let all = async {
        load.create_and_scale(&mut steps).await?;
        if extent == Extent::CreateAndScale {
            return anyhow::Ok(());
        }
        load.make_ready(&mut steps).await?;
        load.roll_out(&mut steps).await?;
        load.lose_node(&mut steps).await?;
        steps.measure("delete", "Delete the namespace, until it is gone", load.delete_namespace()).await
    };
    fleet.during("run the apps", TIMEOUT * 3, all).await?;
    Ok(steps.done)
}

struct Load {
    access: Access,
    namespace: String,
    apps: u32,
    nodes: Arc<Shared>,
}

impl Load {
    fn pods(&self) -> String {
        format!("/api/v1/namespaces/{}/pods", self.namespace)
    }

    /// Sends the same merge patch to each Deployment, or to its subresource `suffix`.
    async fn patch_all(&self, suffix: &str, patch: Value) -> Result<()> {
        let deployments = app::deployments(&self.namespace);
        let path = |number: u32| format!("{deployments}/{}{suffix}", app::name(number));
        send_all(&self.access, CLIENTS, Verb::Merge, (0..self.apps).map(|number| (path(number), patch.clone()))).await
    }

    /// The nodes start no Pod yet.
    async fn create_and_scale(&self, steps: &mut Steps<'_>) -> Result<()> {
        let path = format!("{}?fieldSelector=spec.nodeName%21%3D", self.pods());
        let mut bound = Counter::start(&self.access, &path, |pod| pod["spec"]["nodeName"].is_string());
        let created = async {
            create(&self.access, &self.namespace, self.apps).await?;
            bound.reaches(self.apps * REPLICAS).await
        };
        steps.measure("create", "Create the apps, until all Pods are bound", created).await?;
        let scaled = async {
            self.patch_all("/scale", json!({"spec": {"replicas": SCALED_REPLICAS}})).await?;
            bound.reaches(self.apps * SCALED_REPLICAS).await
        };
        steps.measure("scale", "Scale each from three to five, until all Pods are bound", scaled).await
    }

    async fn make_ready(&self, steps: &mut Steps<'_>) -> Result<()> {
        let namespace = &self.namespace;
        let quotas = format!("/api/v1/namespaces/{namespace}/resourcequotas");
        let autoscalers = format!("/apis/autoscaling/v2/namespaces/{namespace}/horizontalpodautoscalers");
        let mut counted = Counter::start(&self.access, &quotas, |quota| quota["status"]["used"]["pods"].is_string());
        let mut available = Counter::start(&self.access, &app::deployments(namespace), is_available);
        let hard = json!({"pods": "1M", "services": "1M", "requests.cpu": "1M", "requests.memory": "1Pi"});
        let quota = json!({"metadata": {"name": "team"}, "spec": {"hard": hard}}).to_string();
        let ready = async {
            self.access.connect().await?.json(Verb::Post, &quotas, quota.as_bytes()).await?;
            counted.reaches(1).await?;
            let requests = (0..self.apps).map(|number| (autoscalers.clone(), autoscaler(&app::name(number))));
            send_all(&self.access, CLIENTS, Verb::Post, requests).await?;
            self.nodes.resume();
            available.reaches(self.apps).await
        };
        steps.measure("ready", "Add a quota and autoscalers, and start the Pods", ready).await
    }

    async fn roll_out(&self, steps: &mut Steps<'_>) -> Result<()> {
        let is_rolled_out = |deployment: &Value| {
            let annotations = &deployment["spec"]["template"]["metadata"]["annotations"];
            annotations[ROLLOUT_ANNOTATION].is_string() && is_available(deployment)
        };
        let mut rolled_out = Counter::start(&self.access, &app::deployments(&self.namespace), is_rolled_out);
        let patch = json!({"spec": {"template": {"metadata": {"annotations": {ROLLOUT_ANNOTATION: "1"}}}}});
        let rollout = async {
            self.patch_all("", patch).await?;
            rolled_out.reaches(self.apps).await
        };
        steps.measure("rollout", "Roll out every app, until all are available", rollout).await
    }

    /// The taint evicts the node's Pods at once. Without it, the step would mostly wait for two timeouts.
    async fn lose_node(&self, steps: &mut Steps<'_>) -> Result<()> {
        let name = objects::node_name(LOST_NODE);
        let (node, pods) =
            (format!("/api/v1/nodes/{name}"), format!("{}?fieldSelector=spec.nodeName%3D{name}", self.pods()));
        let list = self.access.connect().await?.json(Verb::Get, &pods, b"").await?;
        let items = list["items"].as_array().context("a list of Pods has no items")?;
        let lost = items.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()).count();
        let started = self.nodes.started_count() + u32::try_from(lost).context("count the node's Pods")?;
        let unknown = json!({"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown"});
        let status = json!({"status": {"conditions": [unknown]}}).to_string();
        let taint = json!({"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"});
        let taints = json!({"spec": {"taints": [taint]}}).to_string();
        let loss = async {
            self.nodes.stop_node(LOST_NODE);
            let mut connection = self.access.connect().await?;
            connection.json(Verb::Merge, &format!("{node}/status"), status.as_bytes()).await?;
            connection.json(Verb::Merge, &node, taints.as_bytes()).await?;
            self.nodes.started(started).await
        };
        steps.measure("node-loss", "Lose a node, until its Pods run elsewhere", loss).await?;
        // Otherwise the namespace's deletion would wait for the next round of the Pod garbage collector.
        self.access.connect().await?.json(Verb::Delete, &pods, br#"{"gracePeriodSeconds":0}"#).await.map(drop)
    }

    async fn delete_namespace(&self) -> Result<()> {
        let (mut connection, path) = (self.access.connect().await?, format!("/api/v1/namespaces/{}", self.namespace));
        connection.json(Verb::Delete, &path, b"").await?;
        while connection.request(Verb::Get, &path, b"", None).await?.0 != 404 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Whether the Deployment has five available Pods of its current template, and no others.
fn is_available(deployment: &Value) -> bool {
    let status = &deployment["status"];
    let counts = ["replicas", "updatedReplicas", "availableReplicas"];
    status["observedGeneration"] == deployment["metadata"]["generation"]
        && counts.into_iter().all(|count| status[count] == SCALED_REPLICAS)
}

/// It never scales, because simulated nodes report no metrics.
fn autoscaler(name: &str) -> Value {
    let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}});
    json!({"metadata": {"name": name}, "spec": {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name},
        "minReplicas": SCALED_REPLICAS, "maxReplicas": 2 * SCALED_REPLICAS,
        "metrics": [{"type": "Resource", "resource": cpu}],
    }})
}
