//! Reads from the API what the steps must know of the cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use app::{Failure, Spec, Step};
use app_compose::NodeLimits;
use client::Objects;
use client::objects::{collection, with_query};
use json::Value;
use kube::Client;
use views::apidiscovery::{GroupList, Scope};
use views::core::v1::{Node, Pod, Service};
use views::networking::v1::ServiceCIDR;

use crate::error::Error;
use crate::url::Url;
use crate::{Cluster, Resource};

/// Aggregated discovery has all kinds in one response.
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const API_SERVICE: &str = "metadata.name=kubernetes";
/// Under another network plugin, each node with this label runs one of these Pods.
const DNS_POD_NODE_LABEL: &str = "coxswain/dns-pod";
const DNS_PODS: &str = "app.kubernetes.io/name=cox-dns";
const INGRESS_CLASS: &str = "/apis/networking.k8s.io/v1/ingressclasses/cox";
/// The servers set it on that class while ACME is on.
const ACME_ANNOTATION: &str = "coxswain/acme";
/// The kubelet sets it on its Node: [`NodeLimits`] as JSON.
const LIMITS_ANNOTATION: &str = "coxswain/pod-limits";

views::view! {
    /// The response of `/version`.
    struct Version<'a> { git_version: &'a str = "gitVersion" }
}

fn failed(path: &str, error: &dyn std::error::Error) -> Failure {
    Error::environment(format!("read {path} from the API: {error}")).at(Step::Fetch)
}

async fn list(client: &Client, path: &str) -> Result<Vec<Value>, Failure> {
    Objects::new(client.clone()).list(path).await.map_err(|error| failed(path, &error))
}

impl Cluster {
    /// The value of [`Cluster::addresses`](Cluster#structfield.addresses), which is all that a poll needs.
    pub async fn addresses(client: &Client) -> Result<Vec<String>, Failure> {
        Ok(Self::of_nodes(client).await?.addresses)
    }

    /// Has only the fields that need the Nodes.
    async fn of_nodes(client: &Client) -> Result<Self, Failure> {
        let nodes = list(client, "/api/v1/nodes").await?;
        let ranges = list(client, "/apis/networking.k8s.io/v1/servicecidrs").await?;
        let api = with_query(&collection("v1", Some("default"), "services"), "fieldSelector", API_SERVICE);
        let mut addresses = addresses_of(&nodes, &ranges, &list(client, &api).await?);
        if nodes.iter().any(|node| Node::of(node).metadata().labels().get(DNS_POD_NODE_LABEL).is_some()) {
            let pods = with_query(&collection("v1", Some("kube-system"), "pods"), "labelSelector", DNS_PODS);
            addresses.extend(blocks_around(&list(client, &pods).await?));
        }
        Ok(Self { addresses, nodes: limits_of(&nodes), ..Self::default() })
    }

    /// Reads everything. The client must be allowed to list nodes, ServiceCIDRs and Services.
    pub async fn read(client: &Client) -> Result<Self, Failure> {
        let Self { addresses, nodes, .. } = Self::of_nodes(client).await?;
        Ok(Self { addresses, nodes, ..capabilities(client).await? })
    }

    /// As [`Cluster::read`]. If the user cannot read the addresses, they are empty and the second value says why.
    pub async fn read_as_user(client: &Client) -> Result<(Self, Option<Failure>), Failure> {
        let cluster = capabilities(client).await?;
        Ok(match Self::of_nodes(client).await {
            Ok(Self { addresses, nodes, .. }) => (Self { addresses, nodes, ..cluster }, None),
            Err(failure) => (cluster, Some(failure)),
        })
    }
}

