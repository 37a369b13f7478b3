//! Checks that the ports a node needs are free before it starts, and names the process that has one.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use config::args::node::NodeArgs;
use config::disable::Addon;
use config::external_etcd::ExternalEtcd;
use config::network::{ClusterNetwork, KUBELET_PORT, NodeAddress, PEER_PORT, VXLAN_PORT};
use config::resolve::KUBELET_CONFIGURATION;
use host::routes::is_own_link;
use kube_proxy::listeners::{Process, Socket};

use crate::machine::Machine;

/// The DNS server listens on the Pod gateway's address, which does not exist before the first start. Only a socket
/// on the wildcard address can be in its way, and that also blocks this otherwise unused loopback address.
const GATEWAY_STAND_IN: Ipv4Addr = Ipv4Addr::new(127, 100, 53, 1);
/// A killed process may release the data directory's lock just before its sockets.
const RELEASE_ATTEMPTS: u32 = 10;
const RELEASE_PAUSE: Duration = Duration::from_millis(50);

/// What a machine runs besides its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControlPlane {
    None,
    /// An API server, on a store without peers.
    Api,
    /// An API server, and a store that other servers connect to.
    ApiAndPeers,
}

impl ControlPlane {
    /// What `cox server` runs.
    pub fn of_server(etcd: Option<&ExternalEtcd>) -> Self {
        if etcd.is_some() { Self::Api } else { Self::ApiAndPeers }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Tcp,
    Udp,
}

#[derive(Clone, Copy, Debug)]
struct Port {
    protocol: Protocol,
    address: SocketAddr,
    user: &'static str,
    /// The flag that selects another port, if there is one.
    flag: Option<&'static str>,
}

/// A port that the node needs and that is in use.
#[derive(Clone, Debug)]
pub struct Conflict {
    pub description: String,
    pub pid: Option<i32>,
    /// The flag that selects another port, if there is one.
    pub flag: Option<&'static str>,
    /// Whether it prevents the start.
    pub is_required: bool,
}

/// Fails if a port that this machine must listen on is taken, or `--bind-address` is not one of its addresses.
///
/// The caller holds the data directory's lock, so that a running cluster is not reported as a conflict.
/// Returns a warning if only the VXLAN port is taken.
pub fn check(machine: &Machine, control_plane: ControlPlane) -> Result<Option<String>> {
    let (required, optional): (Vec<_>, Vec<_>) =
        survey(machine, control_plane)?.into_iter().partition(|conflict| conflict.is_required);
    if !required.is_empty() {
        let flags: Vec<&str> = required.iter().filter_map(|conflict| conflict.flag).collect();
        let taken: Vec<String> = required.into_iter().map(|conflict| conflict.description).collect();
        let other = if flags.is_empty() { "" } else { ", or choose another port with " };
        bail!("{}\nhint: stop the program that uses it{other}{}", taken.join("; "), flags.join(" and "));
    }
    Ok(optional.first().map(|conflict| format!("warning: {}", conflict.description)))
}

/// As [`check`], for a kubelet that runs alone.
pub fn check_kubelet(machine: &Machine) -> Result<()> {
    let mut machine = machine.clone();
    machine.routes_pods = false;
    machine.disabled.push(Addon::Dns);
    check(&machine, ControlPlane::None).map(drop)
}

/// The ports that this machine must listen on and that are in use.
///
/// # Errors
/// Two of them are the same, or one cannot be bound for another reason.
pub fn survey(machine: &Machine, control_plane: ControlPlane) -> Result<Vec<Conflict>> {
    let ports = needed(machine, control_plane)?;
    for (index, port) in ports.iter().enumerate() {
        if let Some(other) = ports[..index].iter().find(|other| other.clashes_with(port.protocol, port.address)) {
            let flag = other.flag.or(port.flag).unwrap_or("its flag");
            bail!(
                "{} and {} cannot both use port {}\nhint: choose another port with {flag}",
                other.user,
                port.user,
                port.address.port()
            );
        }
    }
    let mut conflicts = Vec::new();
    for port in &ports {
        let conflict = |description| Conflict { description, pid: port.owner(), flag: port.flag, is_required: true };
        conflicts.extend(port.conflict()?.map(conflict));
    }
    if machine.routes_pods && !has_own_tunnel() {
        let address = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), VXLAN_PORT);
        let tunnel = Port { protocol: Protocol::Udp, address, user: "VXLAN", flag: None };
        // A cluster on one network segment never opens this port.
        if tunnel.bind().is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
            let taken = tunnel.in_use(holder(&tunnel).as_deref());
            let description = format!("{taken}; Pods will not reach nodes that need VXLAN");
            conflicts.push(Conflict { description, pid: tunnel.owner(), flag: None, is_required: false });
        }
    }
    Ok(conflicts)
}

