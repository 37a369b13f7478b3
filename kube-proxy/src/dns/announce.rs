//! Makes the cluster's DNS reachable: the Service kube-system/kube-dns, and one EndpointSlice of it for each node's
//! server. Servers keep them for all nodes: a node's own credentials need not reach objects that others depend on.
//!
//! A node whose server listens in a [`pod`] gets no slice from here: the Service then selects those Pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use client::nodes::is_unreachable;
use client::{Api, Watch};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::{DeleteParams, PostParams};
use kube::{Client, Resource, ResourceExt};

use super::Config;
use super::pod::{self, Need};
use crate::model::Name;
use crate::node::plan::Peer;
use crate::watch::{Change, Listing, selecting};

const NAMESPACE: &str = "kube-system";
const SERVICE: &str = "kube-dns";
/// Says to the EndpointSlice controller that the slices are not its own.
const MANAGER: &str = "cox-dns";
const DNS_PORT: i32 = 53;
/// Pause before what failed is tried again.
const RETRY: Duration = Duration::from_secs(1);

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// The Service as it should be.
fn service(cluster_ip: IpAddr, target: u16) -> Service {
    let port = |name: &str, protocol: &str| ServicePort {
        name: Some(name.to_owned()),
        port: DNS_PORT,
        protocol: Some(protocol.to_owned()),
        target_port: Some(IntOrString::Int(target.into())),
        ..ServicePort::default()
    };
    Service {
        metadata: ObjectMeta {
            name: Some(SERVICE.to_owned()),
            namespace: Some(NAMESPACE.to_owned()),
            labels: Some(map(&[
                ("k8s-app", "kube-dns"),
                ("kubernetes.io/cluster-service", "true"),
                ("kubernetes.io/name", "CoreDNS"),
            ])),
            ..ObjectMeta::default()
        },
        spec: Some(ServiceSpec {
            type_: Some("ClusterIP".to_owned()),
            cluster_ip: Some(cluster_ip.to_string()),
            ports: Some(vec![port("dns", "UDP"), port("dns-tcp", "TCP")]),
            ..ServiceSpec::default()
        }),
        status: None,
    }
}

/// The slice that leads to a node's server. It belongs to the Node and goes with it.
fn slice(node: &Node, addr: SocketAddr) -> Option<EndpointSlice> {
    let node_name = node.name_any();
    let port = |name: &str, protocol: &str| EndpointPort {
        name: Some(name.to_owned()),
        port: Some(addr.port().into()),
        protocol: Some(protocol.to_owned()),
        ..EndpointPort::default()
    };
    let family = if addr.is_ipv4() { "IPv4" } else { "IPv6" };
    let up = Some(!is_unreachable(node));
    let endpoint = Endpoint {
        addresses: vec![addr.ip().to_string()],
        conditions: Some(EndpointConditions { ready: up, serving: up, terminating: Some(false) }),
        // Each node's Pods ask their own node's server.
        hints: Some(EndpointHints {
            for_nodes: Some(vec![ForNode { name: node_name.clone() }]),
            ..EndpointHints::default()
        }),
        node_name: Some(node_name.clone()),
        ..Endpoint::default()
    };
    Some(EndpointSlice {
        metadata: ObjectMeta {
            name: Some(format!("{SERVICE}-{node_name}-{}", family.to_ascii_lowercase())),
            namespace: Some(NAMESPACE.to_owned()),
            labels: Some(map(&[
                ("endpointslice.kubernetes.io/managed-by", MANAGER),
                ("kubernetes.io/service-name", SERVICE),
            ])),
            owner_references: Some(vec![OwnerReference {
                api_version: Node::api_version(&()).into_owned(),
                kind: Node::kind(&()).into_owned(),
                name: node_name,
                uid: node.uid()?,
                ..OwnerReference::default()
            }]),
            ..ObjectMeta::default()
        },
        address_type: family.to_owned(),
        endpoints: Some(vec![endpoint]),
        ports: Some(vec![port("dns", "UDP"), port("dns-tcp", "TCP")]),
    })
}

