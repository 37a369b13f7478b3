//! The steps of one network check: start the Pods, start their responders, and collect the probes' results.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use http::Method;
use kubelet::network_check::{PORT, ProbeResult, Request};
use serde_json::Value;

use super::NAMESPACES;
use super::api::{Api, code, describe};
use super::objects::{self, Role};
use super::plan::{self, Cluster, Endpoint, Measurement, Node, Untested};
use crate::report::Finding;

/// How many nodes are worked on at a time.
const CONCURRENCY: usize = 32;
/// The least time to wait for the Pods' addresses.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A probe has up to this many steps, each of which may be retried for the whole timeout.
const PROBE_STEPS: u32 = 3;

pub struct Run<'a> {
    pub api: &'a Api,
    pub namespace: &'a str,
    pub nodes: &'a [Value],
    pub timeout: Duration,
}

impl Run<'_> {
    /// An upper bound of the run's duration, after which its Pods end by themselves.
    pub fn lifetime_seconds(&self) -> u64 {
        let rounds = self.nodes.len().div_ceil(CONCURRENCY) as u64;
        120 + rounds * (120 + self.timeout.as_secs() * u64::from(PROBE_STEPS + 2))
    }

    pub async fn test(&self) -> Result<Vec<Finding>> {
        let cluster = self.cluster().await?;
        let services = self.each(async |index| self.create(index).await).await;
        let pods = self.started_pods(services.iter().flatten().count() * 2).await?;
        let mut findings = self.test_family(0, &services, &pods, &cluster).await;
        if let Some(second) = services.iter().flatten().find_map(|addresses| addresses.get(1)) {
            let family = if second.is_ipv4() { "IPv4" } else { "IPv6" };
            // DNS and the API have an address only in the first family.
            let found = self.test_family(1, &services, &pods, &cluster).await.into_iter();
            let found = found.filter(|finding| !["dns", "api"].contains(&finding.check));
            findings.extend(found.map(|it| Finding { message: format!("{family}: {}", it.message), ..it }));
        }
        Ok(findings)
    }

    /// Tests the paths in the IP family of each Service's address number `family`.
    async fn test_family(
        &self,
        family: usize,
        services: &[Result<Vec<SocketAddr>, Untested>],
        pods: &[Value],
        cluster: &Cluster,
    ) -> Vec<Finding> {
        let service = |index: usize| services[index].clone()?.get(family).copied().ok_or(Untested::NoAddress);
        let endpoints = self.each(async |index| self.endpoint(index, service(index)?, pods).await).await;
        let node = |(index, endpoint)| Node { name: self.name(index).to_owned(), endpoint };
        let nodes: Vec<Node> = endpoints.into_iter().enumerate().map(node).collect();
        let measured = self.each(async |index| self.probe(index, &nodes, cluster).await).await;
        plan::findings(&nodes, cluster, &measured)
    }

    /// Runs `step` for every node, and returns the results in the nodes' order.
    async fn each<T>(&self, step: impl AsyncFn(usize) -> T) -> Vec<T> {
        futures::stream::iter(0..self.nodes.len()).map(|index| step(index)).buffered(CONCURRENCY).collect().await
    }

    fn name(&self, index: usize) -> &str {
        self.nodes[index]["metadata"]["name"].as_str().unwrap_or_default()
    }

    fn path(&self, resource: &str) -> String {
        format!("{NAMESPACES}/{}/{resource}", self.namespace)
    }

    fn kubelet_path(&self, index: usize, role: Role) -> String {
        let (node, pod) = (self.name(index), objects::name(role, index));
        format!("/api/v1/nodes/{node}/proxy/networkCheck/{}/{pod}", self.namespace)
    }

    async fn cluster(&self) -> Result<Cluster> {
        let service = self.api.get(&format!("{NAMESPACES}/default/services/kubernetes")).await;
        let service = service.context("cannot read the Service kubernetes")?;
        let port = service["spec"]["ports"][0]["port"].as_u64().and_then(|port| u16::try_from(port).ok());
        let address = ip(&service["spec"]["clusterIP"]).zip(port).context("the Service kubernetes has no address")?;
        let has_dns = match self.api.get(&format!("{NAMESPACES}/kube-system/services/kube-dns")).await {
            Err(error) if code(&error) == Some(404) => false,
            other => other.map(|_| true).context("cannot read the Service kube-dns")?,
        };
        Ok(Cluster { api: address.into(), has_dns })
    }

    /// Creates a node's Pods and Service, and returns the Service's addresses.
    async fn create(&self, index: usize) -> Result<Vec<SocketAddr>, Untested> {
        let mut conditions = self.nodes[index]["status"]["conditions"].as_array().into_iter().flatten();
        if !conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True") {
            return Err(Untested::NotReady);
        }
        let create = async {
            let service = objects::service(&objects::name(Role::Server, index));
            let service = self.api.create(&self.path("services"), &service).await?;
            for role in [Role::Server, Role::Client] {
                let pod = objects::pod(&objects::name(role, index), self.name(index), self.lifetime_seconds());
                // A new namespace gets its ServiceAccount a moment later.
                let is_early = |error: &anyhow::Error| describe(error).contains("serviceaccount \"default\" not found");
                self.retry(is_early, async || self.api.create(&self.path("pods"), &pod).await).await?;
            }
            let ips = service["spec"]["clusterIPs"].as_array().context("the Service has no cluster IP")?;
            anyhow::Ok(ips.iter().filter_map(ip).map(|ip| SocketAddr::new(ip, PORT)).collect())
        };
        create.await.map_err(|error| Untested::Refused(describe(&error)))
    }

    async fn retry(
        &self,
        is_temporary: impl Fn(&anyhow::Error) -> bool,
        attempt: impl AsyncFn() -> Result<Value>,
    ) -> Result<Value> {
        let start = Instant::now();
        loop {
            match attempt().await {
                Err(error) if is_temporary(&error) && start.elapsed() < self.timeout.max(START_TIMEOUT) => {}
                result => return result,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Lists the Pods when `expected` of them have an address or have failed, or else after the timeout.
    async fn started_pods(&self, expected: usize) -> Result<Vec<Value>> {
        let start = Instant::now();
        loop {
            let pods = self.api.list(&self.path("pods")).await.context("cannot list the check's Pods")?;
            let is_settled = |pod: &Value| ip(&pod["status"]["podIP"]).is_some() || pod["status"]["phase"] == "Failed";
            let is_complete = pods.len() >= expected && pods.iter().all(is_settled);
            if is_complete || start.elapsed() >= self.timeout.max(START_TIMEOUT) {
                return Ok(pods);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that a node's Pods have started, and starts the server's responder.
    async fn endpoint(&self, index: usize, service: SocketAddr, pods: &[Value]) -> Result<Endpoint, Untested> {
        self.address(&objects::name(Role::Client, index), service, pods).await?;
        let pod = self.address(&objects::name(Role::Server, index), service, pods).await?;
        let path = self.kubelet_path(index, Role::Server);
        let started =
            self.retry(is_sandbox_pending, async || self.api.send(Method::PUT, &path, None, Duration::ZERO).await);
        let passive = started.await.err().map(|error| match code(&error) {
            Some(404) => Untested::OldKubelet,
            Some(405) => Untested::DebuggingDisabled,
            _ => Untested::Kubelet(describe(&error)),
        });
        Ok(Endpoint { pod, service, passive })
    }

    /// The Pod's address of the same IP family as `like`.
    async fn address(&self, name: &str, like: SocketAddr, pods: &[Value]) -> Result<IpAddr, Untested> {
        let status = pods.iter().find(|pod| pod["metadata"]["name"] == name).map_or(&Value::Null, |pod| &pod["status"]);
        if status["phase"] == "Failed" {
            return Err(Untested::Refused(status["message"].as_str().unwrap_or("it failed").to_owned()));
        }
        if let Some(all) = status["podIPs"].as_array() {
            let mut all = all.iter().filter_map(|entry| ip(&entry["ip"]));
            return all.find(|ip| ip.is_ipv4() == like.is_ipv4()).ok_or(Untested::NoAddress);
        }
        // Only events say why a sandbox does not start.
        let path = self.path(&format!("events?fieldSelector=involvedObject.name={name},type=Warning"));
        let events = self.api.list(&path).await.unwrap_or_default();
        let is_about_image = |event: &&Value| event["reason"] == "ErrImageNeverPull" || event["reason"] == "Failed";
        let message = events.iter().rfind(|event| !is_about_image(event)).and_then(|event| event["message"].as_str());
        Err(Untested::NoSandbox(message.unwrap_or("the kubelet reported no reason").to_owned()))
    }

    async fn probe(&self, index: usize, nodes: &[Node], cluster: &Cluster) -> Result<Vec<Measurement>, Untested> {
        let paths = plan::paths(index, nodes, cluster)?;
        let probes = paths.iter().map(|path| path.probe.clone()).collect();
        let request = Request { probes, timeout_millis: self.timeout.as_millis() as u64 };
        let send = async {
            let request = util::percent::encode(&serde_json::to_string(&request)?).into_owned();
            let path = format!("{}?request={request}", self.kubelet_path(index, Role::Client));
            let post = async || self.api.send(Method::POST, &path, None, self.timeout * PROBE_STEPS).await;
            let results: Vec<ProbeResult> = serde_json::from_value(self.retry(is_sandbox_pending, post).await?)?;
            ensure!(results.len() == paths.len(), "it returned {} of {} results", results.len(), paths.len());
            anyhow::Ok(results)
        };
        let results = send.await.map_err(|error| Untested::Kubelet(describe(&error)))?;
        Ok(paths.into_iter().zip(results).map(|(path, result)| Measurement { path, result }).collect())
    }
}

/// The kubelet's own view of a Pod can lag behind the status that it has published.
fn is_sandbox_pending(error: &anyhow::Error) -> bool {
    describe(error).contains("no sandbox yet")
}

fn ip(value: &Value) -> Option<IpAddr> {
    value.as_str()?.parse().ok()
}
