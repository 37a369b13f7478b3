//! What the node and its Pods use at one moment, for usage history.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kubelet_runtime::cri::ContainerState;
use kubelet_runtime::disk_usage;
use nix::sys::statvfs::statvfs;

use super::usage;
use crate::agent::Agent;
use crate::pod::registry::Snapshot;
use crate::{Inspector, eviction, qos, spec};

/// An amount of CPU and one of memory. 0 means none.
#[derive(Clone, Copy, Debug)]
pub struct Amounts {
    pub millicores: u64,
    pub bytes: u64,
}

impl Amounts {
    fn new(millicores: i64, bytes: i64) -> Self {
        Self { millicores: millicores.try_into().unwrap_or(0), bytes: bytes.try_into().unwrap_or(0) }
    }
}

/// The whole machine.
#[derive(Clone, Debug)]
pub struct NodeSample {
    pub cpu_nanos: u64,
    pub working_set_bytes: u64,
    pub capacity: Amounts,
    /// Of the file system that has the kubelet's directory. Blocks that only root may use count as used.
    pub disk_used_bytes: u64,
    pub disk_capacity_bytes: u64,
    /// The Pods that were admitted and have not ended, whether or not a container runs.
    pub pods: Vec<PodSample>,
}

/// One Pod. The counters are cumulative, and those of periods drop when a container restarts.
#[derive(Clone, Debug)]
pub struct PodSample {
    pub pod: Arc<Pod>,
    /// `status.startTime`, in seconds since 1970.
    pub started: Option<i64>,
    pub is_running: bool,
    pub cpu_nanos: u64,
    pub periods: u64,
    pub throttled_periods: u64,
    pub restarts: u64,
    pub working_set_bytes: u64,
    pub requests: Amounts,
    pub limits: Amounts,
}

impl Inspector {
    /// Reads cgroups and /proc, so it blocks.
    pub fn sample(&self) -> NodeSample {
        let (agent, node) = (&self.agent, usage::node(&self.agent).usage);
        let (blocks, available, block_size) = statvfs(&agent.config.root_dir)
            .map_or((0, 0, 0), |disk| (disk.blocks(), disk.blocks_available(), disk.fragment_size()));
        NodeSample {
            cpu_nanos: node.cpu_nanos,
            working_set_bytes: node.working_set_bytes,
            capacity: Amounts::new(agent.machine.cpu_millis, agent.machine.memory_bytes),
            disk_used_bytes: blocks.saturating_sub(available).saturating_mul(block_size),
            disk_capacity_bytes: blocks.saturating_mul(block_size),
            pods: active_pods(agent).iter().map(|snapshot| sample_pod(agent, snapshot)).collect(),
        }
    }

    /// The bytes in each Pod's root file systems, logs and `emptyDir` volumes, by its UID. It scans them all, and
    /// leaves out Pods that have no container yet.
    pub async fn ephemeral_storage(&self) -> HashMap<String, u64> {
        let (agent, mut pods) = (Arc::clone(&self.agent), active_pods(&self.agent));
        pods.retain(|snapshot| !snapshot.containers.is_empty());
        if pods.is_empty() {
            return HashMap::new();
        }
        let layers = eviction::layers(&agent).await;
        let measure = move |snapshot: &Arc<Snapshot>| {
            let places = eviction::places(&agent, snapshot);
            let directories = places.volumes.iter().map(|(_, path)| path).chain([&places.logs]);
            let written = snapshot.containers.iter().filter_map(|container| Some(layers.get(&container.id)?.0));
            let bytes: u64 = directories.map(|path| disk_usage(path).0).chain(written).sum();
            (spec::uid(&snapshot.pod).to_owned(), bytes)
        };
        task::spawn_blocking(move || pods.iter().map(measure).collect()).await.unwrap_or_default()
    }
}

fn active_pods(agent: &Agent) -> Vec<Arc<Snapshot>> {
    agent.pods.all().into_iter().map(|entry| entry.snapshot()).filter(|snapshot| snapshot.active).collect()
}

fn sample_pod(agent: &Agent, snapshot: &Snapshot) -> PodSample {
    let (pod, cgroup) = (&snapshot.pod, agent.cgroups.of_pod(&snapshot.pod));
    let usage = agent.cgroups.usage(&cgroup);
    let running = || snapshot.containers.iter().filter(|container| container.state == ContainerState::Running);
    let is_limited = |name: &str| {
        let mut containers = spec::containers(pod).iter().chain(spec::init_containers(pod));
        let resources = containers.find(|container| container.name == name).and_then(|it| it.resources.as_ref());
        resources.is_some_and(|resources| qos::bounds(resources, "cpu").1 > 0)
    };
    // A container reaches its own limit before the Pod's, so the Pod's counters matter only without those.
    let (mut periods, mut throttled_periods) = (0, 0);
    for container in running().filter(|container| is_limited(&container.name)) {
        let usage = agent.cgroups.usage(&agent.cgroups.of_container(&cgroup, &container.id));
        (periods, throttled_periods) = (periods + usage.periods, throttled_periods + usage.throttled_periods);
    }
    if spec::spec(pod).resources.is_some() && periods == 0 {
        (periods, throttled_periods) = (usage.periods, usage.throttled_periods);
    }
    PodSample {
        pod: Arc::clone(pod),
        started: snapshot.status.start_time.as_ref().map(|time| time.0.as_second()),
        is_running: running().next().is_some(),
        cpu_nanos: usage.cpu_nanos,
        periods,
        throttled_periods,
        restarts: restarts(&snapshot.status),
        working_set_bytes: usage.working_set_bytes,
        requests: Amounts::new(qos::pod_request(pod, "cpu"), qos::pod_request(pod, "memory")),
        limits: Amounts::new(qos::pod_limit(pod, "cpu"), qos::pod_limit(pod, "memory")),
    }
}

fn restarts(status: &PodStatus) -> u64 {
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    containers.map(|container| u64::try_from(container.restart_count).unwrap_or(0)).sum()
}