/// Where a node's server listens: the gateway address of each of its Pod networks.
pub fn addresses(node: &Node, port: u16) -> Vec<SocketAddr> {
    let peer = Peer::from_api(&node.name_any(), node);
    peer.pod_cidrs.iter().map(|cidr| SocketAddr::new(util::cidr::gateway(*cidr), port)).collect()
}

/// Whether the Service that is there is one that we keep: one with another selector leads to somebody else's DNS.
pub fn is_ours(found: &Service) -> bool {
    let selector = found.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_none_or(BTreeMap::is_empty) || selects_pods(found)
}

/// Whether the Service selects our DNS Pods. It stays so: without a selector, the controllers would leave the last
/// Pods' endpoints in place.
fn selects_pods(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).is_some_and(|selector| *selector == pod::selector())
}

/// Makes the Service select the DNS Pods, each for its own node where the proxy supports that.
fn select_pods(spec: &mut ServiceSpec) {
    spec.selector = Some(pod::selector());
    spec.traffic_distribution = Some("PreferSameNode".to_owned());
}

/// Whether both have the same ports; node ports and the like are not ours to say.
fn same_ports(a: &Service, b: &Service) -> bool {
    let ports = |service: &Service| -> Vec<ServicePort> {
        let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
        ports
            .map(|port| ServicePort {
                name: port.name.clone(),
                port: port.port,
                protocol: port.protocol.clone(),
                target_port: port.target_port.clone(),
                ..ServicePort::default()
            })
            .collect()
    };
    ports(a) == ports(b)
}

/// What the API says of what we keep.
#[derive(Debug, Default)]
struct Observed {
    /// The names of the slices that each node needs.
    nodes: BTreeMap<Name, Vec<Name>>,
    desired: BTreeMap<Name, EndpointSlice>,
    slices: BTreeMap<Name, EndpointSlice>,
    /// The slices that may differ from the desired ones. A plan looks only at these.
    dirty: BTreeSet<Name>,
    service: Option<Service>,
    /// The nodes whose server listens in a Pod.
    pod_nodes: BTreeSet<Name>,
}

impl Observed {
    fn need(&self) -> Need {
        match (self.pod_nodes.is_empty(), self.service.as_ref().is_some_and(selects_pods)) {
            (false, _) => Need::Now,
            (true, true) => Need::NoLonger,
            (true, false) => Need::Never,
        }
    }

    fn node_changed(&mut self, change: Change<Node>, port: u16) {
        match change {
            Change::Set(name, node) => {
                self.remove_node(&name);
                let has_pod = node.labels().get(pod::NODE_LABEL).is_some_and(|value| value == "true");
                self.pod_nodes.extend(has_pod.then(|| name.clone()));
                let gateways = if has_pod { Vec::new() } else { addresses(&node, port) };
                let slices = gateways.into_iter().filter_map(|addr| slice(&node, addr));
                let slices: Vec<_> = slices.map(|slice| (Name::of(&slice), slice)).collect();
                let names: Vec<_> = slices.iter().map(|(name, _)| name.clone()).collect();
                self.desired.extend(slices);
                self.dirty.extend(names.iter().cloned());
                self.nodes.insert(name, names);
            }
            Change::Remove(name) => self.remove_node(&name),
            Change::Retain(names) => {
                let gone: Vec<_> = self.nodes.keys().filter(|name| !names.contains(name)).cloned().collect();
                gone.iter().for_each(|name| self.remove_node(name));
            }
        }
    }

    fn remove_node(&mut self, node: &Name) {
        self.pod_nodes.remove(node);
        for name in self.nodes.remove(node).unwrap_or_default() {
            self.desired.remove(&name);
            self.dirty.insert(name);
        }
    }

    fn slice_changed(&mut self, change: Change<EndpointSlice>) {
        match change {
            Change::Set(name, slice) => {
                // There is one for each node, and the copy's lists have no spare capacity.
                self.slices.insert(name.clone(), EndpointSlice::clone(&slice));
                self.dirty.insert(name);
            }
            Change::Remove(name) => {
                self.slices.remove(&name);
                self.dirty.insert(name);
            }
            Change::Retain(names) => {
                self.slices.retain(|name, _| names.contains(name));
                self.dirty.extend(self.desired.keys().cloned());
            }
        }
    }

