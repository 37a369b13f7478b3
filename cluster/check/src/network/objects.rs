//! The API objects of one network check.

use json::{Value, json};
use kubelet::network_check::{LABEL, PORT};
use views::core::v1::Namespace;

/// No node has it, and it is never pulled. Only the Pod's sandbox starts.
const IMAGE: &str = "cox.invalid/network-check:none";

/// Each node has one Pod of each role, so that a single node also tests Pod to Pod traffic.
#[derive(Clone, Copy, Debug)]
pub enum Role {
    Client,
    Server,
}

/// The name of a node's Pod, and of the server's Service. Node names can be too long for either.
pub fn name(role: Role, node_index: usize) -> String {
    match role {
        Role::Client => format!("client-{node_index}"),
        Role::Server => format!("server-{node_index}"),
    }
}

/// The label's value is the number of seconds after which a later check may delete the namespace.
pub fn namespace(name: &str, lifetime_seconds: u64) -> Value {
    let labels = json!({LABEL: lifetime_seconds.to_string(), "app.kubernetes.io/managed-by": "cox-check"});
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
}

/// Whether the check that created `namespace` has outlived its lifetime at `now`, by the API server's clock.
pub fn is_abandoned(namespace: Namespace<'_>, now: jiff::Timestamp) -> bool {
    let metadata = namespace.metadata();
    let lifetime = metadata.labels().get(LABEL).and_then(|text| text.parse::<i64>().ok());
    let age = created(namespace).map(|created| now.as_second() - created.as_second());
    let is_ours = metadata.name().starts_with(super::NAMESPACE_PREFIX);
    is_ours && age.zip(lifetime).is_some_and(|(age, lifetime)| age > lifetime)
}

pub fn created(namespace: Namespace<'_>) -> Option<jiff::Timestamp> {
    namespace.metadata().creation_timestamp().parse().ok()
}

/// It runs on cordoned and tainted nodes, meets the `restricted` Pod Security level, and ends by itself if the command
/// is killed.
pub fn pod(name: &str, node: &str, lifetime_seconds: u64) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {LABEL: name}},
        "spec": {
            "nodeName": node,
            "tolerations": [{"operator": "Exists"}],
            "restartPolicy": "Never",
            "activeDeadlineSeconds": lifetime_seconds,
            "terminationGracePeriodSeconds": 0,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": {"runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{
                "name": "none",
                "image": IMAGE,
                "imagePullPolicy": "Never",
                "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
            }],
        },
    })
}

/// Leads to the Pod of the same name, which never becomes ready.
pub fn service(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name},
        "spec": {
            "selector": {LABEL: name},
            "publishNotReadyAddresses": true,
            "ipFamilyPolicy": "PreferDualStack",
            "ports": [{"port": PORT}],
        },
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_an_expired_namespace_of_a_check_is_abandoned() {
        for (name, now, expected) in
            [("cox-check-1", "00:04:00", false), ("cox-check-1", "00:06:00", true), ("shop", "00:06:00", false)]
        {
            let mut object = namespace(name, 300);
            object["metadata"]["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
            assert_eq!(
                is_abandoned(Namespace::of(&object), format!("2026-01-01T{now}Z").parse().unwrap()),
                expected,
                "{name} {now}"
            );
        }
    }
}
