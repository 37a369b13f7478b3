//! Pure: which nodes a DaemonSet's Pods belong on, by node name, node selector, node affinity and taints.

use std::collections::BTreeMap;

use client::selectors::{NodeTerm, fits_node, node_terms};
use client::taints::tolerates;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Node, PodSpec, Taint, Toleration};

/// Key and effect of the taints that every daemon Pod tolerates without a time limit.
const TOLERATED: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];
/// Tolerated with `hostNetwork` only: such a Pod may be the one that sets up the Pod network.
const TOLERATED_ON_HOST_NETWORK: (&str, &str) = ("node.kubernetes.io/network-unavailable", "NoSchedule");

static NO_LABELS: BTreeMap<String, String> = BTreeMap::new();

/// How a node suits a DaemonSet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fit {
    /// The node must run a Pod.
    Eligible,
    /// It has an untolerated `NoSchedule` taint: a running Pod stays, but none is created.
    KeepOnly,
    /// It must not run a Pod.
    Excluded,
}

/// A DaemonSet's scheduling constraints, parsed once and matched against many nodes.
pub struct Placement<'a> {
    node_name: Option<&'a str>,
    node_selector: &'a BTreeMap<String, String>,
    affinity: Option<Vec<NodeTerm>>,
    tolerations: Vec<Toleration>,
}

impl<'a> Placement<'a> {
    pub fn of(set: &'a DaemonSet) -> Self {
        let spec = set.spec.template.spec.as_ref();
        let affinity = spec.and_then(|spec| spec.affinity.as_ref()?.node_affinity.as_ref());
        let required = affinity.and_then(|node| node.required_during_scheduling_ignored_during_execution.as_ref());
        Self {
            node_name: spec.and_then(|spec| spec.node_name.as_deref()).filter(|name| !name.is_empty()),
            node_selector: spec.and_then(|spec| spec.node_selector.as_ref()).unwrap_or(&NO_LABELS),
            affinity: node_terms(required),
            tolerations: spec.map(tolerations).unwrap_or_default(),
        }
    }

    /// Reads only the node's name, labels and taints; see [`differs`].
    pub fn fit(&self, node: &Node) -> Fit {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let labels = node.metadata.labels.as_ref().unwrap_or(&NO_LABELS);
        let selected = self.node_name.is_none_or(|only| only == name)
            && fits_node(self.node_selector, self.affinity.as_deref(), name, labels);
        let is_tolerated = |taint| self.tolerations.iter().any(|toleration| tolerates(toleration, taint));
        let repels = |effect: &str| taints(node).iter().any(|taint| taint.effect == effect && !is_tolerated(taint));
        if !selected || repels("NoExecute") {
            Fit::Excluded
        } else if repels("NoSchedule") {
            Fit::KeepOnly
        } else {
            Fit::Eligible
        }
    }
}

/// Whether a node update can change any DaemonSet's [`Fit`]. A heartbeat cannot.
pub fn differs(old: &Node, new: &Node) -> bool {
    old.metadata.labels != new.metadata.labels || taints(old) != taints(new)
}

/// Whether the node's kubelet may reject daemon Pods, although they tolerate its taint.
pub fn is_under_pressure(node: &Node) -> bool {
    taints(node).iter().any(|taint| taint.key.starts_with("node.kubernetes.io/") && taint.key.ends_with("-pressure"))
}

fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

/// The template's tolerations plus the defaults. A default replaces the same toleration with a time limit.
pub fn tolerations(spec: &PodSpec) -> Vec<Toleration> {
    let mut all = spec.tolerations.clone().unwrap_or_default();
    let on_host_network = (spec.host_network == Some(true)).then_some(TOLERATED_ON_HOST_NETWORK);
    for (key, effect) in TOLERATED.into_iter().chain(on_host_network) {
        let default = Toleration {
            key: Some(key.to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some(effect.to_owned()),
            ..Toleration::default()
        };
        let mut present = false;
        for own in &mut all {
            if own.key == default.key && own.operator == default.operator && own.effect == default.effect {
                own.toleration_seconds = None;
                present = true;
            }
        }
        if !present {
            all.push(default);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn node(taints: Value) -> Node {
        let node = json!({"metadata": {"name": "n", "labels": {"disk": "ssd"}}, "spec": {"taints": taints}});
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn a_node_fits_by_name_labels_and_taints() {
        let taint = |key: &str, effect: &str| json!([{"key": key, "effect": effect}]);
        let affinity = |value: &str| {
            json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "In", "values": [value]}]}]}}}})
        };
        let no_network = taint("node.kubernetes.io/network-unavailable", "NoSchedule");
        let cases = [
            (json!({}), json!([]), Fit::Eligible),
            (json!({"nodeName": "n"}), json!([]), Fit::Eligible),
            (json!({"nodeName": "other"}), json!([]), Fit::Excluded),
            (json!({"nodeSelector": {"disk": "ssd"}}), json!([]), Fit::Eligible),
            (json!({"nodeSelector": {"disk": "hdd"}}), taint("k", "NoSchedule"), Fit::Excluded),
            (affinity("ssd"), json!([]), Fit::Eligible),
            (affinity("hdd"), json!([]), Fit::Excluded),
            (json!({}), taint("k", "PreferNoSchedule"), Fit::Eligible),
            (json!({}), taint("k", "NoSchedule"), Fit::KeepOnly),
            (json!({}), taint("k", "NoExecute"), Fit::Excluded),
            (json!({"tolerations": [{"operator": "Exists"}]}), taint("k", "NoExecute"), Fit::Eligible),
            (json!({}), taint("node.kubernetes.io/unschedulable", "NoSchedule"), Fit::Eligible),
            (json!({}), taint("node.kubernetes.io/unreachable", "NoExecute"), Fit::Eligible),
            (json!({}), taint("node.kubernetes.io/not-ready", "NoSchedule"), Fit::KeepOnly),
            (json!({}), no_network.clone(), Fit::KeepOnly),
            (json!({"hostNetwork": true}), no_network, Fit::Eligible),
        ];
        for (spec, taints, expected) in cases {
            let set = serde_json::from_value(json!({"spec": {"template": {"spec": spec}}})).unwrap();
            assert_eq!(Placement::of(&set).fit(&node(taints.clone())), expected, "{spec} {taints}");
        }
    }

    #[test]
    fn default_tolerations_have_no_time_limit_and_are_not_repeated() {
        let spec = json!({"tolerations": [
            {"key": TOLERATED[0].0, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5},
            {"key": "own", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 7}]});
        let all = tolerations(&serde_json::from_value(spec).unwrap());
        let limits: Vec<_> = all.iter().map(|toleration| toleration.toleration_seconds).collect();
        assert_eq!(limits, [None, Some(7), None, None, None, None, None]);
    }

    #[test]
    fn a_heartbeat_is_not_a_relevant_change() {
        let old = node(json!([]));
        let mut heartbeat = node(Value::Null);
        heartbeat.status =
            serde_json::from_value(json!({"conditions": [{"type": "Ready", "status": "True"}]})).unwrap();
        assert!(!differs(&old, &heartbeat));
        assert!(differs(&old, &node(json!([{"key": "k", "effect": "NoSchedule"}]))));
        heartbeat.metadata.labels = None;
        assert!(differs(&old, &heartbeat));
    }
}