    /// Removes the slices that need no write from the dirty set.
    fn forget_clean(&mut self) {
        self.dirty.retain(|name| match (self.desired.get(name), self.slices.get(name)) {
            (Some(desired), Some(found)) => !same_slice(found, desired),
            (desired, found) => desired.is_some() || found.is_some(),
        });
    }
}

/// One change to be made.
#[derive(Debug)]
enum Action {
    CreateService(Box<Service>),
    ReplaceService(Box<Service>),
    CreateSlice(Box<EndpointSlice>),
    ReplaceSlice(Box<EndpointSlice>),
    DeleteSlice(String),
}

/// What has to change; pure. Nothing, if somebody else's DNS has the Service.
fn plan(observed: &Observed, cluster_ip: IpAddr, port: u16) -> Vec<Action> {
    let mut actions = Vec::new();
    let has_pods = observed.need() != Need::Never;
    let mut wanted = service(cluster_ip, if has_pods { pod::PORT } else { port });
    wanted.spec.iter_mut().filter(|_| has_pods).for_each(select_pods);
    match &observed.service {
        None => actions.push(Action::CreateService(Box::new(wanted))),
        Some(found) if !is_ours(found) => return actions,
        Some(found) if !same_ports(found, &wanted) || selects_pods(found) != has_pods => {
            let mut changed = found.clone();
            if let Some(spec) = &mut changed.spec {
                spec.ports = wanted.spec.and_then(|spec| spec.ports);
                if has_pods {
                    select_pods(spec);
                }
            }
            actions.push(Action::ReplaceService(Box::new(changed)));
        }
        Some(_) => {}
    }
    for name in &observed.dirty {
        match (observed.desired.get(name), observed.slices.get(name)) {
            (Some(desired), None) => actions.push(Action::CreateSlice(Box::new(desired.clone()))),
            (Some(desired), Some(found)) if !same_slice(found, desired) => {
                let mut changed = desired.clone();
                changed.metadata.resource_version = found.metadata.resource_version.clone();
                actions.push(Action::ReplaceSlice(Box::new(changed)));
            }
            (None, Some(_)) => actions.push(Action::DeleteSlice(name.name.clone())),
            (Some(_), Some(_)) | (None, None) => {}
        }
    }
    actions
}

fn same_slice(a: &EndpointSlice, b: &EndpointSlice) -> bool {
    a.endpoints == b.endpoints
        && a.ports == b.ports
        && a.metadata.labels == b.metadata.labels
        && a.metadata.owner_references == b.metadata.owner_references
}

/// What an action left in the API.
#[derive(Debug)]
enum Done {
    Service(Box<Service>),
    Slice(Box<EndpointSlice>),
    SliceDeleted(String),
    /// Another server did something in the same moment: the watch will say.
    Overtaken,
}

impl Observed {
    /// Notes what was done before the watch says it: a plan that is made meanwhile must not do it again.
    fn note(&mut self, done: Done) {
        match done {
            Done::Service(service) => self.service = Some(*service),
            Done::Slice(slice) => _ = self.slices.insert(Name::of(&*slice), *slice),
            Done::SliceDeleted(name) => _ = self.slices.remove(&Name::new(NAMESPACE, name)),
            Done::Overtaken => {}
        }
    }
}

async fn perform(client: &Client, action: Action) -> anyhow::Result<Done> {
    let services: Api<Service> = Api::namespaced(client.clone(), NAMESPACE);
    let slices: Api<EndpointSlice> = Api::namespaced(client.clone(), NAMESPACE);
    let post = PostParams::default();
    let service = |made| Done::Service(Box::new(made));
    let (what, result) = match action {
        Action::CreateService(wanted) => match services.create(&post, &wanted).await {
            // The address is looked at before the name: another server may have made the Service with it.
            Err(client::Error::Api(status)) if status.code == 422 => {
                let there = services.get_opt(SERVICE).await.context("read Service")?;
                ("create Service", there.map(service).ok_or(client::Error::Api(status)))
            }
            made => ("create Service", made.map(service)),
        },
        Action::ReplaceService(wanted) => {
            ("update Service", services.replace(SERVICE, &post, &wanted).await.map(service))
        }
        Action::CreateSlice(slice) => {
            ("create EndpointSlice", slices.create(&post, &slice).await.map(|made| Done::Slice(Box::new(made))))
        }
        Action::ReplaceSlice(slice) => {
            let replaced = slices.replace(&slice.name_any(), &post, &slice).await;
            ("update EndpointSlice", replaced.map(|made| Done::Slice(Box::new(made))))
        }
        Action::DeleteSlice(name) => {
            let deleted = slices.delete(&name, &DeleteParams::default()).await;
            ("delete EndpointSlice", deleted.map(|_| Done::SliceDeleted(name)))
        }
    };
    match result {
        Err(client::Error::Api(status))
            if status.is_already_exists() || status.is_conflict() || status.is_not_found() =>
        {
            // A missing namespace is no race: it has to be tried again.
            let missing = status.is_not_found() && what.starts_with("create");
            if missing { Err(client::Error::Api(status)).context(what) } else { Ok(Done::Overtaken) }
        }
        other => other.context(what),
    }
}

