//! The store compacts its history while a server reads it in pages to fill its caches.
#![allow(clippy::unwrap_used)]

use apiserver_auth::UserInfo;
use bytes::Bytes;
use http::Request;
use store::{Op, PutRequest};

use crate::support::{Cluster, cluster, over, send};

const BINDING_KEY: &str = "/registry/clusterrolebindings/guest";
const BINDING: &str = r#"{"metadata": {"name": "guest"},
    "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
    "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "guest"}]}"#;
const DEFINITION_KEY: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
const DEFINITION: &str = r#"{"metadata": {"name": "widgets.example.com"},
    "spec": {"group": "example.com", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
    "versions": [{"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object"}}}]}}"#;

fn put(key: &str, value: Bytes) -> Op {
    Op::Put(PutRequest { key: key.to_owned().into(), value, ..PutRequest::default() })
}

async fn wait_for_widgets(cluster: &Cluster) {
    cluster.until_is("/apis/example.com/v1/widgets", "/kind", &"WidgetList".into()).await;
}

async fn status_for_guest(cluster: &Cluster) -> u16 {
    let guest = cluster.server.in_process(UserInfo::new("guest", &[]));
    send(&guest, Request::get("/api/v1/pods").body("".into()).unwrap()).await.code.as_u16()
}

/// The writes before a load, which add a binding and a second page, and those during it, which delete the binding
/// and add a custom resource.
async fn writes() -> (Vec<Op>, Vec<Op>) {
    let source = cluster().await;
    source.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", BINDING).await.expect(201);
    source.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", DEFINITION).await.expect(201);
    wait_for_widgets(&source).await;
    assert_eq!(status_for_guest(&source).await, 200);

    let stored = |key| put(key, source.store.value(key).unwrap());
    let padding = (0..2000).map(|number| put(&format!("/registry/d/{number}"), Bytes::new()));
    let delete = Op::Delete { start: BINDING_KEY.into(), end: Bytes::new(), prev_kv: false };
    (padding.chain([stored(BINDING_KEY)]).collect(), vec![delete, stored(DEFINITION_KEY)])
}

#[tokio::test]
async fn a_start_survives_a_compaction_and_serves_the_newest_state() {
    let (before, during) = writes().await;
    let store = cluster().await.store.copy();
    store.write_unwatched(before);
    store.compact_during_next_load(during);

    let started = over(store).await;
    wait_for_widgets(&started).await;
    assert_eq!(status_for_guest(&started).await, 403);
}

#[tokio::test]
async fn an_interrupted_reload_leaves_no_deleted_binding_in_force() {
    let (before, during) = writes().await;
    let running = cluster().await;
    running.store.write_unwatched(before);
    running.store.compact_during_next_load(during);
    running.store.lose("/registry/d/0");

    wait_for_widgets(&running).await;
    assert_eq!(status_for_guest(&running).await, 403);
}

#[tokio::test]
async fn an_interrupted_reload_hides_no_unreadable_object() {
    let (before, during) = writes().await;
    let writer = cluster().await;
    writer.post("/api/v1/namespaces/default/secrets", r#"{"metadata": {"name": "s"}}"#).await.expect(201);
    // This server has another encryption key, and the Secret is on the second page.
    let running = over(writer.store.copy()).await;
    running.store.write_unwatched(before);
    running.store.compact_during_next_load(during);
    running.store.lose("/registry/d/0");

    let check = async {
        loop {
            running.get("/api/v1/namespaces/default/secrets/s?resourceVersion=0").await.expect(500);
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = wait_for_widgets(&running) => {}
        () = check => {}
    }
}
