//! Pods that cannot reach their local-path volume.

use super::*;

#[test]
fn the_claim_its_node_and_the_next_command_are_named() {
    let annotations = json!({"volume.kubernetes.io/storage-provisioner": "coxswain/local-path",
        "volume.kubernetes.io/selected-node": "m1"});
    let fields = json!({"metadata": {"annotations": annotations}, "spec": {"volumeName": "pvc-1"},
        "status": {"phase": "Bound"}});
    let claim = object("PersistentVolumeClaim", "data", fields);
    let volumes = json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}});
    let node = object("Node", "m1", json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}));
    let message = "0/2 nodes are available: 1 node(s) were unschedulable.";
    let status =
        json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "message": message}]});
    let pending = with(object("Pod", "p", json!({"status": status})), volumes.clone());

    let deleted = problems([claim.clone(), pending.clone()]);
    assert_has(&deleted, "data is on node m1, which was deleted");
    assert_has(&deleted, "volume restore data BACKUP");

    let cordoned = with(node.clone(), json!({"spec": {"unschedulable": true}}));
    let cordoned = problems([claim.clone(), pending, cordoned]);
    assert_has(&cordoned, "volume move data NODE");
    assert_has(&cordoned, "drain m1 --surge --with-volumes");

    let starting = with(pod("p", waiting("ContainerCreating", "")), json!({"status": {"phase": "Pending"}}));
    let failure = event("Pod", "p", "FailedMount", "path \"/var/lib/cox/storage/pvc-1\" does not exist");
    let reinstalled = problems([claim, with(starting, volumes), node, failure]);
    assert_has(&reinstalled, "data is missing on node m1");
    assert_has(&reinstalled, "volume abandon data --yes");
}
