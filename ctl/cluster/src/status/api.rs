//! What the API reports: the nodes, the API server's checks, and the problems of controllers and objects.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use client::Api;
use client::nodes::is_ready;
use client::objects::{self, Body, Method, Objects};
use diagnose::World;
use diagnose_fetch::Snapshot;
use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Client, ResourceExt as _};
use serde_json::json;
use signatures::cluster as policies;
use views::core::v1::{ConfigMap, Pod};
use views::{ConditionType, INGRESS_PROBLEMS, INGRESS_STATE, PodPhase};

use super::load_balancers;
use super::report::Report;

/// The API server's checks, of which one fails when the store refuses writes.
const CHECKS: [&str; 4] = ["etcd", "etcd-readiness", "informer-sync", "shutdown"];
/// What the store says when its disk is full, as etcd does.
const FULL: &str = "database space exceeded";
const PHASES: [PodPhase; 5] =
    [PodPhase::Running, PodPhase::Pending, PodPhase::Succeeded, PodPhase::Failed, PodPhase::Unknown];
/// For the first request, which shows whether the API server responds at all.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Lists the Nodes. The error's context continues "cannot".
pub async fn list_nodes(client: &Client) -> Result<Vec<Node>> {
    let listed = tokio::time::timeout(TIMEOUT, Api::<Node>::all(client.clone()).list(&ListParams::default())).await;
    let listed = listed.map_err(|_| anyhow!("no response within {} s", TIMEOUT.as_secs()));
    listed.and_then(|nodes| Ok(nodes?)).context("list the nodes")
}

/// The responses to all checks but the list of Nodes.
pub struct Findings {
    checks: Vec<String>,
    audit: Vec<String>,
    policies: Result<Vec<String>>,
    ingresses: Result<Vec<String>>,
    balancers: Result<Vec<String>>,
    alerts: Result<Vec<String>>,
    snapshot: client::Result<Snapshot>,
}

impl Findings {
    /// Sends the requests in parallel. A user who may not list all Pods gets the objects of `namespace`.
    pub async fn gather(client: &Client, namespace: &str) -> Self {
        let (checks, audit, policies, ingresses, balancers, alerts, snapshot) = tokio::join!(
            failing_checks(client),
            audit_problems(client),
            Box::pin(policy_problems(client)),
            ingress_problems(client),
            load_balancers::problems(client),
            monitor_alerts::overview(client),
            diagnose_fetch::full_snapshot(client, None, namespace)
        );
        let alerts = alerts.map(|overview| overview.problems);
        Self { checks, audit, policies, ingresses, balancers, alerts, snapshot }
    }

    /// `own_node` is the server on which the command runs, with an administrator's rights.
    pub async fn report(self, report: &mut Report, client: &Client, own_node: Option<&str>) -> Result<()> {
        let known: Vec<String> = self.ingresses.iter().chain(&self.balancers).flatten().cloned().collect();
        report.problems("api", self.checks);
        report.problems("audit", self.audit);
        report.checked("image-policy", self.policies)?;
        report.checked("ingress", self.ingresses)?;
        report.checked("load-balancer", self.balancers)?;
        report.checked("alerts", self.alerts)?;
        let mut snapshot = match self.snapshot {
            Ok(snapshot) => snapshot,
            Err(error) => return report.checked("api", Err(error).context("list the cluster's objects")),
        };
        if !snapshot.world.listed("Pod").is_empty() {
            report_pods(report, &snapshot.world)?;
        }
        super::objects::report(report, client, &mut snapshot.world, &known, own_node.unwrap_or_default()).await;
        super::standbys::report(report, &snapshot.world)?;
        if own_node.is_some() || snapshot.failure.is_some() {
            report.problems("api", snapshot.notes);
        } else {
            snapshot.notes.iter().try_for_each(|note| report.note(&format!("skipped   {}", diagnose::clean(note))))?;
        }
        for note in snapshot.world.notes() {
            report.note(&format!("objects   {}", diagnose::clean(note)))?;
        }
        Ok(())
    }
}

