//! Classes, status addresses, and other holders of ports 80 and 443.

use std::sync::Arc;

use k8s_openapi::api::core::v1 as core;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::plan::class::{Class, select};
use crate::plan::model::{Service, class_of};
use crate::plan::nodes::{BLOCKED_PORTS, FEATURE, HostPorts, Node, holder, status_addresses};
use crate::plan::testing::{With as _, ingress};

fn read<K: DeserializeOwned>(object: Value) -> K {
    serde_json::from_value(object).unwrap()
}

#[test]
fn an_ingress_is_ours_by_its_class_or_the_only_default() {
    let class =
        |name: &str, is_ours, is_default| Class { name: name.into(), is_ours, is_default, has_parameters: false };
    let new = vec![class("cox", true, true), class("nginx", false, false), class("alias", true, false)];
    let upgraded = vec![class("cox", true, false)];
    let replaced = vec![class("cox", true, true), class("nginx", false, true)];
    for (classes, name, expected) in [
        (&new, None, true),
        (&new, Some("alias"), true),
        (&new, Some("nginx"), false),
        (&new, Some("missing"), false),
        (&upgraded, None, false),
        (&upgraded, Some("cox"), true),
        (&replaced, None, false),
        (&replaced, Some("cox"), true),
    ] {
        assert_eq!(select(classes, name).is_some(), expected, "{classes:?} {name:?}");
    }
    let legacy = ingress("i", &[]).annotated(&[("kubernetes.io/ingress.class", "traefik")]);
    assert_eq!(class_of(&read(legacy)).as_deref(), Some("traefik"));
}

fn node(ready: &str, labels: &Value, addresses: &[(&str, &str)]) -> Arc<Node> {
    let addresses: Vec<Value> = addresses.iter().map(|(kind, ip)| json!({"type": kind, "address": ip})).collect();
    let conditions = json!([{"type": "Ready", "status": ready}]);
    let status = json!({"addresses": addresses, "conditions": conditions, "declaredFeatures": [FEATURE]});
    Arc::new(read::<core::Node>(json!({"metadata": {"labels": labels}, "status": status})).into())
}

#[test]
fn the_status_lists_the_nodes_that_take_traffic() {
    let (none, excluded) = (json!({}), json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""}));
    let nodes = [
        node("True", &none, &[("InternalIP", "10.0.0.2"), ("ExternalIP", "192.0.2.2")]),
        node("True", &none, &[("InternalIP", "10.0.0.1"), ("Hostname", "one")]),
        node("Unknown", &none, &[("InternalIP", "10.0.0.3")]),
        node("True", &excluded, &[("InternalIP", "10.0.0.4")]),
    ];
    assert_eq!(status_addresses(&nodes, &[80, 443]), ["10.0.0.1", "192.0.2.2"]);
}

#[test]
fn the_status_has_both_families() {
    let none = json!({});
    let nodes = [
        node("True", &none, &[("InternalIP", "10.0.0.1"), ("InternalIP", "fd00::1")]),
        node("True", &none, &[("InternalIP", "10.0.0.2"), ("InternalIP", "2001:db8::2"), ("ExternalIP", "192.0.2.2")]),
        node("True", &none, &[("InternalIP", "10.0.0.3"), ("InternalIP", "fd00::3"), ("ExternalIP", "192.0.2.3")]),
    ];
    assert_eq!(status_addresses(&nodes, &[80]), ["10.0.0.1", "2001:db8::2", "192.0.2.2", "fd00::1", "192.0.2.3"]);
}

#[test]
fn the_status_omits_older_nodes_and_prefers_those_that_serve_all_ports() {
    let node = |ip: &str, feature: &str, blocked: &str| {
        let (addresses, ready) = (json!([{"type": "InternalIP", "address": ip}]), "True");
        let conditions = json!([{"type": "Ready", "status": ready}]);
        let status = json!({"addresses": addresses, "conditions": conditions, "declaredFeatures": [feature]});
        let node = json!({"metadata": {"annotations": {BLOCKED_PORTS: blocked}}, "status": status});
        Arc::new(Node::from(read::<core::Node>(node)))
    };
    let nodes = [
        node("10.0.0.1", FEATURE, ""),
        node("10.0.0.2", FEATURE, "80"),
        node("10.0.0.3", FEATURE, "80,443"),
        node("10.0.0.4", "Other", ""),
    ];
    assert_eq!(status_addresses(&nodes, &[80, 443]), ["10.0.0.1"]);
    assert_eq!(status_addresses(&nodes, &[443]), ["10.0.0.1", "10.0.0.2"]);
    assert_eq!(status_addresses(&nodes[1..], &[80, 443]), ["10.0.0.2"]);
    assert!(status_addresses(&nodes[2..], &[80, 443]).is_empty() && status_addresses(&nodes, &[]).is_empty());
}

#[test]
fn a_service_holds_a_port_only_on_a_nodes_address() {
    let nodes = [node("True", &json!({}), &[("InternalIP", "10.0.0.1")])];
    let balancer = |protocol| json!({"type": "LoadBalancer", "ports": [{"port": 80, "protocol": protocol}]});
    let refused = json!([{"port": 80, "protocol": "TCP", "error": "coxswain/PortInUse"}]);
    for (spec, entries, expected) in [
        (balancer("TCP"), json!([{"ip": "10.0.0.1"}]), true),
        (balancer("TCP"), json!([]), false),
        (balancer("TCP"), json!([{"ports": [{"port": 80, "protocol": "TCP"}]}]), true),
        (balancer("TCP"), json!([{"ip": "192.0.2.1"}]), false),
        (balancer("TCP"), json!([{"ip": "10.0.0.1", "ports": refused}]), false),
        (balancer("UDP"), json!([{"ip": "10.0.0.1"}]), false),
        (json!({"externalIPs": ["10.0.0.1"], "ports": [{"port": 80}]}), json!([]), true),
    ] {
        let object = json!({"metadata": {}, "spec": spec, "status": {"loadBalancer": {"ingress": entries}}});
        let services = [Arc::new(Service::from(read::<core::Service>(object.clone())))];
        assert_eq!(holder(80, &[], &services, &nodes).is_some(), expected, "{object}");
        let evicts = expected && spec["type"] == "LoadBalancer";
        assert_eq!(holder(80, &[80], &services, &nodes).is_some(), evicts, "{object}");
        assert!(holder(443, &[], &services, &nodes).is_none());
    }
}

#[test]
fn a_pod_holds_its_tcp_host_ports_until_it_has_ended() {
    for (port, phase, expected) in [
        (json!({"containerPort": 8443, "hostPort": 443}), "Pending", &[443][..]),
        (json!({"containerPort": 8443, "hostPort": 443}), "Failed", &[]),
        (json!({"containerPort": 80}), "Running", &[]),
        (json!({"containerPort": 80, "hostPort": 80, "protocol": "UDP"}), "Running", &[]),
        (json!({"containerPort": 80, "hostPort": 80, "hostIP": "127.0.0.1"}), "Running", &[]),
    ] {
        let spec = json!({"containers": [{"name": "c", "ports": [port]}]});
        let pod: core::Pod = read(json!({"metadata": {}, "spec": spec, "status": {"phase": phase}}));
        assert_eq!(HostPorts::from(pod).ports, expected, "{spec} {phase}");
    }
}
