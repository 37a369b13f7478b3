//! The routes over real recorders, with a mock cluster and mock rights.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use extension::{Access, Body, Caller, Effect, Epoch, Error, Node, Query, Request, Stored, Write};
use futures::future::{BoxFuture, ready};
use json::{Value, json};
use monitor_api::Limits;
use parking_lot::Mutex;

use super::*;

const OPERATOR: &str = "system:serviceaccount:shop:operator";
const REPLICA_SETS: &str = "system:serviceaccount:kube-system:replicaset-controller";

/// Two servers, `a` and `b`, and one object that `--at` finds in the store.
struct Mock {
    dir: tempfile::TempDir,
    limits: Limits,
    recorders: Vec<Arc<Recorder>>,
    is_b_down: bool,
    revision: AtomicI64,
    stored: Mutex<Option<Bytes>>,
}

impl Mock {
    fn new(max_bytes: u64) -> Self {
        let limits = Limits { retention: Duration::from_secs(3600), max_bytes };
        let (dir, revision, stored) = (tempfile::tempdir().unwrap(), AtomicI64::new(1), Mutex::default());
        let mut mock = Self { dir, limits, recorders: Vec::new(), is_b_down: false, revision, stored };
        mock.restart(|| {});
        mock
    }

    fn restart(&mut self, meanwhile: impl FnOnce()) {
        self.drain();
        self.recorders.drain(..).for_each(|recorder| recorder.close());
        meanwhile();
        let start = |name: &str| Recorder::start(&self.dir.path().join(name), self.limits).unwrap();
        self.recorders = vec![start("a"), start("b")];
    }

    /// Waits for the queues without a deadline, so that a slow machine causes no warning.
    fn drain(&self) {
        self.recorders.iter().for_each(|recorder| while !recorder.flush() {});
    }

    fn write(&self, server: usize, user: &str, resource: &str, old: Option<Value>, new: Option<Value>) {
        let metadata = &new.as_ref().or(old.as_ref()).unwrap()["metadata"];
        let text = |key: &str| metadata[key].as_str().unwrap().to_owned();
        let effect = match (&old, &new) {
            (None, _) => Effect::Created,
            (_, None) => Effect::Deleted,
            _ => Effect::Updated,
        };
        let bytes = |object: &Option<Value>| object.as_ref().map(|object| Bytes::from(object.to_string()));
        if text("name") == "app" {
            *self.stored.lock() = bytes(&new);
        }
        self.recorders[server].observe(Write {
            user: user.to_owned(),
            effect,
            resource: resource.to_owned(),
            namespace: text("namespace"),
            name: text("name"),
            revision: self.revision.fetch_add(1, Ordering::Relaxed),
            old: bytes(&old),
            new: bytes(&new),
            ..Write::default()
        });
    }

    async fn get(&self, user: &User, route: &str, query: &str) -> Result<Value, u16> {
        self.drain();
        let request = Request { is_post: false, route: route.to_owned(), query: Query::parse(query) };
        let response = serve(self, user, &request).await.map_err(|error| error.code)?;
        Ok(json::from_slice(&extension::collect(response.body, usize::MAX).await.unwrap()).unwrap())
    }

    async fn at(&self, user: &User, time: i64) -> Value {
        self.get(user, "object", &format!("namespace=shop&resource=configmaps&name=app&at={time}")).await.unwrap()
    }

    async fn listed(&self, user: &User, query: &str) -> Result<Vec<String>, u16> {
        let response = self.get(user, "changes", query).await?;
        let line = |it: &Value| ["action", "namespace", "name"].map(|key| it[key].as_str().unwrap()).join(" ");
        Ok(response["changes"].as_array().unwrap().iter().map(line).collect())
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        self.recorders.iter().for_each(|recorder| recorder.close());
    }
}

impl Cluster for Mock {
    fn name(&self) -> &str {
        "a"
    }

