//! Extended resources that an administrator adds to a Node's capacity, as Kubernetes' manual describes it.

use serde_json::json;

use crate::node::{FOREVER, Node, Runtime, pod};

#[test]
#[ignore = "needs root, 1 node"]
fn a_pod_gets_a_resource_that_was_added_to_the_capacity() {
    let node = Node::up(Runtime::Within, &[]);
    let api = node.api();
    let name = api.kubectl(&["get", "nodes", "--output=name"]).unwrap().trim().to_owned();
    let set_capacity = |amount: Option<&str>| {
        let patch = json!({"status": {"capacity": {"example.com/dongle": amount}}}).to_string();
        api.kubectl(&["patch", &name, "--subresource=status", "--type=merge", "--patch", &patch]).unwrap();
        let follows = |node: &serde_json::Value| node["status"]["allocatable"]["example.com/dongle"] == json!(amount);
        api.wait(&[&name], "the allocatable amount", follows).unwrap();
    };
    set_capacity(Some("4"));
    node.run(&pod("user", FOREVER, json!({"resources": {"limits": {"example.com/dongle": "3"}}}), json!({})));
    set_capacity(None);
}
