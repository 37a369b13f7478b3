//! Containers get other resources while they run, and keep what they have when the node has no room.

use serde_json::Value;
use testkit::cluster::{Cluster, PATIENCE, condition};
use testkit::wait_for;

use super::{FOREVER, cluster, pod};

fn resize(cluster: &Cluster, name: &str, resources: &str) {
    let patch = format!(r#"{{"spec":{{"containers":[{{"name":"main","resources":{resources}}}]}}}}"#);
    cluster.kubectl(&["patch", "pod", name, "--subresource=resize", "-p", &patch]).unwrap();
}

/// What a container reads in the first of these files that there is.
fn read(cluster: &Cluster, name: &str, files: &str) -> String {
    let said = cluster.kubectl(&["exec", name, "--", "sh", "-c", &format!("cat {files} 2>/dev/null | head -n 1")]);
    said.unwrap().trim().to_owned()
}

const MEMORY: &str = "/sys/fs/cgroup/memory/memory.limit_in_bytes /sys/fs/cgroup/memory.max";
const CPU: &str = "/sys/fs/cgroup/cpu/cpu.cfs_quota_us /sys/fs/cgroup/cpu.max";

fn limit(pod: &Value, name: &str) -> Value {
    pod["status"]["containerStatuses"][0]["resources"]["limits"][name].clone()
}

fn restarts(pod: &Value) -> Option<i64> {
    let container = &pod["status"]["containerStatuses"][0];
    container["restartCount"].as_i64().filter(|_| !container["state"]["running"].is_null())
}

fn pending(pod: &Value) -> bool {
    condition(pod, "PodResizePending") == Some("True")
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_running_container_is_resized() {
    let cluster = cluster();
    let resources = "resources: {requests: {cpu: 100m, memory: 32Mi}, limits: {cpu: 500m, memory: 64Mi}}";
    cluster.apply(&pod("grows", FOREVER, resources, "")).unwrap();
    cluster.wait_ready("grows").unwrap();
    resize(&cluster, "grows", r#"{"limits":{"memory":"96Mi"}}"#);
    let grown = cluster.wait(&["pod", "grows"], "more memory", |pod| limit(pod, "memory") == "96Mi").unwrap();
    assert_eq!(restarts(&grown), Some(0));
    assert_eq!(read(&cluster, "grows", MEMORY), (96 << 20).to_string());

    // What others have it cannot have. It keeps what it has until they are gone, over its own crashes and the node's.
    let held = std::thread::available_parallelism().unwrap().get() * 1000 - 700;
    cluster.apply(&pod("holds", FOREVER, &format!("resources: {{requests: {{cpu: {held}m}}}}"), "")).unwrap();
    cluster.wait_ready("holds").unwrap();
    resize(&cluster, "grows", r#"{"requests":{"cpu":"800m"},"limits":{"cpu":"800m"}}"#);
    let kept = cluster.wait(&["pod", "grows"], "why it waits", pending).unwrap();
    assert_eq!(limit(&kept, "cpu"), "500m");
    let keeps = |crashes| {
        // It may end before the command can say how it went.
        drop(cluster.kubectl(&["exec", "grows", "--", "kill", "1"]));
        let kept = cluster.wait(&["pod", "grows"], "a restart", |pod| restarts(pod) == Some(crashes)).unwrap();
        assert!(pending(&kept) && limit(&kept, "cpu") == "500m", "{kept}");
        let quota = read(&cluster, "grows", CPU);
        assert!(quota == "50000" || quota == "50000 100000", "{quota}");
    };
    keeps(1);
    cluster.kill().unwrap();
    cluster.start().unwrap();
    // The Node is still Ready from before the crash, so the kubelet may not have listed its Pods yet.
    let exec = || cluster.kubectl(&["exec", "grows", "--", "true"]).map(Some);
    wait_for("the kubelet to find the Pod", PATIENCE, exec).unwrap();
    keeps(2);
    cluster.kubectl(&["delete", "pod", "holds"]).unwrap();
    let done = cluster.wait(&["pod", "grows"], "more CPU", |pod| limit(pod, "cpu") == "800m").unwrap();
    assert!(!pending(&done), "{done}");
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_container_that_begins_anew_with_its_resources_goes_on() {
    let cluster = cluster();
    let strict = "resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]\n    \
                  resources: {limits: {cpu: 500m, memory: 64Mi}}";
    cluster.apply(&pod("job", FOREVER, strict, "restartPolicy: OnFailure")).unwrap();
    cluster.wait_ready("job").unwrap();
    for (times, memory) in [(1, 96), (2, 48)] {
        // Less CPU, too, than the container before it had.
        let both = serde_json::json!({"memory": format!("{memory}Mi"), "cpu": format!("{}m", memory * 4)});
        let resources = serde_json::json!({"requests": both, "limits": both}).to_string();
        resize(&cluster, "job", &resources);
        // Its process ends with 0, which would be the end of a Pod that is restarted on failure only.
        let pod = cluster.wait(&["pod", "job"], "its new start", |pod| restarts(pod) == Some(times)).unwrap();
        assert_eq!(pod["status"]["phase"], "Running");
        assert_eq!(read(&cluster, "job", MEMORY), (memory << 20).to_string());
        let whole = |pod: &Value| pod["status"]["resources"]["limits"]["memory"] == format!("{memory}Mi");
        cluster.wait(&["pod", "job"], "the Pod's own limit", whole).unwrap();
    }
}
