//! The nodes of a copy, and the volumes that belong on each.

use std::collections::{BTreeMap, BTreeSet};

use backup::registry::{self, NODES, PODS, VOLUMES};
use json::Value;
use lab::{NodeSpec, Role};
use store::core::state::State;
use views::PodPhase;
use views::core::v1::{Node, PersistentVolume, Pod};
use volume_transfer::objects::{claim_of, hostname, is_local_path, node_named, node_of};

/// A `local-path` volume.
pub struct Volume {
    pub name: String,
    /// `NAMESPACE/NAME`.
    pub claim: String,
    /// Its Node may have been deleted.
    pub node: String,
}

fn saved_nodes(state: &State) -> Vec<Value> {
    registry::objects(state, NODES).map(|node| node.value).collect()
}

/// One node for each Node, beginning with `first`, the server that saved the backup.
///
/// A backup lacks the other nodes' settings. Those without which a kubelet would reject its Pods are inferred.
pub fn specs(state: &State, first: &str, servers: &[String]) -> Vec<NodeSpec> {
    let (nodes, sysctls) = (saved_nodes(state), sysctls_by_node(state));
    let others = nodes.iter().map(|node| Node::of(node).metadata().name()).filter(|name| *name != first);
    let spec = |name: &str| {
        let is_server = name == first || servers.iter().any(|server| server == name);
        let mut spec = NodeSpec::new(name, if is_server { Role::Server } else { Role::Agent });
        if let Some(node) = node_named(&nodes, name) {
            let pods = node.status().capacity().json()["pods"].as_str().and_then(|text| text.parse::<u16>().ok());
            spec.args.extend(pods.map(|count| format!("--kubelet-arg=max-pods={count}")));
            let label = Some(hostname(node)).filter(|label| *label != name);
            spec.args.extend(label.map(|label| format!("--node-label=kubernetes.io/hostname={label}")));
        }
        let allowed = sysctls.get(name).map(|names| Vec::from_iter(names.iter().map(String::as_str)).join(","));
        spec.args.extend(allowed.map(|names| format!("--kubelet-arg=allowed-unsafe-sysctls={names}")));
        spec
    };
    std::iter::once(first).chain(others).map(spec).collect()
}

/// The sysctls of running Pods. Only those of a Pod's own namespaces count, because the others are the host's.
fn sysctls_by_node(state: &State) -> BTreeMap<String, BTreeSet<String>> {
    const NAMESPACED: [&str; 5] = ["net.", "kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."];
    let mut found = BTreeMap::<_, BTreeSet<_>>::new();
    for stored in registry::objects(state, PODS) {
        let pod = Pod::of(&stored.value);
        for name in pod.spec().security_context().sysctls().iter().map(|sysctl| sysctl.name()) {
            let is_namespaced = NAMESPACED.iter().any(|prefix| name.replace('/', ".").starts_with(prefix));
            if is_namespaced && pod.status().phase() == Some(PodPhase::Running) {
                found.entry(pod.spec().node_name().to_owned()).or_default().insert(name.to_owned());
            }
        }
    }
    found
}

/// All `local-path` volumes, whether or not the backup has their data.
pub fn volumes(state: &State) -> Vec<Volume> {
    let nodes = saved_nodes(state);
    let volumes = registry::objects(state, VOLUMES).filter_map(|stored| {
        let (volume, name) = (PersistentVolume::of(&stored.value), stored.name().to_owned());
        is_local_path(volume).then(|| Volume {
            name,
            claim: claim_of(volume),
            node: node_of(volume, &nodes).to_owned(),
        })
    });
    volumes.collect()
}
