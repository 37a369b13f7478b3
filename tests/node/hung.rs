//! What never answers: a mount, a hook, a registry, an OCI runtime, a shim. Its Pod says so, and others go on.

use std::net::TcpListener;

use nix::sched::{CloneFlags, setns};
use serde_json::json;
use testkit::Service;
use testkit::net::run;

use crate::node::{FOREVER, Node, Runtime, assert_untouched, class, first, plain, pod};

const IMPATIENT: &str = "--kubelet-arg=runtime-request-timeout=10s";
const LATE: &str = "context deadline exceeded";

#[test]
#[ignore = "long; needs root, 1 node, iptables"]
fn what_hangs_holds_up_its_own_pod_alone() {
    let node = Node::prepare(Runtime::Within, &[IMPATIENT, "--runtime-handler=stuck=/run/stuck"]);
    node.sh(r#"printf '#!/bin/sh\ncase "$*" in *create*) sleep 1000;; esac\n' > /run/stuck; chmod +x /run/stuck"#);
    let node = node.started();
    // A file system whose server never reads its requests.
    let deaf = "mkdir /run/deaf; exec 3<>/dev/fuse; \
        mount -i -c -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 deaf /run/deaf; exec tail -f /dev/null";
    let _server = Service::start(node.machine().command("sh").unwrap().args(["-ec", deaf]), &node.path("deaf.log"));
    node.until("pgrep -x tail");
    let network = node.machine().network().unwrap();
    let listen =
        move || setns(network, CloneFlags::CLONE_NEWNET).map(|()| TcpListener::bind("127.0.0.1:5000").unwrap());
    let _registry = std::thread::spawn(listen).join().unwrap().unwrap();

    let mounts = json!({"volumeMounts": [{"name": "deaf", "mountPath": "/deaf"}]});
    node.apply(&pod(
        "mount",
        FOREVER,
        mounts,
        json!({"volumes": [{"name": "deaf", "hostPath": {"path": "/run/deaf/a"}}]}),
    ));
    node.apply(&pod("pull", FOREVER, json!({"image": "127.0.0.1:5000/silent:1"}), json!({})));
    node.apply(&class("stuck"));
    node.apply(&pod("runtime", FOREVER, json!({}), json!({"runtimeClassName": "stuck", "restartPolicy": "Never"})));
    let hook = |name: &str| json!({"lifecycle": {name: {"exec": {"command": ["sleep", "1000"]}}}});
    node.apply(&pod("begins", FOREVER, hook("postStart"), json!({})));
    node.run(&pod("ends", FOREVER, hook("preStop"), json!({})));

    node.event("mount", "FailedMount", LATE);
    node.event("runtime", "Failed", LATE);
    let api = node.api();
    api.wait(&["pod", "runtime"], "its end", |pod| first(pod)["state"]["terminated"]["reason"] == "StartError")
        .unwrap();
    let begins = api.get(&["pod", "begins"]).unwrap();
    assert_eq!(first(&begins)["state"]["waiting"]["reason"], "ContainerCreating", "{begins:#}");
    node.run(&plain("other"));
    api.kubectl(&["delete", "pod", "begins", "ends", "runtime", "other", "--timeout=120s"]).unwrap();
    a_shim_stands_still(&node);
    node.event("pull", "Failed", "ErrImagePull");
    node.sh("pkill -x tail");
    node.clear();
}

fn a_shim_stands_still(node: &Node) {
    let before = node.run(&plain("frozen"));
    let sandbox = "$(basename $(dirname $(grep -l frozen data/runtime/sandboxes/*/state.json)))";
    let shim = node.sh(&format!("cat data/run/shim/{sandbox}.pid"));
    node.sh(&format!("kill -STOP {shim}"));
    let stopped = run(&mut node.machines.cox(1, &["down"]).unwrap()).unwrap();
    assert!(stopped.starts_with("stopped process"), "the hung mount must not keep the process: {stopped}");
    node.start_kubelet();
    node.run(&plain("later"));
    assert_untouched(&node.api(), &before);
    node.api().kubectl(&["delete", "pod", "frozen", "--wait=false"]).unwrap();
    node.event("frozen", "FailedKillPod", LATE);
    node.sh(&format!("kill -CONT {shim}"));
}
