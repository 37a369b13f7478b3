//! Checks that the nodes serve the ports that a Compose file publishes. Docker fails on a port that is taken.

use std::time::Duration;

use client::objects::{collection, path};
use json::Value;
use tokio::time::Instant;
use views::core::v1::Service;

use crate::Context;
use crate::error::{self, Error, Result};
use crate::host_ports::{self, HostPort};
use crate::objects::Objects;
use crate::plan::{Object, Plan};
use crate::rules;
use crate::workload::metadata;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For a load balancer to report the ports of ready Pods.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// For a conflict to end, as when two Services of the release swap their ports.
const MAX_CONFLICT: Duration = Duration::from_secs(5);

const HINT: &str =
    "free the port, or change it in `ports`; to share 80 and 443 with the Ingress, give the service a host with --host";

/// What a Service's status shows.
#[derive(Debug, PartialEq, Eq)]
enum State {
    /// These addresses have all its ports.
    Served(Vec<String>),
    /// With the load balancer's message.
    Conflict(String),
    /// No Pod is ready, as while the service is scaled to zero.
    Idle,
    Pending(String),
}

fn state(service: &Value) -> State {
    let is_complete = |entry: &&Value| entry["ports"].as_array().into_iter().flatten().all(|it| it["error"].is_null());
    let entries = service["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten().filter(is_complete);
    let addresses = entries.filter_map(|entry| entry["ip"].as_str().or(entry["hostname"].as_str()));
    let addresses: Vec<String> = addresses.map(str::to_owned).collect();
    if !addresses.is_empty() {
        return State::Served(addresses);
    }
    let Some(condition) = condition(service) else {
        return State::Pending("no load balancer has given it an address".to_owned());
    };
    let message = condition["message"].as_str().unwrap_or_default().to_owned();
    match condition["reason"].as_str() {
        Some("PortConflict") => State::Conflict(message),
        Some("NoReadyEndpoints") => State::Idle,
        _ => State::Pending(message),
    }
}

/// Fails before the apply if the client can see that a published port is taken. [`verify`] finds the other conflicts.
/// With `frees_ports`, the App's own Ingress may be the last one.
pub async fn check(cx: Context<'_>, plan: &Plan, frees_ports: bool) -> Result<()> {
    let mut wanted: Vec<(&Object, HostPort)> = Vec::new();
    for object in &plan.objects {
        wanted.extend(ports_of(object).into_iter().map(|port| (object, port)));
    }
    if wanted.is_empty() {
        return Ok(());
    }
    let client = client::Objects::new(cx.client.clone());
    let mut services = match client.list(&collection("v1", None, "services")).await {
        Ok(all) => all,
        Err(_) => client.list(&collection("v1", Some(&cx.id.namespace), "services")).await.unwrap_or_default(),
    };
    if !share_node_addresses(&services) {
        // Only loopback ports are certain to be on the nodes then.
        wanted.retain(|(object, _)| !is_published(object));
        services.retain(|service| condition(service).is_none());
    }
    let is_applied = |service: &Value| {
        let given = metadata(service);
        let is_same = |it: &Object| it.key.name == given.name() && it.key.namespace == given.namespace();
        plan.objects.iter().any(|object| object.is("", "Service") && is_same(object))
    };
    services.retain(|it| !is_applied(it) && rules::owner(metadata(it)).as_ref() != Some(cx.id));
    let ingress = path("v1", Some(views::INGRESS_STATE), "configmaps", views::INGRESS_STATE);
    let ingress = client.get_opt(&ingress).await.ok().flatten().filter(|_| !frees_ports).unwrap_or_default();
    let ports: Vec<HostPort> = wanted.iter().map(|(_, port)| port.clone()).collect();
    let of_pods = host_ports::taken(&client, cx.id, ports).await;
    let mut problems: Vec<String> = Vec::new();
    for (object, port) in &wanted {
        let (protocol, number) = (port.protocol.as_str(), port.number);
        if let Some(user) = user(&services, &ingress, protocol, number).or_else(|| of_pods.get(port).cloned()) {
            let cause = format!("{protocol} port {number} is used by {user}");
            problems.push(format!("{} cannot publish its ports: {cause}", object.title));
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(Error::revision(format!("{}; {HINT}", problems.join(". ")))) }
}

/// The ports that a Compose service publishes by this object: on all addresses by a Service, on loopback by a workload.
fn ports_of(object: &Object) -> Vec<HostPort> {
    let mut all: Vec<HostPort> = Vec::new();
    if is_published(object) {
        for port in Service::of(&object.body).spec().ports() {
            let (protocol, number) = (port.protocol().to_owned(), port.port().unwrap_or(0));
            all.push(HostPort { protocol, number, address: None });
        }
    } else if metadata(&object.body).annotations().get(app::COMPOSE_ANNOTATION).is_some() {
        all = host_ports::of(&object.body["spec"]["template"]["spec"]);
    }
    all
}

fn condition(service: &Value) -> Option<&Value> {
    let mut conditions = service["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|it| it["type"].as_str() == Some(client::load_balancer::CONDITION))
}

/// Whether the Services show that they compete for ports. With a range or another load balancer, they do not.
fn share_node_addresses(services: &[Value]) -> bool {
    let reasons: Vec<&str> = services.iter().filter_map(|it| condition(it)?["reason"].as_str()).collect();
    !reasons.contains(&client::load_balancer::FROM_RANGE)
        && reasons.iter().any(|reason| matches!(*reason, "NodeAddresses" | "NoReadyEndpoints" | "PortConflict"))
}

/// What has a port on all nodes, as the Services and the ConfigMap of the Ingress record it.
fn user(services: &[Value], ingress: &Value, protocol: &str, number: i64) -> Option<String> {
    let is_granted = |port: &Value| {
        port["port"].as_i64() == Some(number) && port["protocol"].as_str() == Some(protocol) && port["error"].is_null()
    };
    for service in services {
        let (namespace, name) = (metadata(service).namespace(), metadata(service).name());
        let is_api = protocol == "TCP" && namespace == "default" && name == "kubernetes";
        let mut own = service["spec"]["ports"].as_array().into_iter().flatten();
        if is_api && own.any(|port| port["targetPort"].as_i64() == Some(number)) {
            return Some("the API server".to_owned());
        }
        let entries = service["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
        let mut ports = entries.filter_map(|entry| entry["ports"].as_array()).flatten();
        if condition(service).is_some() && ports.any(is_granted) {
            return Some(format!("Service {namespace}/{name}"));
        }
    }
    let key = number.to_string();
    (protocol == "TCP" && !ingress["data"][key.as_str()].is_null()).then(|| "the built-in Ingress".to_owned())
}

/// Waits until each Service with [`app::PUBLISHED_ANNOTATION`] has an address with all its ports, and logs that.
/// With `frees_ports`, an object that is pruned after the release may still hold one, so a conflict is a warning.
pub async fn verify(cx: Context<'_>, objects: &Objects<'_>, plan: &Plan, frees_ports: bool) -> Result<()> {
    let start = Instant::now();
    let mut problems: Vec<String> = Vec::new();
    for object in &plan.objects {
        if !is_published(object) {
            continue;
        }
        match wait(cx, objects, object, start).await? {
            State::Served(addresses) => {
                let ports = Service::of(&object.body).spec().ports();
                let ports: Vec<String> =
                    ports.iter().map(|it| format!("{}/{}", it.port().unwrap_or(0), it.protocol())).collect();
                cx.line(&format!("{}: {} at {}", object.title, ports.join(", "), addresses.join(", ")));
            }
            State::Idle => {}
            State::Conflict(message) if frees_ports => cx.log.warn(&format!("{}: {message}", object.title)),
            State::Conflict(message) => {
                let cause = message.split("; hint").next().unwrap_or_default();
                problems.push(format!("{} cannot publish its ports: {cause}; {HINT}", object.title));
            }
            State::Pending(cause) => problems.push(format!("{} cannot publish its ports: {cause}", object.title)),
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(Error::revision(problems.join(". "))) }
}

fn is_published(object: &Object) -> bool {
    object.is("", "Service") && metadata(&object.body).annotations().get(app::PUBLISHED_ANNOTATION) == Some("true")
}

async fn wait(cx: Context<'_>, objects: &Objects<'_>, object: &Object, start: Instant) -> Result<State> {
    loop {
        let live = objects.live(&object.key, &object.version).await;
        let live = live.map_err(|it| Error::environment(format!("read {}: {}", object.title, error::message(&it))))?;
        let (_, live) = live.ok_or_else(|| Error::environment(format!("{} was deleted meanwhile", object.title)))?;
        let state = state(&live);
        let limit = match &state {
            State::Served(_) => Duration::ZERO,
            State::Conflict(_) | State::Idle => MAX_CONFLICT,
            State::Pending(_) => MAX_WAIT.min(cx.timeout()),
        };
        if start.elapsed() >= limit {
            return Ok(state);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn one_address_must_have_all_ports() {
        let conflict = json!([{"type": "coxswain/LoadBalancerReady", "reason": "PortConflict", "message": "taken"}]);
        let partial = json!({"ip": "192.0.2.1", "ports": [{"port": 53}, {"port": 80, "error": "coxswain/PortInUse"}]});
        let complete = json!({"ip": "192.0.2.2", "ports": [{"port": 53}, {"port": 80}]});
        let of = |entries: Value| {
            state(&json!({"status": {"conditions": conflict.clone(), "loadBalancer": {"ingress": entries}}}))
        };
        assert_eq!(of(json!([partial.clone()])), State::Conflict("taken".into()));
        assert_eq!(of(json!([partial, complete])), State::Served(vec!["192.0.2.2".into()]));
        assert!(matches!(state(&json!({})), State::Pending(_)));
    }

    #[test]
    fn the_user_of_a_port_is_found_before_the_apply() {
        let holder = |reason: &str| {
            let ports = json!([{"port": 53, "protocol": "UDP"}, {"port": 22, "protocol": "TCP", "error": "taken"}]);
            let conditions = json!([{"type": "coxswain/LoadBalancerReady", "reason": reason}]);
            let status = json!({"conditions": conditions, "loadBalancer": {"ingress": [{"ports": ports}]}});
            json!({"metadata": {"namespace": "a", "name": "dns"}, "status": status})
        };
        let metadata = json!({"namespace": "default", "name": "kubernetes"});
        let api = json!({"metadata": metadata, "spec": {"ports": [{"port": 443, "targetPort": 6443}]}});
        assert!(!share_node_addresses(std::slice::from_ref(&api)));
        assert!(!share_node_addresses(&[holder("AddressFromRange"), holder("NodeAddresses")]));
        let (services, ingress) = ([api, holder("NodeAddresses")], json!({"data": {"80": ""}}));
        assert!(share_node_addresses(&services));
        for (protocol, number, expected) in [
            ("UDP", 53, Some("Service a/dns")),
            ("TCP", 53, None),
            ("TCP", 22, None),
            ("TCP", 443, None),
            ("TCP", 6443, Some("the API server")),
            ("TCP", 80, Some("the built-in Ingress")),
        ] {
            assert_eq!(user(&services, &ingress, protocol, number).as_deref(), expected, "{protocol} {number}");
        }
    }
}
