//! The workload in `web.yaml`, and the checks of its Pods and their traffic.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::{Image, Service};

use super::machine::{GATEWAY, Lan, Machine, on_each, retry, retry_for};
use super::requests;
use super::workstation::Workstation;

pub const MANIFEST: &str = include_str!("web.yaml");
pub const IMAGE: &str = "web:dev";
pub const PODS_PER_NODE: usize = 2;
/// Where each Pod leaves a file with its name when it terminates gracefully.
pub const STOPPED: &str = "/srv/stopped";
/// The size of `/large`, which needs many full-size packets.
const LARGE_BYTES: usize = 256 * 1024;
const NODE_PORT: u16 = 30080;
pub const OUTSIDE_PORT: u16 = 8000;
/// How long routes and rules may take to follow Pods that are ready.
pub const CONVERGENCE: Duration = Duration::from_secs(120);

/// Starts a web server outside the cluster, on the gateway. It serves `/large` and `/web.tar`.
pub fn serve_outside(lan: &Lan, work: &Path) -> Result<Service> {
    let directory = work.join("outside");
    std::fs::create_dir(&directory)
        .and_then(|()| std::fs::write(directory.join("large"), vec![0; LARGE_BYTES]))
        .with_context(|| format!("write {}", directory.display()))?;
    Image::named(&format!("docker.io/library/{IMAGE}")).busybox()?.resolver()?.write(&directory.join("web.tar"))?;
    let mut httpd = lan.command("busybox");
    httpd.args(["httpd", "-f", "-p", &format!("{GATEWAY}:{OUTSIDE_PORT}"), "-h"]).arg(directory);
    Service::start(&mut httpd, &work.join("outside.log"))
}

/// A ready web server.
#[derive(Debug, PartialEq)]
pub struct Pod {
    pub name: String,
    pub node: String,
    pub ip: String,
    pub container_id: String,
}

/// Waits until all Pods are ready and evenly spread, and returns the web servers.
pub fn ready_pods(lan: &Lan, workstation: &Workstation, machines: &[Machine<'_>]) -> Result<Vec<Pod>> {
    retry(|| {
        let list: Value = serde_json::from_str(&workstation.run(lan, "get pods -o json --request-timeout 60s")?)
            .context("decode the Pods")?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (mut pods, mut plugins) = (Vec::new(), 0);
        for pod in list["items"].as_array().into_iter().flatten() {
            let (name, status) = (text(&pod["metadata"]["name"]), &pod["status"]);
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            let is_ready = conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
            ensure!(is_ready, "Pod {name} is not ready: {status}");
            if pod["metadata"]["labels"]["app"] == "plugin" {
                plugins += 1;
                continue;
            }
            let container_id = text(&status["containerStatuses"][0]["containerID"]);
            pods.push(Pod { name, node: text(&pod["spec"]["nodeName"]), ip: text(&status["podIP"]), container_id });
        }
        ensure!(plugins == machines.len(), "the DaemonSet has {plugins} Pods");
        for machine in machines {
            let count = pods.iter().filter(|pod| pod.node == machine.name).count();
            ensure!(count == PODS_PER_NODE, "{} has {count} web servers", machine.name);
        }
        Ok(pods)
    })
}

/// From a Pod on each node: every Pod, the Service by its DNS name, the API, and a server outside the cluster. From
/// outside: the NodePort and the Ingress of each node.
pub fn check_traffic(lan: &Lan, workstation: &Workstation, machines: &[Machine<'_>]) -> Result<()> {
    let pods = ready_pods(lan, workstation, machines)?;
    let mut targets: Vec<String> = pods.iter().map(|pod| pod.ip.clone()).collect();
    targets.extend(["web".to_owned(), "web.default.svc.cluster.local".to_owned(), format!("{GATEWAY}:{OUTSIDE_PORT}")]);
    let script = format!(
        "for target in {}; do
           [ $(busybox timeout 20 wget -q -O - http://$target/large | wc -c) = {LARGE_BYTES} ] ||
             {{ echo cannot download from $target; exit 1; }}
         done
         nc -w 20 kubernetes.default 443 -e /bin/true",
        targets.join(" ")
    );
    on_each(machines, |machine| {
        let client = pods.iter().find(|pod| pod.node == machine.name).context("a node has no Pod")?;
        retry_for(CONVERGENCE, || workstation.exec(lan, &client.name, &script))
            .with_context(|| format!("from a Pod on {}", machine.name))?;
        // Several requests, so that some are very likely to be forwarded to other nodes.
        let fetch = format!("timeout 20 busybox wget -Y off -q -O /dev/null http://{}:{NODE_PORT}/large", machine.ip);
        retry_for(CONVERGENCE, || lan.shell(&format!("for _ in $(seq 8); do {fetch}; done")))
            .with_context(|| format!("from outside to the NodePort of {}", machine.name))?;
        retry_for(CONVERGENCE, || requests::ingress(lan, machine))
    })
}
