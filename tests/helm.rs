//! Helm's whole round with a chart of its own: install with hooks, test, upgrade, rollback, failures that are rolled
//! back,
//! uninstall.

#![allow(clippy::unwrap_used)]

use std::process::Command;

use serde_json::Value;
use testkit::cluster::Cluster;
use testkit::net::run;
use testkit::{debian, images, tools};

const COX: &str = env!("CARGO_BIN_EXE_cox");
const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/helm/app");
const SHOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/helm/shop");
const METRICS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/helm/metrics");

fn command(cluster: &Cluster, words: &[&str]) -> Command {
    let mut command = cluster.network.command(tools::program("helm"));
    command.args(words).env("KUBECONFIG", cluster.dir.join("kubeconfig")).env("HOME", cluster.home());
    command
}

fn helm(cluster: &Cluster, words: &[&str]) -> String {
    run(&mut command(cluster, words)).unwrap()
}

fn helm_fails(cluster: &Cluster, words: &[&str]) -> String {
    let error = run(&mut command(cluster, words)).map(|out| format!("helm {words:?} should have failed: {out}"));
    format!("{:#}", error.unwrap_err())
}

/// The states of a release's revisions, the first one first.
fn states(cluster: &Cluster) -> Vec<String> {
    let history = helm(cluster, &["history", "web", "--output", "json"]);
    let history: Value = serde_json::from_str(&history).unwrap();
    history.as_array().unwrap().iter().map(|r| r["status"].as_str().unwrap().to_owned()).collect()
}

fn greeting(cluster: &Cluster) -> String {
    let said = cluster.kubectl(&["exec", "deployment/web", "--", "sh", "-c", "echo $GREETING $PASSWORD"]);
    said.unwrap().trim().to_owned()
}

#[test]
#[ignore = "needs root, 1 node, helm"]
fn a_chart_is_installed_tested_upgraded_rolled_back_and_uninstalled() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.load(&images::web().unwrap()).unwrap();
    cluster.load(&images::shell().unwrap().resolver().unwrap()).unwrap();

    let installed = helm(&cluster, &["install", "web", CHART, "--wait", "--timeout", "100s"]);
    assert!(installed.contains("STATUS: deployed") && installed.contains("web greets with hello."), "{installed}");
    assert_eq!(greeting(&cluster), "hello geheim");
    assert_eq!(cluster.get(&["deployment", "web"]).unwrap()["status"]["availableReplicas"], 2);
    let hook = cluster.kubectl(&["logs", "web-pre-install"]).unwrap();
    assert_eq!(hook, "pre-install of revision 1\n");
    let may = ["auth", "can-i", "list", "configmaps", "--as=system:serviceaccount:default:web"];
    assert_eq!(cluster.kubectl(&may).unwrap(), "yes\n");
    let tested = helm(&cluster, &["test", "web", "--logs", "--timeout", "100s"]);
    assert!(tested.contains("Succeeded") && tested.contains("answered"), "{tested}");

    // An upgrade, one that its hook refuses, and the way back.
    helm(&cluster, &["upgrade", "web", CHART, "--set", "greeting=hi", "--wait", "--timeout", "100s"]);
    assert_eq!(greeting(&cluster), "hi geheim");
    let refused = helm_fails(&cluster, &["upgrade", "web", CHART, "--set", "hookExitCode=1", "--timeout", "100s"]);
    assert!(refused.contains("pre-upgrade hooks failed"), "{refused}");
    assert_eq!(states(&cluster), ["superseded", "deployed", "failed"]);
    helm(&cluster, &["rollback", "web", "1", "--wait", "--timeout", "100s"]);
    assert_eq!(greeting(&cluster), "hello geheim");

    // An image that is nowhere: rolled back by itself, while the old Pods serve on.
    let nowhere = ["--set", "image=web:nowhere", "--rollback-on-failure", "--timeout", "6s"];
    let failed = helm_fails(&cluster, &[&["upgrade", "web", CHART], &nowhere[..]].concat());
    assert!(failed.contains("has been rolled back"), "{failed}");
    assert_eq!(states(&cluster), ["superseded", "superseded", "failed", "superseded", "failed", "deployed"]);
    assert_eq!(greeting(&cluster), "hello geheim");
    // The short timeout would also apply to the post-delete hook, which must succeed.
    let failed = helm_fails(&cluster, &[&["install", "other", CHART, "--no-hooks"], &nowhere[..]].concat());
    assert!(failed.contains("has been uninstalled"), "{failed}");

    helm(&cluster, &["uninstall", "web", "--wait", "--timeout", "100s"]);
    let mine = "deployment,replicaset,service,configmap,secret,serviceaccount,role,rolebinding";
    let left = cluster.kubectl(&["get", mine, "-l", "app.kubernetes.io/managed-by=Helm", "-o", "name"]).unwrap();
    assert_eq!(left, "");
    let hook = cluster.kubectl(&["logs", "web-post-delete"]).unwrap();
    // A rollback takes the hooks along as they were rendered for the revision that it goes back to.
    assert_eq!(hook, "post-delete of revision 1\n");
    assert_eq!(helm(&cluster, &["list", "--output", "json"]).trim(), "[]");
    replace_the_metrics_api(&cluster);
}

