//! `cox why` with the evidence of a real node.

mod data_risks;
mod views;

use anyhow::ensure;
use serde_json::Value;
use testkit::cluster::PATIENCE as TIMEOUT;
use testkit::image::Image;
use testkit::net::run;
use testkit::{Cluster, wait_for};

use crate::COX;

/// One entry of `breakages.yaml`, which explains the format.
struct Case {
    name: &'static str,
    reason: &'static str,
    says: &'static str,
    manifest: &'static str,
}

fn parse(text: &'static str) -> Vec<Case> {
    let case = |manifest: &'static str| {
        let expected = manifest.lines().find_map(|line| line.strip_prefix("# expect: ")).unwrap();
        let ((reason, says), (name, manifest)) =
            (expected.split_once(": ").unwrap(), manifest.split_once('\n').unwrap());
        Case { name, reason, says, manifest }
    };
    text.split("\n# case: ").skip(1).map(case).collect()
}

fn start(cases: &[Case]) -> Cluster {
    let cluster = Cluster::up(COX, &[]).unwrap();
    let image = Image::named("docker.io/library/app:dev").busybox().unwrap().resolver().unwrap().command(&["sh"]);
    let image = image.file("/www/index.html", b"ok\n", 0o644).file("/docker_entrypoint.sh", b"#!/bin/sh\n", 0o644);
    let image = image.volume("/state");
    cluster.load(&image.file("/www/cgi-bin/slow", b"#!/bin/sh\nsleep 5\necho\n", 0o755)).unwrap();
    let apply = |text: String| cluster.feed(&["apply", "--server-side", "--validate=false", "-f", "-"], &text).unwrap();
    let namespace = |case: &Case| format!("---\napiVersion: v1\nkind: Namespace\nmetadata: {{name: {}}}\n", case.name);
    apply(cases.iter().map(namespace).collect());
    let words = ["serviceaccounts", "--all-namespaces", "--field-selector=metadata.name=default"];
    let is_complete = |list: &Value| {
        let accounts = list["items"].as_array().unwrap();
        cases.iter().all(|case| accounts.iter().any(|account| account["metadata"]["namespace"] == case.name))
    };
    cluster.wait(&words, "the default ServiceAccounts", is_complete).unwrap();
    let placed = |it: &Case| it.manifest.replace("\nmetadata: {", &format!("\nmetadata: {{namespace: {}, ", it.name));
    apply(cases.iter().map(placed).collect());
    cluster
}

/// The problems that have no deeper one.
fn root_causes(cause: &Value) -> Vec<&Value> {
    if !["degraded", "broken"].iter().any(|health| cause["health"] == *health) {
        return Vec::new();
    }
    let deeper: Vec<&Value> = cause["causes"].as_array().into_iter().flatten().flat_map(root_causes).collect();
    if deeper.is_empty() { vec![cause] } else { deeper }
}

fn has_cause(cause: &Value, reason: &str, says: &str) -> bool {
    let mut deeper = cause["causes"].as_array().into_iter().flatten();
    (cause["reason"] == reason && format!("{} {}", cause["text"], cause["details"]).contains(says))
        || deeper.any(|inner| has_cause(inner, reason, says))
}

/// Whether the case has its cause, and none of another kind.
fn is_explained(case: &Case, report: &Value) -> bool {
    if let Some(reason) = case.reason.strip_prefix("notice ") {
        let is_noticed = report["notices"].as_array().unwrap().iter().any(|chain| has_cause(chain, reason, case.says));
        return is_noticed && report["health"] == "healthy";
    }
    let chains = report["chains"].as_array().unwrap().iter().filter(|it| it["object"]["namespace"] == case.name);
    let roots: Vec<&Value> = chains.flat_map(root_causes).collect();
    roots.iter().all(|root| root["reason"] == case.reason)
        && roots.iter().any(|root| format!("{} {}", root["text"], root["details"]).contains(case.says))
}

/// Asks about one namespace at a time: on a busy machine, the requests for all at once can exceed their timeouts.
fn wait_until_explained(cluster: &Cluster, cases: &[Case]) {
    for case in cases {
        wait_for(case.name, 3 * TIMEOUT, || {
            let text = run(&mut cluster.verb(&["why", "-n", case.name, "-o", "json"]))?;
            let is_expected = is_explained(case, &serde_json::from_str(&text)?);
            ensure!(is_expected, "expected {} in:\n{text}", case.reason);
            Ok(Some(()))
        })
        .unwrap();
    }
}