/// The TCP ports to which other machines connect, each with what listens there.
pub fn reachable(machine: &Machine, control_plane: ControlPlane) -> Result<Vec<(u16, &'static str)>> {
    let ports = needed(machine, control_plane)?.into_iter().filter(|port| !port.address.ip().is_loopback());
    Ok(ports.map(|port| (port.address.port(), port.user)).collect())
}

/// Where a node with these flags would be reached on this machine, in a cluster with this network.
pub fn locate(args: &NodeArgs, network: ClusterNetwork) -> Result<NodeAddress> {
    let mut machine = crate::machine::machine(args)?;
    if network.cluster_cidr.v6().is_some() {
        machine.set_network(network)?;
    }
    let kubelet_port = reachable(&machine, ControlPlane::None)?.first().map_or(KUBELET_PORT, |(port, _)| *port);
    Ok(NodeAddress { ip: machine.ip, is_local: host::netif::is_local(machine.ip)?, kubelet_port })
}

fn needed(machine: &Machine, control_plane: ControlPlane) -> Result<Vec<Port>> {
    let tcp = |address, user, flag| Port { protocol: Protocol::Tcp, address, user, flag };
    let mut ports = Vec::new();
    if control_plane != ControlPlane::None {
        let address = SocketAddr::new(machine.public_bind_address(), machine.network.https_port);
        ports.push(tcp(address, "the API server", Some("--https-port")));
    }
    if control_plane == ControlPlane::ApiAndPeers {
        ports.push(tcp(machine.listen.on(PEER_PORT), "the store", None));
    }
    let mut kubelet = kubelet::Config::new(&machine.name, machine.ip, Path::new("/"));
    kubelet.listen = Some(machine.listen.on(KUBELET_PORT));
    machine.kubelet.apply(&mut kubelet).with_context(|| format!("read the {KUBELET_CONFIGURATION}"))?;
    for (address, user, flag) in [
        (kubelet.listen, "the kubelet", "--kubelet-arg port=PORT"),
        (kubelet.healthz, "the kubelet's health endpoint", "--kubelet-arg healthz-port=PORT"),
        (kubelet.read_only, "the kubelet's read-only endpoint", "--kubelet-arg read-only-port=PORT"),
    ] {
        ports.extend(address.map(|address| tcp(address, user, Some(flag))));
    }
    let address = SocketAddr::new(GATEWAY_STAND_IN.into(), kube_proxy::dns::Config::new("").port);
    let dns = |protocol| Port { protocol, address, user: "cluster DNS", flag: None };
    if !machine.disabled.contains(&Addon::Dns) {
        ports.extend([dns(Protocol::Udp), dns(Protocol::Tcp)]);
    }
    Ok(ports)
}

impl Port {
    fn bind(&self) -> io::Result<()> {
        match self.protocol {
            Protocol::Tcp => TcpListener::bind(self.address).map(drop),
            Protocol::Udp => UdpSocket::bind(self.address).map(drop),
        }
    }

