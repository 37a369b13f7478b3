//! What a namespace's policies allow a build.

#![allow(clippy::unwrap_used)]

use json::{Value, json};
use sandbox_spec::egress::{Egress, TCP};

use super::egress::{Peers, resolve, select};
use super::*;

fn input() -> Input {
    let mut input = Input { id: app::Id { namespace: "team".into(), name: "shop".into() }, ..Input::default() };
    input.settings.allow = vec!["10.96.0.7".into(), "10.244.0.5".into()];
    input.cluster.addresses = vec!["10.244.0.0/24".into(), "192.0.2.1".into()];
    input
}

fn policy(selector: &Value, rules: &Value) -> Value {
    json!({"metadata": {"name": "p"}, "spec": {"podSelector": selector, "policyTypes": ["Egress"], "egress": rules}})
}

/// A Service at 10.96.0.7:80 leads to the Pod 10.244.0.5:8080.
fn egress(rules: &Value) -> Egress {
    let metadata = json!({"namespace": "tools", "name": "mirror", "labels": {"kubernetes.io/service-name": "mirror"}});
    let namespace = |name: &str| json!({"metadata": {"name": name, "labels": {"name": name}}});
    let peers = Peers {
        namespaces: vec![namespace("tools"), namespace("kube-system")],
        pods: vec![json!({"metadata": {"namespace": "tools", "labels": {"app": "mirror"}}, "address": "10.244.0.5",
            "ports": [{"name": "web", "containerPort": 8080, "protocol": "TCP"}]})],
        services: vec![json!({"metadata": metadata, "spec": {"clusterIP": "10.96.0.7", "ports": [{"port": 80}]}})],
        slices: vec![json!({"metadata": metadata, "ports": [{"port": 8080}],
            "endpoints": [{"addresses": ["10.244.0.5"]}]})],
    };
    resolve(&select(&[policy(&json!({}), rules)], &input()).unwrap(), &peers, &input())
}

fn in_namespace(name: &str) -> Value {
    json!([{"namespaceSelector": {"matchLabels": {"name": name}}}])
}

#[test]
fn only_egress_policies_that_select_the_build_isolate_it() {
    let isolates = |policy: Value| select(&[policy], &input()).is_some();
    assert!(isolates(policy(&json!({"matchLabels": {BUILD_LABEL: "shop"}}), &json!([]))));
    assert!(!isolates(policy(&json!({"matchLabels": {"app": "web"}}), &json!([]))));
    assert!(!isolates(json!({"spec": {"podSelector": {}, "policyTypes": ["Ingress"]}})));
}

#[test]
fn peers_and_ports_become_addresses() {
    let targets = ["198.51.100.1:443", "198.51.100.200:80", "10.244.0.5:8080", "10.96.0.7:80"];
    let block = json!([{"ipBlock": {"cidr": "198.51.100.0/24", "except": ["198.51.100.128/25"]}}]);
    for (rules, expected) in [
        (json!([]), [false; 4]),
        (json!([{}]), [true; 4]),
        (json!([{"to": block}]), [true, false, false, false]),
        (json!([{"ports": [{"port": 443}, {"port": 80, "protocol": "UDP"}]}]), [true, false, false, false]),
        (json!([{"to": in_namespace("tools")}]), [false, false, true, true]),
        (json!([{"to": in_namespace("tools"), "ports": [{"port": "web"}]}]), [false, false, true, true]),
        (json!([{"to": in_namespace("tools"), "ports": [{"port": 80}]}]), [false; 4]),
        (json!([{"to": [{"podSelector": {}}]}]), [false; 4]),
    ] {
        let egress = egress(&rules);
        assert_eq!(targets.map(|target| egress.permits(TCP, target.parse().unwrap())), expected, "{rules}");
    }
}

#[test]
fn names_resolve_only_where_a_pod_could_reach_the_clusters_dns() {
    for (rules, expected) in [
        (json!([]), false),
        (json!([{"ports": [{"port": 443}]}]), false),
        (json!([{"to": in_namespace("tools")}]), false),
        (json!([{"to": [{"ipBlock": {"cidr": "198.51.100.0/24"}}]}]), false),
        (json!([{"to": [{"ipBlock": {"cidr": "10.244.0.0/16"}}]}]), true),
        (json!([{"to": in_namespace("kube-system"), "ports": [{"port": 53, "protocol": "UDP"}]}]), true),
    ] {
        assert_eq!(egress(&rules).allows_dns, expected, "{rules}");
    }
}

#[test]
fn a_policy_that_is_too_large_allows_nothing() {
    let ports: Vec<Value> = (1..=1001).map(|port| json!({"port": port})).collect();
    let egress = egress(&json!([{"ports": ports}]));
    assert!(egress.rules.is_empty() && !egress.allows_dns && egress.hint.contains("more than 1000 rules"));
}
