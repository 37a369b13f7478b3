//! How services are reached: by their names, on published ports, and through the Ingress.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use app::spec::Host;
use serde_json::{Value, json};

use crate::context::{Findings, Options};
use crate::images::Image;
use crate::model::{Port, Project, Service};
use crate::names::label;
use crate::objects::{Route, hosts, ingress, object};
use crate::support::USE_MANIFESTS;

/// The Ingress listens on these on every node.
const INGRESS_PORTS: [u16; 2] = [80, 443];
const MAX_PORTS: usize = 100;
const MAX_NAMES: usize = 32;

/// The labels of a service's Pods.
pub(crate) fn selector(options: &Options<'_>, service: &str) -> Value {
    json!({"app.kubernetes.io/instance": options.name, "app.kubernetes.io/component": label(service)})
}

/// The Services and the Ingress. `images` has an entry for each service.
pub(crate) fn objects(
    project: &Project,
    options: &Options<'_>,
    images: &BTreeMap<&str, Image>,
    findings: &mut Findings,
) -> Vec<Value> {
    check_networks(project, findings);
    let mut objects = names(project, options, findings);
    let (mut routes, mut routed) = (Vec::new(), BTreeMap::<&str, BTreeSet<u16>>::new());
    for host in hosts(options.spec) {
        match backend(project, images, &host) {
            Ok((service, port)) => {
                routed.entry(service).or_default().insert(port);
                routes.push(Route { host: host.name, service: format!("{}-http", label(service)), port });
            }
            Err(problem) => findings.refuse(&format!("the host {}", host.name), problem),
        }
    }
    for (name, service) in &project.services {
        let mut add = |suffix: &str, kind: &str, ports: Vec<Value>| {
            if !ports.is_empty() {
                let spec = json!({"type": kind, "selector": selector(options, name), "ports": ports});
                objects.push(object("v1", "Service", &format!("{}-{suffix}", label(name)), spec));
            }
        };
        let http = routed.get(name.as_str()).into_iter().flatten();
        add("http", "ClusterIP", http.map(|port| service_port("tcp", *port, *port)).collect());
        let Published { fixed, any } = published(name, service, !routes.is_empty(), findings);
        add("published", "LoadBalancer", fixed);
        add("node-port", "NodePort", any);
    }
    if !routes.is_empty() {
        objects.push(ingress(options.name, &routes, options.certificates));
    }
    objects
}

fn service_port(protocol: &str, port: u16, target: u16) -> Value {
    let name = format!("{protocol}-{port}");
    json!({"name": name, "protocol": protocol.to_ascii_uppercase(), "port": port, "targetPort": target})
}

fn protocol(port: &Port) -> &str {
    port.protocol.as_deref().unwrap_or("tcp")
}

/// The ports of Services.
#[derive(Default)]
struct Published {
    fixed: Vec<Value>,
    /// Those for which the cluster chooses a port of the nodes.
    any: Vec<Value>,
}

fn published(name: &str, service: &Service, has_ingress: bool, findings: &mut Findings) -> Published {
    let mut all = Published::default();
    if service.ports.len() > MAX_PORTS {
        findings.refuse(name, format!("it publishes more than {MAX_PORTS} ports; use `network_mode: host`"));
        return all;
    }
    for port in &service.ports {
        let (target, protocol) = (port.target, protocol(port));
        // Of a range, Docker takes the first port that is free.
        let number = port.published.as_ref().and_then(|it| it.to_string().split('-').next()?.parse::<u16>().ok());
        let number = number.filter(|it| *it != 0);
        let address = port.host_ip.as_deref().and_then(|address| address.parse::<IpAddr>().ok());
        // Publishing it on all addresses would expose what the file keeps private.
        if let Some(address) = address.filter(|address| !address.is_unspecified()) {
            let instead = format!("use a host, or `cox port-forward deployment/{} {target}`", label(name));
            findings.warn(name, format!("port {target} is not published, because it is bound to {address}; {instead}"));
        } else if let Some(number) = number.filter(|it| has_ingress && protocol == "tcp" && INGRESS_PORTS.contains(it))
        {
            findings.warn(name, format!("port {number} is not published, because the Ingress needs it for the hosts"));
        } else {
            if let Some(number) = number.filter(|it| protocol == "tcp" && INGRESS_PORTS.contains(it)) {
                findings
                    .warn(name, format!("it competes with the Ingress for port {number}; pass --host to share that"));
            }
            let entry = service_port(protocol, number.unwrap_or(target), target);
            let list = if number.is_some() { &mut all.fixed } else { &mut all.any };
            if !list.contains(&entry) {
                list.push(entry);
            }
        }
    }
    all
}

