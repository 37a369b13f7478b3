//! Connects the device manager to Pods, their statuses and the node.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, ResourceHealth, ResourceStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kubelet_csi::registry::{Handler, Registered};
use kubelet_devices::proto::ContainerEdits;
use kubelet_devices::serve::Sockets;
use kubelet_devices::{Amount, PodInfo, Request};
use kubelet_runtime::cri::{ContainerConfig, Device, Mount};

use crate::agent::Agent;
use crate::events::Type;
use crate::qos::List;
use crate::{quantity, spec};

/// Creates the sockets at once, because plugins' Pods mount their directories. The future serves them and passes on
/// changes, until it is dropped. Without the sockets the node works on, and has an event that says why.
pub fn start(agent: Arc<Agent>) -> impl Future<Output = ()> {
    let sockets = Sockets::bind(&agent.config.root_dir);
    async move {
        let serving = async {
            let (listing, mut bound, mut backoff) = (Arc::clone(&agent), sockets, client::Backoff::default());
            let sockets = loop {
                if let Some(sockets) = agent.config.failures.track("serve device plugins", bound) {
                    break sockets;
                }
                tokio::time::sleep(backoff.wait()).await;
                bound = Sockets::bind(&agent.config.root_dir);
            };
            task::boxed(sockets.serve(Arc::clone(&agent.devices), Arc::new(move || pods(&listing)))).await;
        };
        futures::future::join(serving, follow(&agent)).await;
    }
}

/// Accepts the plugins that register through `plugins_registry/`, as SR-IOV's does where that directory exists.
pub fn registration(agent: Arc<Agent>) -> Handler {
    Arc::new(move |plugin| {
        let agent = Arc::clone(&agent);
        Box::pin(async move {
            let socket = agent.config.plugin_root().resolve(plugin.endpoint.trim_start_matches("unix://").as_ref());
            agent.devices.register(&plugin.name, &socket, &plugin.supported_versions).await?;
            // The manager notices by itself when the plugin stops.
            let registered: Registered = Box::pin(std::future::pending());
            Ok(registered)
        })
    })
}

async fn follow(agent: &Agent) {
    loop {
        let changes = agent.devices.changed().await;
        agent.node_changed.notify_one();
        changes.pods.iter().for_each(|uid| agent.pods.objects_changed(uid));
        changes.warnings.into_iter().for_each(|warning| warn(agent, warning));
    }
}

fn warn(agent: &Agent, message: String) {
    agent.recorder.node(&agent.config.node_name, Type::Warning, "DevicePluginFailed", message);
}

fn pods(agent: &Agent) -> Vec<PodInfo> {
    let snapshots = agent.pods.all().into_iter().map(|entry| entry.snapshot());
    let describe = |pod: &Pod| {
        let sidecars = spec::init_containers(pod).iter().filter(|container| spec::is_sidecar(container));
        PodInfo {
            uid: spec::uid(pod).to_owned(),
            namespace: spec::namespace(pod).to_owned(),
            name: spec::name(pod).to_owned(),
            containers: sidecars.chain(spec::containers(pod)).map(|container| container.name.clone()).collect(),
        }
    };
    snapshots.filter(|snapshot| snapshot.active).map(|snapshot| describe(&snapshot.pod)).collect()
}

/// Adds one of each resource's amounts to a list of the node's status.
pub fn add_amounts(agent: &Agent, list: &mut List, pick: fn(&Amount) -> u64) {
    for amount in agent.devices.amounts() {
        list.insert(amount.resource.clone(), Quantity(pick(&amount).to_string()));
    }
}

/// Allocates the devices in a container's limits, and adds what their plugins return to its configuration.
///
/// # Errors
/// A plugin is not running or fails, or too few devices are free.
pub async fn configure(
    agent: &Agent,
    pod: &Pod,
    container: &Container,
    config: &mut ContainerConfig,
) -> Result<(), String> {
    let limits = container.resources.iter().flat_map(|resources| resources.limits.iter().flatten());
    for (resource, limit) in limits {
        let count = quantity::value(&limit.0).unwrap_or(0);
        if count <= 0 || !(agent.devices.manages(resource) || had_device(pod, resource)) {
            continue;
        }
        let is_init = spec::init_containers(pod).iter().any(|init| init.name == container.name);
        let request = Request {
            pod_uid: spec::uid(pod),
            container: &container.name,
            resource,
            count: u32::try_from(count).unwrap_or(u32::MAX),
            is_reusable: is_init && !spec::is_sidecar(container),
        };
        let mut edits = Box::pin(agent.devices.prepare(request)).await?;
        for mount in &mut edits.mounts {
            mount.host_path = agent.config.plugin_root().resolve(mount.host_path.as_ref()).display().to_string();
        }
        apply(edits, config);
    }
    Ok(())
}

/// Whether the Pod's status lists a device of this resource. After a restore from a backup there is no checkpoint, and
/// the Pod must not start without its device before the plugin has registered.
fn had_device(pod: &Pod, resource: &str) -> bool {
    let Some(status) = &pod.status else { return false };
    let mut containers = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    containers.any(|container| container.allocated_resources_status.iter().flatten().any(|had| had.name == resource))
}

/// As upstream, the container's own settings and those of earlier plugins take precedence.
fn apply(edits: ContainerEdits, config: &mut ContainerConfig) {
    for entry in edits.envs {
        if !config.envs.iter().any(|(name, _)| *name == entry.key) {
            config.envs.push((entry.key, entry.value));
        }
    }
    for mount in edits.mounts {
        if !config.mounts.iter().any(|other| other.container_path == mount.container_path) {
            let (container_path, host_path) = (mount.container_path, mount.host_path);
            config.mounts.push(Mount { container_path, host_path, readonly: mount.read_only, ..Mount::default() });
        }
    }
    for device in edits.devices {
        if !config.devices.iter().any(|other| other.container_path == device.container_path) {
            let (container_path, host_path) = (device.container_path, device.host_path);
            config.devices.push(Device { container_path, host_path, permissions: device.permissions });
        }
    }
    for entry in edits.annotations {
        config.annotations.entry(entry.key).or_insert(entry.value);
    }
    config.cdi_devices.extend(edits.cdi_devices.into_iter().map(|device| device.name));
}

/// Sets `allocatedResourcesStatus`. A Pod that has given its devices back keeps their last health, which may explain
/// why it failed.
pub fn show_health(agent: &Agent, uid: &str, previous: &PodStatus, status: &mut PodStatus) {
    let devices = agent.devices.health(uid);
    for container in status.container_statuses.iter_mut().chain(&mut status.init_container_statuses).flatten() {
        let mut resources: Vec<ResourceStatus> = Vec::new();
        for device in devices.iter().filter(|device| device.container == container.name) {
            if resources.last().is_none_or(|last| last.name != device.resource) {
                resources.push(ResourceStatus { name: device.resource.clone(), resources: None });
            }
            let health = Some(device.health.to_owned());
            let health = ResourceHealth { resource_id: device.id.clone(), health, ..ResourceHealth::default() };
            if let Some(last) = resources.last_mut() {
                last.resources.get_or_insert_default().push(health);
            }
        }
        container.allocated_resources_status = if resources.is_empty() {
            let mut before = previous.container_statuses.iter().chain(&previous.init_container_statuses).flatten();
            before.find(|old| old.name == container.name).and_then(|old| old.allocated_resources_status.clone())
        } else {
            Some(resources)
        };
    }
}