async fn capabilities(client: &Client) -> Result<Cluster, Failure> {
    let client = Objects::new(client.clone());
    let version = client.get("/version").await.map_err(|error| failed("/version", &error))?;
    let (mut api_versions, mut resources) = (Vec::new(), Vec::new());
    for path in ["/api", "/apis"] {
        let discovery = client.get_as(path, DISCOVERY).await.map_err(|error| failed(path, &error))?;
        let discovery: Value = json::from_slice(&discovery).map_err(|error| failed(path, &error))?;
        api_versions.extend(api_versions_of(GroupList::of(&discovery)));
        resources.extend(resources_of(GroupList::of(&discovery)));
    }
    let version = Version::of(&version).git_version().to_owned();
    let acme = has_acme(&client).await?;
    Ok(Cluster {
        version,
        api_versions,
        resources,
        addresses: Vec::new(),
        acme: acme == Some(true),
        is_acme_unknown: acme.is_none(),
        nodes: Vec::new(),
    })
}

/// A Compose service tolerates no taint, so only the nodes without one count.
fn limits_of(nodes: &[Value]) -> Vec<NodeLimits> {
    let (mut all, mut seen) = (Vec::new(), BTreeSet::<&str>::new());
    for node in nodes {
        let mut taints = node["spec"]["taints"].as_array().into_iter().flatten();
        let takes_pods = taints.all(|taint| taint["effect"].as_str() == Some("PreferNoSchedule"));
        let text = node["metadata"]["annotations"][LIMITS_ANNOTATION].as_str().unwrap_or_default();
        if takes_pods
            && seen.insert(text)
            && let Ok(limits) = serde_json::from_str::<NodeLimits>(text)
        {
            all.push(NodeLimits { node: Node::of(node).metadata().name().to_owned(), ..limits });
        }
    }
    all
}

/// `None` if the user may not read the IngressClass.
async fn has_acme(client: &Objects) -> Result<Option<bool>, Failure> {
    match client.get(INGRESS_CLASS).await {
        Ok(class) => Ok(Some(views::Object::of(&class).metadata().annotations().get(ACME_ANNOTATION) == Some("true"))),
        Err(error) if client::error::has_code(&error, 403) => Ok(None),
        Err(error) if client::error::has_code(&error, 404) => Ok(Some(false)),
        Err(error) => Err(failed(INGRESS_CLASS, &error)),
    }
}

/// The addresses and ranges of Nodes and ServiceCIDRs, and the API address. Host names are skipped.
///
/// The external addresses of Services are not among them, because a tenant could name the Git server's. The steps
/// bypass Services instead: see [`sandbox_spec::Network::connect_isolated`].
fn addresses_of(nodes: &[Value], ranges: &[Value], services: &[Value]) -> Vec<String> {
    let mut all: Vec<&str> = Vec::new();
    for node in nodes.iter().map(Node::of) {
        all.extend(node.spec().pod_cidrs());
        all.extend(node.status().addresses().iter().map(|entry| entry.address()));
        all.extend(node.metadata().annotations().get(util::addresses::NODE_ANNOTATION).unwrap_or_default().split(','));
    }
    all.extend(ranges.iter().flat_map(|range| ServiceCIDR::of(range).spec().cidrs()));
    for metadata in services.iter().map(|service| Service::of(service).metadata()) {
        if metadata.namespace() == "default" && metadata.name() == "kubernetes" {
            all.extend(metadata.annotations().get(util::addresses::API_ANNOTATION));
        }
    }
    all.into_iter().filter(|text| sandbox_spec::parse_range(text).is_ok()).map(str::to_owned).collect()
}

/// A plugin's own address pool is not in the API. Most plugins give each node a /24 of it, which has the node's DNS
/// Pod. Isolated work has no IPv6.
fn blocks_around(pods: &[Value]) -> Vec<String> {
    let addresses = pods.iter().flat_map(|pod| Pod::of(pod).status().pod_ips().iter());
    let octets = addresses.filter_map(|entry| Some(entry.ip().parse::<Ipv4Addr>().ok()?.octets()));
    octets.map(|[first, second, third, _]| format!("{first}.{second}.{third}.0/24")).collect()
}

