//! The parts of Ingresses, Services and EndpointSlices that the plan reads. Informers keep only these.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use api::NamespacedName;
use canary::marks::{self, Mark};
use client::informer::key_of;
use client::load_balancer::is_granted;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1 as networking;

use super::annotations;
use super::extent::{self, Extent};

/// The namespace and name of an Ingress, shared by all indexes.
pub type Key = Arc<NamespacedName>;

/// The ports for HTTP and HTTPS.
pub const PORTS: [u16; 2] = [80, 443];

/// The rules, paths and TLS hosts of one Ingress, in all. Planning time grows with the square of their number, and
/// delays the changes of all other Ingresses.
pub(super) const MAX_ITEMS: usize = 5000;

const LEGACY_CLASS: &str = "kubernetes.io/ingress.class";

/// An Ingress.
#[derive(Debug)]
pub struct Ingress {
    pub key: Key,
    pub uid: String,
    /// Seconds since 1970.
    pub created: i64,
    pub resource_version: String,
    pub spec: Spec,
    /// The addresses in its status.
    pub addresses: Vec<String>,
}

/// Everything of an Ingress that affects routing.
#[derive(Debug, Default, PartialEq)]
pub struct Spec {
    pub class: Option<String>,
    /// Only those that the plan reads.
    pub annotations: Vec<(String, String)>,
    pub rules: Vec<Rule>,
    pub default_backend: Option<Target>,
    /// The Service in the annotation `default-backend`.
    pub error_backend: Option<Target>,
    pub tls: Vec<Tls>,
    /// If it has too many rules to be served, their extents. They replace the rules, the default backend and `tls`.
    pub too_large: Option<Vec<Extent>>,
}

/// The paths of one host. An empty host stands for any.
#[derive(Debug, PartialEq)]
pub struct Rule {
    pub host: Arc<str>,
    pub paths: Vec<Path>,
}

#[derive(Debug, PartialEq)]
pub struct Path {
    pub path: String,
    pub kind: PathType,
    pub target: Target,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PathType {
    Exact,
    Prefix,
    ImplementationSpecific,
}

/// Where a path leads.
#[derive(Debug, PartialEq)]
pub enum Target {
    Service {
        name: String,
        port: Port,
    },
    /// An object of another kind, which is not supported.
    Resource {
        kind: String,
    },
}

/// A port of a Service, as an Ingress names it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Port {
    Number(i32),
    Name(String),
    /// Its first TCP port.
    First,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Name(name) => name.fmt(f),
            Self::First => f.write_str("(first)"),
        }
    }
}

/// An entry of `spec.tls`. Without hosts, it applies to all rules.
#[derive(Debug, PartialEq)]
pub struct Tls {
    pub hosts: Vec<String>,
    pub secret: Option<String>,
}

/// The class that an Ingress names, in its spec or in the legacy annotation.
pub fn class_of(ingress: &networking::Ingress) -> Option<String> {
    let legacy = ingress.metadata.annotations.as_ref().and_then(|annotations| annotations.get(LEGACY_CLASS));
    // As in ingress-nginx, the field wins.
    ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_ref()).or(legacy).cloned()
}

