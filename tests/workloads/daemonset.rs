//! DaemonSets: placement, updates, drains and adoption, on clusters with real containers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Kubectl, Machines, wait_for};

use crate::{COX, cluster, event_reasons};

const MANIFEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/daemonset.yaml");
const AGENT: &str = "daemonset/node-agent";

#[derive(Clone, Debug, PartialEq)]
struct Pod {
    name: String,
    /// Empty until the Pod is bound.
    node: String,
    hash: String,
    running: bool,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().unwrap()
}

/// Waits until the Pods with label `app`, terminating ones included, satisfy a condition.
fn wait_pods(kubectl: &Kubectl, app: &str, what: &str, holds: impl Fn(&[Pod]) -> bool) -> Vec<Pod> {
    let read = |pod: &Value| Pod {
        name: text(&pod["metadata"]["name"]),
        node: text(&pod["spec"]["nodeName"]),
        hash: text(&pod["metadata"]["labels"]["controller-revision-hash"]),
        running: pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null(),
    };
    let mut last = Vec::new();
    let found = wait_for(what, TIMEOUT, || {
        last = items(&kubectl.get(&["pods", "-l", &format!("app={app}")])?).iter().map(read).collect();
        let done = holds(&last);
        if !done {
            std::thread::sleep(Duration::from_millis(300));
        }
        Ok(done.then_some(()))
    });
    assert!(found.is_ok(), "{found:?}: {last:#?}");
    last
}

fn running(pods: &[Pod], count: usize) -> bool {
    pods.len() == count && pods.iter().all(|pod| pod.running)
}

fn patch(kubectl: &Kubectl, set: &str, spec: &Value) {
    kubectl.kubectl(&["patch", set, "-p", &json!({"spec": spec}).to_string()]).unwrap();
}

/// Waits for `kubectl rollout status`, and returns the two Pods.
fn rolled_out(kubectl: &Kubectl) -> Vec<Pod> {
    let output = kubectl.kubectl(&["rollout", "status", AGENT, "--timeout=120s"]).unwrap();
    assert!(output.contains("successfully rolled out"), "{output}");
    let pods = wait_pods(kubectl, "node-agent", "two running Pods", |pods| running(pods, 2));
    assert!(pods[0].node != pods[1].node && pods[0].hash == pods[1].hash, "{pods:?}");
    pods
}