/// Keeps the Service, the slices and the DNS Pods for as long as it is polled.
pub async fn run(config: Config, client: Client) -> anyhow::Result<()> {
    let (need, needed) = tokio::sync::watch::channel(Need::Never);
    tokio::select! {
        result = keep_service(&config, client, &need) => result,
        result = pod::keep(&config, needed) => result,
    }
}

async fn keep_service(config: &Config, client: Client, need: &tokio::sync::watch::Sender<Need>) -> anyhow::Result<()> {
    let mut nodes = Watch::new(Api::<Node>::all(client.clone()), selecting(""));
    let labels = format!("endpointslice.kubernetes.io/managed-by={MANAGER}");
    let api = Api::<EndpointSlice>::namespaced(client.clone(), NAMESPACE);
    let mut slices = Watch::new(api, selecting(&labels));
    let api = Api::<Service>::namespaced(client.clone(), NAMESPACE);
    let by_name = selecting("").fields(&format!("metadata.name={SERVICE}"));
    let mut services = Watch::new(api, by_name);
    let mut listings = (Listing::default(), Listing::default(), Listing::default());
    let mut observed = Observed::default();
    let mut retry = false;
    loop {
        tokio::select! {
            event = nodes.next() => {
                if let Some(change) = listings.0.step(event.context("watch of Nodes ended")?) {
                    observed.node_changed(change, config.port);
                }
            }
            event = slices.next() => {
                if let Some(change) = listings.1.step(event.context("watch of EndpointSlices ended")?) {
                    observed.slice_changed(change);
                }
            }
            event = services.next() => match listings.2.step(event.context("watch of kube-dns ended")?) {
                Some(Change::Set(name, service)) if name.name == SERVICE => observed.service = Some(*service),
                Some(Change::Remove(_)) => observed.service = None,
                Some(Change::Retain(names)) if names.is_empty() => observed.service = None,
                _ => {}
            },
            () = tokio::time::sleep(RETRY), if retry => {}
        }
        if !(listings.0.is_synced() && listings.1.is_synced() && listings.2.is_synced()) {
            continue;
        }
        retry = false;
        if observed.service.as_ref().is_some_and(|service| !is_ours(service)) {
            continue;
        }
        let now = observed.need();
        need.send_if_modified(|known| std::mem::replace(known, now) != now);
        observed.forget_clean();
        for action in plan(&observed, config.cluster_ip, config.port) {
            match perform(&client, action).await {
                Ok(done) => observed.note(done),
                Err(error) => {
                    tracing::warn!(
                        error = client::error::message(&*error),
                        "failed to publish the cluster DNS Service; retrying"
                    );
                    retry = true;
                    break;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;
    use serde_json::json;

    fn node(name: &str, cidr: Option<&str>, ready: &str) -> Node {
        serde_json::from_value(
            json!({"metadata": {"name": name, "uid": format!("uid-{name}")}, "spec": {"podCIDR": cidr},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}}),
        )
        .unwrap()
    }

    fn observed(nodes: Vec<Node>) -> Observed {
        let mut observed = Observed::default();
        nodes.into_iter().for_each(|node| set(&mut observed, node));
        observed
    }

    fn set(observed: &mut Observed, node: Node) {
        observed.node_changed(Change::Set(Name::of(&node), Box::new(node)), 10053);
    }

    fn ip() -> IpAddr {
        [10, 96, 0, 10].into()
    }

    /// Plans, and notes what the API would answer, before any watch says it.
    fn settle(observed: &mut Observed) -> Vec<String> {
        observed.forget_clean();
        let actions = plan(observed, ip(), 10053);
        let names = actions.iter().map(|action| format!("{action:?}").split('(').next().unwrap().to_owned()).collect();
        for action in actions {
            observed.note(match action {
                Action::CreateService(service) | Action::ReplaceService(service) => Done::Service(service),
                Action::CreateSlice(slice) | Action::ReplaceSlice(slice) => Done::Slice(slice),
                Action::DeleteSlice(name) => Done::SliceDeleted(name),
            });
        }
        names
    }

    #[test]
    fn one_slice_for_each_node_with_a_pod_network() {
        let nodes = vec![node("a", Some("10.244.0.0/24"), "True"), node("b", None, "True")];
        let mut observed = observed(nodes);
        assert_eq!(settle(&mut observed), ["CreateService", "CreateSlice"]);
        assert_eq!(settle(&mut observed), Vec::<String>::new());
        let slice = observed.slices.values().next().unwrap();
        assert_eq!(slice.endpoints.as_ref().unwrap()[0].addresses, ["10.244.0.1"]);

        set(&mut observed, node("a", Some("10.244.0.0/24"), "Unknown"));
        assert_eq!(settle(&mut observed), ["ReplaceSlice"]);
        let endpoint = &observed.slices.values().next().unwrap().endpoints.as_ref().unwrap()[0];
        assert_eq!(endpoint.conditions.as_ref().unwrap().ready, Some(false));

        observed.node_changed(Change::Retain(BTreeSet::new()), 10053);
        assert_eq!(settle(&mut observed), ["DeleteSlice"]);
    }

    #[test]
    fn a_node_with_a_dns_pod_has_no_slice_and_the_service_selects_the_pods() {
        let plain = || node("a", Some("10.244.0.0/24"), "True");
        let mut observed = observed(vec![plain()]);
        settle(&mut observed);
        assert_eq!(observed.need(), Need::Never);
        let mut with_pod = plain();
        with_pod.labels_mut().insert(pod::NODE_LABEL.to_owned(), "true".to_owned());
        set(&mut observed, with_pod);
        assert_eq!(settle(&mut observed), ["ReplaceService", "DeleteSlice"]);
        assert!(observed.service.as_ref().is_some_and(selects_pods) && settle(&mut observed).is_empty());
        assert_eq!(observed.need(), Need::Now);
        set(&mut observed, plain());
        assert_eq!(settle(&mut observed), ["CreateSlice"]);
        assert_eq!(observed.need(), Need::NoLonger);
    }

    #[test]
    fn a_change_dirties_only_its_own_slice() {
        let nodes = (0..20).map(|n| node(&format!("n{n}"), Some(&format!("10.244.{n}.0/24")), "True"));
        let mut observed = observed(nodes.collect());
        assert_eq!(settle(&mut observed).len(), 21);
        assert!(settle(&mut observed).is_empty() && observed.dirty.is_empty());
        observed.slice_changed(Change::Remove(Name::new(NAMESPACE, "kube-dns-n7-ipv4")));
        assert_eq!(observed.dirty.len(), 1);
        assert_eq!(settle(&mut observed), ["CreateSlice"]);
        observed.slice_changed(Change::Retain(BTreeSet::new()));
        assert_eq!(settle(&mut observed).len(), 20);
    }

    #[test]
    fn another_dns_keeps_the_service_and_changed_ports_are_mended() {
        let mut observed = observed(vec![node("a", Some("10.244.0.0/24"), "True")]);
        settle(&mut observed);
        observed.service.as_mut().unwrap().spec.as_mut().unwrap().ports = None;
        assert_eq!(settle(&mut observed), ["ReplaceService"]);
        let selector = BTreeMap::from([("k8s-app".to_owned(), "kube-dns".to_owned())]);
        observed.service.as_mut().unwrap().spec.as_mut().unwrap().selector = Some(selector);
        observed.slices.clear();
        assert_eq!(settle(&mut observed), Vec::<String>::new());
    }
}
