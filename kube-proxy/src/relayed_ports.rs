//! Serves node ports over IPv6 in a cluster whose Services have only IPv4, by relaying clients to the IPv4 node port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use tokio::task::JoinSet;

use crate::config::Config;
use crate::index::Index;
use crate::model::{Name, Protocol, Service};
use crate::plan::Node;
use crate::plan::base::RELAY_MARK;
use crate::relay::{Socket, Target};

type Port = (Protocol, u16);

struct Relay {
    inode: u64,
    task: JoinSet<()>,
}

/// The relays of one node. Dropping it closes their ports and connections.
pub struct RelayedPorts {
    /// The IPv4 address of the node ports. `None` if nothing is relayed.
    node_ip: Option<IpAddr>,
    desired: BTreeMap<Name, Vec<Port>>,
    running: BTreeMap<Port, Relay>,
}

/// The policy `Local` promises Pods the client's address, which a relay hides.
fn ports_of(service: &Service, node: &Node) -> Vec<Port> {
    let ports = service.ports.iter().filter(|port| !service.external_local && port.protocol != Protocol::Sctp);
    let ports = ports.filter_map(|port| Some((port.protocol, port.node_port?)));
    ports.filter(|(protocol, number)| node.listener(*protocol, *number).is_none()).collect()
}

impl RelayedPorts {
    pub fn new(config: &Config) -> Self {
        let is_needed = config.relay_ipv6 && config.service_cidrs.iter().all(|cidr| cidr.addr().is_ipv4());
        let node_ip = config.node_ips.iter().copied().find(IpAddr::is_ipv4).filter(|_| is_needed);
        Self { node_ip, desired: BTreeMap::new(), running: BTreeMap::new() }
    }

    /// Takes in the Services that have changed.
    pub fn update(&mut self, index: &Index, dirty: &BTreeSet<Name>, node: &Node) {
        for name in dirty.iter().filter(|_| self.node_ip.is_some()) {
            match index.get(name).map(|(service, _)| ports_of(service, node)).filter(|ports| !ports.is_empty()) {
                Some(ports) => self.desired.insert(name.clone(), ports),
                None => self.desired.remove(name),
            };
        }
    }

    /// The relays' sockets, which are not other programs' listeners.
    pub fn inodes(&self) -> BTreeSet<u64> {
        self.running.values().map(|relay| relay.inode).collect()
    }

    /// Opens and closes ports. Returns a line for each that could not be opened; the next call tries it again.
    pub async fn apply(&mut self) -> Vec<String> {
        let Some(node_ip) = self.node_ip else { return Vec::new() };
        let desired: BTreeMap<Port, &Name> =
            self.desired.iter().flat_map(|(name, ports)| ports.iter().map(move |port| (*port, name))).collect();
        let stale: Vec<Port> = self.running.keys().filter(|port| !desired.contains_key(port)).copied().collect();
        for port in stale {
            if let Some(mut relay) = self.running.remove(&port) {
                // The next scan would take a socket that is still open for another program's.
                relay.task.shutdown().await;
            }
        }
        let mut problems = Vec::new();
        for ((protocol, number), service) in desired {
            if self.running.contains_key(&(protocol, number)) {
                continue;
            }
            match open(protocol, SocketAddr::new(node_ip, number)) {
                Ok(relay) => _ = self.running.insert((protocol, number), relay),
                // The kernel has no IPv6, so no client can come that way.
                Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => break,
                Err(error) => problems.push(format!("cannot serve node port {number} of {service} over IPv6: {error}")),
            }
        }
        problems
    }
}

fn open(protocol: Protocol, address: SocketAddr) -> std::io::Result<Relay> {
    let socket = Socket::bind(protocol, (Ipv6Addr::UNSPECIFIED, address.port()).into())?;
    let mut relay = Relay { inode: socket.inode()?, task: JoinSet::new() };
    relay.task.spawn(task::boxed(socket.serve(Target { address, mark: RELAY_MARK })));
    Ok(relay)
}