/// Rolls out a template whose Pods are ready only when the test says so, and checks the state in which the update
/// waits at each node. `surge` is `maxSurge`: 0 or 1.
fn gated_update(kubectl: &Kubectl, old: &[Pod], surge: usize) -> Vec<Pod> {
    let container = json!({"name": "agent", "readinessProbe": {"httpGet": {"path": format!("/gate{surge}")}}});
    let spec = json!({"updateStrategy": {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": 1 - surge}},
        "template": {"spec": {"nodeSelector": {"agent": "on"}, "containers": [container]}}});
    patch(kubectl, AGENT, &spec);
    let mut released: Vec<Pod> = Vec::new();
    for step in 0..2 {
        let is_next = |pod: &Pod| pod.running && pod.hash != old[0].hash && !released.contains(pod);
        let pods = wait_pods(kubectl, "node-agent", "the next updated Pod", |pods| {
            running(pods, 2 + surge) && pods.iter().any(is_next)
        });
        let untouched = pods.iter().filter(|pod| old.contains(pod)).count();
        assert_eq!(untouched, 1 + surge - step, "step {step} with maxSurge {surge}: {pods:#?}");
        let next = pods.iter().find(|pod| is_next(pod)).unwrap().clone();
        let open = format!("mkdir -p /tmp/www && touch /tmp/www/gate{surge}");
        kubectl.kubectl(&["exec", &next.name, "--", "sh", "-c", &open]).unwrap();
        released.push(next);
    }
    let pods = rolled_out(kubectl);
    assert!(pods.iter().all(|pod| released.contains(pod)), "{pods:?} {released:?}");
    pods
}

#[test]
#[ignore = "needs root, 2 nodes"]
fn pods_follow_nodes_labels_and_updates_on_two_machines() {
    let machines = Machines::new(COX, 2).unwrap();
    let cox = |number, words: &[&str]| run(&mut machines.cox(number, words).unwrap()).unwrap();
    let image = machines.home().join("busybox.tar");
    testkit::images::shell().unwrap().tag("docker.io/library/busybox:1.37").write(&image).unwrap();
    let load = ["image", "load", image.to_str().unwrap()];
    cox(1, &["server", "--detach"]);
    cox(1, &load);
    let kubectl = &machines.kubectl().unwrap();
    let second = &*machines.machine(2).name;
    let (server, token) = (format!("https://{}:6443", machines.machine(1).ip), cox(1, &["token", "create"]));
    cox(2, &["agent", "--server", &server, "--token", token.trim(), "--detach"]);
    cox(2, &load);

    // A tainted node gets its Pod only when the taint is removed.
    kubectl.kubectl(&["taint", "node", second, "reserved=true:NoSchedule"]).unwrap();
    kubectl.kubectl(&["apply", "-f", MANIFEST]).unwrap();
    let alone = wait_pods(kubectl, "node-agent", "the first Pod", |pods| running(pods, 1));
    assert_ne!(alone[0].node, second);
    kubectl.kubectl(&["taint", "node", second, "reserved-"]).unwrap();
    wait_pods(kubectl, "node-agent", "a Pod on the second node", |pods| running(pods, 2));
    let first = rolled_out(kubectl);
    let served = kubectl.kubectl(&["exec", &first[0].name, "--", "wget", "-qO-", "127.0.0.1:8080"]).unwrap();
    assert_eq!(served.trim(), first[0].node);

    kubectl.kubectl(&["label", "nodes", "--all", "agent=on"]).unwrap();
    let replaced = gated_update(kubectl, &first, 0);
    let surged = gated_update(kubectl, &replaced, 1);

    kubectl.kubectl(&["label", "node", second, "agent-"]).unwrap();
    let left = wait_pods(kubectl, "node-agent", "the Pod to leave the unlabelled node", |pods| running(pods, 1));
    assert!(left[0].node != second && surged.contains(&left[0]), "{left:?}");

    // Revision 1 selects both nodes again, and becomes revision 4.
    kubectl.kubectl(&["rollout", "undo", AGENT, "--to-revision=1"]).unwrap();
    let restored = rolled_out(kubectl);
    assert_eq!(restored[0].hash, first[0].hash);
    let history = kubectl.kubectl(&["rollout", "history", AGENT]).unwrap();
    let numbers: Vec<u32> = history.lines().filter_map(|line| line.split(' ').next()?.parse().ok()).collect();
    assert_eq!(numbers, [2, 3, 4], "{history}");

    // A drain leaves the Pod, and a cordoned node still gets a replacement.
    let refusal = kubectl.kubectl_fails(&["drain", second]).unwrap();
    assert!(refusal.contains("cannot delete DaemonSet-managed Pods"), "{refusal}");
    kubectl.kubectl(&["drain", second, "--ignore-daemonsets", "--timeout=120s"]).unwrap();
    assert_eq!(rolled_out(kubectl), restored);
    let on_second = restored.iter().find(|pod| pod.node == second).unwrap();
    kubectl.kubectl(&["delete", "pod", &on_second.name]).unwrap();
    assert!(!rolled_out(kubectl).contains(on_second));
    let expected = json!({"desiredNumberScheduled": 2, "currentNumberScheduled": 2, "numberMisscheduled": 0,
        "numberReady": 2, "numberAvailable": 2, "updatedNumberScheduled": 2, "observedGeneration": 4});
    kubectl.wait(&[AGENT], "the final status", |set| set["status"] == expected).unwrap();
}

/// An OnDelete DaemonSet of sleeping Pods. `pod_spec` replaces fields of the Pod's spec.
fn daemon_set(name: &str, pod_spec: &Value) -> Value {
    let mut spec = json!({"terminationGracePeriodSeconds": 1, "containers": [
        {"name": "main", "image": "shell:dev", "imagePullPolicy": "Never", "command": ["sleep", "3600"]}]});
    spec.as_object_mut().unwrap().extend(pod_spec.as_object().unwrap().clone());
    json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": name}}, "updateStrategy": {"type": "OnDelete"},
            "template": {"metadata": {"labels": {"app": name}}, "spec": spec}}})
}

#[test]
#[ignore = "long; needs root, 1 node"]
fn adoption_on_delete_failed_pods_and_many_nodes() {
    let cluster = cluster();
    let node = adoption_and_on_delete(&cluster);

    // The kubelet rejects these Pods at once. Even with a surge, replacements wait for 1 s, then 2 s, and so on.
    let containers = json!([{"name": "main", "image": "shell:dev", "resources": {"requests": {"cpu": "10000"}}}]);
    let mut rejected = daemon_set("rejected", &json!({"nodeName": node, "containers": containers}));
    rejected["spec"]["updateStrategy"] = json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    let started = Instant::now();
    cluster.apply(&rejected.to_string()).unwrap();
    let reasons = wait_for("the fourth Pod", TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(300));
        let reasons = event_reasons(&cluster, "rejected");
        Ok((reasons.iter().filter(|reason| *reason == "SuccessfulCreate").count() >= 4).then_some(reasons))
    });
    assert!(reasons.unwrap().iter().any(|reason| reason == "FailedDaemonPod"));
    assert!(started.elapsed() >= Duration::from_secs(3), "{:?}", started.elapsed());
    cluster.kubectl(&["delete", "daemonset", "rejected", "sleeper"]).unwrap();

    many_nodes(&cluster);
}