impl From<networking::Ingress> for Ingress {
    fn from(ingress: networking::Ingress) -> Self {
        let (key, class) = (Arc::new(key_of(&ingress)), class_of(&ingress));
        let (meta, spec) = (ingress.metadata, ingress.spec.unwrap_or_default());
        let (spec, too_large) = if count_items(&spec) > MAX_ITEMS {
            let rules = compact(spec.rules.into_iter().flatten().map(rule));
            (networking::IngressSpec::default(), Some(extent::of_rules(&rules, spec.default_backend.is_some())))
        } else {
            (spec, None)
        };
        let annotations = meta.annotations.into_iter().flatten();
        let is_read = |name: &str| annotations::is_relevant(name) || super::certificates::is_relevant(name);
        let annotations = compact(annotations.filter(|(name, _)| is_read(name)));
        let error_backend = annotations::error_service(&annotations)
            .map(|name| Target::Service { name: name.to_owned(), port: Port::First });
        let tls = |tls: networking::IngressTLS| Tls {
            hosts: tls.hosts.unwrap_or_default(),
            secret: tls.secret_name.filter(|name| !name.is_empty()),
        };
        let status = ingress.status.and_then(|status| status.load_balancer?.ingress);
        Self {
            key,
            uid: meta.uid.unwrap_or_default(),
            created: meta.creation_timestamp.map_or(0, |time| time.0.as_second()),
            resource_version: meta.resource_version.unwrap_or_default(),
            spec: Spec {
                class,
                annotations,
                error_backend,
                rules: compact(spec.rules.into_iter().flatten().map(rule)),
                default_backend: spec.default_backend.map(target),
                tls: compact(spec.tls.into_iter().flatten().map(tls)),
                too_large,
            },
            addresses: compact(status.into_iter().flatten().filter_map(|entry| entry.ip.or(entry.hostname))),
        }
    }
}

fn count_items(spec: &networking::IngressSpec) -> usize {
    let rules = spec.rules.iter().flatten().map(|rule| 1 + rule.http.as_ref().map_or(0, |http| http.paths.len()));
    let tls = spec.tls.iter().flatten().map(|tls| tls.hosts.as_ref().map_or(0, Vec::len).max(1));
    rules.chain(tls).sum()
}

/// Collects without spare capacity, which adds up over thousands of objects.
pub(super) fn compact<T>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.collect();
    items.shrink_to_fit();
    items
}

fn rule(rule: networking::IngressRule) -> Rule {
    let path = |path: networking::HTTPIngressPath| Path {
        path: path.path.filter(|path| !path.is_empty()).unwrap_or_else(|| "/".to_owned()),
        kind: match path.path_type.as_str() {
            "Exact" => PathType::Exact,
            "Prefix" => PathType::Prefix,
            _ => PathType::ImplementationSpecific,
        },
        target: target(path.backend),
    };
    let paths = compact(rule.http.into_iter().flat_map(|http| http.paths).map(path));
    Rule { host: rule.host.unwrap_or_default().into(), paths }
}

fn target(backend: networking::IngressBackend) -> Target {
    let Some(service) = backend.service else {
        return Target::Resource { kind: backend.resource.map(|resource| resource.kind).unwrap_or_default() };
    };
    let port = service.port.unwrap_or_default();
    let name = port.name.filter(|name| !name.is_empty());
    Target::Service { name: service.name, port: name.map_or(Port::Number(port.number.unwrap_or(0)), Port::Name) }
}

/// A Service.
#[derive(Debug, PartialEq)]
pub struct Service {
    pub key: NamespacedName,
    /// Its TCP ports.
    pub ports: Vec<ServicePort>,
    pub cluster_ip: Option<IpAddr>,
    pub external_name: Option<String>,
    /// The addresses and names in its status as a load balancer.
    pub balancer_addresses: Vec<String>,
    /// Where it serves its ports, as a load balancer or on an external IP.
    pub exposed: Vec<Exposure>,
    /// Why Ingresses send it no requests: it asks another controller to restrict access.
    pub refusal: Option<Box<str>>,
}

/// An address on which a Service serves a port.
#[derive(Debug, PartialEq)]
pub struct Exposure {
    pub address: SocketAddr,
    /// It comes from a load balancer controller. Otherwise the Service's author has listed it in `externalIPs`.
    pub is_granted: bool,
}

/// A port of a Service or an EndpointSlice. Their names connect the two.
#[derive(Debug, PartialEq)]
pub struct ServicePort {
    pub name: String,
    pub number: u16,
    /// Only in a Service.
    pub app_protocol: Option<Box<str>>,
}

fn tcp_port(name: Option<String>, number: i32, protocol: Option<&str>) -> Option<ServicePort> {
    let number = u16::try_from(number).ok().filter(|_| protocol.is_none_or(|protocol| protocol == "TCP"))?;
    Some(ServicePort { name: name.unwrap_or_default(), number, app_protocol: None })
}

