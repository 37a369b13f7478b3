//! How long `cox why` takes in a cluster with many Pods.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::fleet::{Fleet, Traffic, objects};
use crate::http::Verb;
use crate::side::Target;

const NODES: u32 = 100;
const APPS: u32 = 20;
pub const REPLICAS: u32 = 50;
const RUNS: usize = 11;
const TIMEOUT: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_secs(1);

/// Starts simulated nodes and creates apps of 50 Pods, of which the first cannot be scheduled. Returns the nodes, and
/// the path of the Deployments.
pub async fn deploy(target: &Target, apps: u32) -> Result<(Fleet, String)> {
    let (access, namespace) = (target.access()?, target.namespace().await?);
    let fleet = Fleet::start(&access, NODES, Traffic::Minimal).await?;
    let mut connection = access.connect().await?;
    let deployments = format!("/apis/apps/v1/namespaces/{namespace}/deployments");
    for number in 0..apps {
        let name = format!("app-{number}");
        let (labels, mut template) = (json!({"app": name}), objects::template(&name, "Always"));
        if number == 0 {
            template["spec"]["nodeSelector"]["disk"] = json!("none");
        }
        let spec = json!({"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template});
        let deployment = json!({"metadata": {"name": name}, "spec": spec}).to_string();
        connection.json(Verb::Post, &deployments, deployment.as_bytes()).await?;
        let service = json!({"metadata": {"name": name}, "spec": {"selector": labels, "ports": [{"port": 80}]}});
        let services = format!("/api/v1/namespaces/{namespace}/services");
        connection.json(Verb::Post, &services, service.to_string().as_bytes()).await?;
    }
    Ok((fleet, deployments))
}

/// The median milliseconds from the start of `cox why` to its exit. The first app cannot be scheduled.
pub async fn everything(target: &Target) -> Result<f64> {
    let (mut fleet, deployments) = deploy(target, APPS).await?;
    let mut connection = target.access()?.connect().await?;
    let program = target.own()?.program();
    let why = async || {
        let mut command = Command::new(program);
        command.arg("why").arg("--kubeconfig").arg(&target.kubeconfig);
        let start = Instant::now();
        let output = tokio::process::Command::from(command).output().await.context("run cox why")?;
        ensure!(output.status.success(), "cox why failed: {}", String::from_utf8_lossy(&output.stderr));
        let is_explained = String::from_utf8_lossy(&output.stdout).contains(&format!("{REPLICAS} Pods alike"));
        anyhow::Ok(is_explained.then(|| start.elapsed().as_secs_f64() * 1000.0))
    };
    let mut times = Vec::new();
    let measure = async {
        while times.len() < RUNS {
            let list = connection.json(Verb::Get, &deployments, b"").await?;
            let items = list["items"].as_array().into_iter().flatten();
            let running = items.filter(|item| item["status"]["availableReplicas"] == REPLICAS).count();
            match if running + 1 == APPS as usize { why().await? } else { None } {
                Some(time) => times.push(time),
                None => tokio::time::sleep(POLL).await,
            }
        }
        anyhow::Ok(())
    };
    fleet.during("run cox why", TIMEOUT, measure).await?;
    times.sort_by(f64::total_cmp);
    Ok(times[RUNS / 2])
}
