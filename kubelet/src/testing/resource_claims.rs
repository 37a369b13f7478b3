//! A new Pod with a resource claim stays Pending, and one that has run goes on.

#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::life::{Node, PODS};

#[tokio::test]
#[ignore = "needs root"]
async fn only_a_pod_that_has_run_starts_without_its_devices() {
    let node = Node::start();
    for (name, phase) in [("new", "Pending"), ("old", "Running")] {
        let spec = json!({"nodeName": "n1", "containers": [{"name": name, "image": "app:1"}],
            "resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}]});
        let metadata = json!({"name": name, "namespace": "ns"});
        node.api.put(PODS, json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}}));
    }
    node.until("the old Pod runs", || node.runtime.running("old")).await;
    let reason = "FailedPrepareDynamicResources";
    let waiting = || {
        let pod = node.api.get(PODS, "new")?;
        (pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"] == reason).then_some(pod)
    };
    assert_eq!(node.until("the new Pod says why it waits", waiting).await["status"]["phase"], "Pending");
    let event = || node.api.list("api/v1/namespaces/ns/events").into_iter().find(|event| event["reason"] == reason);
    assert_eq!(node.until("the event", event).await["involvedObject"]["name"], "new");
    assert!(!node.runtime.has("new"));
    node.stop().await;
}