/// The service and the container's port that a host leads to.
fn backend<'a>(project: &'a Project, images: &BTreeMap<&str, Image>, host: &Host) -> Result<(&'a str, u16), String> {
    let is_chosen = |(name, service): &(&String, &Service)| match &host.service {
        Some(chosen) => chosen == *name,
        None => project.services.len() == 1 || !service.ports.is_empty(),
    };
    let chosen: Vec<(&String, &Service)> = project.services.iter().filter(is_chosen).collect();
    let [(name, service)] = chosen[..] else {
        let all = project.services.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        return Err(match &host.service {
            Some(unknown) => format!("there is no service {unknown}; the services are {all}"),
            None => format!("cannot tell its service; pass --host SERVICE={} with one of {all}", host.name),
        });
    };
    let mut ports: BTreeSet<u16> =
        service.ports.iter().filter(|it| protocol(it) == "tcp").map(|it| it.target).collect();
    if ports.is_empty() {
        ports
            .extend(service.expose.iter().filter_map(|it| it.to_string().trim_end_matches("/tcp").parse::<u16>().ok()));
    }
    if ports.is_empty() {
        ports.extend(images.get(name.as_str()).and_then(|image| image.ports.first()));
    }
    let port = host.port.or(ports.first().copied().filter(|_| ports.len() == 1));
    let unknown = || format!("cannot tell which port of {name} serves it; pass --host {name}:PORT={}", host.name);
    Ok((name.as_str(), port.ok_or_else(unknown)?))
}

/// A headless Service for each name of each service. Its name resolves to the Pods, so every port works.
fn names(project: &Project, options: &Options<'_>, findings: &mut Findings) -> Vec<Value> {
    let mut owners: BTreeMap<String, &str> = BTreeMap::new();
    let own = project.services.keys().map(|name| (name.as_str(), name.as_str()));
    let others = project.services.iter().flat_map(|(name, service)| aliases(name, service));
    for (alias, service) in own.chain(others).filter(|(_, service)| project.services.contains_key(*service)) {
        let name = label(alias);
        if name != alias.to_ascii_lowercase() {
            let problem = format!("the name {alias} does not resolve, because a Service cannot have it");
            match project.services.iter().find(|(user, it)| *user != service && connects_to(it, alias)) {
                Some((user, _)) => findings.refuse(service, format!("{problem}; make {user} connect to {name}")),
                None => findings.warn(service, format!("{problem}; use {name}")),
            }
        }
        let owner = *owners.entry(name.clone()).or_insert(service);
        if owner != service {
            findings.refuse(service, format!("{owner} has the name {name} too; give each service its own names"));
        }
    }
    if owners.len() > MAX_NAMES * project.services.len() {
        findings.refuse("the project", format!("it has more than {MAX_NAMES} names for each service"));
    }
    let service = |(name, owner): (&String, &&str)| {
        object("v1", "Service", name, json!({"clusterIP": "None", "selector": selector(options, owner)}))
    };
    owners.iter().map(service).collect()
}

