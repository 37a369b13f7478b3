//! Where the Ingress is reachable: the nodes' addresses, and who else holds its ports there.

use std::net::IpAddr;
use std::sync::Arc;

use api::NamespacedName;
use client::informer::key_of;
use ipnet::IpNet;
use k8s_openapi::api::core::v1 as core;
use views::PodPhase;

use super::model::{Exposure, Service};

/// In `status.declaredFeatures` of the nodes whose version can serve the Ingress.
pub const FEATURE: &str = "CoxswainIngress";
/// Likewise for Gateways and for the tokens of HTTP-01.
pub const GATEWAY_FEATURE: &str = "CoxswainGateway";
/// The annotation in which a node lists the Ingress's ports that a program or a Pod has there, separated by commas.
pub const BLOCKED_PORTS: &str = "coxswain/ingress-blocked-ports";

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Every Ingress repeats the addresses, so a large cluster publishes only some.
const MAX_ADDRESSES: usize = 32;

/// A Node.
#[derive(Debug, Default, PartialEq)]
pub struct Node {
    pub name: String,
    pub internal: Vec<IpAddr>,
    pub external: Vec<IpAddr>,
    /// Whether it is Ready, has the [`FEATURE`], and is not excluded from load balancers.
    pub takes_traffic: bool,
    /// Whether it takes traffic, and has the [`GATEWAY_FEATURE`].
    pub serves_gateways: bool,
    /// See [`BLOCKED_PORTS`].
    pub blocked_ports: Vec<u16>,
    pub pod_cidrs: Vec<IpNet>,
}

impl From<core::Node> for Node {
    fn from(node: core::Node) -> Self {
        let is_ready = client::nodes::is_ready(&node);
        let (meta, status) = (node.metadata, node.status.unwrap_or_default());
        let addresses = |kind: &str| {
            let of_kind = status.addresses.iter().flatten().filter(|address| address.type_ == kind);
            of_kind.filter_map(|address| address.address.parse().ok()).collect()
        };
        let is_excluded = meta.labels.is_some_and(|labels| labels.contains_key(EXCLUDED));
        let has_feature = |name: &str| status.declared_features.iter().flatten().any(|feature| feature == name);
        let takes_traffic = is_ready && has_feature(FEATURE) && !is_excluded && meta.deletion_timestamp.is_none();
        let blocked = meta.annotations.and_then(|mut all| all.remove(BLOCKED_PORTS)).unwrap_or_default();
        let spec = node.spec.unwrap_or_default();
        let pod_cidrs = spec.pod_cidrs.unwrap_or_else(|| Vec::from_iter(spec.pod_cidr));
        Self {
            name: meta.name.unwrap_or_default(),
            internal: addresses("InternalIP"),
            external: addresses("ExternalIP"),
            takes_traffic,
            serves_gateways: takes_traffic && has_feature(GATEWAY_FEATURE),
            blocked_ports: blocked.split(',').filter_map(|port| port.parse().ok()).collect(),
            pod_cidrs: pod_cidrs.iter().filter_map(|cidr| cidr.parse().ok()).collect(),
        }
    }
}

impl Node {
    fn has(&self, ip: IpAddr) -> bool {
        self.internal.contains(&ip) || self.external.contains(&ip)
    }

    /// Its external addresses, or else its internal ones. NAT usually hides only one family, so a public internal
    /// address of the other family counts as external.
    fn published(&self) -> impl Iterator<Item = IpAddr> {
        let is_published = move |ip: &IpAddr| {
            let is_public = match ip {
                IpAddr::V4(ip) => !ip.is_private(),
                IpAddr::V6(ip) => !ip.is_unique_local(),
            };
            self.external.iter().all(|external| is_public && external.is_ipv6() != ip.is_ipv6())
        };
        self.external.iter().copied().chain(self.internal.iter().copied().filter(is_published))
    }
}

/// The addresses for an Ingress's status: each node's external ones, or else its internal ones.
///
/// A node that serves only some of the `ports` is listed only if no node serves more.
pub fn status_addresses(nodes: &[Arc<Node>], ports: &[u16]) -> Vec<String> {
    let served = |node: &Node| ports.iter().filter(|port| !node.blocked_ports.contains(port)).count();
    let nodes = nodes.iter().filter(|node| node.takes_traffic && served(node) > 0);
    let most = nodes.clone().map(|node| served(node)).max();
    let nodes = nodes.filter(|node| Some(served(node)) == most);
    let mut ips: Vec<IpAddr> = nodes.flat_map(|node| node.published()).collect();
    ips.sort_unstable();
    ips.dedup();
    // The families alternate, so that a list that is cut short has both.
    let (v4, v6) = ips.split_at(ips.partition_point(IpAddr::is_ipv4));
    let alternating = (0..MAX_ADDRESSES).flat_map(|index| v4.get(index).into_iter().chain(v6.get(index)));
    alternating.take(MAX_ADDRESSES).map(ToString::to_string).collect()
}

/// The Service that has a port on a node's address. `served` are the ports that the Ingress has already: a later
/// external IP does not take those, and the load balancer controller grants one only in a race.
pub fn holder<'a>(
    port: u16,
    served: &[u16],
    services: &'a [Arc<Service>],
    nodes: &[Arc<Node>],
) -> Option<&'a NamespacedName> {
    let holds = |Exposure { address, is_granted }: &Exposure| {
        address.port() == port
            && (*is_granted || !served.contains(&port))
            && (address.ip().is_unspecified() || nodes.iter().any(|node| node.has(address.ip())))
    };
    services.iter().find(|service| service.exposed.iter().any(holds)).map(|service| &service.key)
}

/// The TCP ports that a Pod declares as host ports.
#[derive(Debug, PartialEq)]
pub struct HostPorts {
    pub pod: NamespacedName,
    pub ports: Vec<u16>,
}

impl From<core::Pod> for HostPorts {
    fn from(pod: core::Pod) -> Self {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref()).and_then(PodPhase::parse);
        let spec = pod.spec.as_ref().filter(|_| !matches!(phase, Some(PodPhase::Succeeded | PodPhase::Failed)));
        let on_host_network = spec.is_some_and(|spec| spec.host_network == Some(true));
        let containers = spec.iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers));
        let host_port = |port: &core::ContainerPort| {
            // A forwarded port on loopback leaves the node's other addresses free.
            let is_local = !on_host_network && port.host_ip.as_deref().is_some_and(|ip| ip.starts_with("127."));
            let is_tcp = port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP");
            u16::try_from(port.host_port?).ok().filter(|_| is_tcp && !is_local)
        };
        let ports = containers.flat_map(|container| container.ports.iter().flatten()).filter_map(host_port).collect();
        Self { pod: key_of(&pod), ports }
    }
}
