//! Pods with the pull policy `Always` that restart while their registry is unreachable.

use serde_json::{Value, json};
use testkit::images;
use testkit::net::run;
use testkit::registry::{ADDRESS, Registry};

use crate::node::{COX, FOREVER, Node, Runtime, first, pod};

fn push(node: &Node, registry: &Registry, name: &str, version: &str) {
    let image = images::shell().unwrap().file("version", version.as_bytes(), 0o644);
    registry.push_on(node.machine(), &image, name).unwrap();
}

fn pod_of(name: &str, image: &str) -> Value {
    pod(name, FOREVER, json!({"image": format!("{ADDRESS}/{image}")}), json!({}))
}

fn wait_for_restart(node: &Node, name: &str) {
    let has_restarted = |pod: &Value| first(pod)["restartCount"] != 0 && first(pod)["ready"] == true;
    node.api().wait(&["pod", name], "a restart", has_restarted).unwrap();
    node.event(name, "PullFallback", "which it ran before");
}

#[test]
#[ignore = "long; needs root, 1 node, openssl, registry, skopeo"]
fn after_a_reboot_only_the_same_pod_starts_on_the_digest_that_it_ran() {
    let mut node = Node::up(Runtime::Within, &[]);
    let registry = Registry::on(node.machine(), &node.path("")).unwrap();
    for name in ["app", "withdrawn", "unsigned"] {
        push(&node, &registry, name, "1");
    }
    let image = format!("{ADDRESS}/app");
    let init = json!({"name": "init", "image": image, "command": ["grep", "1", "/version"]});
    let sidecar = json!({"name": "side", "image": image, "command": ["sh", "-c", FOREVER], "restartPolicy": "Always"});
    let main = json!({"image": image, "volumeMounts": [{"name": "files", "mountPath": "/files"}]});
    let spec =
        json!({"initContainers": [init, sidecar], "volumes": [{"name": "files", "image": {"reference": image}}]});
    node.run(&pod("old", FOREVER, main, spec));
    node.run(&pod_of("unsigned", "unsigned"));
    node.run(&pod_of("withdrawn", "withdrawn"));
    push(&node, &registry, "app", "2");
    node.run(&pod_of("moved", "app"));

    node.sh("rm -r registry/docker/registry/v2/repositories/withdrawn");
    // The command may be killed with its container.
    drop(node.api().kubectl(&["exec", "withdrawn", "--", "kill", "1"]));
    node.event("withdrawn", "Failed", "not found");
    node.sh("openssl ecparam -name prime256v1 -genkey | openssl ec -pubout > key.pub");
    node.sh(&format!("{COX} trust add --name signed --key key.pub {ADDRESS}/unsigned --data-dir $PWD/data"));

    node.machines.cut_power(1);
    drop(registry);
    node.machines.boot(1).unwrap();
    // The runtime's own records of the containers need not survive a power cut.
    node.sh("rm -r data/runtime/containers/* data/runtime/sandboxes/*");
    node.start_runtime();
    node.start_kubelet();
    node.apply(&pod_of("new", "app"));
    wait_for_restart(&node, "old");
    assert_eq!(node.exec("old", "cat /version /files/version"), "11");
    wait_for_restart(&node, "moved");
    assert_eq!(node.exec("moved", "cat /version"), "2");
    node.event("unsigned", "SignatureValidationFailed", "refuses");
    node.api().kubectl(&["set", "image", "pod/moved", &format!("main={ADDRESS}/withdrawn")]).unwrap();
    for name in ["new", "withdrawn", "moved"] {
        node.event(name, "Failed", "Connection refused");
    }
    let why = node.until(&format!("{COX} why pod/new --data-dir $PWD/data | grep 'cannot be reached'"));
    assert!(!why.contains("not on the node"), "{why}");
}

/// `outage` is an nftables verdict for the packets to the registry.
fn a_crashed_container_restarts(runtime: Runtime, outage: &str) {
    let node = Node::up(runtime, &[]);
    let registry = Registry::on(node.machine(), &node.path("")).unwrap();
    push(&node, &registry, "app", "1");
    node.run(&pod_of("app", "app"));
    let rules = format!(
        "add table ip outage; add chain ip outage input {{ type filter hook input priority 0; }}; \
         add rule ip outage input tcp dport 5000 {outage}"
    );
    run(node.machine().command("nft").unwrap().arg(rules)).unwrap();
    // A container of an earlier release has no record.
    node.sh("rm -f data/kubelet/pods/*/image.*");
    drop(node.api().kubectl(&["exec", "app", "--", "kill", "1"]));
    wait_for_restart(&node, "app");
}

#[test]
#[ignore = "needs root, 1 node, nft, registry, skopeo"]
fn a_container_restarts_while_the_registry_drops_packets() {
    a_crashed_container_restarts(Runtime::Apart, "drop");
}

#[test]
#[ignore = "long; needs root, 1 node, cni, containerd, nft, registry, runc, skopeo"]
fn a_container_restarts_on_containerd_while_the_registry_refuses_connections() {
    a_crashed_container_restarts(Runtime::Containerd, "reject with tcp reset");
}
