//! With the embedded store, the cache holds neither the bytes nor the whole fields of Events. Clients cannot tell.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::sync::Arc;

use apiserver::{Config, Server};
use apiserver_auth::UserInfo;
use apiserver_auth::pki::Pki;
use json::{Value, json};
use store::Store;

use crate::support::Cluster;
use crate::support::memory::Memory;

const EVENTS: &str = "/api/v1/namespaces/default/events";

async fn over(store: &Arc<Store>) -> Cluster {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::ensure(&dir.path().join("pki"), &[], jiff::Timestamp::now()).unwrap();
    let server = Server::start(Config::new(pki, ([127, 0, 0, 1], 6443).into()), store.clone()).await.unwrap();
    let admin = server.in_process(UserInfo::new("admin", &["system:masters"]));
    Cluster { server, store: Memory::new(), admin, dir }
}

/// Two long names that the cache abbreviates alike.
fn colliding_names() -> (String, String) {
    let mut seen = std::collections::HashMap::new();
    let mut names = (0..20_000).map(|number| format!("a-long-name-{number}"));
    let hash = |name: &str| crc32fast::hash(name.as_bytes()) & 0x7f7f;
    names.find_map(|name| seen.insert(hash(&name), name.clone()).map(|earlier| (earlier, name))).unwrap()
}

async fn names(c: &Cluster, fields: &str) -> String {
    let list = c.get(&format!("{EVENTS}?fieldSelector={}", fields.replace('=', "%3D"))).await.expect(200);
    list["items"].as_array().unwrap().iter().map(|event| event["metadata"]["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn events_are_read_selected_and_watched_as_other_objects_are() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(store::Config { dir: dir.path().into(), ..Default::default() }).unwrap();
    let (c, (first, second)) = (over(&store).await, colliding_names());
    let mut created: Vec<Value> = Vec::new();
    for (name, pod, kind) in [("a", &first, "Normal"), ("b", &second, "Warning"), ("c", &first, "Warning")] {
        let about = json!({"kind": "Pod", "namespace": "default", "name": pod});
        let event = json!({"metadata": {"name": name, "labels": {"of": name}}, "involvedObject": about, "type": kind});
        created.push(c.post(EVENTS, &event.to_string()).await.expect(201));
    }
    store.save().await.unwrap();
    for c in [&c, &over(&store).await] {
        assert_eq!(c.get(&format!("{EVENTS}/b")).await.expect(200), created[1]);
        let list = c.get("/apis/events.k8s.io/v1/events?labelSelector=of%3Db").await.expect(200);
        assert_eq!(list["items"][0]["regarding"], created[1]["involvedObject"]);
        for (fields, expected) in [
            (format!("involvedObject.name={first}"), "ac"),
            (format!("involvedObject.name!={first}"), "b"),
            (format!("involvedObject.name={first},type!=Normal"), "c"),
            ("type=Warning,metadata.name!=c".to_owned(), "b"),
            ("involvedObject.name=some-other-name".to_owned(), ""),
        ] {
            assert_eq!(names(c, &fields).await, expected, "{fields}");
        }
    }

    let mut watch = c.watch(&format!("{EVENTS}?watch=true&fieldSelector=involvedObject.name%3D{second}")).await;
    assert_eq!(watch.brief().await, "ADDED b");
    c.delete(&format!("{EVENTS}/a")).await.expect(200);
    c.patch(&format!("{EVENTS}/b"), "application/merge-patch+json", r#"{"count":2}"#).await.expect(200);
    c.delete(&format!("{EVENTS}/b")).await.expect(200);
    assert_eq!([watch.brief().await, watch.brief().await], ["MODIFIED b", "DELETED b"]);
}
