//! The namespace controller against an API server, with a cache that lags behind it.

#![allow(clippy::unwrap_used)]

use apiserver_auth::UserInfo;
use apiserver_auth::pki::Pki;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::ObjectMeta;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_namespace_is_not_emptied_for_its_predecessor() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::ensure(&dir.path().join("pki"), &[], Timestamp::now()).unwrap();
    let store = store::Store::open(store::Config { dir: dir.path().join("store"), ..Default::default() }).unwrap();
    let config = apiserver::Config::new(pki, ([127, 0, 0, 1], 6443).into());
    let server = apiserver::Server::start(config, store.clone()).await.unwrap();
    let client = client::in_process(server.in_process(UserInfo::new("admin", &["system:masters"])), "default");
    let (namespaces, maps) = (Api::<Namespace>::all(client.clone()), Api::namespaced(client.clone(), "team"));
    let metadata = ObjectMeta { name: Some("team".to_owned()), ..ObjectMeta::default() };
    let namespace = Namespace { metadata: metadata.clone(), ..Namespace::default() };
    let (grace, post) = (Grace::default(), PostParams::default());

    namespaces.create(&post, &namespace).await.unwrap();
    namespaces.delete("team", &DeleteParams::default()).await.unwrap();
    write_conditions(&client, &namespaces.get("team").await.unwrap(), &Remaining::default()).await.unwrap();
    let cached = namespaces.get("team").await.unwrap();
    sync(&client, &grace, &cached).await.unwrap();
    namespaces.create(&post, &namespace).await.unwrap();
    maps.create(&post, &ConfigMap { metadata, ..ConfigMap::default() }).await.unwrap();

    // The controller's own write of the conditions queued the key again.
    sync(&client, &grace, &cached).await.unwrap();
    assert!(maps.get_opt("team").await.unwrap().is_some(), "the new namespace lost its content");
    let finalizers = namespaces.get("team").await.unwrap().spec.unwrap().finalizers;
    assert_eq!(finalizers.unwrap_or_default(), [FINALIZER]);
    store.close().await;
}

#[test]
fn every_kind_that_cannot_be_deleted_is_reported() {
    let deletion_errors = vec!["secrets: denied".to_owned(), "widgets: timeout".to_owned()];
    let [_, _, (_, failure, _), ..] = conditions(&Remaining { deletion_errors, ..Remaining::default() });
    assert!(failure.unwrap().1.ends_with("2 remaining: secrets: denied, widgets: timeout"));
}