    fn others(&self) -> BoxFuture<'_, Result<Vec<Server>, String>> {
        Box::pin(ready(Ok(vec![Server { name: "b".to_owned(), url: Some("b".to_owned()) }])))
    }

    fn read<'a>(&'a self, server: &'a Server, read: &'a Read) -> BoxFuture<'a, Result<Part, String>> {
        Box::pin(async move {
            if server.url.is_some() && self.is_b_down {
                return Err("it is unreachable".to_owned());
            }
            let read = json::from_slice(&json::to_vec(read).unwrap()).unwrap();
            let part = Arc::clone(&self.recorders[usize::from(server.url.is_some())]).read(read).await?;
            Ok(serde_json::from_value(serde_json::to_value(part).unwrap()).unwrap())
        })
    }

    fn stored<'a>(&'a self, _: Access<'a>) -> BoxFuture<'a, Result<Stored, String>> {
        Box::pin(ready(Ok(self.stored.lock().clone().map_or(Stored::Absent, Stored::Object))))
    }
}

/// Rights as `VERB RESOURCE NAMESPACE`, or `*`. Only the namespace `shop` exists, since `epoch`.
struct User {
    rights: &'static [&'static str],
    epoch: Epoch,
    /// The nodes that are not ready. All but `agent` are servers.
    down: &'static [&'static str],
}

const fn user(rights: &'static [&'static str]) -> User {
    User { rights, epoch: Epoch { created: 0, revision: 0 }, down: &[] }
}

const ADMIN: User = user(&["*"]);

impl Caller for User {
    fn user(&self) -> &str {
        "test"
    }

    fn authorize<'a>(&'a self, access: Access<'a>) -> BoxFuture<'a, Result<(), Error>> {
        let wanted = format!("{} {} {}", access.verb, access.resource, access.namespace);
        let is_allowed = self.rights.iter().any(|right| *right == "*" || *right == wanted);
        Box::pin(ready(if is_allowed { Ok(()) } else { Err(Error { code: 403, message: wanted }) }))
    }

    fn namespace<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Epoch>, Error>> {
        Box::pin(ready(Ok((name == "shop").then_some(self.epoch))))
    }

    fn object(&self, _: &str, _: &str, _: &str, name: &str) -> Option<serde_json::Value> {
        let label = if name == "agent" { "other" } else { "node-role.kubernetes.io/control-plane" };
        Some(serde_json::json!({"metadata": {"labels": {label: "true"}}}))
    }

    fn nodes(&self) -> Vec<Node> {
        self.down.iter().map(|name| Node { name: (*name).to_owned(), is_ready: false }).collect()
    }

    fn ask_node(&self, node: &str, _: &str) -> BoxFuture<'static, Result<Body, Error>> {
        Box::pin(ready(Err(Error::not_found(node.to_owned()))))
    }
}

fn object(namespace: &str, name: &str, value: &str) -> Option<Value> {
    Some(json!({"metadata": {"namespace": namespace, "name": name, "uid": name}, "data": {"key": value}}))
}

fn app(value: &str) -> Option<Value> {
    object("shop", "app", value)
}

/// A time that is after all writes so far, and before the next one.
fn mark() -> i64 {
    let time = now();
    while now() == time {}
    time
}

