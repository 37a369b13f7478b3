//! The Job and DaemonSet controllers with the scheduler, on simulated nodes.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::fleet::{self, Fleet, Traffic, objects};
use crate::http::{Access, Verb};
use crate::load::{self, CLIENTS, Next};
use crate::meter::Figure;
use crate::side::{Components, Target};

const JOBS: u32 = 1000;
const NODES_FOR_JOBS: u32 = 100;
const NODES_FOR_DAEMON_SET: u32 = 1000;
/// Lets the work that new nodes cause (routes, DNS slices, events) finish before the measurement.
const SETTLE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(600);
const MAX_WATCHES: usize = 100;

/// Jobs per second, from the first creation until all have the condition `Complete`. Each has one Pod.
pub async fn jobs(target: &Target) -> Result<Figure> {
    let (access, namespace) = (target.access()?, target.namespace().await?);
    let path = format!("/apis/batch/v1/namespaces/{namespace}/jobs");
    let collection = path.clone();
    let next: Next = Arc::new(move |_, number| {
        let name = format!("job-{number}");
        let job = json!({"metadata": {"name": name}, "spec": {"template": objects::template(&name, "Never")}});
        (Verb::Post, collection.clone(), job.to_string())
    });
    let mut complete = HashSet::new();
    let all_complete = watch_until(&access, &path, |line| {
        if memchr::memmem::find(line, br#""type":"Complete""#).is_some() {
            complete.insert(parse(line)?["object"]["metadata"]["name"].to_string());
        }
        Ok(complete.len() == JOBS as usize)
    });
    let rate = timed(target, &namespace, NODES_FOR_JOBS, JOBS, async {
        tokio::try_join!(load::once_each(&access, CLIENTS, JOBS.into(), next), all_complete).map(drop)
    });
    rate.await
}

/// Shows `is_done` the present objects and then each event, until it returns true. A server may end the watch of a
/// slow client, so objects can be shown more than once.
async fn watch_until(access: &Access, path: &str, mut is_done: impl FnMut(&[u8]) -> Result<bool>) -> Result<()> {
    for _ in 0..MAX_WATCHES {
        let mut watch = access.connect().await?.lines(&format!("{path}?watch=true&resourceVersion=0")).await?;
        while let Some(line) = watch.next().await? {
            if is_done(&line)? {
                return Ok(());
            }
        }
    }
    bail!("the watch of {path} ended {MAX_WATCHES} times")
}

fn parse(line: &[u8]) -> Result<Value> {
    serde_json::from_slice(line).context("parse a watch event")
}

/// Pods per second, from the DaemonSet's creation until its status shows an available Pod on every node.
pub async fn daemon_set(target: &Target) -> Result<Figure> {
    let (access, namespace) = (target.access()?, target.namespace().await?);
    let path = format!("/apis/apps/v1/namespaces/{namespace}/daemonsets");
    let spec = json!({"selector": {"matchLabels": {"app": "agent"}}, "template": objects::template("agent", "Always")});
    let set = json!({"metadata": {"name": "agent"}, "spec": spec}).to_string();
    let rate = timed(target, &namespace, NODES_FOR_DAEMON_SET, NODES_FOR_DAEMON_SET, async {
        access.connect().await?.json(Verb::Post, &path, set.as_bytes()).await?;
        let is_available =
            |line: &[u8]| Ok(parse(line)?["object"]["status"]["numberAvailable"] == NODES_FOR_DAEMON_SET);
        watch_until(&access, &path, is_available).await
    });
    rate.await
}

/// The rate at which `work` runs its `pods`. Cleans up in a cluster that outlives the row, also on failure.
async fn timed(
    target: &Target,
    namespace: &str,
    nodes: u32,
    pods: u32,
    work: impl Future<Output = Result<()>>,
) -> Result<Figure> {
    let (access, mut running) = (target.access()?, None);
    let rate = async {
        let fleet = running.insert(Fleet::start(&access, nodes, Traffic::Minimal).await?);
        tokio::time::sleep(SETTLE).await;
        let meter = target.meter(Components::All)?;
        fleet.during("run the workload", TIMEOUT, work).await?;
        meter.rate(pods.into())
    };
    let rate = rate.await;
    if target.is_temporary() {
        return rate;
    }
    // The namespace goes first, because its Pods need their nodes to terminate.
    let removed = target.remove(namespace).await;
    drop(running);
    let cleaned = removed.and(fleet::delete_nodes(&access).await);
    rate.and_then(|rate| cleaned.map(|()| rate))
}
