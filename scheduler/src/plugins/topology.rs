//! From which nodes a volume can be used, and on which a StorageClass may provision one.

use std::borrow::Cow;

use client::csi;
use client::selectors::{Labels, matches_any, node_terms};
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;

use crate::model::NodeInfo;

const ZONE: &str = "topology.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";
const BETA_ZONE: &str = "failure-domain.beta.kubernetes.io/zone";
const BETA_REGION: &str = "failure-domain.beta.kubernetes.io/region";

/// A node's labels as an in-tree volume or class expects them, now that `driver` serves it. A node may have only the
/// driver's own zone label, and none of the deprecated ones.
fn migrated_labels<'n>(node: &'n NodeInfo, driver: Option<&str>) -> Cow<'n, Labels> {
    let Some(driver) = driver else { return Cow::Borrowed(&node.labels) };
    let mut labels = node.labels.clone();
    for (from, to) in [(format!("topology.{driver}/zone").as_str(), ZONE), (ZONE, BETA_ZONE), (REGION, BETA_REGION)] {
        if let Some(value) = labels.get(from).cloned() {
            labels.entry(to.to_owned()).or_insert(value);
        }
    }
    Cow::Owned(labels)
}

fn labels_for<'n>(volume: &PersistentVolume, node: &'n NodeInfo) -> Cow<'n, Labels> {
    migrated_labels(node, volume.spec.as_ref().filter(|spec| spec.csi.is_none()).and_then(csi::driver))
}

/// Whether a node matches a volume's node affinity.
pub fn reaches(volume: &PersistentVolume, node: &NodeInfo) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let Some(terms) = node_terms(affinity.and_then(|affinity| affinity.required.as_ref())) else { return true };
    let labels = labels_for(volume, node);
    matches_any(&terms, &node.name, &*labels)
}

/// Whether a node is in the zones and regions that a volume's labels name, as `a__b` (upstream's VolumeZone). A node
/// without any such label is in all of them.
pub fn is_in_zone(volume: &PersistentVolume, node: &NodeInfo) -> bool {
    let keys = [(ZONE, ZONE), (REGION, REGION), (BETA_ZONE, ZONE), (BETA_REGION, REGION)];
    let labels = labels_for(volume, node);
    let holds = |(key, current): &(&str, &str)| {
        let own = labels.get(*key).or_else(|| labels.get(*current));
        let allowed = volume.labels().get(*key).filter(|list| !list.is_empty());
        allowed.is_none_or(|list| own.is_some_and(|own| list.split("__").any(|one| one == own)))
    };
    keys.iter().all(holds) || !keys.iter().any(|(key, _)| labels.contains_key(*key))
}

/// Whether a class's `allowedTopologies` include a node. A term without expressions includes none.
pub fn is_allowed(class: &StorageClass, node: &NodeInfo) -> bool {
    let labels = migrated_labels(node, csi::migrated_provisioner(&class.provisioner));
    client::volumes::allows_topology(class, |key| labels.get(key))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use client::json::from_value;
    use serde_json::json;

    use super::*;
    use crate::decide::tests::node;

    fn labelled(key: &str, value: &str) -> NodeInfo {
        node("n", json!({"metadata": {"labels": {key: value}}}))
    }

    #[test]
    fn an_in_tree_disk_matches_its_drivers_zone_label() {
        let term = json!({"matchExpressions": [{"key": BETA_ZONE, "operator": "In", "values": ["a"]}]});
        let spec = json!({"awsElasticBlockStore": {"volumeID": "vol-1"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
        let volume = from_value(&json!({"spec": spec})).unwrap();
        assert!(reaches(&volume, &labelled("topology.ebs.csi.aws.com/zone", "a")));
        assert!(!reaches(&volume, &labelled("topology.ebs.csi.aws.com/zone", "b")));
    }

    #[test]
    fn zone_labels_and_allowed_topologies_select_nodes() {
        let volume = from_value(&json!({"metadata": {"labels": {BETA_ZONE: "a__b"}}})).unwrap();
        let topologies = json!([{"matchLabelExpressions": [{"key": ZONE, "values": ["a", "b"]}]}, {}]);
        let class = from_value(&json!({"provisioner": "d", "allowedTopologies": topologies})).unwrap();
        for (key, value, expected) in
            [(ZONE, "b", (true, true)), (ZONE, "c", (false, false)), ("x", "a", (true, false))]
        {
            let node = labelled(key, value);
            assert_eq!((is_in_zone(&volume, &node), is_allowed(&class, &node)), expected, "{key}={value}");
        }
    }
}
