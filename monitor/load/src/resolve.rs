//! Turns `service/NAME` and `ingress/NAME` into addresses that this machine can reach.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::{Context as _, Result, bail, ensure};
use client::objects::{self, Objects};
use futures::future::BoxFuture;
use json::Value;
use views::ServiceType;
use views::core::v1::{LoadBalancerStatus, Node, Pod, Service, ServicePort};
use views::discovery::v1::{Endpoint, EndpointSlice};
use views::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressRule};

use crate::target::{Target, lookup};

const EXPECTED: &str = "service/NAME[:PORT][/PATH] or ingress/NAME[/PATH]";

/// What a target may be.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reach {
    /// Anything, for a command that runs with its user's own network access.
    Any,
    /// Only the Pods of the namespace, for a server that sends on behalf of that namespace's users. An Ingress stands
    /// for its backend Service, because another namespace may own its host.
    Namespace,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Kind {
    Service,
    Ingress,
}

/// A parsed `service/NAME[:PORT][/PATH]` or `ingress/NAME[/PATH]`.
#[derive(Debug, PartialEq)]
pub(crate) struct Named<'a> {
    kind: Kind,
    name: &'a str,
    port: Option<&'a str>,
    path: Option<&'a str>,
}

impl<'a> Named<'a> {
    pub(crate) fn parse(target: &'a str) -> Result<Self> {
        let (kind, rest) = match target.split_once('/') {
            Some(("service" | "services" | "svc", rest)) => (Kind::Service, rest),
            Some(("ingress" | "ingresses" | "ing", rest)) => (Kind::Ingress, rest),
            _ => bail!("invalid target {target:?}: expected {EXPECTED}"),
        };
        let (name, path) = rest.find('/').map_or((rest, None), |at| (&rest[..at], Some(&rest[at..])));
        let (name, port) = name.split_once(':').map_or((name, None), |(name, port)| (name, Some(port)));
        let is_path = |path: &str| path.len() <= 8192 && path.bytes().all(|byte| byte.is_ascii_graphic());
        let is_valid = api::names::dns1123_subdomain(name).is_empty() && path.is_none_or(is_path);
        ensure!(
            is_valid && (port.is_none() || kind == Kind::Service),
            "invalid target {target:?}: expected {EXPECTED}"
        );
        Ok(Self { kind, name, port, path })
    }
}

/// Finds the addresses of a URL, `service/NAME[:PORT][/PATH]` or `ingress/NAME[/PATH]`.
///
/// On a node or in a Pod, a Service is its cluster IP. Elsewhere it is its load balancer's address or a node port: a
/// cluster IP may belong to an unrelated machine there, and a tunnel through the API server would be what is measured.
pub fn resolve<'a>(
    client: &'a kube::Client,
    namespace: &'a str,
    target: &'a str,
    reach: Reach,
) -> BoxFuture<'a, Result<Target>> {
    Box::pin(async move {
        if reach == Reach::Any && Target::is_url(target) {
            return Target::from_url(target).await;
        }
        let Named { kind, name, port, path } = Named::parse(target)?;
        ensure!(api::names::dns1123_label(namespace).is_empty(), "invalid namespace {namespace:?}");
        let resolver = Resolver { objects: Objects::new(client.clone()), namespace, reach };
        let found = match kind {
            Kind::Service => resolver.service(name, port, path.unwrap_or("/")).await,
            Kind::Ingress => resolver.ingress(name, path).await,
        };
        found.with_context(|| format!("resolve {target}"))
    })
}

struct Resolver<'a> {
    objects: Objects,
    namespace: &'a str,
    reach: Reach,
}

