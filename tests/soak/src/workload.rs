//! What runs in the cluster: the image, the App's repository, and the objects that each round adds and changes.

use std::net::Ipv4Addr;

use anyhow::Result;
use client::objects::{collection, path};
use json::{Value, json};
use testkit::Image;
use testkit::topology::NODES;

use crate::cluster::Cluster;
use crate::hosts;

/// The load balancer's address.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 31, 99, 100);
/// Where the test receives alerts and the Pods' reports.
pub const RECEIVER: &str = "172.31.99.200:9000";
pub const WRITES: &str = "/api/v1/namespaces/writes/secrets";
pub const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";
pub const CLAIM: &str = "data-records-0";
const NAMESPACES: &str = "/api/v1/namespaces";
/// Runs a container's arguments as a script, and exits at once on SIGTERM.
const ENTRYPOINT: [&str; 3] = ["/bin/sh", "-c", "trap exit TERM; sh -c \"$0\" & wait $!"];
const DOCKERFILE: &str = r#"FROM scratch
COPY --chmod=755 busybox /
COPY index.html /www/
EXPOSE 8080
STOPSIGNAL SIGKILL
CMD ["/busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]
"#;

/// Deploys what runs through all rounds.
pub fn deploy(cluster: &Cluster) -> Result<()> {
    let disk = cluster.hosts.with_disk(1, |disk| disk.path());
    let report = format!("#!/bin/sh\nexec busybox timeout 2 wget -q -O /dev/null http://{RECEIVER}/$1\n");
    let image = Image::named("docker.io/library/soak:dev").busybox()?.resolver()?;
    let image = image.file("/bin/report", report.as_bytes(), 0o755).file("/www/index.html", b"ok", 0o644);
    let image = image.file("/bin/insist", b"#!/bin/sh\nuntil report $1; do sleep 1; done\n", 0o755);
    image.entrypoint(&ENTRYPOINT).command(&["httpd -f -p 8080 -h /www"]).write(&disk.join("image.tar"))?;
    std::fs::write(disk.join("workload.yaml"), include_str!("workload.yaml"))?;
    cluster.repository.write("busybox", std::fs::read("/bin/busybox")?)?;
    cluster.repository.push("Start", &[("Dockerfile", DOCKERFILE), ("index.html", "0")])?;
    let url = &cluster.repository.url;
    for line in [
        "image load image.tar",
        "apply -f workload.yaml",
        &format!("app create shop --repo {url} --host shop.test --interval 10s --settle 2s"),
        &format!("alerts add webhook http://{RECEIVER}/alerts"),
        "alerts set --grace 15s",
    ] {
        cluster.hosts.cox(1, line)?;
    }
    replace_cron_jobs(cluster, 0)
}

/// Creates new CronJobs in the place of any others. One keeps no Job, so only its status prevents a second run.
pub fn replace_cron_jobs(cluster: &Cluster, generation: u64) -> Result<()> {
    cluster.delete(CRON_JOBS)?;
    let label = |name: &str, key: &str| {
        let field = format!("metadata.labels['batch.kubernetes.io/{key}']");
        json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": field}}})
    };
    let container = json!({"name": "main", "image": "soak:dev", "args": ["insist cron/$JOB/$JOB_UID"],
        "env": [label("JOB", "job-name"), label("JOB_UID", "controller-uid")]});
    for (name, history) in [("forgetful", 0), ("tick", 1)] {
        let job = json!({"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}}});
        let spec = json!({"schedule": "* * * * *", "successfulJobsHistoryLimit": history, "jobTemplate": job});
        cluster.create(CRON_JOBS, &json!({"metadata": {"name": format!("{name}-{generation}")}, "spec": spec}))?;
    }
    Ok(())
}

/// The namespace that lasts until a round has converged.
pub fn namespace(generation: u64) -> String {
    format!("round-{generation}")
}

/// The namespace that is being deleted when the fault strikes.
fn doomed(generation: u64) -> String {
    format!("doomed-{generation}")
}

/// A container that reports each of its starts, and then runs `script`.
pub fn reporting(script: &str) -> Value {
    let script = format!("insist start/`hostname`/`cat /proc/sys/kernel/random/uuid`; {script}");
    json!({"name": "main", "image": "soak:dev", "args": [script]})
}

/// Creates a round's namespaces, one of them with a Pod and a volume.
pub fn prepare(cluster: &Cluster, generation: u64) -> Result<()> {
    let doomed = doomed(generation);
    for name in [&namespace(generation), &doomed] {
        cluster.create(NAMESPACES, &json!({"metadata": {"name": name}}))?;
    }
    let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    let mut container = reporting("echo data >/data/file; sleep 3600");
    container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let volume = json!({"name": "data", "ephemeral": {"volumeClaimTemplate": claim}});
    let spec = json!({"restartPolicy": "Never", "containers": [container], "volumes": [volume]});
    cluster.create(&collection("v1", Some(&doomed), "pods"), &json!({"metadata": {"name": doomed}, "spec": spec}))?;
    cluster.until("a Pod with a new volume to start", |ledger| ledger.runs.contains_key(&doomed))
}

/// Starts work for the fault to interrupt. Returns when a `Never` container has just started on each healthy node.
pub fn stir(cluster: &Cluster, generation: u64, busy_node: Option<usize>) -> Result<()> {
    let namespace = namespace(generation);
    cluster.repository.push("Change", &[("index.html", &generation.to_string())])?;
    let template = json!({"spec": {"restartPolicy": "Never", "containers": [reporting("sleep 2")]}});
    let spec = json!({"completions": 4, "parallelism": 2, "backoffLimit": 100, "template": template});
    let job = json!({"metadata": {"name": format!("job-{generation}")}, "spec": spec});
    cluster.create(&collection("batch/v1", Some(&namespace), "jobs"), &job)?;
    cluster.delete(&format!("{NAMESPACES}/{}", doomed(generation)))?;
    let mut names: Vec<String> = Vec::new();
    for node in NODES.into_iter().filter(|number| Some(*number) != busy_node).map(hosts::name) {
        let name = format!("once-{generation}-{node}");
        let spec = json!({"nodeName": node, "restartPolicy": "Never", "containers": [reporting("sleep 5")]});
        let pod = json!({"metadata": {"name": name}, "spec": spec});
        cluster.create(&collection("v1", Some(&namespace), "pods"), &pod)?;
        names.push(name);
    }
    cluster.until("a container to start on each node", |ledger| names.iter().all(|it| ledger.runs.contains_key(it)))
}

/// The size that the autoscaler must give the Deployment `web`.
pub fn replicas(generation: u64) -> i64 {
    4 + i64::from(generation % 2 == 1)
}

/// Starts two rollouts, and gives the autoscaler a new size.
pub fn roll_out(cluster: &Cluster, generation: u64) -> Result<()> {
    let patch = json!({"spec": {"template": {"metadata": {"annotations": {"round": generation.to_string()}}}}});
    for name in ["web", "vault"] {
        cluster.patch(&path("apps/v1", Some("default"), "deployments", name), &patch)?;
    }
    let patch = json!({"spec": {"minReplicas": replicas(generation), "maxReplicas": replicas(generation)}});
    cluster.patch(&path("autoscaling/v2", Some("default"), "horizontalpodautoscalers", "web"), &patch)
}

/// Deletes the round's namespace, and the writes that have survived two rounds.
pub fn clean_up(cluster: &Cluster, generation: u64) -> Result<()> {
    cluster.ledger.lock().writes.retain(|_, written| *written == generation);
    cluster.delete(&format!("{WRITES}?labelSelector=generation!%3D{generation}"))?;
    cluster.delete(&format!("{NAMESPACES}/{}", namespace(generation)))
}
