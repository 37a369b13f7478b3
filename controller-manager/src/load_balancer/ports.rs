//! Decides which Service holds each port on the nodes' addresses; pure.
//!
//! The cluster's own ports and a node's programs and host ports always win. Among Services, NodePorts and the Ingress,
//! the first keeps the port. A Service's status records what it has, so that survives restarts and leader changes.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;

use client::informer::key_of;
use client::load_balancer::is_granted;
use client::selectors::map_selects;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::grants::Cluster;
use super::nodes::Node;
use super::plan::entries;
use crate::pods::Pod;

const PEER_PORT: i32 = 2380;
const VXLAN_PORT: i32 = 8472;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Port<'a> {
    pub protocol: &'a str,
    pub number: i32,
}

impl<'a> Port<'a> {
    fn tcp(number: i32) -> Self {
        Self { protocol: "TCP", number }
    }

    pub fn of(port: &'a ServicePort) -> Self {
        Self { protocol: port.protocol.as_deref().unwrap_or("TCP"), number: port.port }
    }
}

impl fmt::Display for Port<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} port {}", self.protocol, self.number)
    }
}

pub fn of(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
}

pub fn node_ports(service: &Service) -> impl Iterator<Item = Port<'_>> {
    let health_check = service.spec.as_ref().and_then(|spec| spec.health_check_node_port).map(Port::tcp);
    of(service).filter_map(|port| Some(Port { number: port.node_port?, ..Port::of(port) })).chain(health_check)
}

/// The addresses at which a Service is served without this controller: its external IPs, and those from another
/// load balancer.
pub fn foreign_addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    let external = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
    let has_class = service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_some());
    let assigned = entries(service).iter().filter(move |_| has_class).filter_map(|entry| entry.ip.as_ref());
    external.chain(assigned).filter_map(|ip| ip.parse().ok())
}

/// Whether this is the Service whose target port is the API server's.
pub fn is_api(service: &Service) -> bool {
    service.metadata.name.as_deref() == Some("kubernetes") && service.metadata.namespace.as_deref() == Some("default")
}

/// The users of the nodes' ports during one pass over the Services.
#[derive(Default)]
pub struct Owners<'a> {
    reserved: HashMap<Port<'a>, &'static str>,
    ingress: Vec<Port<'a>>,
    holders: HashMap<Port<'a>, &'a Service>,
    node_ports: HashMap<Port<'a>, &'a Service>,
    foreign: HashMap<(IpAddr, Port<'a>), &'a Service>,
    /// By node name.
    host_ports: HashMap<&'a str, Vec<&'a Pod>>,
}

impl<'a> Owners<'a> {
    pub fn new(cluster: &Cluster<'a>) -> Self {
        let ingress = cluster.ingress_ports.iter().map(|number| Port::tcp(*number)).collect();
        let mut owners = Self { ingress, ..Self::default() };
        let kubelets = cluster.nodes.iter().filter_map(|node| node.kubelet_port);
        owners.reserved.extend(kubelets.map(|number| (Port::tcp(number), "the kubelet")));
        // A single node may not use these. If it does, it reports them like any program's.
        if cluster.nodes.len() > 1 {
            owners.reserved.insert(Port::tcp(PEER_PORT), "the store");
            owners.reserved.insert(Port { protocol: "UDP", number: VXLAN_PORT }, "VXLAN");
        }
        for service in cluster.services.iter().map(|service| &**service) {
            if let Some(IntOrString::Int(number)) = of(service).next().and_then(|port| port.target_port.as_ref())
                && is_api(service)
            {
                owners.reserved.insert(Port::tcp(*number), "the API server");
            }
            owners.node_ports.extend(node_ports(service).map(|port| (port, service)));
            for ip in foreign_addresses(service) {
                owners.foreign.extend(of(service).map(|port| ((ip, Port::of(port)), service)));
            }
        }
        for pod in cluster.pods {
            owners.host_ports.entry(pod.node.as_str()).or_default().push(pod);
        }
        owners
    }

    /// Records the ports that a Service has according to its status, unless an earlier call gave them to another.
    pub fn restore(&mut self, service: &'a Service) {
        for port in of(service).map(Port::of) {
            if entries(service).iter().any(|entry| is_granted(entry, port.protocol, port.number)) {
                self.grant(service, port);
            }
        }
    }

    pub fn grant(&mut self, service: &'a Service, port: Port<'a>) {
        self.holders.entry(port).or_insert(service);
    }

    /// The other Service whose node port is hidden because `service` has the port.
    pub fn hidden_node_port(&self, service: &Service, port: Port<'a>) -> Option<&'a Service> {
        self.node_ports.get(&port).copied().filter(|other| !std::ptr::eq(*other, service))
    }

    fn holds(&self, service: &Service, port: Port<'a>) -> bool {
        self.holders.get(&port).is_some_and(|holder| std::ptr::eq(*holder, service))
    }

    /// What keeps the Service from having the port on any node.
    pub fn in_cluster(&self, service: &Service, port: Port<'a>) -> Option<String> {
        if let Some(user) = self.reserved.get(&port) {
            return Some((*user).to_owned());
        }
        if self.holds(service, port) {
            return None;
        }
        let holder = self.holders.get(&port).map(|holder| format!("Service {}", key_of(*holder)));
        let node_port = || Some(format!("Service {} as a node port", key_of(self.hidden_node_port(service, port)?)));
        holder.or_else(node_port).or_else(|| self.ingress.contains(&port).then(|| "the built-in Ingress".to_owned()))
    }

    /// What keeps the Service from having the port on one node.
    pub fn on_node(&self, service: &Service, port: Port<'a>, node: &Node) -> Option<String> {
        let has_port = |pod: &Pod| {
            pod.template.host_ports.iter().any(|own| {
                (own.protocol.as_str(), own.number) == (port.protocol, port.number)
                    && own.address.is_none_or(|address| node.addresses().any(|ip| ip == address))
            })
        };
        let mut pods = self.host_ports.get(node.name.as_str()).into_iter().flatten();
        // A chart may give its own Pods the Service's port as a host port.
        if let Some(pod) = pods.find(|pod| has_port(pod) && !selects(service, pod)) {
            return Some(format!("Pod {} as a host port", pod.key()));
        }
        let programs = node.conflicts.get(&key_of(service).to_string());
        if let Some(program) = programs.and_then(|all| all.get(&format!("{}/{}", port.protocol, port.number))) {
            return Some(program.clone());
        }
        let other = node.addresses().find_map(|ip| self.foreign.get(&(ip, port)))?;
        let is_here = |ip: &String| ip.parse().is_ok_and(|ip: IpAddr| node.addresses().any(|own| own == ip));
        let mut here = entries(service).iter().filter(|entry| entry.ip.as_ref().is_some_and(is_here));
        let was_first = here.any(|entry| is_granted(entry, port.protocol, port.number));
        let is_conflict = !std::ptr::eq(*other, service) && !was_first;
        is_conflict.then(|| format!("Service {} as an external IP", key_of(*other)))
    }
}

fn selects(service: &Service, pod: &Pod) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    service.metadata.namespace.as_deref() == Some(pod.namespace.as_str())
        && selector.is_some_and(|selector| map_selects(selector, &pod.labels))
}