#[tokio::test]
async fn versions_come_from_all_servers_and_survive_a_restart() {
    let mut mock = Mock::new(1 << 30);
    let untouched = mark();
    mock.write(0, "alice", "configmaps", app("1"), app("2"));
    let second = mark();
    mock.write(1, "bob", "configmaps", app("2"), app("3"));
    let third = mark();
    mock.write(0, "alice", "configmaps", app("3"), None);
    mock.restart(|| {});
    for (time, value) in [(untouched, "1"), (second, "2"), (third, "3")] {
        let response = mock.at(&ADMIN, time).await;
        assert_eq!(response["object"]["data"]["key"], value);
        assert_eq!(response["warnings"], json!([]));
    }
    let gone = mock.at(&ADMIN, mark()).await;
    assert!(gone["object"].is_null() && gone["deleted"].as_i64() > Some(third), "{gone}");
    assert!(mock.at(&ADMIN, untouched - 600 * SECOND).await["history_begins"].is_i64());
    let changes = mock.get(&ADMIN, "changes", "").await.unwrap();
    assert_eq!(changes["changes"][1]["user"], "bob");
    assert_eq!(changes["changes"][1]["fields"], json!([{"path": "data.key", "old": "2", "new": "3"}]));
    assert_eq!(mock.listed(&ADMIN, "limit=1").await.unwrap(), ["deleted shop app"]);

    mock.is_b_down = true;
    assert_eq!(mock.get(&ADMIN, "changes", "").await.unwrap()["warnings"][0]["node"], "b");
    let warnings = mock.at(&ADMIN, third).await["warnings"].to_string();
    assert!(warnings.contains("unreachable") && warnings.contains("no record"), "{warnings}");
}

#[tokio::test]
async fn users_see_what_they_may_read_now() {
    let mock = Mock::new(1 << 30);
    mock.write(0, "alice", "configmaps", None, app("earlier"));
    let earlier = mark();
    mock.write(0, "alice", "configmaps", app("earlier"), None);
    mock.write(0, "alice", "events", None, object("shop", "earlier", ""));
    let epoch = Epoch { created: now() / SECOND, revision: mock.revision.load(Ordering::Relaxed) };
    mock.write(0, "alice", "configmaps", None, object("shop", "later", ""));
    mock.write(0, "alice", "events", None, object("shop", "later", ""));
    mock.write(0, "alice", "roles", None, object("shop", "role", ""));
    mock.write(0, "alice", "configmaps", None, object("gone", "other", ""));

    let tenant = User { epoch, ..user(&["list configmaps shop", "list configmaps gone"]) };
    assert_eq!(mock.listed(&tenant, "").await.unwrap(), ["created shop later"]);
    assert!(mock.at(&tenant, earlier).await["object"].is_null());
    assert_eq!(mock.listed(&tenant, "namespace=shop&resource=roles").await, Err(403));
    assert_eq!(mock.listed(&tenant, "namespace=gone").await, Err(403));
    assert_eq!(mock.listed(&tenant, "namespace=unchanged").await, Err(403));
    assert_eq!(mock.listed(&tenant, "namespace=shop&resource=configmaps.x").await, Err(400));
    assert_eq!(mock.get(&tenant, "events", "namespace=shop").await, Err(403));

    let getter = user(&["get roles shop"]);
    assert_eq!(mock.listed(&getter, "namespace=shop").await, Err(403));
    assert_eq!(mock.listed(&getter, "namespace=shop&resource=roles&name=role").await.unwrap().len(), 1);

    let admin = User { epoch, ..ADMIN };
    assert_eq!(mock.listed(&admin, "").await.unwrap().len(), 5);
    assert_eq!(mock.at(&admin, earlier).await["object"]["data"]["key"], "earlier");
    let events = mock.get(&admin, "events", "").await.unwrap();
    assert_eq!(events["events"], json!([object("shop", "later", "")]));
}

#[tokio::test]
async fn derived_changes_are_listed_on_request_and_others_not_at_all() {
    let mock = Mock::new(1 << 30);
    let owned = |name: &str| {
        let mut object = object("shop", name, "")?;
        object["metadata"]["ownerReferences"] = json!([{"controller": true}]);
        Some(object)
    };
    mock.write(0, REPLICA_SETS, "pods", None, owned("replica"));
    mock.write(0, OPERATOR, "pods", None, owned("database"));
    mock.write(0, OPERATOR, "pods", None, object("shop", "bare", ""));
    mock.write(0, "alice", "pods", owned("replica"), None);
    mock.write(0, "alice", "pods", object("shop", "same", ""), owned("same"));
    mock.write(0, "system:kube-controller-manager", "endpoints", None, object("shop", "web", ""));
    assert_eq!(mock.listed(&ADMIN, "").await.unwrap(), ["created shop bare", "deleted shop replica"]);
    assert_eq!(mock.listed(&ADMIN, "derived=true").await.unwrap().len(), 4);
}

