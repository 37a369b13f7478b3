//! Renders charts with the real helm, against a stand-in for the cluster.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use app::{Log, Step};
use futures::future::LocalBoxFuture;
use json::{Value, json};
use parking_lot::Mutex;

use crate::Resource;
use crate::error::Result;
use crate::job::Job;
use crate::lookup::{Query, Reader, Reply};
use crate::tree::fixture;

/// The value in every object of the cluster. It is valid base64.
const STORED: &str = "s3cr3tvalue0";
const READ: &str = r#"(lookup "v1" "Secret" "default" "db").data.password"#;

/// Has the Secret `db`, and forbids other namespaces.
struct Cluster;

impl Reader for Cluster {
    fn read<'a>(&'a self, query: &'a Query) -> LocalBoxFuture<'a, Reply> {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"password": STORED}});
        Box::pin(std::future::ready(match (query.namespace.as_str(), query.name.as_str()) {
            ("default", "db") => Reply::Found(secret.to_string()),
            ("default", _) => Reply::NotFound,
            _ => Reply::Forbidden,
        }))
    }
}

#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<String>>);

impl Log for Recorder {
    fn step(&self, _: Step) {}

    fn write(&self, text: &str) {
        self.0.lock().push_str(text);
    }
}

fn job() -> Job {
    let mut job = Job::for_test(app::Spec::default());
    let secrets =
        Resource { api_version: "v1".into(), kind: "Secret".into(), plural: "secrets".into(), is_namespaced: true };
    (job.input.cluster.version, job.input.cluster.resources) = ("v1.36.0".into(), vec![secrets]);
    job.reader = Some(Box::new(Cluster));
    job
}

fn secret(name: &str, value: &str) -> String {
    format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: {name}}}\ndata:\n  password: {value}\n")
}

/// The result, and the log.
async fn render(mut job: Job, files: &[(&str, &str)]) -> (Result<Vec<Value>>, String) {
    let (directory, tree) =
        fixture(&[&[("Chart.yaml", "apiVersion: v2\nname: shop\nversion: 1.0.0\n")], files].concat());
    let log = Recorder::default();
    job.log = Box::new(log.clone());
    let result = super::files(&job, &tree, directory.path()).await.map(Option::unwrap);
    (result, log.0.lock().clone())
}

#[tokio::test]
#[ignore = "needs helm"]
async fn helm_keeps_what_it_looks_up_and_only_other_passwords_get_a_warning() {
    let kept = |name: &str| {
        let found = format!(r#"(lookup "v1" "Secret" .Release.Namespace "{name}")"#);
        secret(name, &format!(r#"{{{{ dig "data" "password" (randAlphaNum 20 | b64enc) {found} }}}}"#))
    };
    let all = [kept("db"), kept("new"), secret("random", "{{ randAlphaNum 20 | b64enc }}")].join("---\n");
    for upgrade in [false, true] {
        let mut job = job();
        job.input.upgrade = upgrade;
        let (objects, log) = render(job, &[("templates/a.yaml", &all)]).await;
        assert_eq!(objects.unwrap()[0]["data"]["password"], STORED);
        assert!(log.contains("password of Secret random") && log.matches("warning").count() == 1, "{log}");
    }
}

#[tokio::test]
#[ignore = "needs helm"]
async fn helm_errors_have_nothing_that_was_looked_up() {
    for (path, template, expected, right) in [
        ("a.yaml", "{{ fail (print `bad: ` @) }}", "bad: masked00", ""),
        ("NOTES.txt", "{{ fail (upper @) }}", "MASKED00", ""),
        ("a.yaml", "a: *{{ @ }}", "masked00", ""),
        ("a.yaml", "apiVersion: v1\nkind: {{ @ }}", "masked00 has no metadata.name", ""),
        ("a.yaml", "{{ if hasPrefix `s3` @ }}{{ fail @ }}{{ end }}", "its error is hidden", ""),
        ("a.yaml", "{{ lookup `v1` `Secret` `other` @ }}", "another lookup returned", ""),
        ("a.yaml", "{{ @ }}{{ lookup `v1` `Secret` `other` `a` }}", "forbidden", "get secrets named a in other"),
        ("a.yaml", "{{ lookup `v1` `Secret` `` `` }}", "right to list secrets", "list secrets"),
    ] {
        let (result, log) = render(job(), &[(&format!("templates/{path}"), &template.replace('@', READ))]).await;
        let error = result.unwrap_err();
        assert!(error.message.contains(expected), "{template}: {}", error.message);
        assert!(!format!("{log}{error:?}").to_lowercase().contains(STORED), "{template}: {log}");
        assert_eq!(error.missing_rights.iter().map(ToString::to_string).collect::<String>(), right);
    }
}

#[tokio::test]
#[ignore = "needs helm"]
async fn helm_sees_the_revision_and_the_kinds_of_its_crds() {
    let crd = "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {name: as.b.test}\n\
               spec: {group: b.test, names: {kind: A, plural: as}, versions: [{name: v1, served: true}]}";
    let facts = "apiVersion: b.test/v1\nkind: A\nmetadata: {name: a, annotations: {helm.sh/hook: pre-upgrade}}\n\
                 facts: {{ .Release.Revision }} {{ .Release.IsUpgrade }} {{ .Capabilities.KubeVersion.Minor }} \
                 {{ .Capabilities.APIVersions.Has `b.test/v1/A` }} \
                 {{ .Capabilities.APIVersions.Has `policy/v1beta1` }}";
    let plain = "apiVersion: b.test/v1\nkind: A\nmetadata: {name: b}\n\
                 found: {{ len (lookup `b.test/v1` `A` `` `x`) }}";
    for (upgrade, expected) in [(false, "1 false 36 true false"), (true, "7 true 36 true false")] {
        let mut job = job();
        (job.input.upgrade, job.input.helm_revision) = (upgrade, 7);
        let files = [("crds/a.yaml", crd), ("templates/a.yaml", facts), ("templates/b.yaml", plain)];
        let objects = render(job, &files).await.0.unwrap();
        assert_eq!(objects.len(), 3);
        assert_eq!(objects[0]["metadata"]["annotations"][app::INSTALL_ONLY_ANNOTATION], "true");
        assert_eq!(objects[2]["facts"], expected);
    }
}

#[tokio::test]
#[ignore = "needs helm"]
async fn helm_reads_neither_unused_hooks_nor_the_names_of_subchart_directories() {
    let test =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: t, annotations: {helm.sh/hook: test, helm.sh/hook-weight: 5}}";
    let files = [
        ("requirements.yaml", "dependencies: [{name: db, version: 1.0.0}]\n---\nignored: true\n"),
        ("charts/renamed/Chart.yaml", "apiVersion: v2\nname: db\nversion: 1.0.0\n"),
        ("charts/renamed/templates/a.yaml", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: db}"),
        ("templates/test.yaml", test),
    ];
    let objects = render(job(), &files).await.0.unwrap();
    assert_eq!(objects.iter().map(super::documents::title).collect::<Vec<_>>(), ["ConfigMap db"]);
}
