//! `local-path` claims with a data source. The test takes the steps of kubernetes-csi's lib-volume-populator.

use serde_json::{Value, json};
use testkit::net::run;
use testkit::topology::AGENT;

use super::support::{Lab, eventually_prints, pod};

const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

fn claim(name: &str, source: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}},
            "dataSourceRef": source}})
}

/// A Pod on the agent, with the claim of the same name at `/data`.
fn user(name: &str, script: &str) -> Value {
    let mut pod = pod(name, AGENT, script);
    pod["spec"]["restartPolicy"] = json!("Never");
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    pod
}

#[test]
#[ignore = "needs root, cluster"]
fn a_claim_with_a_data_source_waits_for_its_populator() {
    let lab = Lab::join();
    let cox = |line: &str| lab.cox(lab.follower, line);
    let wait_phase = |object: &str, phase: &str| lab.wait(object, phase, |it| it["status"]["phase"] == phase);
    let source = |group: &str, kind: &str| json!({"apiGroup": group, "kind": kind, "name": "nightly"});
    for (name, source, expected) in [
        ("snapshot", source("snapshot.storage.k8s.io", "VolumeSnapshot"), "has no snapshots"),
        ("app", source("example.com", "Archive"), "volume populator"),
    ] {
        let mut reader = user(name, "cat /data/file");
        let node = reader["spec"]["nodeName"].take();
        reader["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
        lab.create(&[claim(name, source), reader]);
        lab.wait(&format!("pvc/{name}"), "a node", |it| it["metadata"]["annotations"][SELECTED_NODE].is_string());
        eventually_prints(&mut cox(&format!("describe pvc {name}")), &[expected, "\"nightly\""]);
    }

    let target = wait_phase("pvc/app", "Pending");
    let mut prime = claim("prime", Value::Null);
    prime["metadata"]["annotations"] = json!({SELECTED_NODE: target["metadata"]["annotations"][SELECTED_NODE]});
    lab.create(&[prime, user("prime", "echo restored >/data/file")]);
    wait_phase("pod/prime", "Succeeded");
    let prime = wait_phase("pvc/prime", "Bound");
    let volume = prime["spec"]["volumeName"].as_str().unwrap();
    let patch = json!({"spec": {"claimRef": {"name": "app", "uid": target["metadata"]["uid"]}}});
    run(&mut cox(&format!("patch pv {volume} -p {patch}"))).unwrap();
    wait_phase("pvc/prime", "Lost");
    run(&mut cox("delete pod/prime pvc/prime")).unwrap();

    wait_phase("pod/app", "Succeeded");
    eventually_prints(&mut cox("logs app"), &["restored"]);
    wait_phase(&format!("pv/{volume}"), "Bound");
    wait_phase("pvc/snapshot", "Pending");
}
