//! What another runtime says, as the trait has it.

use kubelet_runtime::cri;

use crate::proto;

pub fn sandbox(from: proto::PodSandbox) -> cri::PodSandboxStatus {
    let state = from.state();
    let metadata = from.metadata.unwrap_or_default();
    cri::PodSandboxStatus {
        id: from.id,
        name: metadata.name,
        namespace: metadata.namespace,
        uid: metadata.uid,
        attempt: metadata.attempt,
        state: sandbox_state(state),
        created_at: from.created_at,
        ips: Vec::new(),
        runtime_handler: from.runtime_handler,
        labels: from.labels,
        annotations: from.annotations,
    }
}

fn sandbox_state(from: proto::PodSandboxState) -> cri::SandboxState {
    match from {
        proto::PodSandboxState::Ready => cri::SandboxState::Ready,
        proto::PodSandboxState::NotReady => cri::SandboxState::NotReady,
    }
}

pub fn sandbox_status(from: proto::PodSandboxStatus) -> cri::PodSandboxStatus {
    let state = from.state();
    let metadata = from.metadata.unwrap_or_default();
    let network = from.network.unwrap_or_default();
    let ips = std::iter::once(network.ip).chain(network.additional_ips.into_iter().map(|further| further.ip));
    cri::PodSandboxStatus {
        id: from.id,
        name: metadata.name,
        namespace: metadata.namespace,
        uid: metadata.uid,
        attempt: metadata.attempt,
        state: sandbox_state(state),
        created_at: from.created_at,
        ips: ips.filter(|ip| !ip.is_empty()).collect(),
        runtime_handler: from.runtime_handler,
        labels: from.labels,
        annotations: from.annotations,
    }
}

/// `sandbox_id` stands in lists only.
pub fn container_status(from: proto::ContainerStatus, sandbox_id: String) -> cri::ContainerStatus {
    let state = from.state();
    let metadata = from.metadata.unwrap_or_default();
    let image = from.image.unwrap_or_default();
    cri::ContainerStatus {
        id: from.id,
        sandbox_id,
        name: metadata.name,
        attempt: metadata.attempt,
        state: match state {
            proto::ContainerState::Created => cri::ContainerState::Created,
            proto::ContainerState::Running => cri::ContainerState::Running,
            proto::ContainerState::Exited => cri::ContainerState::Exited,
            proto::ContainerState::Unknown => cri::ContainerState::Unknown,
        },
        created_at: from.created_at,
        started_at: from.started_at,
        finished_at: from.finished_at,
        exit_code: from.exit_code,
        signal: 0,
        reason: from.reason,
        message: from.message,
        image: if image.user_specified_image.is_empty() { image.image } else { image.user_specified_image },
        image_ref: from.image_ref,
        labels: from.labels,
        annotations: from.annotations,
        log_path: from.log_path,
        user: from.user.and_then(|user| user.linux).and_then(user),
    }
}

/// `None` for what is no id of a Linux user.
fn user(from: proto::LinuxContainerUser) -> Option<cri::User> {
    let groups = from.supplemental_groups.into_iter().map(u32::try_from).collect::<Result<_, _>>();
    Some(cri::User {
        uid: from.uid.try_into().ok()?,
        gid: from.gid.try_into().ok()?,
        supplemental_groups: groups.ok()?,
    })
}

pub fn handler(from: proto::RuntimeHandler) -> cri::RuntimeHandler {
    let features = from.features.unwrap_or_default();
    cri::RuntimeHandler {
        name: from.name,
        recursive_read_only_mounts: features.recursive_read_only_mounts,
        user_namespaces: features.user_namespaces,
    }
}

pub fn image(from: proto::Image) -> cri::Image {
    cri::Image {
        id: from.id,
        repo_tags: from.repo_tags,
        repo_digests: from.repo_digests,
        size: from.size,
        // Who is named has no number here, and 0 is root.
        uid: from.uid.map(|uid| uid.value).or_else(|| from.username.is_empty().then_some(0)),
        username: from.username,
        pinned: from.pinned,
    }
}

pub fn stats(from: proto::ContainerStats, sandbox_id: String) -> cri::ContainerStats {
    let number = |value: Option<proto::UInt64Value>| value.map_or(0, |value| value.value);
    let attributes = from.attributes.unwrap_or_default();
    let (cpu, memory) = (from.cpu.unwrap_or_default(), from.memory.unwrap_or_default());
    let disk = from.writable_layer.unwrap_or_default();
    cri::ContainerStats {
        id: attributes.id,
        name: attributes.metadata.unwrap_or_default().name,
        sandbox_id,
        cpu_usage_nanos: number(cpu.usage_core_nano_seconds),
        memory_usage_bytes: number(memory.usage_bytes).max(number(memory.working_set_bytes)),
        memory_working_set_bytes: number(memory.working_set_bytes),
        memory_rss_bytes: number(memory.rss_bytes),
        pids: 0,
        fs_used_bytes: number(disk.used_bytes),
        fs_inodes_used: number(disk.inodes_used),
    }
}
