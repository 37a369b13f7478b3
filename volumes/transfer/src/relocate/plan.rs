//! Decides, without IO, whether Pods can follow their volume to a node.

use json::{Value, json};
use semantics::selectors::{missing_label, select_nodes};
use semantics::taints::untolerated;
use views::VolumePhase;
use views::apps::v1::StatefulSet;
use views::core::v1::{Node, NodeSelector, PersistentVolume, PersistentVolumeClaim, Pod};

use crate::objects;

/// Why the node cannot take a volume of these Pods. Whether it has the CPU and memory is left to the scheduler.
pub fn obstacle(node: Node<'_>, pods: &[Pod<'_>]) -> Option<String> {
    if !node.is_ready() {
        return Some("it is not Ready".to_owned());
    } else if node.spec().unschedulable() == Some(true) {
        return Some("it is cordoned".to_owned());
    }
    pods.iter().find_map(|pod| Some(format!("Pod {} {}", pod.metadata().name(), mismatch(node, *pod)?)))
}

fn mismatch(node: Node<'_>, pod: Pod<'_>) -> Option<String> {
    let (labels, spec) = (node.metadata().labels(), pod.spec());
    if let Some((key, value)) = missing_label(spec.node_selector().iter(), &labels.json().as_object()) {
        return Some(format!("needs the label {key}={value}"));
    }
    if excludes(spec.affinity().node_affinity().required_during_scheduling_ignored_during_execution(), node) {
        return Some("has a node affinity that excludes it".to_owned());
    }
    let taint = *untolerated(spec, node.spec()).first()?;
    Some(format!("does not tolerate its taint {}", taint.key()))
}

fn excludes(selector: NodeSelector<'_>, node: Node<'_>) -> bool {
    selector.is_set() && select_nodes(selector, [node].into_iter()).is_empty()
}

/// A claim of these Pods whose volume cannot move, and cannot be used on the node.
pub fn unreachable_claim<'a>(node: Node<'_>, pods: &[Pod<'_>], volumes: &'a [Value]) -> Option<&'a str> {
    let bound = volumes.iter().map(PersistentVolume::of).filter(|it| it.status().phase() == Some(VolumePhase::Bound));
    let fixed = bound.filter(|it| !objects::is_local_path(*it));
    fixed.filter(|it| excludes(it.spec().node_affinity().required(), node)).find_map(|volume| {
        let (namespace, claim) = (volume.spec().claim_ref().namespace(), volume.spec().claim_ref().name());
        pods.iter().any(|pod| pod.metadata().namespace() == namespace && objects::uses(*pod, claim)).then_some(claim)
    })
}

/// `claim`, and the claims that share a Pod with it, directly or through another one. `is_local` selects those that
/// tie a Pod to a node.
pub fn companions(claim: &str, pods: &[Value], is_local: &dyn Fn(&str) -> bool) -> Vec<String> {
    let (mut found, mut done) = (vec![claim.to_owned()], 0);
    while let Some(next) = found.get(done).cloned() {
        for other in pods.iter().map(Pod::of).filter(|pod| objects::uses(*pod, &next)).flat_map(objects::claims) {
            if is_local(other) && !found.iter().any(|known| known == other) {
                found.push(other.to_owned());
            }
        }
        done += 1;
    }
    found
}