impl Resolver<'_> {
    async fn get(&self, api_version: &str, plural: &str, name: &str) -> client::Result<Value> {
        self.objects.get(&objects::path(api_version, Some(self.namespace), plural, name)).await
    }

    async fn list(&self, api_version: &str, plural: &str, query: &str) -> client::Result<Vec<Value>> {
        self.objects.list(&(objects::collection(api_version, Some(self.namespace), plural) + query)).await
    }

    async fn service(&self, name: &str, port: Option<&str>, path: &str) -> Result<Target> {
        let service = self.get("v1", "services", name).await?;
        let service = Service::of(&service);
        ensure!(service.spec().type_() != Some(ServiceType::ExternalName), "an ExternalName Service has no Pods");
        let port = service_port(service, port)?;
        let of_service = format!("?labelSelector=kubernetes.io%2Fservice-name%3D{name}");
        let cluster_ip: Option<IpAddr> = service.spec().cluster_ip().parse().ok();
        let mut endpoints: Vec<SocketAddr> = Vec::new();
        if self.reach == Reach::Namespace || cluster_ip.is_none() {
            let slices = self.list("discovery.k8s.io/v1", "endpointslices", &of_service).await?;
            if self.reach == Reach::Namespace {
                let query = pod_query(service).context("the Service has no selector, so it may lead anywhere")?;
                require_own_pods(&slices, &self.list("v1", "pods", &query).await?)?;
            }
            endpoints = ready_endpoints(&slices, port.name());
        }
        let addresses = match (self.outside_nodes(service).await, cluster_ip) {
            (Some(nodes), _) => outside_addresses(service, port, &nodes).await?,
            (None, Some(ip)) => vec![SocketAddr::new(ip, number(port.port()))],
            (None, None) => endpoints,
        };
        ensure!(!addresses.is_empty(), "the headless Service has no ready Pod");
        let is_tls = [port.app_protocol(), port.name()].contains(&"https") || number(port.port()) == 443;
        let mut host = format!("{name}.{}.svc", self.namespace);
        if number(port.port()) != if is_tls { 443 } else { 80 } {
            host = format!("{host}:{}", number(port.port()));
        }
        Ok(Target { addresses, is_tls, host, path: path.to_owned(), service: Some(name.to_owned()) })
    }

    /// `None` on a node or in a Pod. Elsewhere, one address of each ready node that the user can see.
    async fn outside_nodes(&self, service: Service<'_>) -> Option<Vec<IpAddr>> {
        if self.reach == Reach::Namespace || std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
            return None;
        }
        let (mut all, mut preferred): (Vec<IpAddr>, Vec<IpAddr>) = (Vec::new(), Vec::new());
        if let Ok(nodes) = self.objects.list("/api/v1/nodes").await {
            for node in nodes.iter().map(Node::of) {
                let address = |kind: &str| -> Option<IpAddr> {
                    let found = node.status().addresses().iter().find(|it| it.type_() == kind)?;
                    found.address().parse().ok()
                };
                all.extend(address("InternalIP"));
                preferred.extend(
                    address("ExternalIP")
                        .or(address("InternalIP"))
                        .filter(|_| node.is_ready() && !node.metadata().is_terminating()),
                );
            }
        } else if let Ok(pods) = self.list("v1", "pods", &pod_query(service).unwrap_or_default()).await {
            // A user who may not list nodes still sees those of the Pods.
            for ip in pods.iter().map(Pod::of).filter_map(|pod| pod.status().host_ip().parse().ok()) {
                all.extend((!all.contains(&ip)).then_some(ip));
            }
            preferred.clone_from(&all);
        }
        (!all.into_iter().any(is_local)).then_some(preferred)
    }

    async fn ingress(&self, name: &str, path: Option<&str>) -> Result<Target> {
        let ingress = self.get("networking.k8s.io/v1", "ingresses", name).await?;
        let ingress = Ingress::of(&ingress);
        let route = route(ingress, path)?;
        let backend = Some(route.backend.service().name()).filter(|name| !name.is_empty());
        if self.reach == Reach::Namespace {
            let backend = backend.context("the Ingress has no backend Service for this path")?;
            let port = route.backend.service().port();
            let port = if port.name().is_empty() { number(port.number()).to_string() } else { port.name().to_owned() };
            let target = self.service(backend, Some(&port), route.path).await?;
            return Ok(Target { host: route.host.unwrap_or_else(|| target.host.clone()), ..target });
        }
        // An Ingress reports its addresses in the same fields as a Service.
        let balancer = LoadBalancerStatus::of(ingress.status().load_balancer().json());
        let addresses = balancer_addresses(balancer, if route.is_tls { 443 } else { 80 }).await?;
        let first = addresses.first().context("the Ingress has no address yet\nhint: `cox why` explains it")?;
        let host = route.host.unwrap_or_else(|| first.to_string());
        let (path, service) = (route.path.to_owned(), backend.map(str::to_owned));
        Ok(Target { addresses, is_tls: route.is_tls, host, path, service })
    }
}

/// The query that selects a Service's Pods. `None` if it has no selector.
pub(crate) fn pod_query(service: Service<'_>) -> Option<String> {
    let terms: Vec<String> = service.spec().selector().iter().map(|(key, value)| format!("{key}={value}")).collect();
    (!terms.is_empty()).then(|| objects::with_query("", "labelSelector", &terms.join(",")))
}

fn number(value: Option<i64>) -> u16 {
    value.and_then(|number| u16::try_from(number).ok()).unwrap_or(0)
}

