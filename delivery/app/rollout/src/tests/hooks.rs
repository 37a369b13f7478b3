//! Hooks and plain Jobs, and runs that are interrupted.

use super::*;

fn hook(name: &str, annotations: &str) -> String {
    job(&format!("name: {name}, annotations: {{{annotations}}}"), "i")
}

#[tokio::test(flavor = "multi_thread")]
async fn hooks_run_in_order_and_follow_their_policies() {
    let lab = Lab::start().await;
    let documents = [
        hook("a-late", "helm.sh/hook: 'pre-install,pre-upgrade', helm.sh/hook-weight: '5'"),
        hook(
            "z-early",
            "helm.sh/hook: pre-install, helm.sh/hook-weight: '-1', helm.sh/hook-delete-policy: hook-succeeded",
        ),
        hook("smoke", "argocd.argoproj.io/hook: PostSync, argocd.argoproj.io/hook-delete-policy: HookFailed"),
        hook("alarm", "argocd.argoproj.io/hook: SyncFail"),
        hook("test", "helm.sh/hook: test"),
    ];
    let with = |value: &str| [documents.join("\n---\n"), config_map("a", value)].join("\n---\n");
    let cluster = async {
        lab.finish_job("z-early", true).await;
        lab.until("jobs/a-late", Value::is_object).await;
        assert!(lab.get("configmaps/a").await.is_null());
        lab.finish_job("a-late", true).await;
        lab.finish_job("smoke", true).await;
    };
    tokio::join!(async { lab.live("1", &[&with("1")]).await }, cluster);
    assert_eq!(lab.names("jobs").await, ["a-late", "smoke"]);

    let cluster = async {
        for (name, succeeds) in [("a-late", true), ("smoke", false), ("alarm", true)] {
            lab.finish_job(name, succeeds).await;
        }
    };
    let failure = rolled_back(tokio::join!(async { lab.deploy("2", &[&with("2")]).await }, cluster).0);
    assert_eq!(failure.step, Step::PostHooks);
    assert_has(&failure.message, "hook Job smoke failed");
    assert_eq!(lab.names("jobs").await, ["a-late", "alarm"]);

    let cluster = async {
        lab.finish_job("a-late", false).await;
        lab.finish_job("alarm", true).await;
    };
    let failure = failed(tokio::join!(async { lab.deploy("3", &[&with("3")]).await }, cluster).0);
    assert_eq!(failure.step, Step::PreHooks);
    assert_eq!(lab.get("configmaps/a").await["data"]["v"], "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_run_repeats_no_hook() {
    let lab = Lab::start().await;
    let migrate = hook("migrate", "argocd.argoproj.io/hook: PreSync");
    let migrate = migrate.replace("spec: {template", "spec: {ttlSecondsAfterFinished: 9, template");
    let documents = [&*migrate, &hook("smoke", "argocd.argoproj.io/hook: PostSync"), &config_map("a", "1")];
    let first = tokio::select! {
        outcome = lab.deploy("1", &documents) => panic!("{outcome:?}"),
        job = lab.until("jobs/migrate", Value::is_object) => job,
    };
    assert!(first["spec"]["ttlSecondsAfterFinished"].is_null(), "it could expire while there is no leader");
    lab.finish_job("migrate", true).await;
    let smoke = tokio::select! {
        outcome = crate::resume(lab.cx(), "1") => panic!("{outcome:?}"),
        job = lab.until("jobs/smoke", Value::is_object) => job,
    };
    let (outcome, ()) = tokio::join!(crate::resume(lab.cx(), "1"), lab.finish_job("smoke", true));
    assert_eq!(outcome, Some(Outcome::Live));
    let last = lab.get("jobs/migrate").await;
    assert_eq!(last["metadata"]["uid"], first["metadata"]["uid"]);
    assert_eq!(last["spec"]["ttlSecondsAfterFinished"], 9);
    assert_eq!(lab.get("jobs/smoke").await["metadata"]["uid"], smoke["metadata"]["uid"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canceled_run_is_undone_on_request() {
    let lab = Lab::start().await;
    lab.live("1", &[&config_map("a", "1")]).await;
    assert_eq!(crate::restore(lab.cx()).await, Ok(false));
    let cancel = async {
        lab.until("jobs/work", Value::is_object).await;
        lab.cancel.cancel();
    };
    let documents = [&*config_map("a", "2"), &job("name: work", "i")];
    assert_eq!(tokio::join!(lab.deploy("2", &documents), cancel).0, Outcome::Canceled);
    assert!(crate::correct_drift(&lab.client, &lab.id, &lab.spec).await.unwrap().restored.is_empty());
    assert_eq!(crate::restore(Context { cancel: &CancellationToken::new(), ..lab.cx() }).await, Ok(true));
    assert_eq!(lab.get("configmaps/a").await["data"]["v"], "1");
    assert!(lab.names("jobs").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_job_runs_again_but_not_in_a_rollback() {
    let lab = Lab::start().await;
    let version = async |run: &str| lab.deploy(run, &[&job("name: migrate", run)]).await;
    assert_eq!(tokio::join!(version("one"), lab.finish_job("migrate", true)).0, Outcome::Live);
    lab.live("same", &[&job("name: migrate", "one")]).await;
    rolled_back(tokio::join!(version("two"), lab.finish_job("migrate", false)).0);
    assert_eq!(lab.get("jobs/migrate").await["spec"]["template"]["spec"]["containers"][0]["image"], "two");
    let retry = async { lab.live("retry", &[&job("name: migrate", "two")]).await };
    tokio::join!(retry, lab.finish_job("migrate", true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_may_wait_for_a_charts_post_hook() {
    let lab = Lab::start().await;
    let documents = [
        &*super::workloads::workload("Deployment", "i"),
        &hook("migrate", "helm.sh/hook: post-install"),
        &hook("a-smoke", "argocd.argoproj.io/hook: PostSync"),
    ];
    let cluster = async {
        lab.finish_job("migrate", true).await;
        assert!(lab.get("jobs/a-smoke").await.is_null());
        lab.roll("deployments", "i", 1).await;
        lab.finish_job("a-smoke", true).await;
    };
    tokio::join!(lab.live("1", &documents), cluster);
    assert_eq!(lab.log().matches("running post-install hook Job migrate").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_helm_and_argo_cd_ignore_is_a_warning() {
    let lab = Lab::start().await;
    let documents = [
        ("policy", "helm.sh/hook: pre-install, helm.sh/hook-delete-policy: hook-succeded"),
        ("weight", "helm.sh/hook: pre-install, helm.sh/hook-weight: '1.5'"),
        ("upper-case", "helm.sh/hook: Pre-Install, helm.sh/hook-delete-policy: Hook-Succeeded"),
        ("unknown", "helm.sh/hook: 'pre-install,preupgrade'"),
        ("argo", "argocd.argoproj.io/hook: Presync"),
        ("wave", "argocd.argoproj.io/sync-wave: first, delivery.coxswain.io/before-hooks: always"),
    ]
    .map(|(name, annotations)| config_map(&format!("{name}, annotations: {{{annotations}}}"), "1"));
    lab.live("1", &documents.each_ref().map(String::as_str)).await;
    assert_eq!(lab.names("configmaps").await, ["policy", "wave", "weight"]);
    assert_has(&lab.log(), "running pre-install hook ConfigMap upper-case");
    for value in ["hook-succeded", "1.5", "preupgrade", "Presync", "first", "always"] {
        assert!(lab.log().lines().any(|line| line.starts_with("warning") && line.contains(value)), "{}", lab.log());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_of_hooks_alone_runs_unless_it_would_delete_objects() {
    let lab = Lab::start().await;
    let hook = config_map("hook, annotations: {helm.sh/hook: 'pre-install,pre-upgrade'}", "1");
    lab.live("1", &[&hook]).await;
    lab.live("2", &[&hook, &config_map("a", "1")]).await;
    assert_has(&failed(lab.deploy("3", &[&hook]).await).message, "no objects but hooks");
    assert_eq!(lab.names("configmaps").await, ["a", "hook"]);
}
