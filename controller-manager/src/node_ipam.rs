//! Gives each Node its part of the Pod network (`spec.podCIDR`).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use anyhow::Context as _;
use api::NamespacedName;
use client::informer::{Change, key_of};
use client::{Api, EventType, WorkQueue};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use util::cidr::IpNet;

use crate::context::{Context, is_code};

const NAME: &str = "node-controller";

/// What the Nodes in the cache do not show.
#[derive(Default)]
struct Allocations {
    /// By Node UID, from before the write until the cache shows it. A write that failed may still have been stored.
    reserved: HashMap<String, Vec<IpNet>>,
    /// Nodes that found no free subnet, and wait for a deletion.
    waiting: HashSet<NamespacedName>,
}

impl Allocations {
    /// The subnets for a Node, which are the same on each retry. `None` if a range is used up.
    fn reserve(
        &mut self,
        node: &Node,
        nodes: &[Arc<Node>],
        ranges: &[(IpNet, u8)],
    ) -> anyhow::Result<Option<Vec<IpNet>>> {
        let uid = node.uid().unwrap_or_default();
        if let Some(cidrs) = self.reserved.get(&uid) {
            return Ok(Some(cidrs.clone()));
        }
        let mut taken: Vec<IpNet> = self.reserved.values().flatten().copied().collect();
        taken.extend(nodes.iter().flat_map(|node| pod_cidrs(node)));
        let free = free_parts(ranges, &taken)?;
        if let Some(cidrs) = &free {
            self.reserved.insert(uid, cidrs.clone());
        } else {
            self.waiting.insert(key_of(node));
        }
        Ok(free)
    }

    /// Follows a change of the cache, and returns the Nodes to reconcile.
    fn observe(&mut self, change: &Change<'_, Node>) -> Vec<NamespacedName> {
        let (gone, current) = match change {
            Change::Added(node) => (None, Some(*node)),
            Change::Deleted(node) => (Some(*node), None),
            // After a relist, a Node that was replaced arrives as an update.
            Change::Updated { old, new } => ((old.metadata.uid != new.metadata.uid).then_some(*old), Some(*new)),
        };
        let assigned = current.filter(|node| pod_cidr(node).is_some());
        let mut is_freed = gone.is_some();
        for node in gone.into_iter().chain(assigned) {
            // If the Node got other subnets from someone else, the reserved ones are free again.
            is_freed |= self.reserved.remove(node.metadata.uid.as_deref().unwrap_or_default()).is_some();
        }
        let mut keys: Vec<_> = if is_freed { self.waiting.drain().collect() } else { Vec::new() };
        let unassigned = current.filter(|_| assigned.is_none()).map(|node| key_of(&**node));
        keys.extend(unassigned.filter(|key| !self.waiting.contains(key)));
        keys
    }
}

pub fn start(context: &Arc<Context>) {
    let queue: WorkQueue<_> = context.queue();
    let allocations: Arc<Mutex<Allocations>> = Arc::default();
    let (changed, observed) = (queue.clone(), Arc::clone(&allocations));
    context.nodes.on_change(move |change| {
        let keys = observed.lock().observe(change);
        keys.into_iter().for_each(|key| changed.add(key));
    });
    let nodes = context.nodes.clone();
    let ready = async move { nodes.synced().await };
    let (client, context_) = (context.client(NAME), Arc::clone(context));
    let recorder = context.recorder("cidrAllocator");
    context.spawn(NAME, queue, 1, ready, move |key| {
        let (client, context) = (client.clone(), Arc::clone(&context_));
        let (recorder, allocations) = (recorder.clone(), Arc::clone(&allocations));
        async move {
            // The cache is read under the lock, so each later change finds the reservation or the waiting Node.
            let (node, reserved) = {
                let mut allocations = allocations.lock();
                let Some(node) = context.nodes.get("", &key.name).filter(|node| pod_cidr(node).is_none()) else {
                    return Ok(());
                };
                let reserved = allocations.reserve(&node, &context.nodes.list(), &context.config.pod_ranges)?;
                (node, reserved)
            };
            let Some(cidrs) = reserved else {
                recorder.about(&*node, EventType::Normal, "CIDRNotAvailable", "Node status is now: CIDRNotAvailable");
                tracing::debug!(node = key.name, "the Pod network is used up: none left for the Node");
                return Ok(());
            };
            let cidrs: Vec<String> = cidrs.iter().map(IpNet::to_string).collect();
            // The UID keeps the subnets from a new Node of the same name, for which they are not reserved.
            let patch = serde_json::json!({
                "metadata": {"uid": node.uid()}, "spec": {"podCIDR": cidrs.first(), "podCIDRs": cidrs},
            });
            let api: Api<Node> = Api::all(client);
            match api.patch(&node.name_any(), &PatchParams::default(), &Patch::Strategic(patch)).await {
                Err(error) if !is_code(&error, 404) => {
                    let cidrs = cidrs.join(",");
                    let message = format!("Cannot assign the Pod CIDR {cidrs}: {error}");
                    recorder.about(&*node, EventType::Warning, "CIDRAssignmentFailed", message);
                    Err(error).with_context(|| format!("assign Node {} the Pod CIDR {cidrs}", key.name))
                }
                _ => Ok(()),
            }
        }
    });
}

