//! What the load balancer needs to know about a node; pure.

use std::net::IpAddr;

use client::load_balancer::{self, PortConflicts};
use k8s_openapi::api::core::v1::Node as ApiNode;
use kube::ResourceExt as _;

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub internal_ips: Vec<IpAddr>,
    pub external_ips: Vec<IpAddr>,
    pub is_ready: bool,
    /// By its label, or because it is being deleted.
    pub is_excluded: bool,
    pub kubelet_port: Option<i32>,
    pub conflicts: PortConflicts,
}

impl Node {
    pub fn from_api(node: &ApiNode) -> Self {
        let status = node.status.as_ref();
        let addresses = |kind: &str| {
            let all = status.iter().flat_map(|status| status.addresses.iter().flatten());
            all.filter(|address| address.type_ == kind).filter_map(|address| address.address.parse().ok()).collect()
        };
        Self {
            name: node.name_any(),
            internal_ips: addresses("InternalIP"),
            external_ips: addresses("ExternalIP"),
            is_ready: client::nodes::is_ready(node),
            is_excluded: node.labels().contains_key(EXCLUDED) || node.metadata.deletion_timestamp.is_some(),
            kubelet_port: status.and_then(|it| Some(it.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port)),
            conflicts: load_balancer::conflicts(node),
        }
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.internal_ips.iter().chain(&self.external_ips).copied()
    }

    /// The addresses that Services show for this node: of each IP family the external ones, or else the internal ones.
    pub fn published(&self) -> impl Iterator<Item = IpAddr> {
        let is_hidden = |ip: &IpAddr| self.external_ips.iter().any(|external| external.is_ipv4() == ip.is_ipv4());
        let internal = self.internal_ips.iter().filter(move |ip| !is_hidden(ip));
        self.external_ips.iter().chain(internal).copied()
    }
}
