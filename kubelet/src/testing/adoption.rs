//! A restarted kubelet adopts the containers that it finds.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use serde_json::json;

use super::life::Node;

#[tokio::test]
#[ignore = "needs root"]
async fn an_exit_between_listing_the_runtime_and_listing_pods_is_seen() {
    let names = ["a", "b", "c"];
    let mut node = Node::start();
    for name in names {
        node.bind(name, json!({"restartPolicy": "Never", "containers": [{"name": name, "image": "app:1"}]}));
        node.phase(name, "Running").await;
    }
    node.restart_after(|node| names.iter().for_each(|name| node.runtime.exit_after_listing(name))).await;
    for name in names {
        node.phase(name, "Succeeded").await;
    }
    node.stop().await;
}