#[test]
fn of_the_autoscalers_writes_only_its_decisions_are_queued() {
    use crate::author::{AUTOSCALER, Author};
    for (group, resource, is_kept) in [("apps", "deployments", true), ("discovery.k8s.io", "endpointslices", false)] {
        let [user, group, resource] = [AUTOSCALER, group, resource].map(str::to_owned);
        let write = Write { user, group, resource, ..Write::default() };
        assert_eq!(crate::record::is_kept(&write, Author::of(AUTOSCALER)), is_kept, "{}", write.resource);
    }
    assert_eq!(Author::of("system:serviceaccount:kube-system:pod-move-controller"), Author::Component);
}

#[tokio::test]
async fn an_event_appears_once_in_its_latest_state() {
    let mock = Mock::new(1 << 30);
    let event = |name: &str, count: &str| {
        let mut event = object("shop", name, count)?;
        event["involvedObject"] = json!({"kind": "Pod", "name": name});
        Some(event)
    };
    mock.write(0, "system:node:a", "events", None, event("x", "1"));
    mock.write(0, "system:node:a", "events", None, event("y", "1"));
    mock.write(1, "system:node:a", "events", event("x", "1"), event("x", "2"));
    mock.write(1, "system:node:a", "events", event("x", "2"), None);
    for (query, expected) in [
        ("namespace=shop", json!([event("y", "1"), event("x", "2")])),
        ("namespace=shop&kind=Pod&name=y", json!([event("y", "1")])),
        ("type=Warning", json!([])),
    ] {
        assert_eq!(mock.get(&ADMIN, "events", query).await.unwrap()["events"], expected, "{query}");
    }
    assert!(mock.listed(&ADMIN, "derived=true").await.unwrap().is_empty());
}

#[test]
fn the_events_of_many_components_share_a_file() {
    let mock = Mock::new(1 << 30);
    for node in 0..200 {
        mock.write(0, &format!("system:node:{node}"), "events", None, object("shop", &format!("e{node}"), "1"));
    }
    mock.write(0, REPLICA_SETS, "events", None, object("shop", "created", "1"));
    mock.drain();
    let files = std::fs::read_dir(mock.dir.path().join("a/events")).unwrap().count();
    assert_eq!(files, 1);
}

#[tokio::test]
async fn namespaces_that_come_and_go_share_files_and_keep_their_history() {
    let mut mock = Mock::new(1 << 30);
    mock.write(0, "alice", "configmaps", None, app("1"));
    let existed = mark();
    mock.write(0, "alice", "configmaps", app("1"), None);
    for number in 0..1000 {
        mock.write(0, "alice", "configmaps", None, object(&format!("run-{number}"), "settings", ""));
    }
    mock.restart(|| {});
    let files = std::fs::read_dir(mock.dir.path().join("a/changes")).unwrap().count();
    assert!(files <= 520, "{files}");
    let response = mock.at(&ADMIN, existed).await;
    assert_eq!(response["object"]["data"]["key"], "1");
    assert_eq!(response["warnings"], json!([]));
    assert_eq!(mock.listed(&ADMIN, "namespace=run-0").await.unwrap(), ["created run-0 settings"]);
    assert_eq!(mock.listed(&ADMIN, "limit=2000").await.unwrap().len(), 1002);
}

