//! Connections that a NetworkPolicy dropped, and that the policies still deny.

use std::collections::BTreeSet;

use json::json;
use monitor_api::evidence::Dropped;
use semantics::network_policy::{DNS_LABEL, DNS_PORTS, SYSTEM_NAMESPACE};
use util::sort::Sort;
use views::discovery::v1::EndpointSlice;

use super::setting_with;
use crate::cause::{Cause, Health, Topic};
use crate::engine::Engine;
use crate::evidence::{Need, is_error};
use crate::observed::Inspection;
use crate::rules::network_policy::{self, Direction, End, direction_of};
use crate::rules::{peers, pod, service};
use crate::text::mentions;
use crate::world::Object;

/// The drops of one Pod that are examined, and those that are reported.
const MAX_EXAMINED: usize = 32;
const MAX_REPORTED: usize = 3;
const DNS_PORT: u16 = 53;
/// How a connection or lookup without a response shows in a log.
const NETWORK_ERRORS: [&str; 10] = [
    "timeout",
    "timed out",
    "timedout",
    "deadline",
    "unreachable",
    "dial ",
    "connect",
    "resol",
    "bad address",
    "eai_again",
];
/// The API server's port on a node, unless it is configured otherwise.
const API_PORT: u16 = 6443;

/// A policy is there to drop packets, so a drop can be a cause only between parts of one app.
pub(super) fn of_running<'w>(engine: &Engine<'w>, pod: &'w Object, seen: &Inspection) -> Vec<Cause> {
    let causes = seen.report.drops.iter().take(MAX_EXAMINED).filter_map(|dropped| explain(engine, pod, dropped));
    worst_few(causes.map(|cause| cause.at_most(Health::Degraded)))
}

/// The drops behind a failure. `lines` are the telling lines of the container's log.
pub(super) fn of_failing<'w>(engine: &Engine<'w>, pod: &'w Object, seen: &Inspection, lines: &[&str]) -> Vec<Cause> {
    let is_network_error = lines.iter().any(|line| mentions(line, &NETWORK_ERRORS));
    let is_other_error = !is_network_error && lines.iter().any(|line| is_error(line));
    let outgoing =
        seen.report.drops.iter().filter(|dropped| direction_of(dropped) == Direction::Egress).take(MAX_EXAMINED);
    worst_few(outgoing.filter_map(|dropped| {
        let cause = explain(engine, pod, dropped)?;
        let is_logged = |line: &&str| match dropped.port {
            DNS_PORT => mentions(line, &super::names::LOOKUP_ERRORS),
            port => {
                // A number below 60 after a colon may be part of a time.
                let has_port = [format!(":{port}"), format!("port {port}")].iter().any(|it| {
                    line.split(it.as_str()).skip(1).any(|rest| !rest.starts_with(|next: char| next.is_ascii_digit()))
                });
                (is_network_error && super::has_host(line, &dropped.peer))
                    || (has_port && port > 59 && mentions(line, &["timeout", "timed out", "timedout", "deadline"]))
            }
        };
        Some(match lines.iter().any(is_logged) {
            true => cause.at_least(Health::Broken),
            false => cause.at_most(if is_other_error { Health::Notice } else { Health::Broken }),
        })
    }))
}

/// The drop of the Ingress proxy's connections, which come from an address that no Pod has.
pub(super) fn of_proxy(engine: &Engine<'_>, pod: &Object, seen: &Inspection, port: u16) -> Option<Cause> {
    let mut incoming = seen.report.drops.iter().filter(|it| direction_of(it) == Direction::Ingress && it.port == port);
    let dropped = incoming.find(|dropped| is_proxy(engine, &dropped.peer))?;
    of_ingress(engine, pod, dropped, Health::Broken)
}

fn of_ingress(engine: &Engine<'_>, pod: &Object, dropped: &Dropped, health: Health) -> Option<Cause> {
    let predicate = format!("drops the Ingress's connections to port {}", dropped.port);
    let ingress = peers::built_in_ingress();
    let end = End { pod: Some(&ingress), peers: vec![peers::of_pod(engine, pod, &ingress)] };
    network_policy::dropping(engine, pod, end, dropped, health, &predicate)
}

