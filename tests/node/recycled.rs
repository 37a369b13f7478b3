//! A volume with reclaim policy `Recycle` gets to its next user empty.

use serde_json::json;
use testkit::Image;
use testkit::net::run;

use crate::node::{Node, Runtime, pod};

#[test]
#[ignore = "needs root, 1 node"]
fn a_recycled_volume_is_emptied_whatever_a_pod_of_its_recyclers_name_says() {
    let node = Node::up(Runtime::Within, &[]);
    let (api, archive) = (node.api(), node.path("recycler.tar"));
    let image = Image::named("registry.k8s.io/build-image/debian-base:bookworm-v1.0.6");
    image.busybox().unwrap().write(&archive).unwrap();
    run(node.machines.cox(1, &["image", "load"]).unwrap().arg(archive)).unwrap();
    let phase = |what: [&str; 2], phase: &str| api.wait(&what, phase, |it| it["status"]["phase"] == phase).unwrap();

    node.sh("mkdir -p /run/used/deep; touch /run/used/.hidden /run/used/deep/file");
    node.apply(&json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "used"}, "spec": {
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/run/used"},
        "persistentVolumeReclaimPolicy": "Recycle"}}));
    let claim = |name: &str| {
        node.apply(&json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
            "storageClassName": "", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}));
        phase(["pvc", name], "Bound");
    };
    claim("first");
    node.apply(&pod("recycler-for-used", "true", json!({}), json!({"restartPolicy": "Never"})));
    phase(["pod", "recycler-for-used"], "Succeeded");
    api.kubectl(&["delete", "pvc", "first"]).unwrap();
    claim("second");
    assert_eq!(node.sh("ls -A /run/used"), "");
    api.wait(&["pods"], "no recycler", |pods| pods["items"] == json!([])).unwrap();

    // An operator saves the volume before its recycler has begun.
    node.sh("touch /run/used/precious");
    api.kubectl(&["cordon", &node.machine().name]).unwrap();
    api.kubectl(&["delete", "pvc", "second"]).unwrap();
    api.wait(&["pods"], "a recycler", |pods| pods["items"] != json!([])).unwrap();
    let mut left = api.get(&["pod", "recycler-for-used"]).unwrap();
    api.kubectl(&["patch", "pv", "used", "-p", r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#]).unwrap();
    api.wait(&["pods"], "its own recycler gone", |pods| pods["items"] == json!([])).unwrap();
    left["metadata"] = json!({"name": left["metadata"]["name"], "labels": left["metadata"]["labels"]});
    node.apply(&left);
    api.wait(&["pods"], "another process's recycler gone", |pods| pods["items"] == json!([])).unwrap();
    node.sh("test -e /run/used/precious");
}