#[track_caller]
fn wait_for_text(mut command: std::process::Command, parts: &[&str]) {
    wait_for("a diagnosis", 2 * TIMEOUT, || {
        let text = run(&mut command)?;
        ensure!(parts.iter().all(|part| text.contains(part)), "{parts:?} are not all in:\n{text}");
        Ok(Some(()))
    })
    .unwrap();
}

#[test]
#[ignore = "long; needs root, 1 node"]
fn breakages_from_public_questions_get_their_cause() {
    let cases = parse(include_str!("why/breakages.yaml"));
    assert_eq!(cases.len(), 30);
    let cluster = start(&cases);
    wait_until_explained(&cluster, &cases);
    views::wait_until_agreed(&cluster, cases.iter().map(|case| case.name));
}

#[test]
#[ignore = "needs root, 1 node"]
fn nodes_and_history_explain_what_objects_do_not() {
    let cases = parse(include_str!("why/apps.yaml"));
    let cluster = start(&cases);
    wait_until_explained(&cluster, &cases);
    views::wait_until_agreed(&cluster, cases.iter().map(|case| case.name));
    let parts = ["only on 127.0.0.1", "problems: PersistentVolumeClaim volume/data is full"];
    wait_for_text(cluster.cox(&["status"]), &parts);
    data_risks::follow_the_advice(&cluster);

    cluster.kubectl(&["set", "selector", "service/app", "app=other", "-n", "loopback"]).unwrap();
    let changed = " updated Service app: spec.selector.app app → other";
    wait_for_text(cluster.verb(&["why", "-n", "loopback"]), &["matches no Pod", changed]);

    let thief = ["run", "thief", "--image=app:dev", "-n", "typo", "--overrides"];
    let ports = r#"{"spec":{"containers":[{"name":"c","image":"app:dev","command":["httpd","-f"],
        "ports":[{"containerPort":80,"hostPort":80}]}]}}"#;
    cluster.kubectl(&[&thief[..], &[ports]].concat()).unwrap();
    let taken = "port 80 on node node-1 is taken by the hostPort of Pod typo/thief";
    wait_for_text(cluster.verb(&["why", "ingress/app", "-n", "loopback"]), &[taken]);
    default_rights_come_back(&cluster);
}

/// Without its bindings, the administrator would be locked out, and no controller could work.
fn default_rights_come_back(cluster: &Cluster) {
    let names = |kind: &str| -> anyhow::Result<Vec<Value>> {
        let list = cluster.get(&[kind, "-l", "kubernetes.io/bootstrapping"])?;
        Ok(list["items"].as_array().into_iter().flatten().map(|it| it["metadata"]["name"].clone()).collect())
    };
    let unbind = ["patch", "clusterrolebinding/cox:cluster-admins", "--type=merge", "-p", r#"{"subjects":null}"#];
    let all = ["clusterrolebindings", "clusterroles"].map(|kind| format!("/apis/rbac.authorization.k8s.io/v1/{kind}"));
    let both = || Ok::<_, anyhow::Error>([names("clusterrolebindings")?, names("clusterroles")?]);
    let before = both().unwrap();
    for words in [&["delete", "--raw", &all[0]][..], &["delete", "--raw", &all[1]], &unbind] {
        cluster.kubectl(words).unwrap();
        wait_for("the default policy", TIMEOUT, || Ok((both()? == before).then_some(()))).unwrap();
    }
    // The way out that the guide gives for a lock-out that the administrator has asked for.
    let fixed = r#"{"metadata":{"annotations":{"rbac.authorization.kubernetes.io/autoupdate":"false"}},"subjects":[]}"#;
    cluster.kubectl(&[&unbind[..4], &[fixed]].concat()).unwrap();
    wait_for("the lock-out", TIMEOUT, || Ok(both().err())).unwrap();
    let rescue = run(&mut cluster.cox(&["kubeconfig", "create", "--user=rescue", "--group=system:masters"])).unwrap();
    let file = cluster.home().join("rescue.yaml");
    std::fs::write(&file, rescue).unwrap();
    let delete = ["delete", "clusterrolebinding/cox:cluster-admins", "clusterrole/cluster-admin", "--kubeconfig"];
    run(cluster.verb(&delete).arg(&file)).unwrap();
    let is_bound = |binding: &Value| binding["subjects"][0]["name"] == "cox:cluster-admins";
    cluster.wait(&["clusterrolebinding", "cox:cluster-admins"], "its subject", is_bound).unwrap();
    cluster.kubectl(&["create", "deployment", "later", "--image=app:dev", "--", "httpd", "-f"]).unwrap();
    cluster.wait(&["deployment", "later"], "a ready Pod", |it| it["status"]["readyReplicas"] == 1).unwrap();
}
