//! Sandboxes.

use kubelet_runtime::cri;
use tonic::Status;

use super::asked;
use crate::error::invalid;
use crate::proto::{self, NamespaceMode};

/// # Errors
/// It wants what the runtime does not have.
pub fn config(from: proto::PodSandboxConfig) -> Result<cri::PodSandboxConfig, Status> {
    let metadata = from.metadata.ok_or_else(|| invalid("sandbox config must include metadata"))?;
    let dns = from.dns_config.unwrap_or_default();
    let linux = from.linux.unwrap_or_default();
    let security = linux.security_context.unwrap_or_default();
    if security.run_as_group.is_some() && security.run_as_user.is_none() {
        return Err(invalid("sandbox config: run_as_group is set without run_as_user"));
    }
    Ok(cri::PodSandboxConfig {
        name: metadata.name,
        namespace: metadata.namespace,
        uid: metadata.uid,
        attempt: metadata.attempt,
        hostname: from.hostname,
        log_directory: from.log_directory,
        dns: cri::DnsConfig { servers: dns.servers, searches: dns.searches, options: dns.options },
        labels: from.labels,
        annotations: from.annotations,
        cgroup_parent: linux.cgroup_parent,
        namespaces: namespaces(&security.namespace_options.unwrap_or_default())?,
        port_mappings: from.port_mappings.into_iter().filter(|port| port.host_port > 0).map(port).collect(),
        sysctls: linux.sysctls,
        privileged: security.privileged,
        runtime_handler: String::new(),
        extras: cri::SandboxExtras::default(),
    })
}

fn namespaces(from: &proto::NamespaceOption) -> Result<cri::NamespaceOptions, Status> {
    if from.pid() == NamespaceMode::Target {
        return Err(invalid("a sandbox cannot join the PID namespace of a container"));
    }
    let options = cri::NamespaceOptions {
        host_network: from.network() == NamespaceMode::Node,
        host_pid: from.pid() == NamespaceMode::Node,
        host_ipc: from.ipc() == NamespaceMode::Node,
        pod_pid: from.pid() == NamespaceMode::Pod,
        users: from.userns_options.as_ref().map(users).transpose()?.flatten(),
    };
    // The core makes a Pod's users with namespaces of its own; without them the Pod's root would be the node's.
    if options.users.is_some() && (options.host_network || options.host_pid || options.host_ipc) {
        return Err(invalid("a user namespace cannot be combined with the node's network, PID or IPC namespace"));
    }
    Ok(options)
}

/// The Pod's own users: one range, the same for groups.
fn users(from: &proto::UserNamespace) -> Result<Option<cri::UserNamespace>, Status> {
    match (from.mode(), &from.uids[..]) {
        (NamespaceMode::Node, _) => Ok(None),
        (NamespaceMode::Pod, [range]) if from.uids == from.gids && range.container_id == 0 => {
            Ok(Some(cri::UserNamespace { host_id: range.host_id, length: range.length }))
        }
        _ => {
            Err(invalid("a user namespace must be the Pod's and have one range from 0, the same for users and groups"))
        }
    }
}

fn port(from: proto::PortMapping) -> cri::PortMapping {
    let protocol = match from.protocol() {
        proto::Protocol::Tcp => "TCP",
        proto::Protocol::Udp => "UDP",
        proto::Protocol::Sctp => "SCTP",
    };
    let number = |port: i32| u16::try_from(port).unwrap_or(0);
    cri::PortMapping {
        protocol: protocol.to_owned(),
        container_port: number(from.container_port),
        host_port: number(from.host_port),
        host_ip: from.host_ip,
    }
}

fn metadata(from: &cri::PodSandboxStatus) -> proto::PodSandboxMetadata {
    proto::PodSandboxMetadata {
        name: from.name.clone(),
        uid: from.uid.clone(),
        namespace: from.namespace.clone(),
        attempt: from.attempt,
    }
}

fn state(from: cri::SandboxState) -> i32 {
    match from {
        cri::SandboxState::Ready => proto::PodSandboxState::Ready as i32,
        cri::SandboxState::NotReady => proto::PodSandboxState::NotReady as i32,
    }
}

/// One entry of a list.
pub fn listed(from: cri::PodSandboxStatus) -> proto::PodSandbox {
    proto::PodSandbox {
        metadata: Some(metadata(&from)),
        id: from.id,
        state: state(from.state),
        created_at: from.created_at,
        labels: from.labels,
        annotations: from.annotations,
        runtime_handler: from.runtime_handler,
    }
}

/// `shared` is what the sandbox was made with.
pub fn status(from: cri::PodSandboxStatus, shared: &cri::NamespaceOptions) -> proto::PodSandboxStatus {
    let options = asked::namespaces(shared);
    let mut ips = from.ips.iter().cloned();
    proto::PodSandboxStatus {
        metadata: Some(metadata(&from)),
        network: Some(proto::PodSandboxNetworkStatus {
            ip: ips.next().unwrap_or_default(),
            additional_ips: ips.map(|ip| proto::PodIp { ip }).collect(),
        }),
        linux: Some(proto::LinuxPodSandboxStatus { namespaces: Some(proto::Namespaces { options: Some(options) }) }),
        id: from.id,
        state: state(from.state),
        created_at: from.created_at,
        labels: from.labels,
        annotations: from.annotations,
        runtime_handler: from.runtime_handler,
    }
}