fn pod_cidr(node: &Node) -> Option<&str> {
    node.spec.as_ref()?.pod_cidr.as_deref().filter(|cidr| !cidr.is_empty())
}

fn pod_cidrs(node: &Node) -> Vec<IpNet> {
    let all = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr));
    all.filter_map(|cidr| util::cidr::parse(cidr).ok()).collect()
}

/// The first part of each range that overlaps nothing in `taken`, or `None` if one of them is used up.
fn free_parts(ranges: &[(IpNet, u8)], taken: &[IpNet]) -> anyhow::Result<Option<Vec<IpNet>>> {
    let first_free = |(range, mask): &(IpNet, u8)| {
        let parts = range.subnets(*mask).ok().filter(|_| *mask <= range.max_prefix_len() - 2);
        let mut parts =
            parts.with_context(|| format!("the Pod network {range} cannot be split into /{mask} subnets"))?;
        // A Node that was created with its own podCIDR may have one of any size.
        let (larger, within): (Vec<IpNet>, Vec<IpNet>) = taken.iter().partition(|cidr| cidr.prefix_len() < *mask);
        let used: HashSet<IpNet> =
            within.iter().filter_map(|cidr| Some(IpNet::new(cidr.addr(), *mask).ok()?.trunc())).collect();
        Ok(parts.find(|part| !used.contains(part) && !larger.iter().any(|cidr| cidr.contains(part))))
    };
    ranges.iter().map(first_free).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn nets(texts: &[&str]) -> Vec<IpNet> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn node(name: &str, uid: &str, cidr: Option<&str>) -> Arc<Node> {
        let node = serde_json::json!({"metadata": {"name": name, "uid": uid}, "spec": {"podCIDR": cidr}});
        Arc::new(serde_json::from_value(node).unwrap())
    }

    #[test]
    fn parts_are_given_in_turn_until_there_are_none() {
        let ranges = [("fd00:1::/56".parse().unwrap(), 64), ("10.1.0.0/23".parse().unwrap(), 24)];
        let mut taken = Vec::new();
        for expected in [["fd00:1::/64", "10.1.0.0/24"], ["fd00:1:0:1::/64", "10.1.1.0/24"]] {
            let cidrs = free_parts(&ranges, &taken).unwrap().unwrap();
            assert_eq!(cidrs, nets(&expected));
            taken.extend(cidrs);
        }
        assert_eq!(free_parts(&ranges, &taken).unwrap(), None);
        taken.retain(|cidr| cidr.to_string() != "10.1.0.0/24");
        assert_eq!(free_parts(&ranges, &taken).unwrap().unwrap(), nets(&["fd00:1:0:2::/64", "10.1.0.0/24"]));
        assert!(free_parts(&[("10.1.0.0/28".parse().unwrap(), 24)], &taken).is_err());
    }

    #[test]
    fn a_subnet_of_another_size_occupies_all_that_it_overlaps() {
        let ranges = [("10.1.0.0/16".parse().unwrap(), 24)];
        let cases: [(&[&str], Option<&str>); 4] = [
            (&["10.1.0.0/22"], Some("10.1.4.0/24")),
            (&["10.1.0.128/25", "10.1.1.4/30"], Some("10.1.2.0/24")),
            (&["10.2.0.0/22", "::/0", "fd00::/64"], Some("10.1.0.0/24")),
            (&["10.0.0.0/8"], None),
        ];
        for (taken, expected) in cases {
            assert_eq!(free_parts(&ranges, &nets(taken)).unwrap(), expected.map(|cidr| nets(&[cidr])), "{taken:?}");
        }
    }

    #[test]
    fn a_subnet_is_reserved_until_the_cache_shows_the_outcome() {
        let ranges = [("10.1.0.0/24".parse().unwrap(), 24)];
        let only = Some(nets(&["10.1.0.0/24"]));
        let (a, b) = (node("a", "1", None), node("b", "2", None));
        let nodes = [Arc::clone(&a), Arc::clone(&b)];
        let (replaced, elsewhere) = (node("a", "3", Some("10.2.0.0/24")), node("a", "1", Some("10.2.0.0/24")));
        let outcomes = [
            Change::Deleted(&a),
            Change::Updated { old: &a, new: &replaced },
            Change::Updated { old: &a, new: &elsewhere },
        ];
        for outcome in outcomes {
            let mut allocations = Allocations::default();
            assert_eq!(allocations.reserve(&a, &nodes, &ranges).unwrap(), only);
            assert_eq!(allocations.reserve(&b, &nodes, &ranges).unwrap(), None);
            assert_eq!(allocations.reserve(&a, &nodes, &ranges).unwrap(), only, "a retry");
            assert!(allocations.observe(&Change::Updated { old: &b, new: &b }).is_empty());
            assert_eq!(allocations.observe(&outcome), [key_of(&*b)]);
            assert_eq!(allocations.reserve(&b, &nodes[1..], &ranges).unwrap(), only);
        }
    }
}