#[tokio::test]
async fn a_noisy_operator_loses_its_own_history_and_that_is_reported() {
    let mut mock = Mock::new(2 << 20);
    mock.write(0, "alice", "configmaps", None, object("shop", "settings", ""));
    let noise = |round: u64| {
        let number = |index: u64| (round * 1000 + index).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string();
        app(&(0..100).map(number).collect::<String>())
    };
    let early = mark();
    (0..100).for_each(|round| mock.write(0, OPERATOR, "configmaps", noise(round), noise(round + 1)));
    mock.restart(|| {});
    let listed = mock.listed(&ADMIN, "").await.unwrap();
    assert!(listed[0] == "created shop settings" && listed.len() < 100, "{}", listed.len());
    assert!(mock.at(&ADMIN, early).await["warnings"].to_string().contains("--history-size"));
    assert_eq!(mock.at(&ADMIN, mark()).await["warnings"], json!([]));
}

#[tokio::test]
async fn failed_writes_and_damage_are_reported() {
    let mut mock = Mock::new(1 << 30);
    mock.write(0, "alice", "configmaps", None, app("1"));
    let (a, b) = (mock.dir.path().join("a/changes"), mock.dir.path().join("b/changes"));
    mock.restart(|| {
        std::fs::write(a.join(coverage::FILE), "{").unwrap();
        std::fs::remove_dir_all(&b).unwrap();
        std::fs::write(&b, "not a directory").unwrap();
    });
    mock.write(1, "alice", "configmaps", app("1"), app("2"));
    let response = mock.get(&ADMIN, "changes", "").await.unwrap();
    assert_eq!(response["changes"].as_array().unwrap().len(), 1);
    let warnings = response["warnings"].to_string();
    assert!(warnings.contains("coverage.json was damaged"), "{warnings}");
    assert!(warnings.contains("lacks 1 write to configmaps in namespace shop"), "{warnings}");
}

#[tokio::test]
async fn a_server_that_only_its_node_recalls_is_named() {
    let mock = Mock::new(1 << 30);
    let response = mock.get(&User { down: &["agent", "b", "c"], ..ADMIN }, "changes", "").await.unwrap();
    let warnings = response["warnings"].as_array().unwrap();
    assert!(warnings.len() == 1 && warnings[0]["node"] == "c", "{response}");
}

#[tokio::test]
async fn a_time_without_recording_is_reported() {
    let mut mock = Mock::new(1 << 30);
    mock.write(0, "alice", "configmaps", None, app("1"));
    let history = mock.dir.path().join("a");
    mock.restart(|| note_disabled(&history));
    let response = mock.get(&ADMIN, "changes", "").await.unwrap();
    assert!(response["warnings"].to_string().contains("turned off"), "{response}");
}

#[tokio::test]
async fn a_longer_retention_does_not_claim_what_has_expired() {
    let mut mock = Mock::new(1 << 30);
    mock.write(0, "alice", "configmaps", None, app("1"));
    let existed = mark();
    mock.write(0, "alice", "configmaps", app("1"), None);
    let retention = std::mem::replace(&mut mock.limits.retention, Duration::ZERO);
    mock.restart(|| {});
    // The recorder removes what has expired before it stores this.
    mock.write(0, "alice", "configmaps", None, object("shop", "other", ""));
    mock.limits.retention = retention;
    mock.restart(|| {});
    let response = mock.at(&ADMIN, existed).await;
    assert!(response["warnings"].to_string().contains("--history-retention"), "{response}");
}

#[tokio::test]
async fn an_overflow_shows_in_the_status_and_in_the_reads_that_it_affects() {
    let mock = Mock::new(1 << 30);
    let warnings = async |query: &str| mock.get(&ADMIN, "changes", query).await.unwrap()["warnings"].to_string();
    assert_eq!(warnings("").await, "[]");
    let (resource, namespace, new) = ("configmaps".to_owned(), "shop".to_owned(), Some(vec![0; 17 << 20].into()));
    mock.recorders[0].observe(Write { resource, namespace, new, ..Write::default() });
    assert!(monitor_archive::problems().iter().any(|problem| problem.contains("came faster")));
    assert!(warnings("namespace=shop").await.contains("came faster"));
    assert_eq!(warnings("namespace=other").await, "[]");
}
