//! `cox changes`, `get --at` and `events --history` on real clusters.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use testkit::kubectl::PATIENCE as TIMEOUT;
use testkit::net::run;
use testkit::{Cluster, Machines, wait_for};

use crate::COX;

const SHOP: &str = r#"
{apiVersion: v1, kind: ConfigMap, metadata: {name: app, namespace: shop}, data: {mode: one}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {type: NodePort, ports: [{port: 80}]}}
---
apiVersion: v1
kind: Secret
metadata: {name: db, namespace: shop, labels: {marker: hidden-label}, annotations: {marker: hidden-note}}
stringData: {password: hidden-value}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {nodeSelector: {runs: nowhere}, containers: [{name: web, image: "web:1"}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: once, namespace: shop}
spec: {suspend: true, template: {spec: {restartPolicy: Never, containers: [{name: main, image: "job:1"}]}}}
"#;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// The standard error of a command that must fail.
fn refusal(mut command: Command) -> Result<String> {
    let output = command.output()?;
    ensure!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}

/// The standard output of a command that must succeed without a warning.
fn certain(mut command: Command) -> Result<String> {
    run(command.arg("--warnings-as-errors"))
}

/// Each change of `-o json` as `ACTION KIND/NAME`.
fn summary(text: &str) -> Result<Vec<String>> {
    let response: Value = serde_json::from_str(text)?;
    let line = |change: &Value| format!("{} {}/{}", change["action"], change["kind"], change["name"]).replace('"', "");
    Ok(response["changes"].as_array().unwrap().iter().map(line).collect())
}

#[test]
#[ignore = "needs root, 1 node"]
fn a_deleted_namespace_is_restored_from_history_which_its_successor_cannot_read() -> Result<()> {
    let cluster = Cluster::up(COX, &[])?;
    let kubectl = |line: &str| cluster.kubectl(&words(&format!("-n shop {line}")));
    let cox = |line: &str| cluster.verb(&words(&format!("{line} -n shop")));
    kubectl("create namespace shop")?;
    cluster.apply(SHOP)?;
    let pods = cluster.wait(&words("-n shop pods"), "a Pod", |list| list["items"][0].is_object())?;
    let pod = pods["items"][0]["metadata"]["name"].as_str().unwrap();
    for reason in ["FailedScheduling", "ScalingReplicaSet"] {
        cluster.wait(&words("-n shop events"), reason, |list| list.to_string().contains(reason))?;
    }
    let before = Timestamp::now();
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}).to_string();
    cluster.feed(&words(&format!("create --raw /api/v1/namespaces/shop/pods/{pod}/eviction -f -")), &eviction)?;
    kubectl("set image deployment/web web=web:2 --as alice --as-group system:masters")?;
    kubectl("scale deployment/web --replicas 0")?;
    kubectl("scale deployment/web --replicas 9 --dry-run=server")?;
    kubectl("create configmap dry --dry-run=server")?;
    kubectl("annotate secret db other=hidden-too")?;
    kubectl("delete --raw /api/v1/namespaces/shop/services")?;

    let created = words("ConfigMap/app Service/web Secret/db Deployment/web Job/once");
    let mut listed = summary(&certain(cox("changes --since 1h -o json"))?)?;
    let later = listed.split_off(created.len());
    assert_eq!(listed, created.iter().map(|object| format!("created {object}")).collect::<Vec<_>>());
    let (evicted, updated) = (format!("deleted Pod/{pod}"), "updated Deployment/web");
    assert_eq!(later, [&evicted, updated, updated, "updated Secret/db", "deleted Service/web"]);
    let text = certain(cox("changes"))?;
    for part in ["alice", "evicted", "spec.template.spec.containers[web].image: web:1 -> web:2", "replicas: 1 -> 0"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let derived = certain(cox("changes --derived -o json"))?;
    assert!(summary(&derived)?.contains(&format!("created Pod/{pod}")) && !derived.contains("hidden"), "{derived}");
    // It is older than history.
    assert!(certain(cluster.verb(&words(&format!("get clusterrole/cluster-admin --at {before}"))))?.contains("rules:"));
    for (line, message) in [
        (format!("get secret/db --at {before}"), "only the time and author"),
        ("get service/web --at 0s".to_owned(), "shows its last version"),
        ("get service/web --at 1d".to_owned(), "history begins at"),
        ("get services --at 0s".to_owned(), "needs the name"),
        ("get service/web --at noon".to_owned(), "expected a time"),
        ("events --since 1h".to_owned(), "--since requires --history"),
        ("changes --as bob".to_owned(), "Forbidden"),
    ] {
        let error = refusal(cox(&line))?;
        assert!(error.contains(message), "{line}: {error}");
    }

    kubectl("delete namespace shop")?;
    // A read waits for the queue, so the kill loses none of these writes.
    let events = certain(cox(&format!("events --history --since 24h --for pod/{pod} --types warning")))?;
    assert!(events.contains("FailedScheduling"), "{events}");
    cluster.kill()?;
    cluster.start()?;
    assert!(certain(cox("events --history"))?.contains("ScalingReplicaSet"));
    kubectl("create namespace shop")?;
    kubectl("create rolebinding bob --clusterrole cluster-admin --user bob")?;
    wait_for("bob's right", TIMEOUT, || Ok(kubectl("get pods --as bob").ok()))?;
    assert_eq!(summary(&certain(cox("changes --as bob -o json"))?)?, ["created RoleBinding/bob"]);
    assert!(refusal(cox(&format!("get configmap/app --at {before} --as bob")))?.contains("NotFound"));
    assert_eq!(certain(cox("events --history"))?, "");
    let raw = format!("/cox/monitor/object?namespace=shop&resource=namespaces&name=default&at={}", i64::MAX);
    assert!(kubectl(&format!("get --as bob --raw {raw}"))?.contains(r#""object":null"#));

    let local = before.to_zoned(api::time_zones::load("Asia/Kolkata").unwrap()).time();
    let mut restore = cox(&format!("get configmap/app service/web deployment/web job/once --at {local} -o yaml"));
    restore.env("TZ", "Asia/Kolkata");
    let manifest = certain(restore)?;
    for field in ["uid:", "    resourceVersion", "status:", "managedFields", "clusterIP", "nodePort"] {
        assert!(!manifest.contains(field), "{field}: {manifest}");
    }
    cluster.apply(&manifest)?;
    let spec = &cluster.get(&words("-n shop deployment web"))?["spec"];
    assert_eq!((&spec["replicas"], &spec["template"]["spec"]["containers"][0]["image"]), (&json!(1), &json!("web:1")));

    std::os::unix::fs::symlink("/bin/echo", cluster.home().join("kubectl-changes"))?;
    assert_eq!(run(Command::new(COX).args(["changes", "plugin"]).env("PATH", cluster.home()))?, "plugin\n");
    for file in fs::read_dir(cluster.dir.join("history/changes"))? {
        assert_eq!(file?.metadata()?.permissions().mode() & 0o077, 0);
    }
    crate::undo::restores_objects_exactly(&cluster)
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn changes_of_all_servers_are_merged_and_one_that_is_down_is_named() -> Result<()> {
    let mut machines = Machines::new(COX, 3)?;
    run(&mut machines.cox(1, &["server", "--detach"])?)?;
    let token = run(&mut machines.cox(1, &["token", "create", "--server"])?)?;
    let url = format!("https://{}:6443", machines.machine(1).ip);
    for number in [2, 3] {
        run(&mut machines.cox(number, &["server", "--join", &url, "--token", token.trim(), "--detach"])?)?;
    }
    machines.kubectl_on(2)?.kubectl(&words("create configmap app --from-literal mode=one"))?;
    machines.kubectl_on(3)?.kubectl(&words(r#"patch configmap app -p {"data":{"mode":"two"}}"#))?;
    let between = Timestamp::now();
    machines.kubectl_on(1)?.kubectl(&words("delete configmap app"))?;
    let get = format!("get configmap/app --at {between} -o jsonpath={{.data.mode}}");
    let listed = summary(&certain(machines.cox(1, &words("changes configmap/app -o json"))?)?)?;
    assert_eq!(listed, ["created ConfigMap/app", "updated ConfigMap/app", "deleted ConfigMap/app"]);
    assert_eq!(certain(machines.cox(2, &words(&get))?)?, "two");

    machines.cut_power(3);
    // If m3 was the leader, requests fail until there is another.
    wait_for("a warning about m3", TIMEOUT, || {
        let output = machines.cox(1, &words(&get))?.output()?;
        let warnings = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && warnings.contains("node m3: the writes"), "{output:?}");
        Ok(Some(()))
    })
}
