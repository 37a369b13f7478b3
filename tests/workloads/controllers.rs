//! Choosing controllers with `--controllers`, their metrics, and the deletion of namespaces.

use std::process::Stdio;
use std::time::{Duration, Instant};

use testkit::cluster::Cluster;

use crate::{COX, field, wait};

/// The Namespace comes first, as in the manifests of many add-ons.
fn namespace_first() -> String {
    let config_maps = ('a'..='j').map(|name| {
        format!("---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: \"{name}\", namespace: first}}}}\n")
    });
    "---\n{apiVersion: v1, kind: Namespace, metadata: {name: first}}\n".to_owned() + &config_maps.collect::<String>()
}

const OBJECTS: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: ignored}
spec:
  replicas: 0
  selector: {matchLabels: {app: ignored}}
  template: {metadata: {labels: {app: ignored}}, spec: {containers: [{name: c, image: "shell:dev"}]}}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata:
  name: ownerless
  ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: gone, uid: 00000000-0000-0000-0000-000000000000}]
spec:
  replicas: 0
  selector: {matchLabels: {app: ownerless}}
  template: {metadata: {labels: {app: ownerless}}, spec: {containers: [{name: c, image: "shell:dev"}]}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: sets}
spec: {hard: {count/replicasets.apps: "5"}}
"#;

#[test]
#[ignore = "needs root, 1 node"]
fn disabled_controllers_do_nothing_and_the_others_report_metrics() {
    let cluster = Cluster::up(COX, &["--controllers", "*,-deployment,-garbage-collector-controller"]).unwrap();
    cluster.apply(OBJECTS).unwrap();
    wait(&cluster, &["replicaset/ownerless", "--for=jsonpath={.status.observedGeneration}=1"]);
    // Quotas depend on the garbage collector's discovery, which must run although it collects nothing.
    wait(&cluster, &["quota/sets", "--for=jsonpath={.status.used.count/replicasets\\.apps}=1"]);
    assert_eq!(field(&cluster, "replicasets", "{.items[*].metadata.name}"), "ownerless");
    assert_eq!(field(&cluster, "deployment/ignored", "{.status.observedGeneration}"), "");

    let metrics = cluster.kubectl(&["get", "--raw", "/metrics"]).unwrap();
    let adds = |queue: &str| {
        let prefix = format!("workqueue_adds_total{{name=\"{queue}\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&prefix)).map(|count| count.parse::<u64>().unwrap())
    };
    assert!(adds("replicaset") >= Some(1), "{metrics}");
    assert_eq!((adds("deployment"), adds("garbage_collector_attempt_to_delete")), (None, None));

    let mut unknown = cluster.cox(&["up", "--controllers=*,-deploy"]);
    let output = unknown.stdin(Stdio::null()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{error}");
    assert!(error.contains("unknown controller \"deploy\"") && error.contains("replicaset-controller"), "{error}");
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_manifest_that_starts_with_its_namespace_is_deleted_without_errors() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    let manifest = namespace_first();
    cluster.apply(&manifest).unwrap();
    let deleted = cluster.feed(&["delete", "-f", "-"], &manifest).unwrap();
    assert_eq!(deleted.lines().filter(|line| line.contains(" deleted")).count(), 11, "{deleted}");

    // Content that nobody deletes goes after the grace period, and not before.
    cluster.apply(&manifest).unwrap();
    let start = Instant::now();
    cluster.kubectl(&["delete", "namespace", "first", "--timeout=120s"]).unwrap();
    assert!(start.elapsed() >= Duration::from_secs(5), "{:?}", start.elapsed());
}
