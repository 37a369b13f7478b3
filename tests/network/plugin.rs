//! With `--wait-for-cni`, nodes run no Pod on the built-in network, and are Ready once a plugin is configured.

use serde_json::{Value, json};
use testkit::kubectl::{PATIENCE, condition};
use testkit::{Machines, containerd, images, wait_for};

use super::{COX, assert_contains, cox};

const WAITING: &str = "waits for a network plugin";

fn pod(name: &str, node: Option<&str>, host_network: bool) -> String {
    let container = json!({"name": "main", "image": "shell:dev", "command": ["sleep", "86400"]});
    let spec = json!({"nodeName": node, "hostNetwork": host_network, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}

#[test]
#[ignore = "needs root, 2 nodes, cni"]
fn nodes_wait_for_their_network_plugin() {
    let machines = Machines::new(COX, 2).unwrap();
    let directory = |number| machines.machine(number).dir.join("net.d");
    let flags = |number| {
        format!("--detach --without-pod-network --wait-for-cni --cni-conf-dir {}", directory(number).display())
    };
    assert_contains(&cox(&machines, 1, &format!("server {}", flags(1))), WAITING);
    let (api, token) = (machines.kubectl().unwrap(), cox(&machines, 1, "token create"));
    let join = format!("agent --server https://{}:6443 --token {token} {}", machines.machine(1).ip, flags(2));
    assert_contains(&cox(&machines, 2, &join), WAITING);
    assert_contains(&cox(&machines, 2, "status"), WAITING);
    assert_contains(&cox(&machines, 1, "settings"), "wait-for-cni");
    let node = api.get(&["node", "m2"]).unwrap();
    assert_eq!(condition(&node, "Ready"), Some("False"));
    assert_contains(&node.to_string(), "NetworkPluginNotReady message:cni plugin not initialized");
    let why = machines.cox(1, &["why", "node/m2"]).unwrap().output().unwrap();
    assert_contains(&String::from_utf8_lossy(&why.stdout), "cni plugin not initialized");

    let image = machines.home().join("shell.tar");
    images::shell().unwrap().write(&image).unwrap();
    cox(&machines, 2, &format!("image load {}", image.display()));
    for pod in [pod("plugin", Some("m2"), true), pod("bound", Some("m2"), false), pod("unbound", None, false)] {
        api.apply(&pod).unwrap();
    }
    api.wait_ready("plugin").unwrap();
    // A plugin's own Pods must be open to troubleshooting meanwhile.
    wait_for("exec", PATIENCE, || api.kubectl(&["exec", "plugin", "--", "true"]).map(Some)).unwrap();
    let is_held = |events: &Value| events.to_string().contains("network is not ready");
    api.wait(&["events", "--field-selector=involvedObject.name=bound"], "the Pod to be held", is_held).unwrap();

    let (draft, network) = (directory(2).join("draft"), containerd::network(machines.machine(2), "10.77.0.0/24"));
    std::fs::create_dir(directory(2)).unwrap();
    std::fs::write(&draft, network.to_string()).unwrap();
    std::fs::rename(draft, directory(2).join("10-pods.conflist")).unwrap();
    for name in ["bound", "unbound"] {
        assert_contains(&api.wait_ready(name).unwrap()["status"]["podIP"].to_string(), "10.77.0.");
    }
    let is_cleared = || Ok((!cox(&machines, 2, "status").contains(WAITING)).then_some(()));
    wait_for("the problem to leave `cox status`", PATIENCE, is_cleared).unwrap();
}
