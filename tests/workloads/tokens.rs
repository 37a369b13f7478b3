//! Service account tokens in Secrets, from their creation to revocation and clean-up, with kubectl as their user.

use std::process::Output;

use serde_json::{Value, json};
use testkit::cluster::Cluster;

use crate::{COX, field, wait};

const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

fn secret(name: &str, account: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": account}}})
}

fn account(name: &str, secrets: &[&str]) -> Value {
    let secrets: Vec<_> = secrets.iter().map(|name| json!({"name": name})).collect();
    json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}, "secrets": secrets})
}

fn create(cluster: &Cluster, objects: &[Value]) {
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    cluster.feed(&["create", "-f", "-"], &list.to_string()).unwrap();
}

/// Waits for the Secret's token, and returns the flags with which kubectl uses it and the Secret's CA.
fn login(cluster: &Cluster, name: &str) -> Vec<String> {
    cluster.wait(&["secret", name], "a token", |secret| secret["data"]["token"].is_string()).unwrap();
    let dir = tempfile::tempdir_in(cluster.home()).unwrap().keep();
    let template = "go-template={{range .data}}{{base64decode .}}|{{end}}";
    let data = cluster.kubectl(&["get", "secret", name, "-o", template]).unwrap();
    let [ca, "default", token, _] = data.split('|').collect::<Vec<_>>()[..] else { panic!("{data}") };
    std::fs::write(dir.join("ca.crt"), ca).unwrap();
    let server = cluster.kubectl(&["config", "view", "-o", "jsonpath={.clusters[0].cluster.server}"]).unwrap();
    vec![
        "--kubeconfig=/dev/null".to_owned(),
        format!("--server={}", server.trim()),
        format!("--certificate-authority={}", dir.join("ca.crt").display()),
        format!("--token={token}"),
    ]
}

fn whoami(cluster: &Cluster, login: &[String]) -> Output {
    cluster
        .kubectl_command(&["auth", "whoami", "-o", "jsonpath={.status.userInfo.username}"])
        .args(login)
        .output()
        .unwrap()
}

/// Returns the warnings.
#[track_caller]
fn assert_accepted(cluster: &Cluster, login: &[String], account: &str) -> String {
    let output = whoami(cluster, login);
    assert_eq!(output.stdout, format!("system:serviceaccount:default:{account}").as_bytes(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[track_caller]
fn assert_rejected(cluster: &Cluster, login: &[String]) {
    let output = whoami(cluster, login);
    assert!(String::from_utf8_lossy(&output.stderr).contains("Unauthorized"), "{output:?}");
}

fn label(cluster: &Cluster, secret: &str, name: &str) -> Value {
    cluster.get(&["secret", secret]).unwrap()["metadata"]["labels"][name].clone()
}

#[test]
#[ignore = "needs root, 1 node"]
fn tokens_in_secrets_are_issued_revoked_and_cleaned_up() {
    let cluster = Cluster::up(COX, &["--legacy-service-account-token-clean-up-period=1s"]).unwrap();
    let mut immutable = secret("immutable", "default");
    immutable["immutable"] = json!(true);
    create(&cluster, &[secret("stray", "no/such"), immutable, secret("ci", "ci"), account("ci", &[])]);

    let first = login(&cluster, "ci");
    let uid = field(&cluster, "secret/ci", r"{.metadata.annotations.kubernetes\.io/service-account\.uid}");
    assert_eq!(uid, field(&cluster, "serviceaccount/ci", "{.metadata.uid}"));
    assert!(label(&cluster, "ci", LAST_USED).is_null());
    assert_eq!(assert_accepted(&cluster, &first, "ci"), "");
    cluster
        .wait(&["secret", "ci"], "its last use", |secret| secret["metadata"]["labels"][LAST_USED].is_string())
        .unwrap();

    cluster.kubectl(&["patch", "secret", "ci", "-p", r#"{"data": {"token": null}}"#]).unwrap();
    let second = login(&cluster, "ci");
    assert_rejected(&cluster, &first);
    assert_accepted(&cluster, &second, "ci");

    cluster.kubectl(&["delete", "secret", "ci"]).unwrap();
    create(&cluster, &[secret("ci", "ci")]);
    let third = login(&cluster, "ci");
    assert_rejected(&cluster, &second);

    cluster.kubectl(&["delete", "serviceaccount", "ci"]).unwrap();
    create(&cluster, &[account("ci", &[])]);
    assert_rejected(&cluster, &third);
    wait(&cluster, &["--for=delete", "secret/ci"]);

    clean_up(&cluster);

    wait(&cluster, &["--for=delete", "secret/stray"]);
    for reason in ["ServiceAccountNotFound", "FailedPopulateToken"] {
        let events = ["events", &format!("--field-selector=reason={reason}")];
        cluster.wait(&events, "an event", |list| list["items"][0].is_object()).unwrap();
    }
}

/// The cleaner visits Secrets in the order of their names, so it has seen the others when it reaches `unused`.
fn clean_up(cluster: &Cluster) {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "user"}, "spec": {
        "serviceAccountName": "old", "schedulerName": "none", "containers": [{"name": "c", "image": "none"}],
        "volumes": [{"name": "token", "secret": {"secretName": "mounted"}}]}});
    create(cluster, &[account("old", &["mounted", "unused"]), pod]);
    create(cluster, &["manual", "mounted", "unused"].map(|name| secret(name, "old")));
    let unused = login(cluster, "unused");
    let tracking = "configmap/kube-apiserver-legacy-service-account-token-tracking";
    cluster.kubectl(&["patch", "-n", "kube-system", tracking, "-p", r#"{"data": {"since": "2020-01-01"}}"#]).unwrap();
    let has = |name: &'static str| move |secret: &Value| secret["metadata"]["labels"][name].is_string();
    cluster.wait(&["secret", "unused"], "to be invalidated", has(INVALID_SINCE)).unwrap();
    assert!(["manual", "mounted"].iter().all(|name| label(cluster, name, INVALID_SINCE).is_null()));
    assert_rejected(cluster, &unused);

    // The rejected attempt counts as a use, so the token is not invalidated again.
    cluster.wait(&["secret", "unused"], "its last use", has(LAST_USED)).unwrap();
    let relabel = |labels: [String; 2]| {
        cluster.kubectl(&["label", "--overwrite", "secret/unused", &labels[0], &labels[1]]).unwrap();
    };
    relabel([format!("{INVALID_SINCE}-"), "a=b".to_owned()]);
    assert!(assert_accepted(cluster, &unused, "old").contains("instead of auto-generated secret-based tokens"));

    relabel([INVALID_SINCE, LAST_USED].map(|name| format!("{name}=2020-01-01")));
    wait(cluster, &["--for=delete", "secret/unused"]);
    cluster
        .wait(&["serviceaccount", "old"], "one Secret", |old| old["secrets"] == json!([{"name": "mounted"}]))
        .unwrap();
}
