//! Runs against an API server in this process. The tests play the controllers and the kubelet.
#![allow(clippy::unwrap_used, clippy::panic)]

mod adoption;
mod applying;
mod canceling;
mod hooks;
mod migration;
mod placeholders;
mod plans;
mod pod_security;
mod prerequisites;
mod repeats;
mod revisions;
mod rights;
mod workloads;

use std::net::SocketAddr;
use std::time::Duration;

use apiserver_auth::UserInfo;
use apiserver_auth::pki::Pki;
use app::{Failure, Id, Log, Release, Revision, Spec, Step};
use apply::Cluster;
use client::Objects;
use client::objects::Body;
use json::{Value, json};
use kube::Client;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{Context, Outcome};

const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
struct Lines(Mutex<String>);

impl Log for Lines {
    fn step(&self, step: Step) {
        self.write(&format!("[{step:?}]\n"));
    }

    fn write(&self, text: &str) {
        self.0.lock().push_str(text);
    }
}

struct Lab {
    server: apiserver::Server,
    admin: Objects,
    client: Client,
    id: Id,
    spec: Spec,
    log: Lines,
    cancel: CancellationToken,
    _dir: tempfile::TempDir,
}

impl Lab {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::ensure(&dir.path().join("pki"), &[], jiff::Timestamp::now()).unwrap();
        let store = store::Store::open(store::Config { dir: dir.path().join("store"), ..Default::default() }).unwrap();
        let config = apiserver::Config::new(pki, SocketAddr::from(([127, 0, 0, 1], 6443)));
        let server = apiserver::Server::start(config, store).await.unwrap();
        let client = client::in_process(server.in_process(UserInfo::new("admin", &["system:masters"])), "default");
        let lab = Self {
            server,
            admin: Objects::new(client.clone()),
            client,
            id: Id { namespace: "team".into(), name: "shop".into() },
            spec: Spec { settle: Some("0s".into()), timeout: Some("2m".into()), ..Spec::default() },
            log: Lines::default(),
            cancel: CancellationToken::new(),
            _dir: dir,
        };
        lab.admin.create("/api/v1/namespaces", &json!({"metadata": {"name": "team"}})).await.unwrap();
        lab.call("POST", "serviceaccounts", json!({"metadata": {"name": "default"}})).await;
        lab
    }

    /// From now on, runs act as the user `app`, with these rules in the namespace.
    async fn act_with(&mut self, rules: Value) {
        self.call("POST", "roles", json!({"metadata": {"name": "app"}, "rules": rules})).await;
        let binding = json!({"metadata": {"name": "app"}, "roleRef": {"kind": "Role", "name": "app"},
        "subjects": [{"kind": "User", "name": "app"}]});
        self.call("POST", "rolebindings", binding).await;
        self.client =
            client::in_process(self.server.in_process(UserInfo::new("app", &["system:authenticated"])), "default");
        let deadline = Instant::now() + TIMEOUT;
        while crate::history(&self.client, &self.id).await.is_err() {
            assert!(Instant::now() < deadline, "the binding has no effect");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn cx(&self) -> Context<'_> {
        Context { client: &self.client, id: &self.id, spec: &self.spec, log: &self.log, cancel: &self.cancel }
    }

    /// The run and the revision have the same name.
    async fn deploy(&self, run: &str, documents: &[&str]) -> Outcome {
        crate::deploy(self.cx(), run, release(run, documents)).await
    }

    async fn live(&self, run: &str, documents: &[&str]) {
        assert_eq!(self.deploy(run, documents).await, Outcome::Live, "{}", self.log());
    }

    fn log(&self) -> String {
        self.log.0.lock().clone()
    }

    /// `path` is like `configmaps/a`.
    async fn call(&self, method: &str, path: &str, body: Value) -> Value {
        let body = match method {
            "PATCH" => Body::MergePatch(&body),
            "DELETE" => Body::Empty,
            _ => Body::Json(&body),
        };
        self.admin.send(method.parse().unwrap(), &url(path), body).await.unwrap()
    }

    /// Null if there is no such object.
    async fn get(&self, path: &str) -> Value {
        self.admin.get_opt(&url(path)).await.unwrap().unwrap_or_default()
    }

    async fn names(&self, plural: &str) -> Vec<String> {
        let list = self.get(plural).await;
        views::ObjectList::of(&list).items().iter().map(|it| it.metadata().name().into()).collect()
    }

    async fn until(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let object = self.get(path).await;
            if holds(&object) {
                return object;
            }
            assert!(Instant::now() < deadline, "{path} is {object}\n{}", self.log());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits for an unfinished Job of this name, and ends it.
    async fn finish_job(&self, name: &str, succeeds: bool) {
        self.until(&format!("jobs/{name}"), |job| job.is_object() && job["status"]["conditions"].is_null()).await;
        let (time, kinds) = match succeeds {
            true => (Some("2026-01-01T00:00:01Z"), ["SuccessCriteriaMet", "Complete"]),
            false => (None, ["FailureTarget", "Failed"]),
        };
        let conditions = kinds.map(|kind| json!({"type": kind, "status": "True"}));
        let status = json!({"startTime": "2026-01-01T00:00:00Z", "completionTime": time, "conditions": conditions});
        self.call("PATCH", &format!("jobs/{name}/status"), json!({"status": status})).await;
    }
}

fn url(path: &str) -> String {
    let root = match path.split(['/', '?']).next().unwrap() {
        "deployments" | "replicasets" | "statefulsets" => "apis/apps/v1",
        "jobs" | "cronjobs" => "apis/batch/v1",
        "horizontalpodautoscalers" => "apis/autoscaling/v2",
        "roles" | "rolebindings" => "apis/rbac.authorization.k8s.io/v1",
        "things" => "apis/example.com/v1",
        _ => "api/v1",
    };
    format!("/{root}/namespaces/team/{path}")
}

fn release(revision: &str, documents: &[&str]) -> Release {
    let objects = client::manifest::parse_objects(documents.join("\n---\n").as_bytes(), "test").unwrap();
    Release { revision: Revision { id: revision.into(), ..Revision::default() }, objects, ..Release::default() }
}

fn config_map(name: &str, value: &str) -> String {
    format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {{v: '{value}'}}}}")
}

/// `metadata` is the inside of a YAML map.
fn job(metadata: &str, image: &str) -> String {
    let pod = format!("{{restartPolicy: Never, containers: [{{name: c, image: {image}}}]}}");
    format!("{{apiVersion: batch/v1, kind: Job, metadata: {{{metadata}}}, spec: {{template: {{spec: {pod}}}}}}}")
}

#[track_caller]
fn failed(outcome: Outcome) -> Failure {
    let Outcome::Failed(failure) = outcome else { panic!("not failed: {outcome:?}") };
    failure
}

#[track_caller]
fn rolled_back(outcome: Outcome) -> Failure {
    let Outcome::RolledBack(failure) = outcome else { panic!("not rolled back: {outcome:?}") };
    failure
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}
