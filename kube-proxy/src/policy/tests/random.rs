//! Random changes to random clusters. After each, the rules must agree with a direct evaluation of the API's JSON.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_json::{Value, json};
use util::cidr::IpNet;

use super::kernel::Kernel;
use super::{Fixture, ip, node_of, pod};
use crate::model::Name;
use crate::policy::diff::Ruleset;

const NAMESPACES: [&str; 3] = ["x", "y", "z"];
const POD_ADDRESSES: [&str; 8] = [
    "10.244.1.2",
    "10.244.1.3",
    "10.244.1.4",
    "10.244.2.2",
    "fd00::af4:102",
    "fd00::af4:103",
    "fd00::af4:104",
    "fd00::af4:202",
];
const OUTSIDE: [&str; 4] = ["198.51.100.7", "255.255.255.254", "2001:db8::7", "ffff::fffe"];
const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];

/// An xorshift generator, so that a seed repeats its case.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 16) as usize % limit
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn list(&mut self, most: usize, item: impl Fn(&mut Self) -> Value) -> Value {
        (0..self.below(most + 1)).map(|_| item(self)).collect()
    }

    fn labels(&mut self) -> Value {
        let pairs = (0..self.below(3)).map(|_| (self.pick(&["a", "b"]), self.pick(&["1", "2"])));
        pairs.collect()
    }

    fn selector(&mut self) -> Value {
        let key = self.pick(&["a", "b"]);
        match self.below(5) {
            0 => json!({}),
            1 => json!({"matchExpressions": [{"key": key, "operator": self.pick(&["Exists", "DoesNotExist"])}]}),
            2 => json!({"matchExpressions": [{"key": key, "operator": self.pick(&["In", "NotIn"]), "values": ["1"]}]}),
            _ => json!({"matchLabels": self.labels()}),
        }
    }

    fn peer(&mut self) -> Value {
        let (inner, outer) = self.pick(&[
            (["10.244.1.2/31", "10.244.1.3/32", "10.244.2.0/24", "10.244.1.4/30"], ["0.0.0.0/0", "10.244.0.0/16"]),
            (
                ["fd00::af4:102/127", "fd00::af4:103/128", "fd00::af4:200/120", "fd00::af4:104/126"],
                ["::/0", "fd00::/8"],
            ),
        ]);
        match self.below(5) {
            0 => json!({"podSelector": self.selector()}),
            1 => json!({"namespaceSelector": self.selector()}),
            2 => json!({"namespaceSelector": self.selector(), "podSelector": self.selector()}),
            3 => json!({"ipBlock": {"cidr": self.pick(&[inner[0], inner[2], "198.51.100.0/24", "::/0"])}}),
            _ => {
                let except = self.list(3, |random| random.pick(&inner).into());
                json!({"ipBlock": {"cidr": self.pick(&outer), "except": except}})
            }
        }
    }

    fn port(&mut self) -> Value {
        let protocol = self.pick(&PROTOCOLS);
        match self.below(4) {
            0 => json!({"protocol": protocol}),
            1 => json!({"protocol": protocol, "port": self.pick(&["web", "admin"])}),
            2 => json!({"protocol": protocol, "port": 81, "endPort": self.pick(&[81, 256, 65535])}),
            _ => json!({"protocol": protocol, "port": self.pick(&[80, 81])}),
        }
    }

    fn container_port(&mut self) -> Value {
        let (name, number) = (self.pick(&["web", "admin"]), self.pick(&[80, 81]));
        json!({"name": name, "containerPort": number, "protocol": self.pick(&PROTOCOLS)})
    }

    fn policy(&mut self) -> Value {
        let types = self.pick::<&[&str]>(&[&["Ingress"], &["Egress"], &["Ingress", "Egress"]]);
        let ingress = self.list(2, |r| json!({"from": r.list(3, Self::peer), "ports": r.list(2, Self::port)}));
        let egress = self.list(2, |r| json!({"to": r.list(3, Self::peer), "ports": r.list(2, Self::port)}));
        json!({"podSelector": self.selector(), "policyTypes": types, "ingress": ingress, "egress": egress})
    }
}

struct PlainPod {
    namespace: &'static str,
    labels: Value,
    ports: Value,
}

/// The cluster as plain JSON, and the API's semantics written down without any of the code under test.
#[derive(Default)]
struct Reference {
    namespaces: BTreeMap<&'static str, Value>,
    pods: BTreeMap<IpAddr, PlainPod>,
    policies: BTreeMap<Name, Value>,
}

struct Connection {
    client: IpAddr,
    server: IpAddr,
    protocol: &'static str,
    port: u64,
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn empty_or_any(list: &Value, matches: impl Fn(&Value) -> bool) -> bool {
    items(list).is_empty() || items(list).iter().any(matches)
}

fn selects(selector: &Value, labels: &Value) -> bool {
    let mut equal = selector["matchLabels"].as_object().into_iter().flatten();
    equal.all(|(key, value)| labels[key] == *value)
        && items(&selector["matchExpressions"]).iter().all(|test| {
            let value = &labels[test["key"].as_str().unwrap()];
            match test["operator"].as_str().unwrap() {
                "In" => items(&test["values"]).contains(value),
                "NotIn" => !items(&test["values"]).contains(value),
                "Exists" => !value.is_null(),
                _ => value.is_null(),
            }
        })
}

impl Reference {
    /// Node `n1` checks the ends of a connection that are its own Pods.
    fn allows(&self, connection: &Connection) -> bool {
        connection.client == connection.server
            || (self.end_allows(connection, "Egress") && self.end_allows(connection, "Ingress"))
    }

