//! The steps of the conformance test "ControllerRevision should manage the lifecycle of a ControllerRevision".

use serde_json::{Value, json};
use testkit::cluster::Cluster;

use crate::{cluster, wait};

/// `REVISION_ROUNDS` repeats the steps.
#[test]
#[ignore = "needs root, 1 node"]
fn a_client_can_replace_the_revision_of_a_daemon_set() {
    let cluster = cluster();
    let rounds = std::env::var("REVISION_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
    for round in 0..rounds {
        replay(&cluster, &format!("set{round}"));
    }
}

fn replay(cluster: &Cluster, name: &str) {
    let (set, selector) = (format!("daemonset/{name}"), format!("--selector=app={name}"));
    let revisions = |count: usize| {
        let has_count = |list: &Value| list["items"].as_array().unwrap().len() == count;
        cluster.wait(&["controllerrevisions", &selector], &format!("{count} revisions"), has_count).unwrap()["items"]
            .take()
    };
    let container = json!({"name": "c", "image": "shell:dev", "command": ["sleep", "3600"]});
    let manifest = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": name}, "spec": {
        "selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": {"app": name}},
        "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}}}});
    cluster.feed(&["create", "-f", "-"], &manifest.to_string()).unwrap();
    wait(cluster, &[&set, "--for=jsonpath={.status.numberReady}=1"]);
    let initial = revisions(1)[0].take();
    let initial_name = initial["metadata"]["name"].as_str().unwrap();
    cluster.kubectl(&["label", "controllerrevision", initial_name, "patched=true"]).unwrap();

    let copy = format!("{name}-copy");
    let duplicate = json!({"apiVersion": "apps/v1", "kind": "ControllerRevision", "metadata": {"name": copy,
        "labels": {"app": name, "controller-revision-hash": "copy"},
        "ownerReferences": initial["metadata"]["ownerReferences"]}, "data": initial["data"], "revision": 2});
    cluster.feed(&["create", "-f", "-"], &duplicate.to_string()).unwrap();
    // Beyond upstream's steps: once the Pod has the copy's hash, the controller has seen both revisions.
    let is_relabelled = |pods: &Value| pods["items"][0]["metadata"]["labels"]["controller-revision-hash"] == "copy";
    cluster.wait(&["pods", &selector], "the copy's hash", is_relabelled).unwrap();
    revisions(2);
    cluster.kubectl(&["delete", "controllerrevision", initial_name]).unwrap();
    assert_eq!(revisions(1)[0]["metadata"]["name"], copy);

    cluster.kubectl(&["label", "controllerrevision", &copy, &format!("updated={name}")]).unwrap();
    let patch = r#"{"spec": {"template": {"spec": {"terminationGracePeriodSeconds": 1}}}}"#;
    cluster.kubectl(&["patch", &set, "-p", patch]).unwrap();
    revisions(2);
    let collection = "/apis/apps/v1/namespaces/default/controllerrevisions";
    cluster.kubectl(&["delete", "--raw", &format!("{collection}?labelSelector=updated={name}")]).unwrap();
    assert_eq!(revisions(1)[0]["revision"], 3);
    cluster.kubectl(&["delete", &set]).unwrap();
}