/// Whether this machine has the address. Connecting a UDP socket only selects a route, and sends nothing.
fn is_local(ip: IpAddr) -> bool {
    let source = || {
        let socket =
            UdpSocket::bind(SocketAddr::new(if ip.is_ipv4() { [0u8; 4].into() } else { [0u8; 16].into() }, 0))?;
        socket.connect(SocketAddr::new(ip, 9))?;
        socket.local_addr()
    };
    source().is_ok_and(|source| source.ip() == ip)
}

/// The TCP port with this name or number. The default is the only one, or else the one that looks like HTTP.
fn service_port<'a>(service: Service<'a>, wanted: Option<&str>) -> Result<ServicePort<'a>> {
    let is_tcp = |port: &ServicePort<'_>| matches!(port.protocol(), "" | "TCP");
    let ports: Vec<ServicePort<'_>> = service.spec().ports().iter().filter(is_tcp).collect();
    let find =
        |word: &str| ports.iter().copied().find(|port| port.name() == word || number(port.port()).to_string() == word);
    let found = match (wanted, ports.as_slice()) {
        (_, []) => bail!("the Service has no TCP port"),
        (Some(word), _) => find(word),
        (None, [only]) => Some(*only),
        (None, _) => ["http", "80", "https", "443"].into_iter().find_map(find),
    };
    let numbers: Vec<String> = ports.iter().map(|port| number(port.port()).to_string()).collect();
    found.with_context(|| format!("choose one of the Service's ports ({}), as service/NAME:PORT", numbers.join(", ")))
}

/// Fails if an endpoint that gets traffic is not one of `pods`, or is a node's address.
fn require_own_pods(slices: &[Value], pods: &[Value]) -> Result<()> {
    let own = pods.iter().map(Pod::of).filter(|pod| pod.spec().host_network() != Some(true));
    let own: Vec<&str> = own.flat_map(|pod| pod.status().pod_ips()).map(|ip| ip.ip()).collect();
    for slice in slices.iter().map(EndpointSlice::of) {
        // The controller's slices can still list a Pod that has just gone.
        let is_managed = slice.metadata().labels().get("endpointslice.kubernetes.io/managed-by")
            == Some("endpointslice-controller.k8s.io");
        let is_gone = |endpoint: &Endpoint<'_>| is_managed && endpoint.conditions().terminating() == Some(true);
        let endpoints = slice.endpoints().iter().filter(|endpoint| !is_gone(endpoint));
        let mut addresses = endpoints.flat_map(|endpoint| endpoint.addresses());
        if let Some(other) = addresses.find(|address| !own.contains(address)) {
            bail!("the Service's endpoint {other} is not one of this namespace's Pods on the Pod network");
        }
    }
    Ok(())
}

fn ready_endpoints(slices: &[Value], port_name: &str) -> Vec<SocketAddr> {
    let mut found: Vec<SocketAddr> = Vec::new();
    for slice in slices.iter().map(EndpointSlice::of) {
        let Some(port) = slice.ports().iter().find(|port| port.name() == port_name) else { continue };
        let ready = slice.endpoints().iter().filter(|endpoint| {
            let conditions = endpoint.conditions();
            conditions.ready() != Some(false) && conditions.terminating() != Some(true)
        });
        let ips = ready.filter_map(|endpoint| endpoint.addresses().first()?.parse().ok());
        found.extend(ips.map(|ip| SocketAddr::new(ip, number(port.port()))));
    }
    found
}

async fn balancer_addresses(balancer: LoadBalancerStatus<'_>, port: u16) -> Result<Vec<SocketAddr>> {
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for entry in balancer.ingress() {
        if let Some(host) = [entry.ip(), entry.hostname()].into_iter().find(|host| !host.is_empty()) {
            addresses.extend(lookup(host, port).await?);
        }
    }
    Ok(addresses)
}

async fn outside_addresses(service: Service<'_>, port: ServicePort<'_>, nodes: &[IpAddr]) -> Result<Vec<SocketAddr>> {
    let mut addresses = balancer_addresses(service.status().load_balancer(), number(port.port())).await?;
    if addresses.is_empty() && number(port.node_port()) != 0 {
        addresses.extend(nodes.iter().map(|ip| SocketAddr::new(*ip, number(port.node_port()))));
    }
    ensure!(
        !addresses.is_empty(),
        "this machine is not a node, and the Service has no load balancer or node port\nhint: run the command on a \
         node, or use ingress/NAME"
    );
    Ok(addresses)
}

/// The part of an Ingress that a request would match.
struct Route<'a> {
    host: Option<String>,
    is_tls: bool,
    path: &'a str,
    backend: IngressBackend<'a>,
}