/// The proxy connects from the network address of one of its node's Pod ranges.
fn is_proxy(engine: &Engine<'_>, address: &str) -> bool {
    let specs = engine.world.list("Node", None).map(|node| node.as_node().spec());
    let mut ranges = specs.flat_map(|spec| spec.pod_cidrs().into_iter().chain([spec.pod_cidr()]));
    ranges.any(|range| range.split('/').next() == Some(address))
}

/// The Pods of its namespace whose connections to a port of `server` were dropped. `None` stands for the Ingress.
pub(crate) fn dropped_clients<'w>(engine: &Engine<'w>, server: &Object, port: i64) -> Vec<Option<&'w Object>> {
    let drops = engine.survey(server).into_iter().flat_map(|seen| &seen.report.drops);
    let incoming = drops.filter(|it| direction_of(it) == Direction::Ingress && i64::from(it.port) == port);
    let client = |dropped: &Dropped| {
        let pod = engine.world.list("Pod", Some(server.namespace())).find(|it| has_own_address(it, &dropped.peer));
        // A bare Pod is often someone's test of the policy.
        let pod = pod.filter(|pod| pod.controller().is_some());
        (pod.is_some() || is_proxy(engine, &dropped.peer)).then_some(pod)
    };
    incoming.take(MAX_EXAMINED).filter_map(client).collect()
}

/// The addresses of all API servers, since the Service leads to any of them. `dropped` is that of one.
fn api_servers<'a, 'w: 'a>(engine: &Engine<'w>, dropped: &'a str) -> BTreeSet<&'a str> {
    let slice = engine.world.find("EndpointSlice", "default", "kubernetes");
    if slice.is_none() {
        engine.need(Need::Namespace("default".to_owned()));
    }
    let endpoints = slice.into_iter().flat_map(|slice| EndpointSlice::of(slice).endpoints());
    endpoints.flat_map(|endpoint| endpoint.addresses()).chain([dropped]).collect()
}

fn is_api_server(engine: &Engine<'_>, dropped: &Dropped) -> bool {
    let has = |list: &json::Value, field: &str, value: json::Value| {
        list.as_array().into_iter().flatten().any(|it| it[field] == value)
    };
    let address = dropped.peer.as_str();
    match engine.world.find("EndpointSlice", "default", "kubernetes") {
        Some(slice) => {
            has(&slice["endpoints"], "addresses", json!([address]))
                && has(&slice["ports"], "port", i64::from(dropped.port).into())
        }
        None => {
            let mut nodes = engine.world.list("Node", None);
            dropped.port == API_PORT && nodes.any(|node| has(&node["status"]["addresses"], "address", address.into()))
        }
    }
}

fn worst_few(causes: impl Iterator<Item = Cause>) -> Vec<Cause> {
    let mut causes = crate::cause::group(causes);
    causes.order_by_key(|cause| std::cmp::Reverse(cause.health));
    causes.truncate(MAX_REPORTED);
    causes
}

