//! NetworkPolicies as the nftables table `inet cox-ID-policy`, which exists only while a policy does.
//!
//! `cluster` holds what the API says. From that, `plan` decides what this node's Pods may do, `groups` finds the
//! addresses behind selectors, `render` writes rules, and `diff` and `sets` yield what has changed. All six are pure.
//! `apply` commits the changes, `enforcer` is the loop, and [`Gate`] makes the kubelet wait for it before a Pod starts.

mod apply;
mod cluster;
mod diff;
mod drops;
mod enforcer;
mod gate;
mod groups;
mod ipv6_clients;
mod links;
mod model;
mod objects;
mod plan;
mod ranges;
mod render;
mod sets;
#[cfg(test)]
mod tests;
mod watches;

use std::sync::Arc;

use util::cidr::IpNet;

pub use apply::remove_table;
pub use drops::{Dropped, dropped};
pub use enforcer::run;
pub use gate::{Gate, NewPod, Origin};
pub use ipv6_clients::Ipv6Clients;

use crate::Problems;

/// What connects a node's Pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodNetwork {
    BuiltIn,
    /// CNI plugins connect new Pods. Older Pods on the built-in network stay isolated until they end.
    Cni,
    /// Something else connects all Pods.
    External,
    /// A plugin without policies of its own attaches all Pods to this bridge, and their policies are enforced here.
    Bridge(String),
    /// A plugin that enforces policies connects all Pods, or none does yet.
    Delegated,
    /// The CNI configuration cannot be read, for this reason. No rules are removed until it can.
    Unknown(String),
}

impl PodNetwork {
    /// Whether the policies of new Pods are enforced here, or may be.
    fn is_enforced(&self) -> bool {
        matches!(self, Self::BuiltIn | Self::Bridge(_) | Self::Unknown(_))
    }
}

/// How one node enforces policies.
#[derive(Clone)]
pub struct Config {
    pub cluster_id: String,
    pub node_name: String,
    /// The ranges of all nodes' Pod addresses, at most one of each IP version.
    pub cluster_cidrs: Vec<IpNet>,
    /// Whether the proxy relays IPv6 clients of node ports, whose connections the node must then not exempt.
    pub relays_ipv6: bool,
    /// Tells the proxy which of those clients an `ipBlock` admits.
    pub ipv6_clients: Ipv6Clients,
    /// The port on which the DNS servers listen, behind their Service's port 53.
    pub dns_port: u16,
    /// What connects new Pods, which can change while the node runs.
    pub pod_network: Arc<dyn Fn() -> PodNetwork + Send + Sync>,
    pub problems: Problems,
}
