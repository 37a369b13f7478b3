//! Pods that have to go for the sake of others.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use serde_json::{Value, json};

use super::life::{Node, condition};

fn container(name: &str, cpu: &str) -> Value {
    json!([{"name": name, "image": "app:1", "resources": {"requests": {"cpu": cpu}}}])
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_critical_pod_takes_the_place_of_another() {
    let node = Node::start();
    let cpus = std::thread::available_parallelism().unwrap().to_string();
    node.bind("small", json!({"containers": container("small", "100m")}));
    node.bind("free", json!({"containers": [{"name": "free", "image": "app:1"}]}));
    node.phase("small", "Running").await;
    node.phase("free", "Running").await;
    node.bind("plain", json!({"containers": container("plain", &cpus)}));
    let refused = node.phase("plain", "Failed").await;
    assert_eq!(refused["status"]["reason"], "OutOfcpu");

    node.bind("vital", json!({"priority": 2_000_000_000, "containers": container("vital", &cpus)}));
    let gone = node.phase("small", "Failed").await;
    assert_eq!(gone["status"]["reason"], "Preempting");
    assert_eq!(gone["status"]["message"], "Preempted in order to admit critical pod");
    let why = "Pod was preempted by Kubelet to accommodate a critical pod.";
    assert_eq!(condition(&gone, "DisruptionTarget")["message"], why);
    node.phase("vital", "Running").await;
    assert!(node.runtime.running("free").is_some(), "it would not have helped");
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_pod_that_fills_the_disk_beyond_its_limit_is_ended() {
    let node = Node::start();
    let volume = json!([{"name": "v", "emptyDir": {"sizeLimit": "1Ki"}}]);
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let containers = json!([{"name": "greedy", "image": "app:1", "volumeMounts": mounts}]);
    node.bind("greedy", json!({"containers": containers, "volumes": volume, "terminationGracePeriodSeconds": 40}));
    node.phase("greedy", "Running").await;
    let directory = node.dir.path().join("pods/uid-greedy/volumes/kubernetes.io~empty-dir/v");
    std::fs::write(directory.join("data"), vec![1; 1 << 20]).unwrap();
    let ended = node.phase("greedy", "Failed").await;
    assert_eq!(ended["status"]["reason"], "Evicted");
    assert_eq!(ended["status"]["message"], "Usage of EmptyDir volume \"v\" exceeds the limit \"1Ki\". ");
    let calls = node.runtime.calls();
    assert!(calls.contains(&"stop greedy 2".to_owned()), "at once, whatever its own grace period: {calls:?}");

    node.until("its disk is free again", || (!node.runtime.has("greedy")).then_some(())).await;
    node.bind("next", json!({"containers": [{"name": "next", "image": "app:1"}]}));
    node.phase("next", "Running").await;
    let after = node.phase("greedy", "Failed").await;
    assert!(after["status"]["containerStatuses"][0]["state"]["terminated"].is_object(), "{after:#}");
    assert_eq!(after["status"]["containerStatuses"], ended["status"]["containerStatuses"]);
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn room_is_counted_as_the_scheduler_counts_it() {
    let mut node = Node::start();
    let cpus = std::thread::available_parallelism().unwrap().to_string();
    let whole = |name| json!({"terminationGracePeriodSeconds": 600, "containers": container(name, &cpus)});
    node.bind("forced", whole("forced"));
    node.phase("forced", "Running").await;
    node.api.remove("api/v1/namespaces/ns/pods", "forced");
    node.bind("next", whole("next"));
    node.phase("next", "Running").await;
    // It is listed before the one that has the room.
    node.restart_after(|node| node.bind("another", whole("another"))).await;
    assert_eq!(node.phase("another", "Failed").await["status"]["reason"], "OutOfcpu");
    node.stop().await;
}
