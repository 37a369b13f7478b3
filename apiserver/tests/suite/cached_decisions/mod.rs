//! Decisions that depend on cached objects, on a server whose watch cache lags or that is cut off from the store.
//! docs/internals/cached-decisions.md lists them.
#![allow(clippy::unwrap_used)]

mod admission;
mod allocation;
mod authentication;
mod link;
mod own_object;
mod targets;
mod watched;

use std::net::SocketAddr;
use std::sync::Arc;

use apiserver::{Config, Server};
use apiserver_auth::UserInfo;
use apiserver_auth::pki::Pki;
use http::Request;
use http_body_util::Full;
use json::{Value, json};
use link::{Link, State};

use crate::support::memory::Memory;
use crate::support::{self, Answer, Cluster};

const NAMESPACES: &str = "/api/v1/namespaces";
const TEAM: &str = "/api/v1/namespaces/team";
const PODS: &str = "/api/v1/namespaces/team/pods";
const ACCOUNTS: &str = "/api/v1/namespaces/team/serviceaccounts";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// Two servers on one store, with the namespace `team` and its default ServiceAccount.
struct Servers {
    /// Makes the changes.
    a: Cluster,
    /// Makes the decisions, behind `link`.
    b: Cluster,
    link: Arc<Link>,
}

impl Servers {
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    async fn start_with(adjust: impl FnOnce(&mut Config)) -> Self {
        let store = Memory::new();
        let a = support::over_with(store.clone(), |config| config.settings.has_others = true).await;
        create(&a, NAMESPACES, named("team")).await;
        create(&a, ACCOUNTS, named("default")).await;
        let mut config = Config::new(pki_of(&a), SocketAddr::from(([127, 0, 0, 1], 6443)));
        config.settings.has_others = true;
        adjust(&mut config);
        let link = Link::new(store.clone());
        let server = Server::start(config, link.clone()).await.unwrap();
        let admin = server.in_process(UserInfo::new("admin", &["system:masters"]));
        Self { a, b: Cluster { server, store, admin, dir: tempfile::tempdir().unwrap() }, link }
    }

    /// Returns when B's cache has every write so far.
    async fn catch_up(&self) {
        self.link.set(State::Connected);
        self.b.get(&format!("{NAMESPACES}/default")).await.expect(200);
    }

    /// Completes `change` while B's watch is held back, and then sends `request` to B.
    async fn race<T>(&self, change: impl Future, request: impl Future<Output = T>) -> T {
        self.catch_up().await;
        self.link.set(State::Lagging);
        change.await;
        self.link.set(State::LaggingUntilUsed);
        request.await
    }

    /// Asserts that B, cut off, responds to `request` with the store's error.
    async fn needs_the_store(&self, request: impl Future<Output = Answer>) {
        self.catch_up().await;
        self.link.set(State::Cut);
        assert_eq!(request.await.expect(500)["reason"], "ServerTimeout");
        self.catch_up().await;
    }

    /// Creates an object through B, as a user who has only the rights that the test gives.
    async fn post_as(&self, user: &str, path: &str, body: Value) -> Answer {
        let request = Request::post(path).header("content-type", "application/json");
        let service = self.b.server.in_process(UserInfo::new(user, &["system:authenticated"]));
        support::send(&service, request.body(Full::from(body.to_string())).unwrap()).await
    }

    /// Creates the ClusterRole `name` with one rule, and binds it to `user`.
    async fn grant(&self, name: &str, user: &str, rule: Value) {
        create(&self.a, &format!("{RBAC}/clusterroles"), with(name, json!({"rules": [rule]}))).await;
        create(&self.a, &format!("{RBAC}/clusterrolebindings"), binding(name, name, user)).await;
    }
}

fn pki_of(server: &Cluster) -> Pki {
    Pki::ensure(&server.dir.path().join("pki"), &[], jiff::Timestamp::now()).unwrap()
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

/// An object with these fields beside its metadata.
fn with(name: &str, mut fields: Value) -> Value {
    fields["metadata"] = json!({"name": name});
    fields
}

/// A Pod with these further fields in its spec.
fn pod(name: &str, mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "app", "image": "app"}]);
    with(name, json!({"spec": spec}))
}

fn rule(verb: &str, group: &str, resource: &str) -> Value {
    json!({"verbs": [verb], "apiGroups": [group], "resources": [resource]})
}

fn binding(name: &str, role: &str, user: &str) -> Value {
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role});
    with(name, json!({"roleRef": role, "subjects": [{"kind": "User", "name": user}]}))
}

async fn post(server: &Cluster, path: &str, body: Value) -> Answer {
    server.post(path, &body.to_string()).await
}

async fn create(server: &Cluster, path: &str, body: Value) -> Value {
    post(server, path, body).await.expect(201)
}

async fn patch(server: &Cluster, path: &str, body: Value) -> Value {
    server.patch(path, "application/merge-patch+json", &body.to_string()).await.expect(200)
}

async fn delete(server: &Cluster, path: &str) {
    server.delete(&format!("{path}?gracePeriodSeconds=0")).await.expect(200);
}

#[track_caller]
fn assert_refused(response: &Answer, code: u16, text: &str) {
    let message = response.message();
    assert!(response.code == code && message.contains(text), "{} {message}", response.code);
}