/// The volumes of the Pod that a Deployment or StatefulSet would create, as a Pod for [`companions`]. Of a
/// StatefulSet's members, it is the one that has `claim`.
pub fn future_pod(workload: &Value, claim: &str) -> Value {
    let set = StatefulSet::of(workload);
    let prefix =
        |template: PersistentVolumeClaim<'_>| format!("{}-{}-", template.metadata().name(), set.metadata().name());
    let prefixes: Vec<String> = set.spec().volume_claim_templates().iter().map(prefix).collect();
    let ordinal = prefixes.iter().find_map(|prefix| claim.strip_prefix(prefix)?.parse::<u32>().ok());
    let own = ordinal.into_iter().flat_map(|ordinal| prefixes.iter().map(move |prefix| format!("{prefix}{ordinal}")));
    let shared = objects::claims(Pod::of(set.spec().template().json())).map(str::to_owned);
    let volumes: Vec<Value> =
        own.chain(shared).map(|name| json!({"persistentVolumeClaim": {"claimName": name}})).collect();
    json!({"spec": {"volumes": volumes}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_would_strand_the_pod_is_refused() {
        let node = |spec: Value, ready: &str| {
            json!({"metadata": {"name": "b", "labels": {"disk": "ssd"}}, "spec": spec,
                "status": {"conditions": [{"type": "Ready", "status": ready}]}})
        };
        let plain = node(json!({}), "True");
        let tainted = node(json!({"taints": [{"key": "gpu", "effect": "NoSchedule"}]}), "True");
        let only_on = |name: &str| {
            let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]});
            json!({"affinity": {"nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}})
        };
        for (node, spec, expected) in [
            (&plain, json!({"nodeSelector": {"disk": "ssd"}}), None),
            (&plain, json!({"nodeSelector": {"disk": "hdd"}}), Some("Pod p needs the label disk=hdd")),
            (&plain, only_on("b"), None),
            (&plain, only_on("a"), Some("Pod p has a node affinity that excludes it")),
            (&tainted, json!({}), Some("Pod p does not tolerate its taint gpu")),
            (&tainted, json!({"tolerations": [{"key": "gpu", "operator": "Exists"}]}), None),
            (&node(json!({"unschedulable": true}), "True"), json!({}), Some("it is cordoned")),
            (&node(json!({}), "Unknown"), json!({}), Some("it is not Ready")),
        ] {
            let pod = json!({"metadata": {"name": "p"}, "spec": spec});
            assert_eq!(obstacle(Node::of(node), &[Pod::of(&pod)]).as_deref(), expected, "{pod}");
        }
    }

    #[test]
    fn a_pod_cannot_leave_a_volume_of_another_kind_behind() {
        let node = json!({"metadata": {"name": "b", "labels": {"kubernetes.io/hostname": "b"}}});
        let pod = json!({"metadata": {"namespace": "n"},
            "spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "disk"}}]}});
        for (namespace, affinity, expected) in [
            ("n", objects::affinity("a", false), Some("disk")),
            ("n", objects::affinity("b", false), None),
            ("n", Value::Null, None),
            ("other", objects::affinity("a", false), None),
        ] {
            let spec = json!({"claimRef": {"namespace": namespace, "name": "disk"}, "nodeAffinity": affinity});
            let volume = json!({"spec": spec, "status": {"phase": "Bound"}});
            assert_eq!(
                unreachable_claim(Node::of(&node), &[Pod::of(&pod)], &[volume]),
                expected,
                "{namespace} {affinity}"
            );
        }
    }

    #[test]
    fn claims_that_share_a_pod_move_together() {
        let pod = |phase: &str, claims: [&str; 2]| {
            let volumes = claims.map(|name| json!({"persistentVolumeClaim": {"claimName": name}}));
            json!({"spec": {"volumes": volumes}, "status": {"phase": phase}})
        };
        let pods = [
            pod("Running", ["wal", "logs"]),
            pod("Pending", ["data", "wal"]),
            pod("Running", ["data", "nfs"]),
            pod("Running", ["nfs", "unrelated"]),
            pod("Succeeded", ["data", "dump"]),
        ];
        assert_eq!(companions("data", &pods, &|claim| claim != "nfs"), ["data", "wal", "logs"]);
    }

    #[test]
    fn the_claims_of_an_app_without_a_pod_move_together() {
        let workload = |templates: &[&str], claims: &[&str]| {
            let templates = Vec::from_iter(templates.iter().map(|name| json!({"metadata": {"name": *name}})));
            let volumes = Vec::from_iter(claims.iter().map(|it| json!({"persistentVolumeClaim": {"claimName": *it}})));
            json!({"metadata": {"name": "db"},
                "spec": {"volumeClaimTemplates": templates, "template": {"spec": {"volumes": volumes}}}})
        };
        let workloads = [workload(&["data", "wal"], &[]), workload(&[], &["files", "cache"])];
        for expected in [&["wal-db-1", "data-db-1"][..], &["cache", "files"], &["data-db-old"]] {
            let pods = Vec::from_iter(workloads.iter().map(|workload| future_pod(workload, expected[0])));
            assert_eq!(companions(expected[0], &pods, &|_| true), expected);
        }
    }
}
