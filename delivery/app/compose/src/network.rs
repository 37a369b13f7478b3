//! How services reach each other: their names, their networks, and a Pod's own network settings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use semantics::compose::{NAMES_ANNOTATION, Names, service_name};
use serde_json::{Value, json};

use crate::context::{Findings, Options};
use crate::model::{HOST_GATEWAY, Network, Project, Service};
use crate::names::label;
use crate::objects::{object, set};
use crate::support::USE_MANIFESTS;

const MAX_NAMES: usize = 32;
/// A resolver uses no more.
const MAX_NAME_SERVERS: usize = 3;
/// The ends of the bridge driver's options that change who can connect.
const GUARDING_OPTIONS: [&str; 5] =
    ["host_binding_ipv4", "enable_icc", "enable_ip_masquerade", "gateway_mode_ipv4", "inhibit_ipv4"];

/// The labels of a service's Pods.
pub(crate) fn selector(options: &Options<'_>, service: &str) -> Value {
    json!({"app.kubernetes.io/instance": options.name, "app.kubernetes.io/component": label(service)})
}

/// Whether a service can reach only other services.
pub(crate) fn is_internal(project: &Project, service: &Service) -> bool {
    let names = service.network_names();
    !names.is_empty() && names.iter().all(|name| project.networks.get(*name).is_some_and(|it| it.internal))
}

/// The service that a Service stands for, and the names that differ from the Service's.
struct Entry<'a> {
    owner: &'a str,
    spellings: BTreeSet<String>,
}

/// A headless Service for each name of each service. Its name resolves to the Pods, so every port works.
pub(crate) fn names(project: &Project, options: &Options<'_>, findings: &mut Findings) -> Vec<Value> {
    // The names that Compose gives containers are seldom used, so they get a Service only then.
    let containers = project.services.keys().map(|name| (format!("{}-{name}-1", options.name), name.as_str()));
    let containers: Vec<(String, &str)> =
        containers.filter(|(name, _)| project.services.values().any(|it| connects_to(it, name))).collect();
    let own = project.services.keys().map(|name| (name.as_str(), name.as_str()));
    let others = project.services.iter().flat_map(|(name, service)| aliases(name, service));
    let all = own.chain(others).chain(containers.iter().map(|(name, service)| (name.as_str(), *service)));
    let mut entries: BTreeMap<String, Entry<'_>> = BTreeMap::new();
    for (alias, service) in all.filter(|(alias, service)| !alias.is_empty() && project.services.contains_key(*service))
    {
        let (name, spelling) = (label(alias), alias.to_ascii_lowercase());
        let entry = entries.entry(name.clone()).or_insert(Entry { owner: service, spellings: BTreeSet::new() });
        if entry.owner != service {
            findings
                .refuse(service, format!("{} has the name {name} too; give each service its own names", entry.owner));
        }
        if name == spelling {
            continue;
        }
        if service_name(&spelling) == name {
            entry.spellings.insert(spelling);
            continue;
        }
        let problem = format!("the name {alias} does not resolve, because a Service cannot have it");
        match project.services.iter().find(|(user, it)| *user != service && connects_to(it, alias)) {
            Some((user, _)) => findings.refuse(service, format!("{problem}; make {user} connect to {name}")),
            None => findings.warn(service, format!("{problem}; use {name}")),
        }
    }
    if entries.len() > MAX_NAMES * project.services.len() {
        findings.refuse("the project", format!("it has more than {MAX_NAMES} names for each service"));
    }
    let mut objects = Vec::new();
    for (name, Entry { owner, spellings }) in entries {
        let spec = json!({"clusterIP": "None", "selector": selector(options, owner)});
        let mut created = object("v1", "Service", &name, spec);
        // Cluster DNS knows a client by its address, and that of the host's network is every such Pod's.
        if let Some(service) = project.services.get(owner).filter(|it| !it.is_on_host_network()) {
            let networks = service.network_names().into_iter().map(str::to_owned).collect();
            let names = Names { project: options.name.to_owned(), networks, spellings: Vec::from_iter(spellings) };
            created["metadata"]["annotations"][NAMES_ANNOTATION] = json!(names).to_string().into();
            created["spec"]["publishNotReadyAddresses"] = true.into();
        }
        objects.push(created);
    }
    objects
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

pub(crate) fn check_networks(project: &Project, findings: &mut Findings) {
    for (name, network) in &project.networks {
        let subject = format!("the network {name}");
        if let Some(driver) = network.driver.as_deref().filter(|driver| !["bridge", "overlay"].contains(driver)) {
            findings.refuse(&subject, format!("the driver {driver} is not supported; {USE_MANIFESTS}"));
        } else if network.external {
            findings.note(&subject, "it stands for the namespace, so what shares it must be deployed there");
        }
        check_addresses(project, &subject, network, findings);
    }
}

fn check_addresses(project: &Project, subject: &str, network: &Network, findings: &mut Findings) {
    for key in network.driver_opts.keys() {
        if GUARDING_OPTIONS.iter().any(|end| key.ends_with(*end)) {
            let advice = "remove it, and restrict the services with `internal` or with an address in `ports`";
            findings.refuse(subject, format!("the option {key} is not supported; {advice}"));
        } else {
            findings.warn(subject, format!("the option {key} has no effect"));
        }
    }
    if network.enable_ipv6 {
        findings.warn(subject, "`enable_ipv6` has no effect; Pods have the cluster's IP families");
    }
    for subnet in network.ipam.config.iter().map(|pool| pool.subnet.as_str()).filter(|it| !it.is_empty()) {
        // Such as `172.20.` of 172.20.0.0/24.
        let start: String = subnet.split_inclusive(['.', ':']).take(2).collect();
        let mentions = |service: &Service| {
            let values = service.environment.values().flatten().chain(&service.extra_hosts);
            values.chain(service.command.iter().flatten()).any(|text| text.contains(start.as_str()))
        };
        match project.services.iter().find(|(_, service)| mentions(service)) {
            Some((user, _)) => {
                let advice = "remove `ipam`, and use names or the cluster's Pod range there";
                findings.refuse(subject, format!("{user} uses its subnet, but Pods have other addresses; {advice}"));
            }
            None => findings.warn(subject, "`ipam` has no effect; Pods have addresses of the cluster's Pod range"),
        }
    }
}

/// Sets a Pod's name servers. Docker's resolver asks them for all but the services' names, which cluster DNS cannot.
pub(crate) fn configure_dns(
    pod: &mut Value,
    project: &Project,
    name: &str,
    service: &Service,
    findings: &mut Findings,
) {
    if service.dns.is_empty() {
        return;
    }
    let networks = service.network_names();
    let is_peer = |(other, it): (&String, &Service)| other != name && !it.network_names().is_disjoint(&networks);
    if project.services.iter().any(is_peer) {
        let advice = "remove it; cluster DNS forwards to the nodes' name servers, or to those of `coredns-custom`";
        findings.refuse(name, format!("with `dns`, it could not resolve the other services; {advice}"));
    }
    let servers: Vec<&String> = service.dns.iter().take(MAX_NAME_SERVERS).collect();
    pod["dnsPolicy"] = "None".into();
    pod["dnsConfig"] = json!({"nameservers": servers});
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
            Err(_) if address == HOST_GATEWAY => {}
            Err(_) => findings.warn(name, format!("{host} does not resolve; give it an address in `extra_hosts`")),
        }
    }
    let entries = by_address.iter().map(|(address, hosts)| json!({"ip": address.to_string(), "hostnames": hosts}));
    set(pod, "hostAliases", entries.collect::<Vec<_>>());
}