/// Returns the name of the node.
fn adoption_and_on_delete(kubectl: &Kubectl) -> String {
    const SET: &str = "daemonset/sleeper";
    let mut set = daemon_set("sleeper", &json!({}));
    set["spec"]["minReadySeconds"] = json!(2);
    set["spec"]["revisionHistoryLimit"] = json!(0);
    let available = || kubectl.kubectl(&["wait", SET, "--for=jsonpath={.status.numberAvailable}=1", "--timeout=120s"]);
    let revisions = |count| {
        kubectl.wait(&["controllerrevisions"], "the revisions", |list| items(list).len() == count).unwrap();
    };
    kubectl.apply(&set.to_string()).unwrap();
    available().unwrap();
    let first = wait_pods(kubectl, "sleeper", "the Pod", |pods| running(pods, 1));

    kubectl.kubectl(&["delete", SET, "--cascade=orphan"]).unwrap();
    kubectl.apply(&set.to_string()).unwrap();
    available().unwrap();
    let uid = &kubectl.get(&[SET]).unwrap()["metadata"]["uid"];
    let owned = kubectl.get(&["pods,controllerrevisions"]).unwrap();
    let owners: Vec<_> = items(&owned).iter().map(|item| &item["metadata"]["ownerReferences"][0]["uid"]).collect();
    assert_eq!(owners, [uid, uid], "{owned}");

    // The outdated Pod stays, and keeps its revision beyond the history limit.
    patch(kubectl, SET, &json!({"template": {"metadata": {"annotations": {"version": "2"}}}}));
    let observed = kubectl.wait(&[SET], "generation 2", |set| set["status"]["observedGeneration"] == 2).unwrap();
    assert!(observed["status"]["updatedNumberScheduled"].is_null(), "{observed}");
    revisions(2);
    assert_eq!(wait_pods(kubectl, "sleeper", "the Pod", |pods| running(pods, 1)), first);

    // Without its label the Pod is released, and an updated one takes its place.
    kubectl.kubectl(&["label", "pod", &first[0].name, "app=released", "--overwrite"]).unwrap();
    let second = wait_pods(kubectl, "sleeper", "a replacement", |pods| running(pods, 1));
    assert_ne!(second[0].hash, first[0].hash);
    revisions(1);
    let released = kubectl.get(&["pod", &first[0].name]).unwrap();
    assert!(released["metadata"]["ownerReferences"][0].is_null(), "{released}");
    first[0].node.clone()
}

/// Many nodes join and leave. They have no kubelet, so the Pods stay unbound.
fn many_nodes(kubectl: &Kubectl) {
    const NODES: usize = 120;
    let names: BTreeSet<String> = (0..NODES).map(|number| format!("simulated-{number}")).collect();
    let node =
        |name| json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"simulated": "yes"}}});
    let nodes = json!({"apiVersion": "v1", "kind": "List", "items": names.iter().map(node).collect::<Vec<_>>()});
    let spec =
        json!({"nodeSelector": {"simulated": "yes"}, "tolerations": [{"operator": "Exists"}], "schedulerName": "none"});
    kubectl.apply(&daemon_set("wide", &spec).to_string()).unwrap();
    kubectl.feed(&["create", "--validate=false", "-f", "-"], &nodes.to_string()).unwrap();
    let scheduled = format!("--for=jsonpath={{.status.currentNumberScheduled}}={NODES}");
    kubectl.kubectl(&["wait", "daemonset/wide", &scheduled, "--timeout=120s"]).unwrap();

    let pods = kubectl.get(&["pods", "-l", "app=wide"]).unwrap();
    let pin = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms/0";
    let target = |pod: &Value| text(&pod.pointer(pin).unwrap()["matchFields"][0]["values"][0]);
    assert_eq!(items(&pods).len(), NODES);
    assert_eq!(items(&pods).iter().map(target).collect::<BTreeSet<_>>(), names);

    kubectl.kubectl(&["delete", "--raw", "/api/v1/nodes?labelSelector=simulated"]).unwrap();
    wait_pods(kubectl, "wide", "the Pods of deleted nodes to go", <[Pod]>::is_empty);
}
