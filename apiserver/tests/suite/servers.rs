//! Two API servers on one store: what one of them gives out the other gives to nobody else.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::support::custom::{DEFINITIONS, definition, version};
use crate::support::memory::Memory;
use crate::support::{Answer, Cluster, cluster, over_with};
use apiserver::Config;
use bytes::Bytes;
use futures::future::{join, join_all};
use json::{Value, json};
use store::{Kv as _, Op, PutRequest, TxnRequest};

const SERVICES: &str = "/api/v1/namespaces/team/services";
const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";

/// What each server creates at the same time.
const MANY: usize = 200;

/// Two servers that have little more to give than is asked for: each picks what the other picks.
async fn servers() -> [Arc<Cluster>; 2] {
    let little = |config: &mut Config| {
        config.settings.service_networks = vec!["10.96.0.0/23".parse().unwrap()];
        config.settings.node_ports = (30000, 30499);
    };
    let store = Memory::new();
    let first = over_with(store.clone(), little).await;
    first.post("/api/v1/namespaces", r#"{"metadata":{"name":"team"}}"#).await.expect(201);
    [Arc::new(first), Arc::new(over_with(store, little).await)]
}

async fn create(server: &Cluster, name: &str, spec: Value) -> Answer {
    let mut service = json!({"metadata": {"name": name}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
    service["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    server.post(SERVICES, &service.to_string()).await
}

fn port(service: &Value) -> u64 {
    service["spec"]["ports"][0]["nodePort"].as_u64().unwrap_or(0)
}

fn text<'v>(value: &'v Value, pointer: &str) -> &'v str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or("")
}

/// Checks that no number is given out twice, and that IPAddresses and claims of node ports are those of the Services.
async fn consistent(servers: &[Arc<Cluster>; 2]) {
    for server in servers {
        let (mut addresses, mut ports) = (BTreeMap::new(), BTreeMap::new());
        for service in server.get("/api/v1/services").await.expect(200)["items"].as_array().unwrap() {
            let key = format!("{}/{}", text(service, "/metadata/namespace"), text(service, "/metadata/name"));
            let twice = addresses.insert(text(service, "/spec/clusterIP").to_owned(), key.clone());
            assert_eq!(twice, None, "{key} has the address too");
            if port(service) != 0 {
                assert_eq!(ports.insert(port(service), key.clone()), None, "{key} has the node port too");
            }
        }
        let objects = server.get(ADDRESSES).await.expect(200);
        let said = objects["items"].as_array().unwrap().iter().map(|object| {
            let parent = |key: &str| text(object, &format!("/spec/parentRef/{key}")).to_owned();
            (text(object, "/metadata/name").to_owned(), format!("{}/{}", parent("namespace"), parent("name")))
        });
        assert_eq!(said.collect::<BTreeMap<_, _>>(), addresses);
        for port in 30000..30500 {
            let claimed = server.store.value(&format!("/registry/cox/nodeports/{port}"));
            let claimed = claimed.map(|value| String::from_utf8(value.to_vec()).unwrap());
            assert_eq!(claimed.as_ref(), ports.get(&port), "node port {port}");
        }
    }
}

/// Makes one pair of requests after the other, each at the same time: one has the number, the other is told that it is
/// taken. Returns those that were created.
async fn contend(servers: &[Arc<Cluster>; 2], spec: impl Fn(usize) -> Value, refusal: &str) -> Vec<Value> {
    let mut created = Vec::new();
    for n in 0..40 {
        let (one, other) = (format!("one-{n}"), format!("other-{n}"));
        let asked = join(create(&servers[0], &one, spec(n)), create(&servers[1], &other, spec(n))).await;
        let (had, refused) = if asked.0.code == 201 { asked } else { (asked.1, asked.0) };
        created.push(had.expect(201));
        assert!(refused.code != 201 && refused.message().contains(refusal), "{}", refused.message());
    }
    created
}

async fn delete_all(servers: &[Arc<Cluster>; 2]) {
    let answers = join(servers[0].delete(SERVICES), servers[1].delete(SERVICES)).await;
    answers.0.expect(200);
    answers.1.expect(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_number_is_picked_twice() {
    let servers = servers().await;
    let create = |n: usize| {
        let server = servers[n % 2].clone();
        tokio::spawn(async move { create(&server, &format!("s{n}"), json!({})).await.expect(201) })
    };
    let created: Vec<Value> = join_all((0..2 * MANY).map(create)).await.into_iter().map(Result::unwrap).collect();
    assert!(created.iter().all(|service| port(service) != 0));
    consistent(&servers).await;
    delete_all(&servers).await;
    consistent(&servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_wait_for_a_lagging_cache_after_reads_have_timed_out() {
    let (c, maps) = (cluster().await, "/api/v1/namespaces/default/configmaps");
    let names = ["patched", "deleted"];
    for name in names {
        c.post(maps, &json!({"metadata": {"name": name}}).to_string()).await.expect(201);
    }
    // Another server changes both objects, and this one does not hear of it.
    c.store.pause_watches(true);
    for key in names.map(|name| format!("/registry/configmaps/default/{name}")) {
        let put = PutRequest { value: c.store.value(&key).unwrap(), key: key.into(), ..PutRequest::default() };
        c.store.txn(TxnRequest { success: vec![Op::Put(put)], ..TxnRequest::default() }).await.unwrap();
    }
    let [patched, deleted] = names.map(|name| format!("{maps}/{name}"));
    let writes = join(c.patch(&patched, "application/merge-patch+json", r#"{"data":{"k":"v"}}"#), c.delete(&deleted));
    let read = async {
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        c.get(&patched).await.expect(504);
        c.store.pause_watches(false);
    };
    let ((patched, deleted), ()) = join(writes, read).await;
    patched.expect(200);
    deleted.expect(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn what_both_are_asked_for_one_gives() {
    let servers = servers().await;
    let address = |n: usize| json!({"clusterIP": format!("10.96.1.{}", n + 1)});
    contend(&servers, address, "provided IP is already allocated").await;
    consistent(&servers).await;
    delete_all(&servers).await;
    let ports = |n: usize| json!({"ports": [{"port": 80, "nodePort": 30100 + n}]});
    let had = contend(&servers, ports, "spec.ports[0].nodePort: Invalid value: 301").await;
    consistent(&servers).await;

    // What one gave back the other gives anew, at once: by a deletion, or as the Service needs it no more.
    for (n, service) in had.iter().enumerate() {
        let (name, spec) = (text(service, "/metadata/name"), &service["spec"]);
        let path = format!("{SERVICES}/{name}");
        let (server, other) = (&servers[n % 2], &servers[(n + 1) % 2]);
        let ports = json!([{"port": 80, "nodePort": port(service)}]);
        if n % 4 < 2 {
            server.delete(&path).await.expect(200);
            let same = json!({"clusterIP": spec["clusterIP"], "ports": ports});
            create(other, &format!("next-{n}"), same).await.expect(201);
            continue;
        }
        let change = |kind: &str| json!({"spec": {"type": kind}}).to_string();
        let merge = "application/merge-patch+json";
        let changed = server.patch(&path, merge, &change("ClusterIP")).await.expect(200);
        assert_eq!((port(&changed), &changed["spec"]["clusterIP"]), (0, &spec["clusterIP"]));
        create(other, &format!("next-{n}"), json!({"ports": ports})).await.expect(201);
        let changed = server.patch(&path, merge, &change("NodePort")).await.expect(200);
        assert!(![0, port(service)].contains(&port(&changed)), "{changed}");
    }
    consistent(&servers).await;
}

/// What a server of another kind, or a crash, left of a Service that is no more is nobody's.
#[tokio::test(flavor = "multi_thread")]
async fn leftovers_are_taken_over() {
    let servers = servers().await;
    let store = &servers[0].store;
    let left = create(&servers[0], "gone", json!({"clusterIP": "10.96.0.40"})).await.expect(201);
    let object = format!("/registry/ipaddresses/{}", text(&left, "/spec/clusterIP"));
    let port = port(&left);
    let keys = [object, format!("/registry/cox/nodeports/{port}")];
    let values = keys.clone().map(|key| store.value(&key).unwrap());
    let mut old: Value = json::from_slice(&values[0]).unwrap();
    // Of a young one the Service may still come.
    old["metadata"]["creationTimestamp"] = json!("2020-01-01T00:00:00Z");
    let values = [Bytes::from(old.to_string()), values[1].clone()];
    servers[0].delete(&format!("{SERVICES}/gone")).await.expect(200);
    let put = |(key, value): (String, _)| Op::Put(PutRequest { key: key.into(), value, ..PutRequest::default() });
    let success = keys.into_iter().zip(values).map(put).collect();
    assert!(store.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap().succeeded);
    let same = json!({"clusterIP": "10.96.0.40", "ports": [{"port": 80, "nodePort": port}]});
    create(&servers[1], "next", same).await.expect(201);
    consistent(&servers).await;
}

/// Of two definitions that ask for one name, that has it to whom another server gave it, whichever is looked at first.
#[tokio::test(flavor = "multi_thread")]
async fn accepted_names_stay_accepted() {
    let versions = json!([version("v1", true, &json!({}))]);
    let key = |name: &str| format!("/registry/apiextensions.k8s.io/customresourcedefinitions/{name}");
    let elsewhere = cluster().await;
    elsewhere.define(&definition("widgets", "Widget", &versions)).await;
    let accepted = elsewhere.store.value(&key("widgets.example.com")).unwrap();
    let mut other: Value = json::from_slice(&accepted).unwrap();
    other.as_object_mut().unwrap().remove("status");
    other["metadata"]["name"] = json!("gadgets.example.com");
    other["metadata"]["uid"] = json!("0b1c9d2e-0000-4000-8000-000000000001");
    other["spec"]["names"] =
        json!({"plural": "gadgets", "singular": "gadget", "kind": "Widget", "listKind": "GadgetList"});

    let here = cluster().await;
    let put = |name: &str, value| Op::Put(PutRequest { key: key(name).into(), value, ..PutRequest::default() });
    let both = vec![put("gadgets.example.com", other.to_string().into()), put("widgets.example.com", accepted)];
    assert!(here.store.txn(TxnRequest { success: both, ..TxnRequest::default() }).await.unwrap().succeeded);
    let refused = here.told("gadgets.example.com", "NamesAccepted").await;
    let conditions = refused["status"]["conditions"].as_array().unwrap();
    let names = conditions.iter().find(|condition| condition["type"] == "NamesAccepted").unwrap();
    assert_eq!((&names["status"], &names["reason"]), (&json!("False"), &json!("KindConflict")), "{refused}");
    let kept = here.get(&format!("{DEFINITIONS}/widgets.example.com")).await.expect(200);
    assert_eq!(kept["status"]["acceptedNames"]["kind"], "Widget");
}
