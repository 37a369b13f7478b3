//! How services are reached from outside: on published ports, and through the Ingress.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use app::spec::Host;
use semantics::pod_security::unlabelled::allow_command;
use serde_json::{Value, json};

use crate::context::{Findings, Options};
use crate::images::Image;
use crate::model::{Port, Project, Service};
use crate::names::label;
use crate::network::{is_internal, selector};
use crate::objects::{Route, hosts, ingress, object};

/// The Ingress listens on these on every node.
const INGRESS_PORTS: [u16; 2] = [80, 443];
const MAX_PORTS: usize = 100;

/// What a project exposes.
#[derive(Default)]
pub(crate) struct Exposed {
    /// The Services and the Ingress.
    pub objects: Vec<Value>,
    /// By service: the ports of its container that are published on its node's loopback address.
    pub host_ports: BTreeMap<String, Vec<Value>>,
    /// The services that have a port on the nodes.
    pub publishers: BTreeSet<String>,
}

/// The ports of one service.
#[derive(Default)]
struct Published {
    fixed: Vec<Value>,
    /// Those for which the cluster chooses a port of the nodes.
    any: Vec<Value>,
    loopback: Vec<Value>,
}

struct Publisher<'a> {
    project: &'a Project,
    options: &'a Options<'a>,
    /// The ports of each service that hosts lead to.
    routed: &'a BTreeMap<&'a str, BTreeSet<u16>>,
    /// The services that have each protocol and port of the nodes, by their address. `None` is every address.
    owners: BTreeMap<(String, u16), BTreeMap<Option<IpAddr>, String>>,
    findings: &'a mut Findings,
}

/// `images` has an entry for each service.
pub(crate) fn expose(
    project: &Project,
    options: &Options<'_>,
    images: &BTreeMap<&str, Image>,
    findings: &mut Findings,
) -> Exposed {
    let (mut routes, mut routed) = (Vec::new(), BTreeMap::<&str, BTreeSet<u16>>::new());
    for host in hosts(options.spec) {
        match backend(project, options, images, &host) {
            Ok((service, port)) => {
                routed.entry(service).or_default().insert(port);
                routes.push(Route { host: host.name, service: format!("{}-http", label(service)), port });
            }
            Err(problem) => findings.refuse(&format!("the host {}", host.name), problem),
        }
    }
    let mut exposed = Exposed::default();
    let mut publisher = Publisher { project, options, routed: &routed, owners: BTreeMap::new(), findings };
    for (name, service) in &project.services {
        let Published { fixed, any, loopback } = publisher.ports(name, service);
        if !(fixed.is_empty() && any.is_empty() && loopback.is_empty()) {
            exposed.publishers.insert(name.clone());
        }
        exposed.host_ports.insert(name.clone(), loopback);
        let http = routed.get(name.as_str()).into_iter().flatten();
        let http: Vec<Value> = http.map(|port| service_port("tcp", *port, *port)).collect();
        let all = [("http", "ClusterIP", http), ("published", "LoadBalancer", fixed), ("node-port", "NodePort", any)];
        for (suffix, kind, ports) in all.into_iter().filter(|(.., ports)| !ports.is_empty()) {
            let spec = json!({"type": kind, "selector": selector(options, name), "ports": ports});
            let mut created = object("v1", "Service", &format!("{}-{suffix}", label(name)), spec);
            if kind != "ClusterIP" {
                // A node that forwarded a connection to another would replace the client's address.
                created["spec"]["externalTrafficPolicy"] = "Local".into();
                if kind == "LoadBalancer" {
                    created["metadata"]["annotations"][app::PUBLISHED_ANNOTATION] = "true".into();
                }
            }
            exposed.objects.push(created);
        }
    }
    if !routes.is_empty() {
        exposed.objects.push(ingress(options.name, &routes, options.certificates));
    }
    exposed
}