/// Adds a line for each node, and a problem for each that is not Ready.
pub fn report_nodes(report: &mut Report, nodes: &[Node]) -> Result<()> {
    for node in nodes {
        report.line(&format!("node      {} {}", node.name_any(), if is_ready(node) { "Ready" } else { "NotReady" }))?;
        if !is_ready(node) {
            let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
            let ready = conditions.find(|condition| condition.type_ == ConditionType::Ready.as_str());
            let why = ready.and_then(|ready| ready.message.as_ref());
            let why = why.map(|why| format!(": {why}")).unwrap_or_default();
            report.problems("nodes", [format!("node {} is not Ready{why}", node.name_any())]);
        }
    }
    report.field("nodes", nodes.iter().map(|node| json!({"name": node.name_any(), "ready": is_ready(node)})).collect());
    Ok(())
}

fn report_pods(report: &mut Report, world: &World) -> Result<()> {
    let count = |phase| world.list("Pod", None).filter(|pod| Pod::of(pod).status().phase() == Some(phase)).count();
    let counts = PHASES.map(|phase| (phase.as_str(), count(phase)));
    report.field("pods", json!(BTreeMap::from(counts)));
    let present: Vec<_> =
        counts.iter().filter(|(_, pods)| *pods > 0).map(|(phase, n)| format!("{n} {phase}")).collect();
    report.line(&format!("Pods      {}", if present.is_empty() { "none".to_owned() } else { present.join(", ") }))
}

/// The nodes that do not enforce the image policies, and the running containers that fail them.
async fn policy_problems(client: &Client) -> Result<Vec<String>> {
    let all = policies::list(client).await?.unwrap_or_default().objects;
    let nodes = if all.is_empty() { Vec::new() } else { policies::report::nodes(client).await? };
    Ok(policies::report::problems(&all, &nodes))
}

/// As the Ingress's leader last recorded them.
async fn ingress_problems(client: &Client) -> Result<Vec<String>> {
    let path = objects::path("v1", Some(INGRESS_STATE), "configmaps", INGRESS_STATE);
    let state = Objects::new(client.clone()).get_opt(&path).await.context("read the state of the Ingress")?;
    let state = state.unwrap_or_default();
    let text = ConfigMap::of(&state).data().get(INGRESS_PROBLEMS).unwrap_or_default();
    Ok(text.lines().map(str::to_owned).collect())
}

/// The API server's checks that fail, each with why.
async fn failing_checks(client: &Client) -> Vec<String> {
    let get = async |path: &str| get_text(client, path).await.map_err(|error| client::error::message(&error));
    let Err(text) = get("/readyz").await else { return Vec::new() };
    let failing: Vec<&str> = CHECKS.into_iter().filter(|check| text.contains(&format!("[-]{check} "))).collect();
    if failing.is_empty() {
        return vec![format!("the API server is not ready: {text}")];
    }
    let mut problems = Vec::new();
    for check in failing {
        let why = get(&format!("/readyz/{check}")).await.err().unwrap_or_default();
        let why = why.trim().trim_start_matches("internal server error: ");
        problems.push(match why.contains(FULL) {
            true => format!("the store's disk is full: writes are rejected, reads still work ({check}: {why})"),
            false => format!("the API server is not ready: {check}: {why}"),
        });
    }
    problems
}

/// The failures of the audit backends. A server of an older version does not serve the path.
async fn audit_problems(client: &Client) -> Vec<String> {
    get_text(client, views::AUDIT_STATUS_PATH).await.unwrap_or_default().lines().map(str::to_owned).collect()
}

async fn get_text(client: &Client, path: &str) -> client::Result<String> {
    let body = Objects::new(client.clone()).bytes(Method::GET, path, Body::Empty).await?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}
