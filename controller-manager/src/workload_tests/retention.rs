//! A StatefulSet's claims get an owner that deletes them only when its retention policy calls for that.

use serde_json::{Value, json};

use super::plane::Plane;

const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const SET: &str = "/apis/apps/v1/namespaces/default/statefulsets/db";

/// Creates the set `db`, and makes its three Pods ready.
async fn start(management: &str, retention: Value) -> Plane {
    let (plane, labels) = (Plane::start().await, json!({"app": "db"}));
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let spec = json!({"replicas": 3, "podManagementPolicy": management, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "db"}]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        "persistentVolumeClaimRetentionPolicy": retention});
    plane.create(SETS, json!({"metadata": {"name": "db"}, "spec": spec})).await;
    for pod in ["db-0", "db-1", "db-2"] {
        plane.wait_for(&format!("{PODS}/{pod}"), Value::is_object).await;
        set_ready(&plane, pod, "True").await;
    }
    plane.wait_for(SET, |set| set["status"]["readyReplicas"] == 3).await;
    plane
}

async fn set_ready(plane: &Plane, pod: &str, ready: &str) {
    let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]});
    plane.patch(&format!("{PODS}/{pod}/status"), json!({"status": status})).await;
}

/// Returns once the controller has acted on the new spec.
async fn change(plane: &Plane, spec: Value) {
    plane.patch(SET, json!({"spec": spec})).await;
    plane.wait_for(SET, |set| set["status"]["observedGeneration"] == set["metadata"]["generation"]).await;
}

/// The name of each claim's owner; empty if it has none.
fn owners(claims: &Value) -> Vec<&str> {
    let claims = claims["items"].as_array().unwrap().iter();
    claims.map(|claim| claim["metadata"]["ownerReferences"][0]["name"].as_str().unwrap_or_default()).collect()
}

async fn assert_owners(plane: &Plane, expected: [&str; 3]) {
    assert_eq!(owners(&plane.wait_for(CLAIMS, Value::is_object).await), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scale_down_that_waits_for_an_unready_pod_leaves_the_claims_alone() {
    let plane = start("OrderedReady", json!({"whenScaled": "Delete"})).await;
    set_ready(&plane, "db-0", "False").await;
    let restarting = format!("{PODS}/db-2");
    plane.patch(&restarting, json!({"metadata": {"finalizers": ["example.com/slow"]}})).await;
    plane.delete(&restarting).await;
    plane.wait_for(SET, |set| set["status"]["readyReplicas"] == 2 && set["status"]["updatedReplicas"] == 2).await;
    for replicas in [1, 3] {
        change(&plane, json!({"replicas": replicas})).await;
        assert_owners(&plane, ["", "", ""]).await;
    }

    change(&plane, json!({"replicas": 1})).await;
    set_ready(&plane, "db-0", "True").await;
    plane.wait_for(CLAIMS, |claims| owners(claims) == ["", "db-1", "db-2"]).await;
    plane.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parallel_scale_down_that_waits_for_a_refused_pod_leaves_the_claims_alone() {
    let plane = start("Parallel", json!({"whenScaled": "Delete", "whenDeleted": "Delete"})).await;
    plane.refuse("CREATE pods", "request.name == 'db-0'").await;
    plane.delete(&format!("{PODS}/db-0")).await;
    plane.wait_for(SET, |set| set["status"]["replicas"] == 2).await;
    change(&plane, json!({"replicas": 1})).await;
    assert_owners(&plane, ["db", "db", "db"]).await;
    plane.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_to_retain_also_protects_the_claims_of_an_earlier_scale_down() {
    let plane = start("Parallel", json!({"whenDeleted": "Delete"})).await;
    change(&plane, json!({"replicas": 1})).await;
    plane.wait_for(SET, |set| set["status"]["replicas"] == 1).await;
    assert_owners(&plane, ["db", "db", "db"]).await;
    change(&plane, json!({"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}})).await;
    assert_owners(&plane, ["", "", ""]).await;
    plane.stop().await;
}