fn api_versions_of(discovery: GroupList<'_>) -> Vec<String> {
    let mut all = Vec::new();
    for group in discovery.items() {
        for version in group.versions() {
            let name = api::meta::api_version(group.metadata().name(), version.version());
            let kinds = version.resources().iter().map(|resource| resource.response_kind().kind());
            all.extend(kinds.filter(|kind| !kind.is_empty()).map(|kind| format!("{name}/{kind}")));
            all.push(name);
        }
    }
    all
}

fn resources_of(discovery: GroupList<'_>) -> Vec<Resource> {
    let mut all = Vec::new();
    for group in discovery.items() {
        for version in group.versions() {
            all.extend(version.resources().iter().map(|resource| Resource {
                api_version: api::meta::api_version(group.metadata().name(), version.version()),
                kind: resource.response_kind().kind().to_owned(),
                plural: resource.resource().to_owned(),
                is_namespaced: resource.scope() == Some(Scope::Namespaced),
            }));
        }
    }
    all.retain(|resource| !resource.kind.is_empty());
    all
}

/// The addresses of the source's hosts that are Services, `NAME.NAMESPACE.svc[.DOMAIN]`, which the node's resolver does
/// not know. For any other host it sends no request.
pub async fn service_hosts(client: &Client, spec: &Spec) -> Vec<(String, IpAddr)> {
    let mut hosts = Vec::new();
    if let Some(url) = &spec.url {
        hosts.extend(service_host(client, url).await);
    }
    if let Some(chart) = &spec.chart {
        hosts.extend(service_host(client, &chart.url).await);
    }
    hosts
}

async fn service_host(client: &Client, url: &str) -> Option<(String, IpAddr)> {
    let host = Url::parse(url).ok()?.host;
    let [name, namespace, "svc", ..] = host.split('.').collect::<Vec<_>>()[..] else { return None };
    let services = collection("v1", Some(namespace), "services");
    let found = list(client, &with_query(&services, "fieldSelector", &format!("metadata.name={name}"))).await.ok()?;
    let address = Service::of(found.first()?).spec().cluster_ip().parse().ok()?;
    Some((host, address))
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn a_plugins_own_pool_is_found_by_its_dns_pods() {
        let running = json!({"status": {"podIPs": [{"ip": "10.0.1.57"}, {"ip": "fd00::39"}]}});
        assert_eq!(blocks_around(&[running, json!({"status": {}})]), ["10.0.1.0/24"]);
    }

    #[test]
    fn addresses_and_capabilities_are_collected() {
        let node = json!({"spec": {"podCIDRs": ["10.42.0.0/24"]},
            "metadata": {"annotations": {"coxswain/addresses": "192.0.2.8,192.0.2.9"}},
            "status": {"addresses": [{"address": "192.0.2.1"}, {"address": "node-1"}]}});
        let range = json!({"spec": {"cidrs": ["10.43.0.0/16"]}});
        let service = json!({"spec": {"externalIPs": ["192.0.2.2"]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.3"}, {"hostname": "balancer.test"}]}}});
        // A tenant chooses the addresses of its Services, so they must not be denied to other tenants.
        let expected = ["10.42.0.0/24", "192.0.2.1", "192.0.2.8", "192.0.2.9", "10.43.0.0/16"];
        assert_eq!(addresses_of(&[node], &[range], &[service]), expected);
        let api = ["default", "other"].map(|namespace| {
            json!({"metadata": {"namespace": namespace, "name": "kubernetes",
                "annotations": {"coxswain/api-address": "192.0.2.100"}}})
        });
        assert_eq!(addresses_of(&[], &[], &api), ["192.0.2.100"]);

        let versions = json!([{"version": "v1", "resources": [{"responseKind": {"kind": "K"}}]}]);
        let named = json!({"metadata": {"name": "apps"}, "versions": versions.clone()});
        let discovery = json!({"items": [{"metadata": {}, "versions": versions}, named]});
        assert_eq!(api_versions_of(GroupList::of(&discovery)), ["v1/K", "v1", "apps/v1/K", "apps/v1"]);
    }
}
