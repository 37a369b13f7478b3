//! Facts about a Node that several components need.

use k8s_openapi::api::core::v1::Node;
use views::ConditionStatus;

/// The status of the condition `Ready`. `None` if the kubelet has not reported yet.
pub fn readiness(node: &Node) -> Option<ConditionStatus> {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    views::node_readiness(conditions.map(|it| (it.type_.as_str(), it.status.as_str())))
}

/// Whether the condition `Ready` is true.
pub fn is_ready(node: &Node) -> bool {
    readiness(node) == Some(ConditionStatus::True)
}

/// Whether the control plane has lost contact with the kubelet. A node that reports `Ready=False` is still reachable.
pub fn is_unreachable(node: &Node) -> bool {
    readiness(node) == Some(ConditionStatus::Unknown)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use json::json;

    use super::*;

    #[test]
    fn the_first_ready_condition_decides_for_objects_and_views() {
        let ready = |status: &str| json!({"type": "Ready", "status": status});
        let pressure = json!({"type": "DiskPressure", "status": "True"});
        for (conditions, expected) in [
            (vec![pressure.clone()], None),
            (vec![pressure, ready("True")], Some(ConditionStatus::True)),
            (vec![ready("Unknown")], Some(ConditionStatus::Unknown)),
            (vec![ready("False"), ready("True")], Some(ConditionStatus::False)),
        ] {
            let value = json!({"metadata": {}, "status": {"conditions": json::Value::Array(conditions)}});
            let node: Node = serde_json::from_str(&value.to_string()).unwrap();
            assert_eq!(readiness(&node), expected, "{value}");
            assert_eq!(is_ready(&node), expected == Some(ConditionStatus::True), "{value}");
            assert_eq!(is_unreachable(&node), expected == Some(ConditionStatus::Unknown), "{value}");
            assert_eq!(views::core::v1::Node::of(&value).is_ready(), is_ready(&node), "{value}");
        }
    }
}