/// The rule with the longest prefix of `path`. Without a path, the first rule.
fn route<'a>(ingress: Ingress<'a>, path: Option<&'a str>) -> Result<Route<'a>> {
    let mut best: Option<(IngressRule<'_>, HTTPIngressPath<'_>)> = None;
    let rules = ingress.spec().rules();
    for rule in rules {
        for entry in rule.http().paths() {
            let prefix = entry.path();
            let is_longer = best.is_none_or(|(_, best)| prefix.len() > best.path().len());
            if path.map_or(best.is_none(), |path| path.starts_with(prefix) && is_longer) {
                best = Some((rule, entry));
            }
        }
    }
    let backend = best.map_or(ingress.spec().default_backend(), |(_, entry)| entry.backend());
    let rule = best.map(|(rule, _)| rule).or(rules.first());
    ensure!(rule.is_some() || backend.is_set(), "the Ingress has no rule");
    let host = rule.map(|rule| rule.host()).filter(|host| !host.is_empty());
    let covers = |pattern: &str| {
        let host = host.unwrap_or_default();
        pattern == host || pattern.strip_prefix("*.").is_some_and(|it| host.split_once('.').unzip().1 == Some(it))
    };
    let is_tls = ingress.spec().tls().iter().any(|tls| tls.hosts().iter().any(covers));
    let path = path.or(best.map(|(_, entry)| entry.path()).filter(|path| path.starts_with('/')));
    let path = path.unwrap_or("/");
    Ok(Route { host: host.map(|host| host.replace('*', "cox-load")), is_tls, path, backend })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use json::json;

    use super::*;

    #[test]
    fn targets_have_a_name_and_may_have_a_port_and_a_path() {
        let expected = Named { kind: Kind::Service, name: "web", port: Some("http"), path: Some("/a/b?c=d:e") };
        assert_eq!(Named::parse("svc/web:http/a/b?c=d:e").unwrap(), expected);
        for bad in ["web", "pod/web", "service/", "service/../x", "ingress/web:80", "svc/web/a b", "http://a/"] {
            assert!(Named::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_ambiguous_port_must_be_named() {
        let service = |ports: Value| json!({"spec": {"ports": ports}});
        let chosen =
            |service: &Value, wanted| service_port(Service::of(service), wanted).map(|port| number(port.port())).ok();
        let two = service(json!([{"name": "metrics", "port": 9090}, {"name": "web", "port": 8080}]));
        assert_eq!(
            [None, Some("web"), Some("9090"), Some("1")].map(|it| chosen(&two, it)),
            [None, Some(8080), Some(9090), None]
        );
        assert_eq!(chosen(&service(json!([{"port": 9090}, {"port": 80}])), None), Some(80));
        assert_eq!(chosen(&service(json!([{"port": 53, "protocol": "UDP"}])), None), None);
    }

    #[test]
    fn only_the_namespaces_own_pods_may_be_endpoints() {
        let pods = [
            json!({"spec": {}, "status": {"podIPs": [{"ip": "10.42.0.5"}]}}),
            json!({"spec": {"hostNetwork": true}, "status": {"podIPs": [{"ip": "192.0.2.1"}]}}),
        ];
        let check = |address: &str| {
            let endpoint = json!({"addresses": [address], "conditions": {"terminating": true}});
            require_own_pods(&[json!({"endpoints": [endpoint]})], &pods).is_ok()
        };
        assert_eq!(["10.42.0.5", "10.42.0.6", "192.0.2.1"].map(check), [true, false, false]);
    }

    #[test]
    fn the_longest_prefix_selects_the_rule_of_an_ingress() {
        let rule = |host: &str, path: &str, name: &str| {
            let entry = json!({"path": path, "backend": {"service": {"name": name}}});
            json!({"host": host, "http": {"paths": [entry]}})
        };
        let rules = [rule("a.test", "/shop", "shop"), rule("a.test", "/", "web"), rule("b.a.test", "/api", "api")];
        let ingress = json!({"spec": {"rules": rules, "tls": [{"hosts": ["*.a.test"]}]}});
        let found = |path| {
            let route = route(Ingress::of(&ingress), path).unwrap();
            (route.host.unwrap(), route.path, route.is_tls, route.backend.service().name())
        };
        assert_eq!(found(None), ("a.test".to_owned(), "/shop", false, "shop"));
        assert_eq!(found(Some("/x")), ("a.test".to_owned(), "/x", false, "web"));
        assert_eq!(found(Some("/api/1")), ("b.a.test".to_owned(), "/api/1", true, "api"));
    }
}