/// Helm refuses to install over an object that exists, so the built-in metrics API must have none with these names.
fn replace_the_metrics_api(cluster: &Cluster) {
    let list = ["get", "--raw", "/apis/metrics.k8s.io/v1beta1/nodes"];
    helm(cluster, &["install", "metrics", METRICS]);
    assert!(cluster.kubectl_fails(&list).unwrap().contains("APIService v1beta1.metrics.k8s.io is not available"));
    helm(cluster, &["uninstall", "metrics"]);
    let listed = testkit::wait_for("the built-in API", testkit::kubectl::PATIENCE, || cluster.kubectl(&list).map(Some));
    assert!(listed.unwrap().contains("NodeMetricsList"));
}

/// Runs a shell command in the shop's database Pod.
fn in_database(cluster: &Cluster, script: &str) -> String {
    cluster.kubectl(&["exec", "deployment/shop", "--", "sh", "-c", script]).unwrap()
}

/// Makes the shop's CronJob due, waits for its Job, and returns the table that it writes to. `hours_ago` is the
/// scheduled time, and must decrease from call to call.
fn orders_after_report(cluster: &Cluster, hours_ago: i64) -> String {
    let time = jiff::Timestamp::now().as_second() - hours_ago * 3600;
    let last = jiff::Timestamp::from_second(time - 10 * 3600).unwrap();
    let status = serde_json::json!({"status": {"lastScheduleTime": last.to_string()}}).to_string();
    cluster.kubectl(&["patch", "cronjob/shop-report", "--subresource=status", "--type=merge", "-p", &status]).unwrap();
    let scheduled = jiff::Timestamp::from_second(time).unwrap();
    let started = format!("--for=jsonpath={{.status.lastScheduleTime}}={scheduled}");
    cluster.kubectl(&["wait", "cronjob/shop-report", &started, "--timeout=100s"]).unwrap();
    // The CronJob keeps no history, so it deletes the Job when that has succeeded.
    cluster.kubectl(&["wait", &format!("job/shop-report-{}", time / 60), "--for=delete", "--timeout=100s"]).unwrap();
    in_database(cluster, "psql -h /tmp -U postgres -Atc 'SELECT * FROM orders'")
}

#[test]
#[ignore = "long; needs root, 1 node, helm, postgres"]
fn a_database_with_a_migration_hook_and_a_cron_job_is_upgraded_and_rolled_back() {
    let cluster = Cluster::up(COX, &[]).unwrap();
    cluster.load(&debian::postgres().unwrap()).unwrap();
    let release = |words: &[&str]| helm(&cluster, &[words, &["--wait", "--timeout", "120s"]].concat());

    release(&["install", "shop", SHOP]);
    assert_eq!(orders_after_report(&cluster, 3), "report 1\n");
    release(&["upgrade", "shop", SHOP, "--set", "schema=2"]);
    assert_eq!(orders_after_report(&cluster, 2), "report 1|7\nreport 2|7\n");
    release(&["rollback", "shop", "1"]);

    // The ReplicaSet replaces a deleted Pod at once, but two servers must never share the data directory.
    cluster.kubectl(&["delete", "pod", "-l", "app=shop"]).unwrap();
    assert_eq!(orders_after_report(&cluster, 1), "report 1\nreport 2\nreport 1\n");
    assert_eq!(in_database(&cluster, "cat $PGDATA/starts"), "alone\n".repeat(4));

    release(&["uninstall", "shop"]);
    cluster.kubectl(&["wait", "--for=delete", "jobs,pods,pvc,pv", "--all", "--timeout=100s"]).unwrap();

    // The claim returns with Helm's labels, so the next release adopts it and finds its data.
    run(&mut cluster.verb(&["undo", "pvc/shop"])).unwrap();
    release(&["install", "shop", SHOP]);
    assert_eq!(in_database(&cluster, "cat $PGDATA/starts"), "alone\n".repeat(5));
}
