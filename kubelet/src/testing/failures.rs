//! Pods that are deleted, refused or fail before they are up.

#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::life::{Node, PODS, condition};

const NODES: &str = "api/v1/nodes";

fn app() -> Value {
    json!({"containers": [{"name": "c", "image": "app:1"}]})
}

impl Node {
    /// The Pod, once its first container waits for this reason.
    async fn waiting(&self, name: &str, reason: &str) -> Value {
        let waits = |pod: &Value| pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"] == reason;
        self.until(reason, || self.api.get(PODS, name).filter(waits)).await
    }

    /// Deletes a Pod, and returns the last status that it had.
    async fn final_status(&self, name: &str, grace: i64) -> Value {
        self.delete(name, grace);
        self.gone(name).await;
        self.api.versions(PODS, name).pop().unwrap()["status"].take()
    }

    fn was_ever_ready(&self, name: &str) -> bool {
        let is_ready = |it: &Value| it["type"] == "Ready" && it["status"] == "True";
        let versions = self.api.versions(PODS, name);
        versions.iter().filter_map(|pod| pod["status"]["conditions"].as_array()).flatten().any(is_ready)
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_pod_that_is_deleted_before_it_starts_fails() {
    let node = Node::start();
    node.runtime.break_image("bad:1");
    let absent = json!({"secretRef": {"name": "absent"}});
    let volumes = json!([{"name": "v", "configMap": {"name": "absent"}}]);
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    for (name, container, volumes, reason) in [
        ("env", json!({"name": "c", "image": "app:1", "envFrom": [absent]}), json!([]), "CreateContainerConfigError"),
        ("image", json!({"name": "c", "image": "bad:1"}), json!([]), "ImagePullBackOff"),
        ("volume", json!({"name": "c", "image": "app:1", "volumeMounts": mounts}), volumes, "ContainerCreating"),
    ] {
        node.bind(name, json!({"restartPolicy": "Never", "containers": [container], "volumes": volumes}));
        let pod = node.waiting(name, reason).await;
        assert!(name != "volume" || condition(&pod, "PodReadyToStartContainers")["status"] == "False");
        let status = node.final_status(name, 30).await;
        assert_eq!(status["phase"], "Failed", "{name}");
        assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["exitCode"], 137, "{name}");
        assert_eq!(condition(&json!({"status": status}), "Ready")["reason"], "ContainersNotReady", "{name}");
    }
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_pod_is_never_ready_unless_its_post_start_hook_succeeds() {
    let mut node = Node::start();
    let hooked = |name: &str, hook: Value| {
        node.runtime.ignore_stop_signal(name);
        let container = json!({"name": name, "image": "app:1", "lifecycle": {"postStart": hook}});
        node.bind(
            name,
            json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 300, "containers": [container]}),
        );
    };
    hooked("fails", json!({"exec": {"command": ["false"]}}));
    hooked("hangs", json!({"sleep": {"seconds": 300}}));
    node.until("the hook runs", || node.runtime.running("hangs")).await;
    assert_eq!(node.final_status("hangs", 1).await["phase"], "Failed");

