//! What is created for a pre hook, and what becomes of it when the hook fails.

use super::workloads::workload;
use super::*;

/// A pre hook that reads these ConfigMaps.
fn migrate(names: &[&str]) -> String {
    let sources: Vec<String> = names.iter().map(|name| format!("{{configMapRef: {{name: {name}}}}}")).collect();
    let container = format!("i, envFrom: [{}]", sources.join(", "));
    job("name: migrate, annotations: {argocd.argoproj.io/hook: PreSync}", &container)
}

fn source(job: &Value) -> &Value {
    &job["spec"]["template"]["spec"]["containers"][0]["envFrom"][0]["configMapRef"]["name"]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fix_of_a_failed_first_release_reaches_what_was_created_for_its_hook() {
    let lab = Lab::start().await;
    let version =
        async |run: &str| lab.deploy(run, &[&migrate(&["a"]), &config_map("a", run), &config_map("other", run)]).await;
    failed(tokio::join!(version("typo"), lab.finish_job("migrate", false)).0);
    assert_eq!(lab.names("configmaps").await, ["a"]);
    let cluster = async {
        let job = lab.until("jobs/migrate", |job| job.is_object() && job["status"]["conditions"].is_null()).await;
        assert!(*source(&job) == "a" && lab.get("configmaps/a").await["data"]["v"] == "fixed");
        lab.finish_job("migrate", true).await;
    };
    assert_eq!(tokio::join!(version("fixed"), cluster).0, Outcome::Live);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_hook_gets_its_settings_and_database_and_its_failure_leaves_nothing() {
    let lab = Lab::start().await;
    lab.live("1", &[&config_map("a", "1")]).await;
    let database = workload("StatefulSet", "postgres, envFrom: [{configMapRef: {name: a}}]");
    let (hook, changed) = (migrate(&["a", "b"]), config_map("a", "2").replace("{v: ", "{added: x, v: "));
    let documents = [&*hook, &changed, &config_map("b", "2"), &database];

    // The leader changes while the database starts.
    tokio::select! {
        outcome = lab.deploy("2", &documents) => panic!("{outcome:?}"),
        _ = lab.until("statefulsets/web", Value::is_object) => assert!(lab.names("jobs").await.is_empty()),
    };
    let cluster = async {
        lab.roll("statefulsets", "postgres", 1).await;
        assert_eq!(*source(&lab.until("jobs/migrate", Value::is_object).await), "a.cox-hook");
        assert_eq!(lab.get("configmaps/a.cox-hook").await["data"], json!({"v": "2", "added": "x"}));
        assert_eq!(lab.get("configmaps/a").await["data"], json!({"v": "1", "added": "x"}));
        assert!(lab.get("configmaps/b").await.is_object());
        lab.finish_job("migrate", false).await;
    };
    assert_eq!(failed(tokio::join!(crate::resume(lab.cx(), "2"), cluster).0.unwrap()).step, Step::PreHooks);
    assert_eq!(lab.names("configmaps").await, ["a"]);
    assert_eq!(lab.get("configmaps/a").await["data"], json!({"v": "1"}));
    assert!(lab.names("statefulsets").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_waits_for_the_hook_that_creates_its_configuration() {
    let lab = Lab::start().await;
    let generate = job("name: generate, annotations: {argocd.argoproj.io/hook: PreSync}", "i");
    let database = workload("StatefulSet", "postgres, envFrom: [{configMapRef: {name: made}}]");
    let documents = [&*generate, &migrate(&["made"]), &database];
    let cluster = async {
        lab.until("jobs/generate", Value::is_object).await;
        assert!(lab.names("statefulsets").await.is_empty());
        lab.call("POST", "configmaps", json!({"metadata": {"name": "made"}})).await;
        lab.finish_job("generate", true).await;
        lab.roll("statefulsets", "postgres", 1).await;
        lab.finish_job("migrate", true).await;
    };
    tokio::join!(lab.live("1", &documents), cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hook_that_lacks_an_object_fails_before_it_is_created() {
    let lab = Lab::start().await;
    let failure = failed(lab.deploy("1", &[&migrate(&["typo"]), &config_map("a", "1")]).await);
    assert_has(&failure.message, "hook Job migrate needs ConfigMap typo, which does not exist");
    assert!(lab.names("jobs").await.is_empty() && lab.names("configmaps").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canceled_run_loses_its_waiting_hook_and_what_that_needed() {
    let lab = Lab::start().await;
    lab.live("1", &[&config_map("a", "1")]).await;
    let documents = [&*migrate(&["a", "b"]), &config_map("a", "2"), &config_map("b", "2")];
    let cancel = async {
        lab.until("jobs/migrate", Value::is_object).await;
        lab.cancel.cancel();
    };
    assert_eq!(tokio::join!(lab.deploy("2", &documents), cancel).0, Outcome::Canceled);
    assert!(lab.names("jobs").await.is_empty());
    assert_eq!(crate::restore(Context { cancel: &CancellationToken::new(), ..lab.cx() }).await, Ok(false));
    assert_eq!(lab.names("configmaps").await, ["a"]);
}