/// The further names that a service defines, each with the service that it stands for.
fn aliases<'a>(name: &'a str, service: &'a Service) -> impl Iterator<Item = (&'a str, &'a str)> {
    let of_networks = service.networks.values().flatten().flat_map(|attachment| &attachment.aliases);
    let hostname = service.hostname.iter().filter(|hostname| *hostname != "localhost");
    let own = service.container_name.iter().chain(hostname).chain(of_networks).map(move |it| (it.as_str(), name));
    own.chain(service.links.iter().filter_map(|link| link.split_once(':')).map(|(target, alias)| (alias, target)))
}

/// Whether a service's variables or arguments use `host` as the name of a host.
fn connects_to(service: &Service, host: &str) -> bool {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    let is_in_address = |text: &String| {
        text.match_indices(host).any(|(start, _)| {
            let (before, after) = (&text[..start], &text[start + host.len()..]);
            let has_port = after.strip_prefix(':').is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit()));
            let is_authority = before.ends_with("://") || before.ends_with('@');
            let is_user = after.split(['/', ' ']).next().is_some_and(|authority| authority.contains('@'));
            // A public name, such as the host of the app's own URL, resolves without a Service.
            !host.contains('.')
                && !is_user
                && !before.ends_with(is_in_name)
                && !after.starts_with(is_in_name)
                && (has_port || is_authority)
        })
    };
    let is_host_key = |key: &String| ["HOST", "SERVER", "ADDR"].iter().any(|it| key.to_ascii_uppercase().contains(it));
    let mut variables = service.environment.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));
    variables.any(|(key, value)| is_in_address(value) || value == host && is_host_key(key))
        || service.command.iter().chain(&service.entrypoint).flatten().any(is_in_address)
}

fn check_networks(project: &Project, findings: &mut Findings) {
    for (name, network) in &project.networks {
        let subject = format!("the network {name}");
        if let Some(driver) = network.driver.as_deref().filter(|driver| !["bridge", "overlay"].contains(driver)) {
            findings.refuse(&subject, format!("the driver {driver} is not supported; {USE_MANIFESTS}"));
        } else if network.internal {
            findings.warn(&subject, "`internal` has no effect; restrict traffic with a NetworkPolicy");
        } else if network.external {
            findings.warn(&subject, "`external` has no effect; names resolve in the whole namespace");
        }
    }
    if project.networks.len() > 1 {
        findings.warn("the project", "networks do not separate services; restrict traffic with a NetworkPolicy");
    }
}

/// Sets the fields of a Pod that concern the network.
pub(crate) fn configure(pod: &mut Value, name: &str, service: &Service, is_single: bool, findings: &mut Findings) {
    match service.network_mode.as_deref() {
        None | Some("bridge" | "default") => {
            // The Pod then finds its own name before it is ready.
            let hostname = service.hostname.as_deref().or(is_single.then_some(name));
            if let Some(hostname) = hostname.map(label) {
                pod["hostname"] = hostname.into();
            }
        }
        Some("host") => (pod["hostNetwork"], pod["dnsPolicy"]) = (true.into(), "ClusterFirstWithHostNet".into()),
        Some(mode) => findings.refuse(name, format!("`network_mode: {mode}` is not supported; {USE_MANIFESTS}")),
    }
    let mut by_address: BTreeMap<IpAddr, Vec<&str>> = BTreeMap::new();
    for (host, address) in service.extra_hosts.iter().filter_map(|entry| entry.split_once(['=', ':'])) {
        match address.trim_matches(['[', ']']).parse() {
            Ok(address) => by_address.entry(address).or_default().push(host),
            Err(_) => findings.warn(name, format!("{host} does not resolve; give it an address in `extra_hosts`")),
        }
    }
    let entries = by_address.iter().map(|(address, hosts)| json!({"ip": address.to_string(), "hostnames": hosts}));
    crate::objects::set(pod, "hostAliases", entries.collect::<Vec<_>>());
}
