//! The built-in kinds that stand in few clusters, with all versions and alpha kinds on: what is filled in, what is
//! refused, what never changes, and how one version shows what another wrote. To each request the answer is the
//! reference's.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::fmt::Write as _;

use crate::support::facts::File;
use crate::support::listening::listening_with;
use crate::support::memory::Memory;
use api::protobuf;
use json::{Value, json};
use store::{Kv as _, Op, PutRequest, TxnRequest};

/// Sends a file's cases, one after the other, to a server of its own; says all differences at once.
async fn check(name: &str) {
    let everything = ["api/all=true".to_owned()];
    let server = listening_with(|config| {
        config.table = api::runtime_config::apply(&config.table, &everything).unwrap();
    })
    .await;
    let admin = server.admin();
    for case in File::read("fixtures.txt").cases {
        assert!(admin.send(case.request()).await.0.is_success(), "{}", case.title);
    }
    let (mut wrong, mut differences) = (0, String::new());
    let file = File::read(name);
    for case in &file.cases {
        let (code, headers, body) = admin.until(case.awaited(), case.request()).await;
        let got = case.facts(code, &headers, &body);
        let expected = case.expected.as_ref().expect("a recorded answer");
        if got == *expected {
            continue;
        }
        wrong += 1;
        writeln!(differences, "\n== {}\n{}", case.title, case.lines.join("\n")).unwrap();
        for (part, theirs, ours) in got.differences(expected) {
            writeln!(differences, "{part}\n  reference {theirs}\n  ours      {ours}").unwrap();
        }
    }
    assert!(wrong == 0, "{wrong} of {} answers differ:{differences}", file.cases.len());
}

macro_rules! files {
    ($($name:ident)*) => {
        $(#[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            check(concat!(stringify!($name), ".txt")).await;
        })*
    };
}

files! { webhooks policies expressions flowcontrol volumes devices certificates others deletion applies }

/// Puts a value into the store as another server would have.
async fn put(store: &Memory, key: &str, value: Vec<u8>) {
    let write = PutRequest { key: key.to_owned().into(), value: value.into(), ..PutRequest::default() };
    let request = TxnRequest { success: vec![Op::Put(write)], ..TxnRequest::default() };
    store.txn(request).await.unwrap();
}

/// What a storage version migration does with each object.
async fn apply_nothing(cluster: &crate::support::Cluster, path: &str, object: &Value) -> Value {
    let meta = json!({"uid": object["metadata"]["uid"], "resourceVersion": object["metadata"]["resourceVersion"]});
    let nothing = json!({"apiVersion": object["apiVersion"], "kind": object["kind"], "metadata": meta});
    let path = format!("{path}?fieldManager=migrator");
    cluster.patch(&path, "application/apply-patch+yaml", &nothing.to_string()).await.expect(200)
}

#[tokio::test]
async fn what_lies_in_an_old_form_is_read_and_written_anew_once() {
    let store = Memory::new();
    let claim = json!({"apiVersion": "resource.k8s.io/v1beta1", "kind": "ResourceClaim",
        "metadata": {"name": "old", "namespace": "default", "uid": "1", "creationTimestamp": "2020-01-01T00:00:00Z"},
        "spec": {"devices": {"requests": [{"name": "a", "deviceClassName": "b"}]}}});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "b"},
        "metadata": {"name": "old", "namespace": "default", "uid": "2", "creationTimestamp": "2020-01-01T00:00:00Z"}});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "Opaque", "data": {"a": "Yg=="},
        "metadata": {"name": "old", "namespace": "default", "uid": "3", "creationTimestamp": "2020-01-01T00:00:00Z"}});
    let message = protobuf::message("io.k8s.api.core.v1.ConfigMap").unwrap();
    let map = protobuf::encode(message, map.as_object().unwrap());
    let keys = ["resourceclaims", "configmaps", "secrets"].map(|kind| format!("/registry/{kind}/default/old"));
    let values = [claim.to_string().into_bytes(), map, secret.to_string().into_bytes()];
    for (key, value) in keys.iter().zip(values) {
        put(&store, key, value).await;
    }
    let cluster = crate::support::over(store).await;
    let paths = [
        "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims/old",
        "/api/v1/namespaces/default/configmaps/old",
        "/api/v1/namespaces/default/secrets/old",
    ];
    for (path, key) in paths.iter().zip(&keys) {
        let before = cluster.store.value(key).unwrap();
        let read = cluster.get(path).await.expect(200);
        let written = apply_nothing(&cluster, path, &read).await;
        assert_ne!(written["metadata"]["resourceVersion"], read["metadata"]["resourceVersion"], "{path}");
        // What nobody had applied belongs to somebody from the first apply on; who applied nothing has nothing.
        let managers = written["metadata"]["managedFields"].as_array().unwrap();
        assert!(managers.iter().all(|entry| entry["manager"] == "before-first-apply"), "{path}: {managers:?}");
        assert_ne!(cluster.store.value(key).unwrap(), before, "{path}");
        assert_eq!(apply_nothing(&cluster, path, &written).await, written);
    }
    let claim = cluster.get(paths[0]).await.expect(200);
    let request = json!({"name": "a", "exactly": {"deviceClassName": "b", "allocationMode": "ExactCount", "count": 1}});
    assert_eq!(claim["spec"]["devices"]["requests"][0], request);
    assert_eq!(cluster.get(paths[1]).await.expect(200)["data"], json!({"a": "b"}));
    let stored = cluster.store.value(&keys[0]).unwrap();
    assert!(stored.starts_with(br#"{"apiVersion":"resource.k8s.io/v1","#), "{stored:?}");
}
