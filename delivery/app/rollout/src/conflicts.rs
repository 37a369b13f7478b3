//! Pure: whether the Pods of two workloads cannot run side by side.

use views::core::v1::{ContainerPort, PodSpec};

/// Whether both need something that only one Pod of a node can have: a port, or a directory that a program may lock.
pub fn exist(a: PodSpec<'_>, b: PodSpec<'_>) -> bool {
    let repels = |pod: PodSpec<'_>| {
        !pod.affinity().pod_anti_affinity().required_during_scheduling_ignored_during_execution().is_empty()
    };
    // A program on the host's network need not declare its ports.
    [a, b].iter().all(|pod| pod.host_network() == Some(true))
        || (repels(a) && repels(b))
        || host_ports(a).any(|port| host_ports(b).any(|other| other == port))
        || a.volumes().iter().any(|volume| {
            let (claim, path) = (volume.persistent_volume_claim().claim_name(), volume.host_path().path());
            b.volumes().iter().any(|other| {
                (!claim.is_empty() && other.persistent_volume_claim().claim_name() == claim)
                    || (!path.is_empty() && other.host_path().path() == path)
            })
        })
}

fn host_ports(pod: PodSpec<'_>) -> impl Iterator<Item = i64> {
    let on_host = move |port: ContainerPort<'_>| match pod.host_network() {
        Some(true) => port.container_port(),
        _ => port.host_port().filter(|number| *number != 0),
    };
    pod.init_containers().iter().chain(pod.containers()).flat_map(|container| container.ports()).filter_map(on_host)
}
