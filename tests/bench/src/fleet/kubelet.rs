//! One simulated node. It talks to the API server as a kubelet does, under a node's identity, but runs nothing.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use memchr::memmem;
use serde_json::{Value, json};
use tokio::time::{Instant, MissedTickBehavior};

use super::objects::{self, Phase};
use super::pool::Request;
use super::{Shared, Traffic};
use crate::http::{Lines, Verb};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// A server may end the watch of a slow client. More often than this, and the run has failed.
const MAX_WATCHES: usize = 10;

/// The open watches of a node.
pub struct Watches {
    pods: Lines,
    services: Option<Lines>,
}

pub struct Kubelet {
    shared: Arc<Shared>,
    number: u32,
    name: String,
}

impl Kubelet {
    /// Creates the Node and its Lease, and opens its watches.
    pub async fn register(shared: Arc<Shared>, number: u32) -> Result<(Self, Watches)> {
        let kubelet = Self { shared, number, name: objects::node_name(number) };
        let pool = &kubelet.shared.writes;
        let node = pool.send(kubelet.request(Verb::Post, "/api/v1/nodes", &objects::node(number)), &[]).await?;
        let node = serde_json::from_slice(&node).context("parse the created Node")?;
        // The Lease of an earlier run may not have been garbage collected yet.
        let stale = format!("{LEASES}/{}", kubelet.name);
        let lease = objects::lease(&node);
        let created = pool.send(kubelet.request(Verb::Post, LEASES, &lease), &[409]).await?;
        if memmem::find(&created, br#""AlreadyExists""#).is_some() {
            pool.send(kubelet.request(Verb::Merge, &stale, &lease), &[]).await?;
        }
        let services = match kubelet.shared.traffic {
            Traffic::Minimal => None,
            Traffic::Kubelet => Some(kubelet.watch_services().await?),
        };
        let pods = kubelet.watch_pods().await?;
        Ok((kubelet, Watches { pods, services }))
    }

    /// Runs until a request fails.
    pub async fn run(self, watches: Watches) -> Result<Infallible> {
        let result = tokio::select! {
            result = self.renew_lease() => result,
            result = self.run_pods(watches.pods) => result,
            result = self.read_services(watches.services) => result,
        };
        result.with_context(|| format!("node {}", self.name))
    }

    fn request<'a>(&'a self, verb: Verb, path: &'a str, body: &Value) -> Request<'a> {
        Request { node: Some(&self.name), verb, path, body: body.to_string() }
    }

    async fn watch(&self, resource: &str, field_selector: &str) -> Result<Lines> {
        let mut connection = self.shared.access.connect().await?;
        connection.impersonate_node(Some(&self.name));
        let query = "watch=true&resourceVersion=0&allowWatchBookmarks=true&timeoutSeconds=7200";
        connection.lines(&format!("/api/v1/{resource}?{query}&fieldSelector={field_selector}")).await
    }

    async fn watch_pods(&self) -> Result<Lines> {
        self.watch("pods", &format!("spec.nodeName%3D{}", self.name)).await
    }

    /// A kubelet needs Services only for its Pods' environment variables, so it leaves out the headless ones.
    async fn watch_services(&self) -> Result<Lines> {
        self.watch("services", "spec.clusterIP%21%3DNone").await
    }

    /// Discards the events. Without a watch, it never returns.
    async fn read_services(&self, watch: Option<Lines>) -> Result<Infallible> {
        let Some(mut watch) = watch else { return std::future::pending().await };
        for _ in 0..MAX_WATCHES {
            while next_event(&mut watch).await.context("watch Services")?.is_some() {}
            watch = self.watch_services().await?;
        }
        bail!("the watch of Services ended {MAX_WATCHES} times")
    }

    async fn renew_lease(&self) -> Result<Infallible> {
        let path = format!("{LEASES}/{}", self.name);
        // Real nodes do not start in the same second.
        let offset = RENEW_INTERVAL * (self.number * 37 % 1000) / 1000;
        let mut ticks = tokio::time::interval_at(Instant::now() + offset, RENEW_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.shared.leases.send(self.request(Verb::Merge, &path, &objects::renewal()), &[]).await?;
        }
    }

    async fn run_pods(&self, mut watch: Lines) -> Result<Infallible> {
        let mut started = HashSet::new();
        for _ in 0..MAX_WATCHES {
            while let Some(line) = next_event(&mut watch).await.context("watch Pods")? {
                // Most events need no action, and parsing them would take CPU from the server.
                let marks = [&br#""phase":"Pending""#[..], br#""deletionTimestamp""#];
                if marks.iter().any(|mark| memmem::find(&line, mark).is_some()) {
                    let event: Value = serde_json::from_slice(&line).context("parse a watch event")?;
                    if event["type"] != "DELETED" {
                        self.sync(&event["object"], &mut started).await?;
                    }
                }
            }
            watch = self.watch_pods().await?;
        }
        bail!("the watch of Pods ended {MAX_WATCHES} times")
    }

    /// Starts a new Pod, which succeeds at once unless it always restarts, and finishes a deletion.
    async fn sync(&self, pod: &Value, started: &mut HashSet<String>) -> Result<()> {
        let field = |name: &str| pod["metadata"][name].as_str().unwrap_or_default();
        let path = format!("/api/v1/namespaces/{}/pods/{}", field("namespace"), field("name"));
        let pool = &self.shared.writes;
        if !field("deletionTimestamp").is_empty() {
            let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": field("uid")}});
            // The Node authorizer may refuse a Pod that is already gone.
            return pool.send(self.request(Verb::Delete, &path, &options), &[403, 404, 409]).await.map(drop);
        }
        if !started.insert(field("uid").to_owned()) {
            return Ok(());
        }
        if self.shared.traffic == Traffic::Kubelet {
            let path = format!("/api/v1/namespaces/{}/events", field("namespace"));
            for event in objects::start_events(pod, &self.name) {
                self.shared.events.send(self.request(Verb::Post, &path, &event), &[]).await?;
            }
        }
        let (path, ordinal) = (format!("{path}/status"), u32::try_from(started.len()).unwrap_or(u32::MAX));
        let finishes = pod["spec"]["restartPolicy"] != "Always";
        for phase in std::iter::once(Phase::Running).chain(finishes.then_some(Phase::Succeeded)) {
            let patch = objects::pod_status(pod, self.number, ordinal, phase);
            pool.send(self.request(Verb::Merge, &path, &patch), &[404]).await?;
        }
        self.shared.started.send_modify(|count| *count += 1);
        Ok(())
    }
}

/// The next event, or `None` when the server has ended the watch. Fails on an event of type ERROR.
async fn next_event(watch: &mut Lines) -> Result<Option<Vec<u8>>> {
    match watch.next().await? {
        Some(line) if line.starts_with(br#"{"type":"ERROR""#) => bail!("{}", String::from_utf8_lossy(&line).trim_end()),
        line => Ok(line),
    }
}