    node.waiting("fails", "PostStartHookError").await;
    let stops = |node: &Node| node.runtime.calls().iter().filter(|call| call.starts_with("stop fails")).count();
    node.until("it is being stopped", || (stops(&node) == 1).then_some(())).await;
    node.restart().await;
    node.until("the next kubelet stops it too", || (stops(&node) == 2).then_some(())).await;
    node.runtime.exit("fails", 143);
    node.phase("fails", "Failed").await;
    assert!(!node.was_ever_ready("fails") && !node.was_ever_ready("hangs"));
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_refused_status_is_reported_and_does_not_block_deletion() {
    let node = Node::start();
    node.api.refuse(|body| !body["status"]["containerStatuses"].is_null());
    node.bind("refused", app());
    assert!(node.event("FailedStatusUpdate").await.contains("refused by the test"));
    assert_eq!(node.final_status("refused", 30).await["phase"], "Failed");
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_pod_that_another_client_fails_is_stopped() {
    let node = Node::start();
    node.bind("failed", app());
    node.phase("failed", "Running").await;
    node.api.patch(PODS, "failed", &json!({"status": {"phase": "Failed"}})).unwrap();
    node.until("it stops", || node.runtime.running("c").is_none().then_some(())).await;
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_grace_period_of_zero_still_runs_the_pre_stop_hook() {
    let node = Node::start();
    let mut spec = app();
    spec["containers"][0]["lifecycle"] = json!({"preStop": {"exec": {"command": ["goodbye"]}}});
    node.bind("hurried", spec);
    node.phase("hurried", "Running").await;
    node.final_status("hurried", 0).await;
    assert!(node.runtime.calls().iter().any(|call| call.ends_with("goodbye")));
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_pre_stop_hook_that_outlasts_the_grace_period_is_reported() {
    let node = Node::start();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let request = json!({"host": "127.0.0.1", "port": silent.local_addr().unwrap().port()});
    let mut spec = app();
    spec["containers"][0]["lifecycle"] = json!({"preStop": {"httpGet": request}});
    node.bind("slow", spec);
    node.phase("slow", "Running").await;
    node.final_status("slow", 1).await;
    assert_eq!(node.event("FailedPreStopHook").await, "PreStopHook failed");
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_container_that_outlives_its_sandbox_is_stopped_gracefully_and_restarted() {
    let node = Node::start();
    node.runtime.obey("c");
    let mut spec = app();
    (spec["restartPolicy"], spec["terminationGracePeriodSeconds"]) = (json!("OnFailure"), json!(7));
    node.bind("lost", spec);
    let first = node.until("it runs", || node.runtime.running("c")).await;
    node.phase("lost", "Running").await;
    node.runtime.lose_sandbox(&first.sandbox_id);
    node.until("it runs again", || node.runtime.running("c").filter(|it| it.sandbox_id != first.sandbox_id)).await;
    assert!(node.runtime.calls().contains(&"stop c 7".to_owned()));
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn admission_goes_by_requests_and_by_the_current_node() {
    let node = Node::start();
    node.until("registered", || node.api.get(NODES, "n1")).await;
    let with = |resources: Value| json!({"containers": [{"name": "c", "image": "app:1", "resources": resources}]});
    node.bind("zero", with(json!({"requests": {"cpu": "0"}, "limits": {"cpu": "1000"}})));
    node.phase("zero", "Running").await;
    for (resource, amount) in [("hugepages-3Mi", "3Mi"), ("memory", "8Ei")] {
        node.bind(resource, with(json!({"requests": {resource: amount}})));
        assert_eq!(node.phase(resource, "Failed").await["status"]["reason"], format!("OutOf{resource}"));
    }
    node.api.patch_unseen(NODES, "n1", &json!({"metadata": {"labels": {"disk": "ssd"}}}));
    let mut selective = app();
    selective["nodeSelector"] = json!({"disk": "ssd"});
    node.bind("selective", selective);
    node.phase("selective", "Running").await;
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_reboot_is_reported() {
    let mut node = Node::start();
    node.until("registered", || node.api.get(NODES, "n1")).await;
    let earlier = json!({"status": {"nodeInfo": {"bootID": "earlier"}}});
    node.restart_after(|node| drop(node.api.patch(NODES, "n1", &earlier))).await;
    let events = || node.api.list("api/v1/namespaces/default/events");
    node.until("an event", || events().into_iter().find(|event| event["reason"] == "Rebooted")).await;
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_annotation_does_not_make_a_pod_static() {
    let node = Node::start();
    let mut spec = app();
    spec["nodeName"] = json!("n1");
    let metadata = json!({"name": "copy", "namespace": "ns", "annotations": {"kubernetes.io/config.source": "file"}});
    node.api.put(PODS, json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
    node.phase("copy", "Running").await;
    node.final_status("copy", 30).await;
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_refused_mirror_pod_is_reported_and_retried() {
    let node = Node::start();
    node.api.refuse(|body| body["metadata"]["name"] == "web-n1");
    let manifests = node.dir.path().join("manifests");
    node.until("the directory of manifests", || manifests.is_dir().then_some(())).await;
    std::fs::write(manifests.join("web.json"), json!({"metadata": {"name": "web"}, "spec": app()}).to_string())
        .unwrap();
    let events = || node.api.list("api/v1/namespaces/default/events");
    node.until("an event", || events().into_iter().find(|event| event["reason"] == "FailedCreateMirrorPod")).await;
    node.api.refuse(|_| false);
    node.until("a mirror", || node.api.get("api/v1/namespaces/default/pods", "web-n1")).await;
    node.stop().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_operation_that_panics_is_reported_and_retried() {
    for call in ["sandbox", "create"] {
        let node = Node::start();
        node.runtime.panic_once(call);
        node.bind("web", app());
        assert!(node.event("Failed").await.contains("panicked"), "{call}");
        node.phase("web", "Running").await;
        let count = |wanted: &str| node.runtime.calls().iter().filter(|made| made.as_str() == wanted).count();
        assert_eq!((count("sandbox web"), count("start c")), (1, 1), "{call}");
        node.stop().await;
    }
}
