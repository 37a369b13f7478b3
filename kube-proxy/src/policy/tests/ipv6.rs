//! Pods with two addresses, link-local addresses, neighbour discovery, and IPv6 clients that the node relays.

use client::FromJson;
use serde_json::{Value, json};

use super::kernel::{Kernel, Packet, link_to};
use super::{Fixture, ip};
use crate::model::{Name, Protocol};
use crate::plan::base::RELAY_MARK;
use crate::policy::Ipv6Clients;
use crate::policy::diff::Ruleset;
use crate::policy::model::Pod;
use crate::policy::objects::Object;
use crate::policy::render::SourceCheck;

pub const DUAL_STACK: [&str; 2] = ["10.244.0.0/16", "fd00::af4:0/112"];

/// The dual-stack Pods `web` (host 2) and `client` (host 3) on this node. The policy isolates `web`.
fn with_policy(cluster_cidrs: &[&str], rules: &Value) -> Fixture {
    let mut fixture = Fixture::with_ranges(cluster_cidrs);
    for (name, host) in [("web", 2), ("client", 3)] {
        let object = json!({"metadata": {"namespace": "default", "name": name, "uid": name, "labels": {"app": name}},
            "nodeName": "n1", "address": format!("10.244.1.{host}"),
            "secondaryAddress": format!("fd00::af4:10{host}")});
        let entries = Pod::from_api(&Object::from_json(&object.to_string()).unwrap(), "n1");
        fixture.cluster.set_pod(&Name::new("default", name), entries);
    }
    let spec = json!({"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Ingress", "Egress"],
        "ingress": rules, "egress": rules});
    fixture.set_policy("default", "policy", 10, &spec);
    fixture.commit();
    fixture
}

#[test]
fn a_selector_covers_both_addresses_and_a_block_only_its_family() {
    let cases = [
        (json!({"podSelector": {"matchLabels": {"app": "client"}}}), [true, true]),
        (json!({"podSelector": {"matchLabels": {"app": "other"}}}), [false, false]),
        (json!({"ipBlock": {"cidr": "0.0.0.0/0"}}), [true, false]),
        (json!({"ipBlock": {"cidr": "::/0"}}), [false, true]),
    ];
    for (peer, expected) in cases {
        let mut fixture = with_policy(&DUAL_STACK, &json!([{"from": [peer], "to": [peer]}]));
        for (from, to) in [(3, 2), (2, 3)] {
            let allows = |prefix| fixture.allows(&format!("{prefix}10.244.1.{from} {prefix}10.244.1.{to} TCP 80"));
            assert_eq!(["", "fd00::"].map(allows), expected, "{peer}");
        }
        fixture.cluster.set_pod(&Name::new("default", "client"), None);
        assert!(fixture.cluster.released().iter().eq(&[ip("10.244.1.3"), ip("fd00::af4:103")]));
    }
}

#[test]
fn an_isolated_pod_finds_its_gateway_and_nothing_else_on_its_link() {
    for cluster_cidrs in [&DUAL_STACK[..], &DUAL_STACK[1..]] {
        let fixture = with_policy(cluster_cidrs, &json!([]));
        for source in ["fe80::10.244.1.2", "fd00::10.244.1.2"] {
            let allows = |what| fixture.allows(&format!("{source} fe80::10.244.1.1 {what}"));
            assert!(allows("ICMPv6 135") && allows("ICMPv6 136"), "{source}");
            assert!(!["TCP 22", "ICMPv6 128", "ICMPv6 134", "ICMPv6 137"].into_iter().any(allows), "{source}");
        }
        assert!(!fixture.allows("fd00::10.244.1.2 fd00::10.244.1.3 ICMPv6 135"), "only the node is a neighbour");
        assert_eq!(fixture.allows("10.244.1.3 198.51.100.7 TCP 80"), cluster_cidrs.len() == 2);
    }
}

#[test]
fn relayed_clients_are_not_exempt_as_the_node_is() {
    let fixture = with_policy(&DUAL_STACK[..1], &json!([{"ports": [{"port": 80}]}]));
    for (port, expected) in [(80, true), (81, false)] {
        let own = through_node_port(&format!("192.0.2.1 10.244.1.2 TCP {port}"));
        assert!(fixture.kernel.accepts(&own));
        assert_eq!(fixture.kernel.accepts(&Packet { mark: RELAY_MARK, ..own }), expected);
        let of_ingress = through_node_port(&format!("10.244.1.0 10.244.1.2 TCP {port}"));
        assert_eq!(fixture.kernel.accepts(&of_ingress), expected);
    }
    let to_other_node = Packet { mark: RELAY_MARK, ..through_node_port("192.0.2.1 10.244.2.2 TCP 81") };
    assert!(fixture.kernel.accepts(&to_other_node));
}

fn through_node_port(connection: &str) -> Packet {
    Packet { first_link: Some("lo".to_owned()), ..Packet::parse(connection) }
}

#[test]
fn a_relayed_client_counts_as_the_node_unless_the_rule_has_ipv6_blocks() {
    let block = |cidr: &str| json!({"ipBlock": {"cidr": cidr}});
    let most = json!({"ipBlock": {"cidr": "::/0", "except": ["2001:db8:2::/48"]}});
    for (rule, expected) in [
        (json!({"from": [block("0.0.0.0/0")]}), [true, true]),
        (json!({"from": [block("192.0.2.1/32")]}), [true, true]),
        (json!({"from": [block("198.51.100.0/24")]}), [false, false]),
        (json!({"from": [block("2001:db8:1::/48")]}), [true, false]),
        (json!({"from": [block("0.0.0.0/0"), most]}), [true, false]),
        (json!({"from": [block("::/0")], "ports": [{"port": 81}]}), [false, false]),
        (json!({"from": [block("::/0")], "ports": [{"port": 80, "protocol": "UDP"}]}), [false, false]),
    ] {
        let (fixture, clients) = (with_policy(&DUAL_STACK[..1], &json!([rule])), Ipv6Clients::default());
        clients.update(&fixture.cluster);
        let relayed = Packet { mark: RELAY_MARK, ..through_node_port("192.0.2.1 10.244.1.2 TCP 80") };
        let passes = |client| {
            clients.admits(ip(client), Protocol::Tcp, (ip("10.244.1.2"), 80).into()) || fixture.kernel.accepts(&relayed)
        };
        assert_eq!(["2001:db8:1::7", "2001:db8:2::7"].map(passes), expected, "{rule}");
    }
}

#[test]
fn without_fib_a_link_may_use_both_addresses_of_its_pod() {
    let (ruleset, kernel) = (Ruleset::new(SourceCheck::LinkName), Kernel::default());
    let mut fixture = Fixture { ruleset, kernel, ..with_policy(&DUAL_STACK, &json!([{}])) };
    fixture.commit();
    for connection in ["10.244.1.3 10.244.1.2 TCP 80", "fd00::af4:103 fd00::af4:102 TCP 80"] {
        let genuine = Packet::parse(connection);
        assert!(fixture.kernel.accepts(&genuine), "{connection}");
        assert!(!fixture.kernel.accepts(&Packet { from_link: link_to(ip("10.244.1.2")), ..genuine }), "{connection}");
    }
}
