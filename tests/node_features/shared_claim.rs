//! Pods that wait for one claim take one `local` volume between them.

use std::time::Duration;

use serde_json::{Value, json};
use testkit::cluster::{Cluster, PATIENCE as TIMEOUT};
use testkit::wait_for;

/// Nodes without a kubelet. Each has a volume and a Pod of the same name.
const NODES: [&str; 3] = ["disk-1", "disk-2", "disk-3"];
const LABEL: &str = "example.com/disk";

fn apply_for_each_node(cluster: &Cluster, object: impl Fn(&str) -> Value) {
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": NODES.map(object)}).to_string()).unwrap();
}

/// As the local static provisioner creates it, which erases a volume that is `Released`.
fn volume(node: &str) -> Value {
    let term = json!({"matchExpressions": [{"key": LABEL, "operator": "In", "values": [node]}]});
    let annotations = json!({"pv.kubernetes.io/provisioned-by": format!("local-volume-provisioner-{node}")});
    json!({"apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": node, "labels": {LABEL: node}, "annotations": annotations},
        "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "local",
            "persistentVolumeReclaimPolicy": "Delete", "local": {"path": "/none"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}})
}

/// Needs the StorageClass `local`, whose claims wait for their first consumer.
pub fn reserves_one_volume(cluster: &Cluster) {
    apply_for_each_node(cluster, |node| {
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": node, "labels": {LABEL: node}},
            "status": {"capacity": {"cpu": "1", "memory": "1Gi", "pods": "1"}}})
    });
    apply_for_each_node(cluster, volume);
    let list = |kind: &str| cluster.get(&[kind, "-l", LABEL]).unwrap()["items"].as_array().unwrap().clone();
    let available =
        || -> Vec<Value> { list("pv").into_iter().filter(|it| it["status"]["phase"] == "Available").collect() };
    let before = wait_for("the volumes", TIMEOUT, || Ok(Some(available()).filter(|it| it.len() == 3))).unwrap();
    apply_for_each_node(cluster, |node| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node, "labels": {LABEL: node}},
            "spec": {"nodeSelector": {LABEL: node}, "tolerations": [{"operator": "Exists"}],
                "containers": [{"name": "c", "image": "shell:dev"}],
                "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "shared"}}]}})
    });
    let waiting_for = |text: &str| {
        let message = |pod: &Value| pod["status"]["conditions"][0]["message"].to_string();
        list("pods").iter().filter(|pod| message(pod).contains(text)).count()
    };
    wait_for("the Pods to wait", TIMEOUT, || Ok((waiting_for("not found") == 3).then_some(()))).unwrap();

    // Once their back-off has ended, the claim makes the scheduler try all three at once.
    std::thread::sleep(Duration::from_secs(2));
    cluster.apply(&crate::claim("shared", "local")).unwrap();
    let is_settled = || waiting_for("PersistentVolume's node affinity") == 2;
    wait_for("two Pods to miss the volume", TIMEOUT, || Ok(is_settled().then_some(()))).unwrap();
    let unchanged = available().into_iter().filter(|volume| before.contains(volume));
    assert_eq!(unchanged.count(), 2, "{:#}", json!(list("pv")));
}
