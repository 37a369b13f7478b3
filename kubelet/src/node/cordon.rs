//! Keeps a node cordoned when its drained Node is deleted and registers again, until the process restarts.

use std::collections::BTreeMap;

use client::{Api, Backoff};
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::agent::Agent;

/// Marks a cordon as the kubelet's. The value is `PROCESS/RANGES`: the process that set it, and how many Pod ranges the
/// deleted Node had.
const ANNOTATION: &str = "coxswain/cordoned-until-restart";

/// Identifies this process. The start time survives `exec`, by which `cox` restarts itself unasked.
fn process(agent: &Agent) -> String {
    format!("{}-{}-{}", agent.machine.boot_id, std::process::id(), agent.machine.process_start)
}

fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true)
}

fn pod_ranges(node: &Node) -> usize {
    node.spec.as_ref().and_then(|spec| spec.pod_cidrs.as_ref()).map_or(0, Vec::len)
}

/// Cordons a Node that is about to be created, if the last one that this kubelet saw was cordoned.
pub(super) fn inherit(agent: &Agent, node: &mut Node) {
    if let Some(deleted) = agent.node.borrow().as_deref() {
        copy_cordon(deleted, node, &process(agent));
    }
}

fn copy_cordon(deleted: &Node, node: &mut Node, process: &str) {
    if is_cordoned(deleted) {
        node.spec.get_or_insert_default().unschedulable = Some(true);
        let annotations = node.metadata.annotations.get_or_insert_with(BTreeMap::new);
        annotations.insert(ANNOTATION.to_owned(), format!("{process}/{}", pod_ranges(deleted)));
    }
}

/// The patch that ends the kubelet's cordon, if that is due.
fn release(node: &Node, process: &str) -> Option<Value> {
    let value = node.metadata.annotations.as_ref()?.get(ANNOTATION)?;
    let (owner, ranges) = value.rsplit_once('/').unwrap_or_default();
    // A Node that gains an address family was deleted for that, and not to retire its machine.
    let is_upgraded = ranges.parse().is_ok_and(|ranges: usize| ranges > 0 && pod_ranges(node) > ranges);
    // Once a user has uncordoned the node, a later cordon is theirs. The version protects one that is not seen yet.
    (owner != process || is_upgraded || !is_cordoned(node)).then(|| {
        let metadata = json!({"resourceVersion": node.metadata.resource_version, "annotations": {ANNOTATION: null}});
        json!({"metadata": metadata, "spec": {"unschedulable": null}})
    })
}

/// Ends the kubelet's cordon when that is due. Runs until it is dropped.
pub(super) async fn run(agent: &Agent) {
    let (api, process): (Api<Node>, _) = (Api::all(agent.client.clone()), process(agent));
    let (mut nodes, mut backoff) = (agent.node.subscribe(), Backoff::default());
    loop {
        let patch = nodes.borrow_and_update().as_deref().and_then(|node| release(node, &process));
        if let Some(patch) = patch {
            match api.patch(&agent.config.node_name, &PatchParams::default(), &Patch::Merge(&patch)).await {
                Ok(_) => backoff = Backoff::default(),
                // The Node has changed or is gone, which the watch will report.
                Err(client::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
                Err(error) => {
                    tracing::warn!(%error, "uncordoning the node failed");
                    tokio::time::sleep(backoff.wait()).await;
                    continue;
                }
            }
        }
        if nodes.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn node(is_cordoned: bool, ranges: usize) -> Node {
        let ranges = &["10.0.0.0/24", "fd00::/64"][..ranges];
        let spec = json!({"unschedulable": is_cordoned, "podCIDRs": ranges});
        client::json::from_value(&json!({"metadata": {"resourceVersion": "7"}, "spec": spec})).unwrap()
    }

    #[test]
    fn only_a_cordoned_node_registers_cordoned() {
        for was_cordoned in [false, true] {
            let mut new = Node::default();
            copy_cordon(&node(was_cordoned, 1), &mut new, "first");
            assert_eq!((is_cordoned(&new), new.metadata.annotations.is_some()), (was_cordoned, was_cordoned));
        }
        assert_eq!(release(&node(true, 1), "first"), None, "a user's cordon stays");
    }

    #[test]
    fn the_cordon_ends_with_the_process_a_new_family_or_an_uncordon() {
        for (old_ranges, new_ranges, process, is_uncordoned, ends) in [
            (1, 1, "first", false, false),
            (1, 0, "first", false, false),
            (0, 1, "first", false, false),
            (1, 1, "second", false, true),
            (1, 2, "first", false, true),
            (1, 1, "first", true, true),
        ] {
            let mut new = node(false, new_ranges);
            copy_cordon(&node(true, old_ranges), &mut new, "first");
            new.spec.as_mut().unwrap().unschedulable = Some(!is_uncordoned);
            let version = release(&new, process).map(|patch| patch["metadata"]["resourceVersion"].clone());
            assert_eq!(version, ends.then(|| json!("7")), "{old_ranges} {new_ranges} {process} {is_uncordoned}");
        }
    }
}
