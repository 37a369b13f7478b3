//! Events, conditions and the log show the API server's message, without Rust's Debug output.

#![allow(clippy::unwrap_used)]

use serde_json::Value;
use testkit::cluster::Cluster;

const COX: &str = env!("CARGO_BIN_EXE_cox");

const DEPLOYMENT_WITHOUT_ACCOUNT: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: nosa}
spec:
  selector: {matchLabels: {a: b}}
  template:
    metadata: {labels: {a: b}}
    spec: {serviceAccountName: nope, containers: [{name: c, image: nginx}]}
";

/// The disruption controller looks up the owner's kind through `kube` itself, not through `client::Api`.
const BUDGET_OF_UNKNOWN_KIND: &str = "
apiVersion: v1
kind: Pod
metadata:
  name: owned
  labels: {app: owned}
  ownerReferences:
    - {apiVersion: example.com/v1, kind: Thing, name: t, uid: 7c9e6679-7425-40de-944b-e07fc1f90ae7, controller: true}
spec:
  schedulingGates: [{name: example.com/hold}]
  containers: [{name: c, image: nginx}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: owned}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: owned}}}
";

/// Waits until the list at `pointer` has an entry with this reason, and returns the entry's message.
fn message(cluster: &Cluster, get: &[&str], pointer: &str, reason: &str) -> String {
    let find = |object: &Value| {
        let entry = object.pointer(pointer)?.as_array()?.iter().find(|entry| entry["reason"] == reason)?;
        entry["message"].as_str().map(str::to_owned)
    };
    find(&cluster.wait(get, reason, |object| find(object).is_some()).unwrap()).unwrap()
}

#[test]
fn api_errors_reach_users_as_plain_messages() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.wait(&["serviceaccount", "default"], "the default account", |_| true).unwrap();

    cluster.apply(DEPLOYMENT_WITHOUT_ACCOUNT).unwrap();
    for text in [
        message(&cluster, &["events"], "/items", "FailedCreate"),
        message(&cluster, &["replicasets"], "/items/0/status/conditions", "FailedCreate"),
        message(&cluster, &["deployment", "nosa"], "/status/conditions", "FailedCreate"),
    ] {
        assert!(text.ends_with(r#"serviceaccount "nope" not found"#), "{text}");
        assert_eq!(text.matches("is forbidden").count(), 1, "{text}");
    }

    cluster.apply(BUDGET_OF_UNKNOWN_KIND).unwrap();
    for text in [
        message(&cluster, &["events"], "/items", "CalculateExpectedPodCountFailed"),
        message(&cluster, &["poddisruptionbudget", "owned"], "/status/conditions", "SyncFailed"),
    ] {
        assert!(text.contains("discover Thing in example.com/v1: "), "{text}");
        assert!(!text.contains("ApiError") && !text.contains('{'), "{text}");
    }

    // The work queue logs a key that keeps failing.
    let line = testkit::wait_for("the failure in the log", testkit::cluster::PATIENCE, || {
        Ok(cluster.log().lines().find(|line| line.contains("default/nosa-")).map(str::to_owned))
    });
    let line = line.unwrap();
    assert!(line.contains("is forbidden") && !line.contains("ApiError") && !line.contains('{'), "{line}");
}