    fn clashes_with(&self, protocol: Protocol, address: SocketAddr) -> bool {
        let (own, other) = (self.address.ip(), address.ip());
        (self.protocol, self.address.port()) == (protocol, address.port())
            && (own == other || own.is_unspecified() || other.is_unspecified())
    }

    /// Describes the process that holds the port, if it is taken. Fails if it cannot be bound for another reason.
    fn conflict(&self) -> Result<Option<String>> {
        for _ in 0..RELEASE_ATTEMPTS {
            let Err(error) = self.bind() else { return Ok(None) };
            match error.kind() {
                ErrorKind::AddrInUse => {}
                // The loopback link is down.
                _ if self.address.ip() == GATEWAY_STAND_IN => return Ok(None),
                ErrorKind::AddrNotAvailable => bail!(
                    "cannot listen on {}: it is not an address of this machine\nhint: check --bind-address",
                    self.address.ip()
                ),
                _ => bail!("cannot listen on {} for {}: {error}", self.address, self.user),
            }
            if let Some(holder) = holder(self) {
                return Ok(Some(self.in_use(Some(&holder))));
            }
            std::thread::sleep(RELEASE_PAUSE);
        }
        Ok(Some(self.in_use(None)))
    }

    fn process(&self) -> Option<Process> {
        use kube_proxy::model::Protocol::{Tcp, Udp};
        let sockets = kube_proxy::listeners::read(if self.protocol == Protocol::Tcp { Tcp } else { Udp });
        sockets.iter().filter(|socket| self.clashes_with(self.protocol, socket.address)).find_map(Socket::owner)
    }

    /// The ID of the process that has the port.
    fn owner(&self) -> Option<i32> {
        self.process()?.pid.try_into().ok()
    }

    fn in_use(&self, holder: Option<&str>) -> String {
        let protocol = match self.protocol {
            Protocol::Tcp => "TCP",
            Protocol::Udp => "UDP",
        };
        let by = holder.map(|holder| format!(" by {holder}")).unwrap_or_default();
        format!("{protocol} port {}, which {} needs, is already in use{by}", self.address.port(), self.user)
    }
}

/// Whether the VXLAN link of an earlier start is still there. It keeps its port open.
pub fn has_own_tunnel() -> bool {
    let mut links = nix::ifaddrs::getifaddrs().into_iter().flatten().map(|link| link.interface_name);
    links.any(|name| is_own_link(&name) && name.ends_with("vx"))
}

/// The process that has the port, as `NAME (process PID)`. The kernel's own sockets have none, and processes in other
/// PID namespaces cannot be seen.
fn holder(port: &Port) -> Option<String> {
    port.process().map(|process| format!("{} (process {})", process.name, process.pid))
}

/// The addresses on which a process in this network namespace accepts TCP connections.
pub fn listeners(pid: i32) -> Vec<SocketAddr> {
    // The result only decides a hint, and the process may have exited.
    let files = util::fs::list(format!("/proc/{pid}/fd")).unwrap_or_default().into_iter();
    let targets: Vec<_> = files.filter_map(|file| std::fs::read_link(file.path).ok()).collect();
    let is_its = |socket: &Socket| targets.contains(&format!("socket:[{}]", socket.inode).into());
    let sockets = kube_proxy::listeners::read(kube_proxy::model::Protocol::Tcp);
    sockets.into_iter().filter(is_its).map(|socket| socket.address).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_taken_port_is_reported_with_its_process() {
        let (tcp, udp) = (TcpListener::bind("127.0.0.1:0").unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
        for (protocol, address) in [(Protocol::Tcp, tcp.local_addr()), (Protocol::Udp, udp.local_addr())] {
            let address = address.unwrap();
            let problem =
                Port { protocol, address, user: "the test", flag: Some("--port") }.conflict().unwrap().unwrap();
            for part in [format!("port {},", address.port()), format!("(process {})", std::process::id())] {
                assert!(problem.contains(&part), "{problem}");
            }
        }
    }
}
