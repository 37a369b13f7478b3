//! A ReplicaSet whose Pods the kubelet rejects.

use std::collections::BTreeSet;

use serde_json::json;

use crate::{cluster, field, wait};

#[test]
#[ignore = "needs root, 1 node"]
fn rejected_pods_are_replaced_with_a_back_off() {
    let cluster = cluster();
    let container = json!({"name": "main", "image": "shell:dev", "command": ["sleep", "3600"],
        "resources": {"requests": {"cpu": "10000"}}});
    let template = json!({"metadata": {"labels": {"app": "big"}},
        "spec": {"nodeName": "node-1", "terminationGracePeriodSeconds": 0, "containers": [container]}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "big"},
        "spec": {"selector": {"matchLabels": {"app": "big"}}, "template": template}});
    cluster.apply(&deployment.to_string()).unwrap();
    cluster
        .wait(&["events", "--field-selector=reason=BackOff"], "the back-off", |list| list["items"][0].is_object())
        .unwrap();
    let created = field(&cluster, "pods", "{.items[*].metadata.creationTimestamp}");
    let times: Vec<_> = created.split(' ').collect();
    assert_eq!(times.iter().collect::<BTreeSet<_>>().len(), times.len(), "two Pods in one second: {created}");

    cluster.kubectl(&["set", "resources", "deployment/big", "--requests=cpu=1m"]).unwrap();
    wait(&cluster, &["deployment/big", "--for=jsonpath={.status.readyReplicas}=1"]);
}
