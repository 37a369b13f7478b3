//! Pure: counts ready nodes by zone, and decides when so many have failed that evictions would do harm.
//!
//! When most nodes fail together, the cause is more likely the network or the servers, and the remaining nodes could
//! not take the Pods anyway.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;

use super::plan::is_ready;

/// Nodes with this label are not counted.
const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";
/// Upstream's `--unhealthy-zone-threshold`.
const UNHEALTHY_PERCENT: usize = 55;
/// A zone with fewer failed nodes is never unhealthy.
const UNHEALTHY_NODES: usize = 3;

/// Why a node that is not ready gets no `NoExecute` taint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    NoNodeReady,
    UnhealthyZone,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Zone {
    region: String,
    name: String,
}

impl Zone {
    fn of(node: &Node) -> Self {
        let label = |part: &str| {
            let value = |prefix: &str| node.labels().get(&format!("{prefix}.kubernetes.io/{part}"));
            value("failure-domain.beta").or_else(|| value("topology")).cloned().unwrap_or_default()
        };
        Self { region: label("region"), name: label("zone") }
    }
}

/// How a node is counted.
#[derive(Clone, Debug)]
struct Member {
    zone: Zone,
    is_ready: bool,
    is_excluded: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    ready: usize,
    failed: usize,
}

impl Count {
    fn of(&mut self, member: &Member) -> &mut usize {
        if member.is_ready { &mut self.ready } else { &mut self.failed }
    }

    /// A zone that has failed as a whole is not unhealthy: its Pods should move to the other zones.
    fn is_unhealthy(self) -> bool {
        self.ready > 0
            && self.failed >= UNHEALTHY_NODES
            && self.failed * 100 >= (self.ready + self.failed) * UNHEALTHY_PERCENT
    }
}

/// The health of all zones.
#[derive(Debug, Default)]
pub struct Zones {
    members: HashMap<String, Member>,
    zones: HashMap<Zone, Count>,
    total: Count,
}

impl Zones {
    /// Records a Node's state, or its deletion. Returns the failed nodes for which [`Self::pause`] may have changed.
    pub fn update(&mut self, name: &str, node: Option<&Node>) -> Vec<String> {
        let old = self.members.remove(name);
        let new = node.map(|node| Member {
            zone: Zone::of(node),
            is_ready: is_ready(node),
            is_excluded: node.labels().contains_key(EXCLUDED),
        });
        let pauses = |zones: &Self| [&old, &new].map(|member| zones.pause_in(&member.as_ref()?.zone));
        let before = pauses(self);
        old.iter().for_each(|old| self.count(old, |count| count - 1));
        new.iter().for_each(|new| self.count(new, |count| count + 1));
        let is_changed = before != pauses(self);
        self.members.extend(new.map(|new| (name.to_owned(), new)));
        if !is_changed {
            return Vec::new();
        }
        self.members.iter().filter(|(_, member)| !member.is_ready).map(|(name, _)| name.clone()).collect()
    }

    fn count(&mut self, member: &Member, change: fn(usize) -> usize) {
        if member.is_excluded {
            return;
        }
        let in_zone = self.zones.entry(member.zone.clone()).or_default();
        for count in [in_zone.of(member), self.total.of(member)] {
            *count = change(*count);
        }
        if *in_zone == Count::default() {
            self.zones.remove(&member.zone);
        }
    }

    /// Why evictions are paused in the node's zone, if they are.
    pub fn pause(&self, node: &Node) -> Option<Pause> {
        self.pause_in(&Zone::of(node))
    }

    fn pause_in(&self, zone: &Zone) -> Option<Pause> {
        if self.total.ready == 0 && self.total.failed > 0 {
            return Some(Pause::NoNodeReady);
        }
        self.zones.get(zone)?.is_unhealthy().then_some(Pause::UnhealthyZone)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    /// The letter is the zone, in upper case if the node is ready. `x` is an excluded node of zone `a`.
    fn node(index: usize, letter: char) -> Node {
        let zone = letter.to_ascii_lowercase();
        let mut labels = json!({"topology.kubernetes.io/zone": if zone == 'x' { 'a' } else { zone }});
        if zone == 'x' {
            labels[EXCLUDED] = json!("");
        }
        let status = if letter.is_uppercase() { "True" } else { "Unknown" };
        let status = json!({"conditions": [{"type": "Ready", "status": status}]});
        serde_json::from_value(json!({"metadata": {"name": index.to_string(), "labels": labels}, "status": status}))
            .unwrap()
    }

    #[test]
    fn evictions_pause_when_most_nodes_fail() {
        let cases = [
            ("a", Some(Pause::NoNodeReady)),
            ("ab", Some(Pause::NoNodeReady)),
            ("aX", Some(Pause::NoNodeReady)),
            ("x", None),
            ("aA", None),
            ("aaA", None),
            ("aaaB", None),
            ("aaaAAA", None),
            ("aaxA", None),
            ("abbbB", None),
            ("aaaAA", Some(Pause::UnhealthyZone)),
            ("aaaABBBB", Some(Pause::UnhealthyZone)),
        ];
        for (letters, expected) in cases {
            let mut zones = Zones::default();
            let nodes: Vec<_> = letters.chars().enumerate().map(|(index, letter)| node(index, letter)).collect();
            for node in &nodes {
                zones.update(&node.name_any(), Some(node));
            }
            assert_eq!(zones.pause(&nodes[0]), expected, "{letters}");
        }
    }

    #[test]
    fn every_failed_node_whose_pause_changes_is_reconciled() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut zones, mut nodes) = (Zones::default(), vec![None::<Node>; 6]);
            for _ in 0..60 {
                let index = random.usize(..nodes.len());
                let letter = char::from(*random.choice(b"aaaaAbBxX").unwrap());
                let new = (random.u8(..6) > 0).then(|| node(index, letter));
                nodes[index] = None;
                let others = || nodes.iter().flatten().filter(|node| !is_ready(node));
                let before: Vec<_> = others().map(|node| zones.pause(node)).collect();
                let woken = zones.update(&index.to_string(), new.as_ref());
                for (node, before) in others().zip(before) {
                    assert!(zones.pause(node) == before || woken.contains(&node.name_any()), "seed {seed}");
                }
                nodes[index] = new;
            }
            for node in nodes.iter().flatten() {
                zones.update(&node.name_any(), None);
            }
            assert!(zones.zones.is_empty() && zones.members.is_empty(), "seed {seed}");
        }
    }
}
