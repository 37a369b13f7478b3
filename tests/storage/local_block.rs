//! A `local` PersistentVolume in block mode, as programs on the node see it.

use serde_json::json;
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Machines, images, wait_for};

use crate::COX;

#[test]
#[ignore = "needs root, 1 node"]
fn a_device_is_linked_in_the_pods_directory_until_the_pod_ends() {
    let machines = Machines::new(COX, 1).unwrap();
    let cox = |words: &[&str]| run(&mut machines.cox(1, words).unwrap()).unwrap();
    let sh = |script: &str| run(machines.machine(1).command("sh").unwrap().args(["-ec", script]));
    let archive = machines.home().join("shell.tar");
    images::shell().unwrap().write(&archive).unwrap();
    cox(&["up", "--detach"]);
    cox(&["image", "load", archive.to_str().unwrap()]);
    // Nothing opens the device.
    sh("mknod /run/disk b 7 202").unwrap();

    let (api, size, modes) = (machines.kubectl().unwrap(), json!({"storage": "1Gi"}), ["ReadWriteOnce"]);
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "disk"},
        "spec": {"capacity": size, "accessModes": modes, "volumeMode": "Block", "local": {"path": "/run/disk"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "claim"},
        "spec": {"resources": {"requests": size}, "accessModes": modes, "volumeMode": "Block",
            "storageClassName": ""}});
    let container = json!({"name": "main", "image": "shell:dev", "command": ["sleep", "100000"],
        "volumeDevices": [{"name": "data", "devicePath": "/dev/data"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "app"},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 0,
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "claim"}}]}});
    api.apply(&json!({"apiVersion": "v1", "kind": "List", "items": [volume, claim, pod]}).to_string()).unwrap();
    let pod = api.wait_ready("app").unwrap();
    let uid = pod["metadata"]["uid"].as_str().unwrap();
    let link = format!("/var/lib/kubelet/pods/{uid}/volumeDevices/kubernetes.io~local-volume/disk");
    assert_eq!(sh(&format!("readlink {link}")).unwrap(), "/run/disk\n");

    // A failed Pod keeps its directory, but not its volumes.
    api.kubectl(&["patch", "pod", "app", r#"-p={"spec":{"activeDeadlineSeconds":1}}"#]).unwrap();
    wait_for("the link to be removed", TIMEOUT, || sh(&format!("test ! -L {link}")).map(Some)).unwrap();
    sh("test -b /run/disk").unwrap();
}