fn service_port(protocol: &str, port: u16, target: u16) -> Value {
    let name = format!("{protocol}-{port}");
    json!({"name": name, "protocol": protocol.to_ascii_uppercase(), "port": port, "targetPort": target})
}

fn protocol(port: &Port) -> &str {
    port.protocol.as_deref().unwrap_or("tcp")
}

/// The port of the host. Of a range, Docker takes the first that is free.
fn number(port: &Port) -> Option<u16> {
    let first = port.published.as_ref()?.to_string().split('-').next()?.parse::<u16>().ok();
    first.filter(|number| *number != 0)
}

impl Publisher<'_> {
    fn ports(&mut self, name: &str, service: &Service) -> Published {
        let mut all = Published::default();
        let is_unpublished = service.is_on_host_network() || is_internal(self.project, service);
        if service.ports.len() > MAX_PORTS {
            self.findings.refuse(name, format!("it publishes more than {MAX_PORTS} ports; use `network_mode: host`"));
        } else if is_unpublished && !service.ports.is_empty() {
            self.findings.warn(name, "as under Docker, `ports` has no effect on the host's or an internal network");
        } else {
            for port in &service.ports {
                self.add(name, port, &mut all);
            }
        }
        all
    }

    fn add(&mut self, name: &str, port: &Port, all: &mut Published) {
        let (target, protocol, number) = (port.target, protocol(port), number(port));
        let of_ingress = number.filter(|it| protocol == "tcp" && INGRESS_PORTS.contains(it));
        let is_displaced = of_ingress.is_some() && !self.routed.is_empty();
        let address = port.host_ip.as_deref().and_then(|address| address.parse::<IpAddr>().ok());
        if let Some(address) = address.filter(|address| !address.is_unspecified()) {
            return self.add_bound(name, port, address, number.filter(|_| !is_displaced), all);
        }
        match of_ingress {
            Some(number) if is_displaced && self.routed.contains_key(name) => {
                let message = format!("port {number} is not published, because the Ingress needs it for the hosts");
                return self.findings.warn(name, message);
            }
            Some(number) if is_displaced => {
                let advice = format!("publish another port, or let a host lead here with --host {name}:{target}=HOST");
                return self.findings.refuse(name, format!("the Ingress needs port {number} for the hosts; {advice}"));
            }
            Some(number) if self.options.spec.host.is_none() && self.options.spec.hosts.is_empty() => {
                let message = format!("it competes with the Ingress for port {number}; pass --host to share that");
                self.findings.warn(name, message);
            }
            _ => {}
        }
        if let Some(number) = number {
            self.reserve(name, port, number, None);
        }
        let entry = service_port(protocol, number.unwrap_or(target), target);
        let list = if number.is_some() { &mut all.fixed } else { &mut all.any };
        if !list.contains(&entry) {
            list.push(entry);
        }
    }

    /// Refuses a port that another service has on the same address.
    fn reserve(&mut self, name: &str, port: &Port, number: u16, address: Option<IpAddr>) {
        let owners = self.owners.entry((protocol(port).to_owned(), number)).or_default();
        for (other, owner) in owners.iter() {
            if owner != name && (other.is_none() || address.is_none() || *other == address) {
                self.findings.refuse(name, format!("{owner} publishes port {number} too; change one in `ports`"));
            }
        }
        owners.entry(address).or_insert_with(|| name.to_owned());
    }

    /// A port of one address. Publishing it on all would expose what the file keeps private.
    fn add_bound(&mut self, name: &str, port: &Port, address: IpAddr, number: Option<u16>, all: &mut Published) {
        let (target, protocol) = (port.target, protocol(port).to_ascii_uppercase());
        if !address.is_loopback() {
            let advice = "remove the address to publish it on the Pod's node, or write 127.0.0.1";
            let problem = format!("port {target} is bound to {address}, which the Pod's node may not have; {advice}");
            return self.findings.refuse(name, problem);
        }
        // A container can list each of its ports once.
        let is_first = !all.loopback.iter().any(|it| it["containerPort"] == target && it["protocol"] == protocol);
        let is_forbidden = self.options.surroundings.forbids_host_ports;
        match number.filter(|_| !is_forbidden && is_first && address.is_ipv4()) {
            Some(number) => {
                self.reserve(name, port, number, Some(address));
                let host = address.to_string();
                self.findings.note(name, format!("port {target} is published at {host}:{number} of the Pod's node"));
                let entry = json!({"containerPort": target, "protocol": protocol, "hostIP": host, "hostPort": number});
                all.loopback.push(entry);
            }
            None => {
                let why = if is_forbidden { ", which Pod Security forbids" } else { "" };
                let mut instead = format!("use `cox port-forward deployment/{} {target}`", label(name));
                if is_forbidden {
                    let allow = allow_command(&self.options.surroundings.namespace);
                    instead = format!("{instead}, or have an administrator run `{allow}`, and deploy again");
                }
                self.findings.warn(name, format!("port {target} is not published at {address}{why}; {instead}"));
            }
        }
    }
}

