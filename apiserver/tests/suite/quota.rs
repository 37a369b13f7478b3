//! Quotas hold under concurrency: what is charged is what is there, through whichever server it came.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::sync::Arc;

use crate::support::{Cluster, cluster, over};
use futures::future::join_all;
use json::{Value, json};

const NAMESPACE: &str = "/api/v1/namespaces/team";

/// A namespace with a quota on these amounts, nothing of which is used.
async fn limit(cluster: &Cluster, hard: &Value) {
    cluster.post("/api/v1/namespaces", r#"{"metadata":{"name":"team"}}"#).await.expect(201);
    add_quota(cluster, "q", hard).await;
}

async fn add_quota(cluster: &Cluster, name: &str, hard: &Value) {
    let quotas = format!("{NAMESPACE}/resourcequotas");
    let quota = json!({"metadata": {"name": name}, "spec": {"hard": hard}});
    let mut made = cluster.post(&quotas, &quota.to_string()).await.expect(201);
    let used: json::Map = hard.as_object().unwrap().keys().map(|k| (k.clone(), json!("0"))).collect();
    made["status"] = json!({"hard": hard, "used": used});
    cluster.put(&format!("{quotas}/{name}/status"), &made.to_string()).await.expect(200);
}

async fn used(cluster: &Cluster, name: &str) -> Value {
    cluster.get(&format!("{NAMESPACE}/resourcequotas/{name}")).await.expect(200)["status"]["used"].clone()
}

async fn create(cluster: &Cluster, plural: &str, name: &str) -> u16 {
    let body = json!({"metadata": {"name": name}}).to_string();
    cluster.post(&format!("{NAMESPACE}/{plural}"), &body).await.code.as_u16()
}

/// Many writers at two servers over one store: exactly as many objects are made as the quota has room for.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn not_one_object_too_many() {
    const ROOM: usize = 40;
    let first = cluster().await;
    limit(&first, &json!({"configmaps": ROOM.to_string(), "count/secrets": "1000"})).await;
    add_quota(&first, "second", &json!({"count/configmaps": "1000"})).await;
    let second = over(first.store.clone()).await;
    let servers = [Arc::new(first), Arc::new(second)];
    // Each name is tried twice, so that some writes fail after they were charged.
    let writers = (0..4 * ROOM).map(|n| {
        let server = servers[n % 2].clone();
        tokio::spawn(async move { create(&server, "configmaps", &format!("c{}", n / 2)).await })
    });
    let codes: Vec<u16> = join_all(writers).await.into_iter().map(Result::unwrap).collect();
    let count = |wanted| codes.iter().filter(|code| **code == wanted).count();
    assert_eq!(count(201), ROOM, "{codes:?}");
    assert_eq!(count(201) + count(403) + count(409), codes.len(), "{codes:?}");
    for server in &servers {
        let there = server.get(&format!("{NAMESPACE}/configmaps")).await.expect(200);
        assert_eq!(there["items"].as_array().unwrap().len(), ROOM);
        let all = json!(ROOM.to_string());
        assert_eq!(used(server, "q").await, json!({"configmaps": all, "count/secrets": "0"}));
        assert_eq!(used(server, "second").await, json!({"count/configmaps": all}));
    }
}

/// Writes that are refused, tried only, or too late cost nothing.
#[tokio::test(flavor = "multi_thread")]
async fn only_what_is_written_is_charged() {
    let cluster = cluster().await;
    limit(&cluster, &json!({"configmaps": "2"})).await;
    let maps = format!("{NAMESPACE}/configmaps");
    assert_eq!(create(&cluster, "configmaps?dryRun=All", "a").await, 201);
    assert_eq!(create(&cluster, "configmaps", "No_Name").await, 422);
    assert_eq!(used(&cluster, "q").await["configmaps"], "0");
    assert_eq!(create(&cluster, "configmaps", "a").await, 201);
    assert_eq!(create(&cluster, "configmaps", "a").await, 409);
    assert_eq!(used(&cluster, "q").await["configmaps"], "1");
    let changed = cluster.patch(&format!("{maps}/a"), "application/merge-patch+json", r#"{"data":{"k":"v"}}"#).await;
    changed.expect(200);
    assert_eq!(create(&cluster, "secrets", "s").await, 201, "nobody counts them");
    assert_eq!(create(&cluster, "configmaps", "b").await, 201);
    let refused = cluster.post(&format!("{maps}?dryRun=All"), r#"{"metadata":{"name":"c"}}"#).await;
    let expected = "configmaps \"c\" is forbidden: exceeded quota: q, requested: configmaps=1, used: configmaps=2, \
                    limited: configmaps=2";
    assert_eq!((refused.code.as_u16(), refused.message()), (403, expected.to_owned()));
    assert_eq!(used(&cluster, "q").await["configmaps"], "2");
    cluster.delete(&format!("{NAMESPACE}/resourcequotas/q")).await.expect(200);
    assert_eq!(create(&cluster, "configmaps", "c").await, 201, "no quota, no limit");
}

/// A Service that becomes reachable from outside is charged for what it gets then.
#[tokio::test(flavor = "multi_thread")]
async fn updates_are_charged_by_difference() {
    let cluster = cluster().await;
    limit(&cluster, &json!({"services": "1", "services.nodeports": "1"})).await;
    let service = |kind: &str, ports: &[u16]| {
        let ports: Vec<Value> = ports.iter().map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
        json!({"metadata": {"name": "s"}, "spec": {"type": kind, "ports": ports}}).to_string()
    };
    let (all, one) = (format!("{NAMESPACE}/services"), format!("{NAMESPACE}/services/s"));
    cluster.post(&all, &service("ClusterIP", &[80])).await.expect(201);
    let refused = cluster.put(&one, &service("NodePort", &[80, 81])).await;
    assert!(refused.message().contains("requested: services.nodeports=2"), "{}", refused.message());
    cluster.put(&one, &service("NodePort", &[80])).await.expect(200);
    assert_eq!(used(&cluster, "q").await, json!({"services": "1", "services.nodeports": "1"}));
}