impl From<core::Service> for Service {
    fn from(service: core::Service) -> Self {
        let key = key_of(&service);
        let refusal = annotations::foreign::refusal_of_service(&key, service.metadata.annotations.iter().flatten());
        let spec = service.spec.unwrap_or_default();
        let is = |kind: &str| spec.type_.as_deref() == Some(kind);
        let balancer = service.status.and_then(|status| status.load_balancer?.ingress).filter(|_| is("LoadBalancer"));
        let ports = spec.ports.into_iter().flatten();
        let ports = compact(ports.filter_map(|port| {
            let app_protocol = port.app_protocol.map(Into::into);
            Some(ServicePort { app_protocol, ..tcp_port(port.name, port.port, port.protocol.as_deref())? })
        }));
        let mut exposed = Vec::new();
        for port in ports.iter().map(|port| port.number) {
            let granted = balancer.iter().flatten().filter(|entry| is_granted(entry, "TCP", port.into()));
            let exposure =
                |ip: &str, is_granted| Some(Exposure { address: SocketAddr::new(ip.parse().ok()?, port), is_granted });
            exposed.extend(granted.filter_map(|entry| {
                // An entry with ports only reserves them on all nodes, while the Service has no ready Pod.
                let reserved = (entry.hostname.is_none() && entry.ports.is_some()).then_some("0.0.0.0");
                exposure(entry.ip.as_deref().or(reserved)?, true)
            }));
            exposed.extend(spec.external_ips.iter().flatten().filter_map(|ip| exposure(ip, false)));
        }
        Self {
            key,
            ports,
            cluster_ip: spec.cluster_ip.and_then(|ip| ip.parse().ok()),
            external_name: spec.external_name.filter(|_| is("ExternalName")),
            balancer_addresses: compact(balancer.into_iter().flatten().filter_map(|it| it.ip.or(it.hostname))),
            exposed,
            refusal: refusal.map(Into::into),
        }
    }
}

/// An EndpointSlice.
#[derive(Debug, PartialEq)]
pub struct Slice {
    pub service: NamespacedName,
    pub ports: Vec<ServicePort>,
    pub ready: Vec<IpAddr>,
    /// Terminating endpoints that still serve.
    pub terminating: Vec<IpAddr>,
    /// Set on the slice with which an autoscaler marks the Service.
    pub mode: Option<demand::Mode>,
    pub capacity: Option<demand::Capacity>,
    /// The endpoints that are canaries, ready or not.
    pub canaries: Box<[Mark]>,
}

impl From<EndpointSlice> for Slice {
    fn from(slice: EndpointSlice) -> Self {
        let mut labels = slice.metadata.labels.unwrap_or_default();
        let mode = labels.get(demand::MODE_LABEL).and_then(|mode| demand::Mode::parse(mode));
        let capacity = mode.and_then(|_| demand::Capacity::of(&labels));
        let name = labels.remove("kubernetes.io/service-name").unwrap_or_default();
        let namespace = slice.metadata.namespace.unwrap_or_default();
        let marked = slice.metadata.annotations.as_ref().and_then(|all| all.get(marks::ANNOTATION));
        let canaries = marked.into_iter().flat_map(|value| marks::parse(value)).collect();
        let (mut ready, mut terminating) = (Vec::new(), Vec::new());
        for endpoint in slice.endpoints.into_iter().flatten() {
            let Some(Ok(ip)) = endpoint.addresses.first().map(|address| address.parse()) else { continue };
            let conditions = endpoint.conditions.unwrap_or_default();
            if conditions.ready != Some(false) {
                ready.push(ip);
            } else if conditions.serving == Some(true) && conditions.terminating == Some(true) {
                terminating.push(ip);
            }
        }
        let ports = slice.ports.into_iter().flatten();
        let ports = compact(ports.filter_map(|port| tcp_port(port.name, port.port?, port.protocol.as_deref())));
        Self { service: NamespacedName { namespace, name }, ports, ready, terminating, mode, capacity, canaries }
    }
}