/// The TCP ports of a service's container that a host could lead to.
fn candidates(name: &str, service: &Service, images: &BTreeMap<&str, Image>) -> BTreeSet<u16> {
    let mut ports: BTreeSet<u16> =
        service.ports.iter().filter(|it| protocol(it) == "tcp").map(|it| it.target).collect();
    if ports.is_empty() {
        ports
            .extend(service.expose.iter().filter_map(|it| it.to_string().trim_end_matches("/tcp").parse::<u16>().ok()));
    }
    if ports.is_empty() {
        ports.extend(images.get(name).and_then(|image| image.ports.first()));
    }
    ports
}

/// The service and the container's port that a host leads to. An error lists complete flags to choose from.
fn backend<'a>(
    project: &'a Project,
    options: &Options<'_>,
    images: &BTreeMap<&str, Image>,
    host: &Host,
) -> Result<(&'a str, u16), String> {
    let is_chosen = |(name, service): &(&String, &Service)| match &host.service {
        Some(chosen) => chosen == *name,
        None => project.services.len() == 1 || !service.ports.is_empty(),
    };
    let chosen: Vec<(&String, &Service)> = project.services.iter().filter(is_chosen).collect();
    let choices = |services: &[(&String, &Service)]| {
        let mut flags: Vec<String> = Vec::new();
        for (name, service) in services {
            let mut ports: Vec<String> = candidates(name, service, images).iter().map(u16::to_string).collect();
            if ports.is_empty() {
                ports.push("PORT".to_owned());
            }
            flags.extend(ports.iter().map(|port| format!("--host {name}:{port}={}", host.name)));
        }
        flags.join(" or ")
    };
    let [(name, service)] = chosen[..] else {
        let all: Vec<(&String, &Service)> = project.services.iter().collect();
        let flags = choices(if chosen.is_empty() { &all[..] } else { &chosen[..] });
        return Err(match &host.service {
            Some(unknown) => format!("there is no service {unknown}; replace the flag with {flags}"),
            None => format!("cannot tell its service; replace the flag with {flags}"),
        });
    };
    let ports = candidates(name, service, images);
    let Some(port) = host.port else {
        return match ports.first() {
            Some(port) if ports.len() == 1 => Ok((name.as_str(), *port)),
            // The built image may inherit a port.
            None if service.build.is_some() && !options.are_images_built => Ok((name.as_str(), INGRESS_PORTS[0])),
            _ => Err(format!("cannot tell which port of {name} serves it; replace the flag with {}", choices(&chosen))),
        };
    };
    match service.ports.iter().find(|it| number(it) == Some(port)) {
        Some(outer) if !ports.contains(&port) => Err(format!(
            "{port} is a port of the nodes, and not of the container; replace the flag with --host {name}:{}={}",
            outer.target, host.name
        )),
        _ => Ok((name.as_str(), port)),
    }
}