fn explain<'w>(engine: &Engine<'w>, pod: &'w Object, dropped: &Dropped) -> Option<Cause> {
    let (is_outgoing, port) = (direction_of(dropped) == Direction::Egress, dropped.port);
    let report = |end: End<'_>, predicate: String, is_needed: bool| {
        let health = if is_needed { Health::Broken } else { Health::Notice };
        network_policy::dropping(engine, pod, end, dropped, health, &predicate)
    };
    let is_managed = pod.controller().is_some();
    if is_outgoing && port == DNS_PORT {
        let dns = cluster_dns();
        let cause = report(End { pod: Some(&dns), peers: Vec::new() }, "blocks its DNS queries".into(), is_managed)?;
        let cause = cause.about(Topic::BlockedDns);
        return Some(cause.detail("the cluster's DNS needs a rule for port 53 in namespace kube-system"));
    }
    if is_outgoing && is_api_server(engine, dropped) {
        let predicate = format!("blocks its connections to the Kubernetes API server ({} port {port})", dropped.peer);
        let servers = api_servers(engine, &dropped.peer).into_iter().map(peers::of_address).collect();
        let cause = report(End { pod: None, peers: servers }, predicate, is_managed)?;
        return Some(cause.detail("a policy applies to the server's own address and port, not to Service kubernetes"));
    }
    if !is_outgoing && is_proxy(engine, &dropped.peer) {
        return of_ingress(engine, pod, dropped, Health::Notice);
    }
    let Some(peer) = pod_at(engine, pod, &dropped.peer) else {
        let way = if is_outgoing { "its connections to" } else { "connections from" };
        let end = End { pod: None, peers: vec![peers::of_address(&dropped.peer)] };
        return report(end, format!("drops {way} {} ({} port {port})", dropped.peer, dropped.protocol), false);
    };
    let (client, server) = if is_outgoing { (pod, peer) } else { (peer, pod) };
    let service = engine.world.list("Service", Some(server.namespace())).find(|it| {
        service::selector(it).is_some_and(|selector| selector.matches(&server.labels()))
            && it.as_service().spec().ports().iter().any(|own| service::target(own, server) == Some(port.into()))
    });
    let is_neighbour = client.namespace() == server.namespace();
    // A bare Pod is often someone's test of the policy.
    let is_same_app = is_neighbour && client.controller().is_some();
    // Keeping other namespaces out is what a server's policy is for, whatever their Pods want.
    let is_needed = (is_outgoing || is_neighbour) && service.is_some_and(|it| is_same_app || names(client, it));
    let predicate = match (is_outgoing, service) {
        (true, Some(service)) => format!("blocks its connections to {} (Pod port {port})", engine.title(&service.key)),
        (true, None) => format!("drops its connections to {} (port {port})", engine.title(&peer.key)),
        (false, _) => format!("drops connections from {} to port {port}", engine.title(&engine.workload_of(peer).key)),
    };
    let selected = match service.filter(|_| is_outgoing) {
        Some(service) => peers::of_service(pod, service),
        None => peers::of_pod(engine, pod, peer),
    };
    let cause = report(End { pod: Some(peer), peers: vec![selected] }, predicate, is_needed)?;
    Some(match service.filter(|_| is_outgoing) {
        Some(service) => cause.about(Topic::BlockedEgress { service: service.key.clone(), ports: vec![port.into()] }),
        None => cause,
    })
}

/// Whether the client's spec has one of the Service's names.
pub(crate) fn names(client: &Object, service: &Object) -> bool {
    let (name, namespace) = (service.name(), service.namespace());
    let short = (client.namespace() == namespace).then(|| name.to_owned());
    let long = ["", ".svc", ".svc.cluster.local"].map(|suffix| format!("{name}.{namespace}{suffix}"));
    short.iter().chain(&long).any(|host| setting_with(client, host).is_some())
}

fn has_own_address(pod: &Object, address: &str) -> bool {
    pod::has_address(pod, address) && !pod::has_ended(pod) && pod.as_pod().spec().host_network() != Some(true)
}

fn pod_at<'w>(engine: &Engine<'w>, near: &Object, address: &str) -> Option<&'w Object> {
    let has_it = |it: &&Object| has_own_address(it, address);
    engine.world.list("Pod", Some(near.namespace())).find(has_it).or_else(|| {
        engine.need_everywhere("Pod");
        engine.need_everywhere("Service");
        engine.world.list("Pod", None).find(has_it)
    })
}

/// The cluster's DNS is no Pod, but policies select it as this one.
fn cluster_dns() -> Object {
    let ports = Vec::from(DNS_PORTS.map(|port| {
        let (number, protocol) = (i64::from(port.number), port.protocol.name().to_uppercase());
        json!({"name": port.name, "containerPort": number, "protocol": protocol})
    }));
    let mut metadata = json!({"namespace": SYSTEM_NAMESPACE, "labels": {}});
    metadata["labels"][DNS_LABEL.0] = DNS_LABEL.1.into();
    Object::new("Pod", json!({"metadata": metadata, "spec": {"containers": [{"ports": ports}]}}))
}