    fn end_allows(&self, connection: &Connection, kind: &str) -> bool {
        let (own, other, rules, peers) = match kind {
            "Ingress" => (connection.server, connection.client, "ingress", "from"),
            _ => (connection.client, connection.server, "egress", "to"),
        };
        if node_of(own) != "n1" {
            return true;
        }
        let Some(pod) = self.pods.get(&own) else { return false };
        let applies = |(name, spec): &(&Name, &Value)| {
            name.namespace == pod.namespace
                && items(&spec["policyTypes"]).contains(&kind.into())
                && selects(&spec["podSelector"], &pod.labels)
        };
        let policies: Vec<&Value> = self.policies.iter().filter(applies).map(|(_, spec)| spec).collect();
        policies.is_empty()
            || policies.iter().flat_map(|spec| items(&spec[rules])).any(|rule| {
                empty_or_any(&rule[peers], |peer| self.is_peer(peer, pod.namespace, other))
                    && empty_or_any(&rule["ports"], |port| self.is_port(port, connection))
            })
    }

    fn is_peer(&self, peer: &Value, namespace: &str, address: IpAddr) -> bool {
        let contains = |cidr: &Value| cidr.as_str().unwrap().parse::<IpNet>().is_ok_and(|net| net.contains(&address));
        if let Some(block) = peer.get("ipBlock") {
            return contains(&block["cidr"]) && !items(&block["except"]).iter().any(contains);
        }
        let Some(pod) = self.pods.get(&address) else { return false };
        let in_namespace = match peer.get("namespaceSelector") {
            Some(selector) => selects(selector, &self.namespaces[pod.namespace]),
            None => pod.namespace == namespace,
        };
        in_namespace && selects(&peer["podSelector"], &pod.labels)
    }

    fn is_port(&self, port: &Value, connection: &Connection) -> bool {
        let is_named = |own: &Value| {
            own["name"] == port["port"]
                && own["protocol"] == port["protocol"]
                && own["containerPort"] == connection.port
        };
        port["protocol"] == connection.protocol
            && match &port["port"] {
                Value::Null => true,
                Value::String(_) => {
                    self.pods.get(&connection.server).is_some_and(|pod| items(&pod.ports).iter().any(is_named))
                }
                first => {
                    let first = first.as_u64().unwrap();
                    (first..=port["endPort"].as_u64().unwrap_or(first)).contains(&connection.port)
                }
            }
    }
}

fn change(random: &mut Random, fixture: &mut Fixture, reference: &mut Reference) {
    let namespace = random.pick(&NAMESPACES);
    match random.below(5) {
        0 => {
            let labels = random.labels();
            fixture.set_namespace(namespace, &labels);
            reference.namespaces.insert(namespace, labels);
        }
        1 | 2 => {
            let name = Name::new(namespace, random.pick(&["one", "two"]));
            if random.below(4) == 0 {
                fixture.cluster.set_policy(name.clone(), None);
                reference.policies.remove(&name);
            } else {
                let spec = random.policy();
                fixture.set_policy(namespace, &name.name, 1, &spec);
                reference.policies.insert(name, spec);
            }
        }
        _ => {
            let name = random.pick(&POD_ADDRESSES);
            if let Some(old) = reference.pods.remove(&ip(name)).filter(|old| old.namespace != namespace) {
                fixture.cluster.set_pod(&Name::new(old.namespace, name), None);
            }
            if random.below(6) == 0 {
                fixture.cluster.set_pod(&Name::new(namespace, name), None);
            } else {
                let (labels, ports) = (random.labels(), random.list(3, Random::container_port));
                fixture.set_pod(pod(namespace, name, ip(name), &labels, &ports));
                reference.pods.insert(ip(name), PlainPod { namespace, labels, ports });
            }
        }
    }
}

#[test]
fn the_rules_agree_with_the_apis_semantics_after_every_change() {
    let addresses: Vec<IpAddr> = POD_ADDRESSES.iter().chain(&OUTSIDE).map(|address| ip(address)).collect();
    let mut outcomes = [0, 0];
    for seed in 1..=30 {
        let mut random = Random(0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(seed));
        let (mut fixture, mut reference) = (Fixture::with_ranges(&super::ipv6::DUAL_STACK), Reference::default());
        for namespace in NAMESPACES {
            fixture.set_namespace(namespace, &json!({}));
            reference.namespaces.insert(namespace, json!({}));
        }
        for step in 0..30 {
            for _ in 0..=random.below(4) {
                change(&mut random, &mut fixture, &mut reference);
            }
            fixture.commit();
            for _ in 0..100 {
                let (client, server) = (random.pick(&addresses), random.pick(&addresses));
                if client.is_ipv4() != server.is_ipv4() || (client == server && !reference.pods.contains_key(&client)) {
                    continue;
                }
                let (protocol, port) = (random.pick(&["TCP", "UDP", "SCTP", "ICMP"]), random.pick(&[80, 81, 256, 257]));
                let expected = reference.allows(&Connection { client, server, protocol, port });
                let text = format!("{client} {server} {protocol} {port}");
                assert_eq!(fixture.allows(&text), expected, "seed {seed}, step {step}: {text}");
                outcomes[usize::from(expected)] += 1;
            }
        }
        let mut rewritten = Kernel::default();
        rewritten.apply(&Ruleset::default().update(&mut fixture.cluster, &fixture.settings));
        assert_eq!(fixture.kernel.size(), rewritten.size(), "seed {seed}: the diffs left something behind");
    }
    assert!(outcomes.iter().all(|count| *count > 5000), "denied and allowed: {outcomes:?}");
}
