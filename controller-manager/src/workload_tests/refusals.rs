//! A write that is refused or cannot be made holds up only what depends on it.

use serde_json::{Value, json};

use super::plane::Plane;

const PODS: &str = "/api/v1/namespaces/default/pods";
const STATEFUL_SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const DAEMON_SETS: &str = "/apis/apps/v1/namespaces/default/daemonsets";
const REVISIONS: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";

fn template(image: &str, restart_policy: &str) -> Value {
    json!({"metadata": {"labels": {"app": "app"}}, "spec": {"restartPolicy": restart_policy,
        "containers": [{"name": "c", "image": image}], "tolerations": [{"operator": "Exists"}]}})
}

/// A StatefulSet or DaemonSet named `app`.
fn set(mut spec: Value) -> Value {
    spec["selector"] = json!({"matchLabels": {"app": "app"}});
    spec["template"] = template("v1", "Always");
    json!({"metadata": {"name": "app"}, "spec": spec})
}

fn count(list: &Value) -> usize {
    list["items"].as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retention_policy_applies_while_a_pod_is_refused() {
    let plane = Plane::start().await;
    plane.refuse("CREATE pods", "request.name == 'app-1'").await;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let spec = json!({"replicas": 2, "podManagementPolicy": "Parallel",
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}});
    plane.create(STATEFUL_SETS, set(spec)).await;
    plane.wait_for(PODS, |pods| count(pods) == 1).await;
    let path = "/api/v1/namespaces/default/persistentvolumeclaims/data-app-0";
    plane.wait_for(path, |claim| claim["metadata"]["ownerReferences"][0].is_object()).await;

    let retain = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}}});
    plane.patch(&format!("{STATEFUL_SETS}/app"), retain).await;
    plane.wait_for(path, |claim| claim.is_object() && claim["metadata"]["ownerReferences"][0].is_null()).await;
    plane.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_ordinal_does_not_hold_up_the_rest_of_its_batch() {
    let plane = Plane::start().await;
    plane.refuse("CREATE pods", "request.name == 'app-3'").await;
    plane.create(STATEFUL_SETS, set(json!({"replicas": 3, "podManagementPolicy": "Parallel"}))).await;
    plane.wait_for(PODS, |pods| count(pods) == 3).await;
    plane.patch(&format!("{STATEFUL_SETS}/app"), json!({"spec": {"replicas": 7}})).await;
    plane.wait_for(PODS, |pods| count(pods) == 6).await;
    plane.allow().await;
    plane.wait_for(PODS, |pods| count(pods) == 7).await;
    plane.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_update_waits_while_the_name_of_a_pod_is_taken() {
    let plane = Plane::start().await;
    let [path, first, last] = [format!("{STATEFUL_SETS}/app"), format!("{PODS}/app-0"), format!("{PODS}/app-1")];
    plane.create(STATEFUL_SETS, set(json!({"replicas": 2, "podManagementPolicy": "Parallel"}))).await;
    plane.wait_for(&path, |set| set["status"]["replicas"] == 2).await;
    plane.patch(&first, json!({"metadata": {"labels": {"app": "quarantined"}}})).await;
    plane.wait_for(&path, |set| set["status"]["replicas"] == 1).await;

    plane.patch(&path, json!({"spec": {"template": template("v2", "Always")}})).await;
    // A reconcile writes the status after its Pods.
    plane.wait_for(&path, |set| set["status"]["observedGeneration"] == 2).await;
    let image = |pod: &Value| pod["spec"]["containers"][0]["image"].clone();
    assert_eq!(image(&plane.wait_for(&last, Value::is_object).await), "v1");
    plane.delete(&first).await;
    plane.wait_for(&last, |pod| image(pod) == "v2").await;
    plane.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_node_does_not_hold_up_the_other_daemon_pods() {
    let plane = Plane::start().await;
    let required = "object.spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution";
    plane.refuse("CREATE pods", &format!("{required}.nodeSelectorTerms[0].matchFields[0].values[0] == 'a'")).await;
    for name in ["a", "b", "c"] {
        plane.create("/api/v1/nodes", json!({"metadata": {"name": name}})).await;
    }
    plane.create(DAEMON_SETS, set(json!({}))).await;
    plane.wait_for(PODS, |pods| count(pods) == 2).await;
    plane.allow().await;
    plane.wait_for(PODS, |pods| count(pods) == 3).await;
    plane.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_daemon_set_replaces_the_revision_of_its_predecessor() {
    let plane = Plane::start().await;
    let path = format!("{DAEMON_SETS}/app");
    let is_observed = |set: &Value| set["status"]["observedGeneration"] == 1;
    plane.create(DAEMON_SETS, set(json!({}))).await;
    plane.wait_for(&path, is_observed).await;
    plane.delete(&path).await;
    let uid = plane.create(DAEMON_SETS, set(json!({}))).await["metadata"]["uid"].take();
    plane.wait_for(&path, is_observed).await;

    let old = plane.wait_for(REVISIONS, |list| count(list) == 1).await;
    plane.delete(&format!("{REVISIONS}/{}", old["items"][0]["metadata"]["name"].as_str().unwrap())).await;
    plane.wait_for(REVISIONS, |list| list["items"][0]["metadata"]["ownerReferences"][0]["uid"] == uid).await;
    plane.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_starts_and_is_suspended_while_its_status_is_refused() {
    let plane = Plane::start().await;
    plane.refuse("UPDATE jobs/status", "true").await;
    let spec = json!({"parallelism": 2, "template": template("v1", "Never")});
    plane.create(JOBS, json!({"metadata": {"name": "app"}, "spec": spec})).await;
    plane.wait_for(PODS, |pods| count(pods) == 2).await;
    plane.patch(&format!("{JOBS}/app"), json!({"spec": {"suspend": true}})).await;
    plane.wait_for(PODS, |pods| count(pods) == 0).await;
    plane.allow().await;
    plane.wait_for(&format!("{JOBS}/app"), |job| job["status"]["conditions"][0]["type"] == "Suspended").await;
    plane.stop().await;
}

/// Creates a suspended CronJob named `app`, and returns the owner reference for its Jobs.
async fn create_cron_job(plane: &Plane, history_limit: i32) -> Value {
    let spec = json!({"schedule": "@yearly", "suspend": true, "successfulJobsHistoryLimit": history_limit,
        "jobTemplate": {"spec": {"template": template("v1", "Never")}}});
    let created = plane.create(CRON_JOBS, json!({"metadata": {"name": "app"}, "spec": spec})).await;
    json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "app", "uid": created["metadata"]["uid"],
        "controller": true})
}

/// Creates a Job that completes at once.
async fn create_job(plane: &Plane, name: &str, owner: &Value) {
    let spec = json!({"completions": 0, "template": template("v1", "Never")});
    plane.create(JOBS, json!({"metadata": {"name": name, "ownerReferences": [owner]}, "spec": spec})).await;
}

fn is_complete(job: &Value) -> bool {
    job["status"]["completionTime"].is_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_cannot_be_deleted_does_not_stop_the_pruning() {
    let plane = Plane::start().await;
    plane.refuse("DELETE jobs", "request.name == 'a'").await;
    let owner = create_cron_job(&plane, 0).await;
    create_job(&plane, "a", &owner).await;
    plane.wait_for(&format!("{JOBS}/a"), is_complete).await;
    create_job(&plane, "b", &owner).await;
    plane.wait_for(JOBS, |jobs| count(jobs) == 1).await;
    plane.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_is_deleted_before_the_status_records_it_counts_as_a_success() {
    let plane = Plane::start().await;
    plane.refuse("UPDATE cronjobs/status", "true").await;
    let owner = create_cron_job(&plane, 3).await;
    create_job(&plane, "a", &owner).await;
    let completed = plane.wait_for(&format!("{JOBS}/a"), is_complete).await["status"]["completionTime"].take();
    plane.delete(&format!("{JOBS}/a")).await;
    plane.allow().await;
    plane.wait_for(&format!("{CRON_JOBS}/app"), |cron_job| cron_job["status"]["lastSuccessfulTime"] == completed).await;
    plane.stop().await;
}
