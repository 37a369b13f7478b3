//! Deleted Pods: each program gets SIGTERM once, and a replacement waits for their ReadWriteOnce claim.

use std::fs;

use serde_json::{Value, json};
use testkit::cluster::{Cluster, PATIENCE};
use testkit::wait_for;

use crate::{cluster, wait};

/// Shell functions. Containers write to `/shared/log`, and the test lets them proceed by creating files there.
const FUNCTIONS: &str = "log() { echo \"$*\" >> /shared/log; }; \
    await() { until test -e /shared/$1; do sleep 0.1; done; }";

/// A Pod spec whose grace period outlasts the test.
fn pod_spec(cluster: &Cluster, scripts: &[(&str, &str)]) -> Value {
    let container = |(name, script): &(&str, &str)| {
        json!({"name": name, "image": "shell:dev", "command": ["sh", "-c", format!("{FUNCTIONS}; {script}")],
            "volumeMounts": [{"name": "shared", "mountPath": "/shared"}]})
    };
    let shared = json!({"path": cluster.home().join("shared"), "type": "DirectoryOrCreate"});
    json!({"terminationGracePeriodSeconds": 3600, "containers": scripts.iter().map(container).collect::<Vec<_>>(),
        "volumes": [{"name": "shared", "hostPath": shared}]})
}

fn log(cluster: &Cluster) -> Vec<String> {
    fs::read_to_string(cluster.home().join("shared/log")).unwrap_or_default().lines().map(str::to_owned).collect()
}

fn wait_for_line(cluster: &Cluster, line: &str) {
    wait_for(line, PATIENCE, || Ok(log(cluster).iter().any(|logged| logged == line).then_some(()))).unwrap();
}

fn proceed(cluster: &Cluster, file: &str) {
    fs::write(cluster.home().join("shared").join(file), "").unwrap();
}

#[test]
#[ignore = "needs root, 1 node"]
fn deleted_pods_get_one_sigterm_and_keep_their_claim_until_they_stop() {
    let cluster = cluster();
    a_replacement_waits_for_the_claim(&cluster);
    fs::remove_file(cluster.home().join("shared/log")).unwrap();
    each_program_gets_sigterm_once(&cluster);
}

fn a_replacement_waits_for_the_claim(cluster: &Cluster) {
    let mut spec = pod_spec(cluster, &[("db", "log start $HOSTNAME; await $HOSTNAME; log end $HOSTNAME")]);
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
    spec["volumes"].as_array_mut().unwrap().push(volume);
    spec["containers"][0]["volumeMounts"].as_array_mut().unwrap().push(json!({"name": "data", "mountPath": "/data"}));
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "db"},
        "spec": {"strategy": {"type": "Recreate"}, "selector": {"matchLabels": {"app": "db"}},
            "template": {"metadata": {"labels": {"app": "db"}}, "spec": spec}}});
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": [claim, deployment]}).to_string()).unwrap();
    let first = wait_for("the first Pod", PATIENCE, || Ok(log(cluster).pop())).unwrap();
    let old = first.strip_prefix("start ").unwrap();

    cluster.kubectl(&["delete", "pod", old, "--wait=false"]).unwrap();
    let waits_or_starts = |events: &Value| events["items"][0].is_object() || log(cluster).len() > 1;
    let query = ["events", "--field-selector=reason=WaitingForPreviousPod"];
    let events = cluster.wait(&query, "the replacement", waits_or_starts).unwrap();
    assert_eq!(log(cluster), [first.as_str()], "the replacement started beside the deleted Pod");
    let event = &events["items"][0];
    assert!(event["message"].as_str().unwrap().contains(old), "{event}");
    let new = event["involvedObject"]["name"].as_str().unwrap();

    proceed(cluster, old);
    wait_for_line(cluster, &format!("start {new}"));
    assert_eq!(log(cluster), [format!("start {old}"), format!("end {old}"), format!("start {new}")]);
}

fn each_program_gets_sigterm_once(cluster: &Cluster) {
    let scripts = [
        ("early", "trap 'log early' TERM; log ready; await exit"),
        ("late", "await late; trap 'log late' TERM; await exit"),
        ("ignoring", "trap '' TERM; await late; trap 'log ignoring' TERM; await exit"),
        ("restart", "await restart; trap 'log restart' TERM; await exit"),
    ];
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "signals"},
        "spec": pod_spec(cluster, &scripts)});
    cluster.apply(&pod.to_string()).unwrap();
    wait(cluster, &["pod/signals", "--for=condition=Ready"]);
    wait_for_line(cluster, "ready");

    // All containers are signalled together, so the others have discarded the signal when the first one logs it.
    cluster.kubectl(&["delete", "pod", "signals", "--wait=false"]).unwrap();
    wait_for_line(cluster, "early");
    proceed(cluster, "late");
    wait_for_line(cluster, "late");
    wait_for_line(cluster, "ignoring");

    // A shorter grace period and a restart each repeat the stop request.
    cluster.kubectl(&["delete", "pod", "signals", "--wait=false", "--grace-period=1800"]).unwrap();
    cluster.kill().unwrap();
    cluster.start().unwrap();
    proceed(cluster, "restart");
    wait_for_line(cluster, "restart");

    proceed(cluster, "exit");
    wait(cluster, &["pod/signals", "--for=delete"]);
    let mut lines = log(cluster);
    lines.sort();
    assert_eq!(lines, ["early", "ignoring", "late", "ready", "restart"]);
}
