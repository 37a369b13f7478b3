//! Which IPv6 clients the `ipBlock`s of this node's Pods admit. The kernel cannot tell for a client that the node
//! relays, because it sees only the relay's IPv4 connection.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use nft::Ip;
use parking_lot::RwLock;
use semantics::network_policy::Ports;

use super::cluster::Cluster;
use super::model::{Direction, Peers, Pod, PolicyRule};
use super::ranges::Ranges;
use crate::model::Protocol;

/// The ingress rules of one Pod that have IPv6 blocks.
#[derive(Debug)]
struct Rules {
    pod: Arc<Pod>,
    blocks: Vec<(Ranges, Ports)>,
}

/// The enforcer writes it, and the relays of node ports read it. Clones share the state, which admits nobody at first.
#[derive(Clone, Debug, Default)]
pub struct Ipv6Clients(Arc<RwLock<BTreeMap<IpAddr, Rules>>>);

impl Ipv6Clients {
    pub(super) fn update(&self, cluster: &Cluster) {
        let with_ipv6 = |rule: &PolicyRule| match &rule.peers {
            Peers::Listed { blocks, .. } if !blocks.of_version(Ip::V6).is_empty() => {
                Some((blocks.clone(), rule.ports.clone()))
            }
            _ => None,
        };
        let mut all = BTreeMap::new();
        for pod in cluster.local_addresses().iter().filter_map(|address| cluster.owners().get(address)) {
            let rules = cluster.policies_of(pod).filter_map(|policy| policy.rules(Direction::Ingress)).flatten();
            let blocks: Vec<_> = rules.filter_map(with_ipv6).collect();
            if !blocks.is_empty() {
                all.insert(pod.address, Rules { pod: Arc::clone(pod), blocks });
            }
        }
        *self.0.write() = all;
    }

    /// Whether an `ipBlock` admits the client to this port of a local Pod.
    pub(crate) fn admits(&self, client: IpAddr, protocol: Protocol, server: SocketAddr) -> bool {
        let all = self.0.read();
        let Some(Rules { pod, blocks }) = all.get(&server.ip()) else { return false };
        let number = server.port();
        let is_named =
            |name: &str| pod.ports.iter().any(|it| it.name == name && (it.protocol, it.number) == (protocol, number));
        blocks.iter().any(|(ranges, ports)| ranges.contains(client) && ports.include(protocol, number, is_named))
    }
}
