//! Requests and later runs that meet a running migration, or a rollback.

use app::Fault;

use super::workloads::workload;
use super::*;

const HOOK: &str = "name: migrate, annotations: {argocd.argoproj.io/hook: PreSync}";

impl Lab {
    /// Waits for the Job `migrate`, and gives it a Pod that runs.
    async fn run_migration(&self) -> Value {
        let job = self.until("jobs/migrate", Value::is_object).await;
        let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "migrate", "controller": true,
            "uid": job["metadata"]["uid"]});
        let metadata = json!({"name": "migrate-0", "labels": {"job-name": "migrate"}, "ownerReferences": [owner]});
        self.call("POST", "pods", json!({"metadata": metadata, "spec": job["spec"]["template"]["spec"]})).await;
        let container = json!({"name": "c", "image": "i", "imageID": "", "ready": true, "restartCount": 0,
            "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}});
        let status = json!({"status": {"phase": "Running", "containerStatuses": [container]}});
        self.call("PATCH", "pods/migrate-0/status", status).await;
        job
    }

    /// Waits until a run waits for the Job `migrate`, and then lets that succeed.
    async fn finish_awaited_migration(&self, job: &Value) {
        let is_awaited = |_: &Value| self.log().contains("waiting for Job migrate, which is still running");
        self.until("jobs/migrate", is_awaited).await;
        assert_eq!(self.get("jobs/migrate").await["metadata"]["uid"], job["metadata"]["uid"]);
        self.finish_job("migrate", true).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_waits_for_a_running_hook_or_job() {
    for metadata in [HOOK, "name: migrate"] {
        let lab = Lab::start().await;
        let later = config_map("a, annotations: {argocd.argoproj.io/sync-wave: '1'}", "1");
        let documents = [&*job(metadata, "i"), &later];
        let cluster = async {
            let job = lab.run_migration().await;
            lab.cancel.cancel();
            lab.finish_awaited_migration(&job).await;
        };
        assert_eq!(tokio::join!(lab.deploy("1", &documents), cluster).0, Outcome::Canceled);
        assert_eq!(lab.names("jobs").await, ["migrate"]);
        assert!(lab.names("configmaps").await.is_empty(), "{}", lab.log());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_run_waits_for_a_hook_that_a_killed_one_has_left() {
    let lab = Lab::start().await;
    let first = [&*job(HOOK, "i")];
    let left = tokio::select! {
        outcome = lab.deploy("1", &first) => panic!("{outcome:?}"),
        job = lab.run_migration() => job,
    };
    let second = [&*job(&HOOK.replace("migrate", "renamed"), "i")];
    let cluster = async {
        lab.finish_awaited_migration(&left).await;
        lab.finish_job("renamed", true).await;
    };
    tokio::join!(lab.live("2", &second), cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_hook_starts_again_only_when_its_pod_has_stopped() {
    let lab = Lab::start().await;
    let documents = [&*job(HOOK, "i")];
    let delete = async {
        lab.run_migration().await;
        lab.call("DELETE", "jobs/migrate?propagationPolicy=Background", Value::Null).await;
    };
    assert_eq!(failed(tokio::join!(lab.deploy("1", &documents), delete).0).fault, Fault::Environment);
    let cluster = async {
        assert!(lab.until("jobs/migrate", |_| lab.log().contains("waiting for Job migrate")).await.is_null());
        lab.call("PATCH", "pods/migrate-0/status", json!({"status": {"phase": "Failed"}})).await;
        lab.finish_job("migrate", true).await;
    };
    assert_eq!(tokio::join!(crate::resume(lab.cx(), "1"), cluster).0, Some(Outcome::Live));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hook_that_times_out_is_withdrawn_unless_it_runs() {
    let mut lab = Lab::start().await;
    lab.spec.timeout = Some("1s".into());
    let hook = job(&HOOK.replace("PreSync", "PreSync, argocd.argoproj.io/hook-delete-policy: HookFailed"), "i");
    assert_has(&failed(lab.deploy("1", &[&job(HOOK, "i")]).await).message, "has not finished");
    assert!(lab.names("jobs").await.is_empty());

    let (documents, patient) = ([&*hook], Spec::default());
    let running = tokio::select! {
        outcome = crate::deploy(Context { spec: &patient, ..lab.cx() }, "2", release("2", &documents)) => panic!("{outcome:?}"),
        job = lab.run_migration() => job,
    };
    assert_has(&failed(crate::resume(lab.cx(), "2").await.unwrap()).message, "has not finished");
    let failure = failed(lab.deploy("3", &documents).await);
    assert_eq!(failure.fault, Fault::Environment);
    assert_has(&failure.message, "to stop it: cox delete job migrate -n team");
    // A release without a hook need not wait, and does not prune it.
    lab.live("4", &[&config_map("a", "1")]).await;
    let left = lab.get("jobs/migrate").await;
    assert!(left["metadata"]["uid"] == running["metadata"]["uid"] && left["metadata"]["deletionTimestamp"].is_null());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_ends_the_wait_for_a_rollback_and_the_release_stays_failed() {
    let lab = Lab::start().await;
    let good = [&*workload("StatefulSet", "good")];
    tokio::join!(lab.live("1", &good), lab.roll("statefulsets", "good", 1));
    let bad = [&*workload("StatefulSet", "bad"), &job("name: check", "i")];
    let cluster = async {
        lab.finish_job("check", false).await;
        lab.roll("statefulsets", "good", 0).await;
        lab.cancel.cancel();
    };
    let failure = rolled_back(tokio::join!(lab.deploy("2", &bad), cluster).0);
    assert_has(&failure.message, "; the run was canceled before the rollback had finished");
    assert!(lab.names("jobs").await.is_empty());
}
