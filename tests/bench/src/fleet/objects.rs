//! The objects that a simulated node writes, with the fields that a kubelet sets.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

/// The label of simulated Nodes. Workloads select it, so that their Pods stay off real nodes.
pub const LABEL: &str = "bench.cox/simulated";

/// The image that every simulated node reports, and that the workloads use. It is never pulled.
pub const IMAGE: &str = "registry.invalid/bench/app:1.0";

/// The most nodes that the address ranges below have room for.
pub const MAX_NODES: u32 = 16_000;

pub fn node_name(number: u32) -> String {
    format!("simulated-{number}")
}

/// From 198.18.0.0/15, which RFC 2544 reserves for benchmarks.
fn node_ip(number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 1).to_bits() + number)
}

/// An address in the node's /24 of 100.64.0.0/10.
fn pod_ip(node: u32, host: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(100, 64, 0, 0).to_bits() + (node << 8) + host)
}

fn now() -> String {
    format!("{:.6}", jiff::Timestamp::now())
}

fn now_in_seconds() -> String {
    format!("{:.0}", jiff::Timestamp::now())
}

pub fn node(number: u32) -> Value {
    let (name, now, cidr) = (node_name(number), now_in_seconds(), format!("{}/24", pod_ip(number, 0)));
    let condition = |kind: &str, status: &str, reason: &str| {
        json!({"type": kind, "status": status, "reason": reason, "message": "simulated",
            "lastHeartbeatTime": now, "lastTransitionTime": now})
    };
    let resources = json!({"cpu": "32", "memory": "256Gi", "pods": "110", "ephemeral-storage": "100Gi"});
    json!({
        "metadata": {"name": name, "labels": {LABEL: "", "kubernetes.io/hostname": name, "kubernetes.io/os": "linux",
            "kubernetes.io/arch": "amd64", "topology.kubernetes.io/zone": format!("zone-{}", number % 3)}},
        "spec": {"podCIDR": cidr, "podCIDRs": [cidr]},
        "status": {
            "capacity": resources,
            "allocatable": resources,
            "addresses": [{"type": "InternalIP", "address": node_ip(number)}, {"type": "Hostname", "address": name}],
            "images": [{"names": [IMAGE], "sizeBytes": 50_000_000}],
            "conditions": [
                condition("MemoryPressure", "False", "KubeletHasSufficientMemory"),
                condition("DiskPressure", "False", "KubeletHasNoDiskPressure"),
                condition("PIDPressure", "False", "KubeletHasSufficientPID"),
                condition("Ready", "True", "KubeletReady"),
            ],
        },
    })
}

/// The Lease of a created Node.
pub fn lease(node: &Value) -> Value {
    let (name, uid) = (&node["metadata"]["name"], &node["metadata"]["uid"]);
    json!({
        "metadata": {"name": name, "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid}]},
        "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now()},
    })
}

/// A merge patch for a Lease.
pub fn renewal() -> Value {
    json!({"spec": {"renewTime": now()}})
}

/// What a Pod's containers are doing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Running,
    Succeeded,
}

/// A merge patch for the status of the node's `ordinal`-th Pod.
pub fn pod_status(pod: &Value, node: u32, ordinal: u32, phase: Phase) -> Value {
    let (now, running) = (now_in_seconds(), phase == Phase::Running);
    let (ip, host_ip) = (pod_ip(node, 2 + ordinal % 250), node_ip(node));
    let condition = |kind: &str, holds: bool| {
        let status = if holds { "True" } else { "False" };
        json!({"type": kind, "status": status, "lastTransitionTime": now})
    };
    let state = match phase {
        Phase::Running => json!({"running": {"startedAt": now}}),
        Phase::Succeeded => {
            json!({"terminated": {"exitCode": 0, "reason": "Completed", "startedAt": now, "finishedAt": now}})
        }
    };
    let container = |container: &Value| {
        json!({"name": container["name"], "image": IMAGE, "imageID": format!("sha256:{:064x}", 1),
            "containerID": format!("cox://{node:032x}{ordinal:032x}"), "ready": running, "started": running,
            "restartCount": 0, "state": state})
    };
    let containers: Vec<_> = pod["spec"]["containers"].as_array().into_iter().flatten().map(container).collect();
    json!({"status": {
        "phase": if running { "Running" } else { "Succeeded" },
        "startTime": now,
        "hostIP": host_ip,
        "hostIPs": [{"ip": host_ip}],
        "podIP": ip,
        "podIPs": [{"ip": ip}],
        "containerStatuses": containers,
        "conditions": [
            condition("PodReadyToStartContainers", running),
            condition("Initialized", true),
            condition("Ready", running),
            condition("ContainersReady", running),
            condition("PodScheduled", true),
        ],
    }})
}

/// The events that a kubelet records when it starts the Pod's containers from an image that is present.
pub fn start_events(pod: &Value, node: &str) -> Vec<Value> {
    let (metadata, now) = (&pod["metadata"], now_in_seconds());
    let pulled = format!("Container image \"{IMAGE}\" already present on machine and can be accessed by the pod");
    let steps = [("Pulled", pulled.as_str()), ("Created", "Container created"), ("Started", "Container started")];
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let nanoseconds = jiff::Timestamp::now().as_nanosecond()..;
    let events = containers.flat_map(|container| steps.map(|step| (container, step))).zip(nanoseconds);
    let event = |((container, (reason, message)), nanosecond): ((&Value, (&str, &str)), i128)| {
        let name = format!("{}.{nanosecond:x}", metadata["name"].as_str().unwrap_or_default());
        let field_path = format!("spec.containers{{{}}}", container["name"].as_str().unwrap_or_default());
        json!({
            "metadata": {"name": name},
            "involvedObject": {"apiVersion": "v1", "kind": "Pod", "namespace": metadata["namespace"],
                "name": metadata["name"], "uid": metadata["uid"], "resourceVersion": metadata["resourceVersion"],
                "fieldPath": field_path},
            "type": "Normal", "reason": reason, "message": message,
            "count": 1, "firstTimestamp": now, "lastTimestamp": now,
            "source": {"component": "kubelet", "host": node},
            "reportingComponent": "kubelet", "reportingInstance": node,
        })
    };
    events.map(event).collect()
}

/// A Pod template for the simulated nodes.
pub fn template(app: &str, restart_policy: &str) -> Value {
    let requests = json!({"cpu": "10m", "memory": "16Mi"});
    let container = json!({"name": "app", "image": IMAGE, "resources": {"requests": requests}});
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {"nodeSelector": {LABEL: ""}, "restartPolicy": restart_policy, "containers": [container]},
    })
}
