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

pub fn start(context: &Arc<Context>) {
    let queue: WorkQueue<_> = context.queue();
    let changed = queue.clone();
    // What was given is remembered, by the Node's UID: the informer shows it later.
    let given: Arc<Mutex<HashMap<String, Vec<String>>>> = Arc::default();
    // Nodes for which there was none left: they wait for another one to go.
    let waiting: Arc<Mutex<HashSet<NamespacedName>>> = Arc::default();
    let (free, in_vain) = (Arc::clone(&given), Arc::clone(&waiting));
    context.nodes.on_change(move |change| match change {
        Change::Deleted(node) => {
            free.lock().remove(node.metadata.uid.as_deref().unwrap_or_default());
            in_vain.lock().drain().for_each(|key| changed.add(key));
        }
        Change::Added(node) | Change::Updated { new: node, .. } if pod_cidr(node).is_none() => {
            let key = key_of(&***node);
            if !in_vain.lock().contains(&key) {
                changed.add(key);
            }
        }
        Change::Added(_) | Change::Updated { .. } => {}
    });
    let nodes = context.nodes.clone();
    let ready = async move { nodes.synced().await };
    let (client, context_) = (context.client(NAME), Arc::clone(context));
    let recorder = context.recorder("cidrAllocator");
    // One worker: two must not pick the same part.
    context.spawn(NAME, queue, 1, ready, move |key| {
        let (client, context) = (client.clone(), Arc::clone(&context_));
        let (recorder, given, waiting) = (recorder.clone(), Arc::clone(&given), Arc::clone(&waiting));
        async move {
            let Some(node) = context.nodes.get("", &key.name).filter(|node| pod_cidr(node).is_none()) else {
                return Ok(());
            };
            let uid = node.uid().unwrap_or_default();
            if given.lock().contains_key(&uid) {
                return Ok(());
            }
            let mut taken: HashSet<String> = given.lock().values().flatten().cloned().collect();
            taken.extend(context.nodes.list().iter().flat_map(|node| pod_cidrs(node)));
            let Some(cidrs) = free_parts(&context.config.pod_ranges, &taken)? else {
                recorder.about(&*node, EventType::Normal, "CIDRNotAvailable", "Node status is now: CIDRNotAvailable");
                tracing::debug!(node = key.name, "the Pod network is used up: none left for the Node");
                waiting.lock().insert(key);
                return Ok(());
            };
            let cidr = cidrs.join(",");
            let patch = serde_json::json!({"spec": {"podCIDR": cidrs.first(), "podCIDRs": cidrs}});
            let api: Api<Node> = Api::all(client);
            match api.patch(&node.name_any(), &PatchParams::default(), &Patch::Strategic(patch)).await {
                Ok(_) => {
                    given.lock().insert(uid.clone(), cidrs);
                    // It may have gone meanwhile, and its part is free again.
                    if context.nodes.get("", &key.name).is_none_or(|now| now.metadata.uid.as_ref() != Some(&uid)) {
                        given.lock().remove(&uid);
                    }
                    Ok(())
                }
                Err(error) if is_code(&error, 404) => Ok(()),
                Err(error) => Err(error).with_context(|| format!("assign Node {} the Pod CIDR {cidr}", key.name)),
            }
        }
    });
}

fn pod_cidr(node: &Node) -> Option<&str> {
    node.spec.as_ref()?.pod_cidr.as_deref().filter(|cidr| !cidr.is_empty())
}

fn pod_cidrs(node: &Node) -> Vec<String> {
    let all = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr));
    all.filter_map(|cidr| Some(util::cidr::parse(cidr).ok()?.to_string())).collect()
}

/// The first free part of each range, or `None` if one of them is used up.
fn free_parts(ranges: &[(IpNet, u8)], taken: &HashSet<String>) -> anyhow::Result<Option<Vec<String>>> {
    let first_free = |(range, mask): &(IpNet, u8)| {
        let parts = range.subnets(*mask).ok().filter(|_| *mask <= range.max_prefix_len() - 2);
        let parts = parts.with_context(|| format!("the Pod network {range} cannot be split into /{mask} subnets"))?;
        Ok(parts.map(|part| part.to_string()).find(|cidr| !taken.contains(cidr)))
    };
    ranges.iter().map(first_free).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parts_are_given_in_turn_until_there_are_none() {
        let ranges = [("fd00:1::/56".parse().unwrap(), 64), ("10.1.0.0/23".parse().unwrap(), 24)];
        let mut taken = HashSet::new();
        for expected in [["fd00:1::/64", "10.1.0.0/24"], ["fd00:1:0:1::/64", "10.1.1.0/24"]] {
            let cidrs = free_parts(&ranges, &taken).unwrap().unwrap();
            assert_eq!(cidrs, expected);
            taken.extend(cidrs);
        }
        assert_eq!(free_parts(&ranges, &taken).unwrap(), None);
        taken.remove("10.1.0.0/24");
        assert_eq!(free_parts(&ranges, &taken).unwrap().unwrap(), ["fd00:1:0:2::/64", "10.1.0.0/24"]);
        assert!(free_parts(&[("10.1.0.0/28".parse().unwrap(), 24)], &taken).is_err());
    }
}
