//! Watches: how they begin, in which form they come, and how they end.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use crate::support::listening::{listening, listening_with};
use crate::support::{PATIENCE, cluster};
use futures::StreamExt as _;
use http::Request;
use http_body_util::Full;
use json::{Value, json};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn old_clients_get_the_end_of_the_initial_events_too() {
    let c = cluster().await;
    c.config_map("a", "{}").await;
    for version in ["", "&resourceVersion=0"] {
        let mut watch = c.watch(&format!("{MAPS}?watch=1&allowWatchBookmarks=true{version}")).await;
        assert_eq!(watch.brief().await, "ADDED a");
        let end = watch.next().await.unwrap();
        assert_eq!(end["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    }
    let query = "watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan&timeoutSeconds=1";
    let mut watch = c.watch(&format!("{MAPS}?{query}")).await;
    assert_eq!(watch.brief().await, "END", "no objects, no bookmark");
}

#[tokio::test]
async fn a_watch_may_be_ahead_of_the_store() {
    let c = cluster().await;
    let now = c.store.revision();
    let mut watch = c.watch(&format!("{MAPS}?watch=1&resourceVersion={}", now + 2)).await;
    for name in ["a", "b", "c"] {
        c.config_map(name, "{}").await;
    }
    assert_eq!(watch.brief().await, "ADDED c");
    let query =
        format!("watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&resourceVersion={}", now + 99);
    let mut watch = c.watch(&format!("{MAPS}?{query}")).await;
    let event = watch.next().await.unwrap();
    assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(504)));
}

#[tokio::test]
async fn a_watched_table_has_its_columns_once() {
    let c = cluster().await;
    for name in ["a", "b"] {
        c.config_map(name, "{}").await;
    }
    let accept = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let watched = c.get_as(&format!("{MAPS}?watch=1&timeoutSeconds=1"), accept).await;
    let events: Vec<Value> = watched.bytes.split(|b| *b == b'\n').filter_map(|l| json::from_slice(l).ok()).collect();
    assert_eq!(events[0]["object"]["columnDefinitions"][0]["name"], "Name");
    assert_eq!(events[1]["object"]["columnDefinitions"], Value::Null);
    assert_eq!(events[1]["object"]["rows"][0]["cells"][0], "b");
    let watched = c.get_as(&format!("{MAPS}?watch=1&timeoutSeconds=1&allowWatchBookmarks=true"), accept).await;
    let end: Value = watched.bytes.split(|b| *b == b'\n').nth(2).and_then(|l| json::from_slice(l).ok()).unwrap();
    assert_eq!(end["type"], "BOOKMARK");
    let metadata = &end["object"]["rows"][0]["object"]["metadata"];
    assert_eq!(metadata["annotations"]["k8s.io/initial-events-end"], "true", "{end}");
    let refused = c.get_as(&format!("{MAPS}?watch=1"), "application/yaml").await;
    assert_eq!(refused.code, 406);
}

#[tokio::test(flavor = "multi_thread")]
async fn browsers_watch_over_a_web_socket() {
    let server = listening().await;
    let admin = server.admin();
    let create = |name: &str| {
        let body = format!(r#"{{"metadata":{{"name":"{name}"}}}}"#);
        admin.send(Request::post(MAPS).header("content-type", "application/json").body(Full::from(body)).unwrap())
    };
    assert_eq!(create("a").await.0, 201);
    let mut request = format!("wss://localhost{MAPS}?watch=1").into_client_request().unwrap();
    request.headers_mut().insert("origin", "https://localhost".parse().unwrap());
    let (mut socket, answer) = tokio_tungstenite::client_async(request, admin.connect().await).await.unwrap();
    assert_eq!(answer.status(), 101);
    assert_eq!(create("b").await.0, 201);
    for name in ["a", "b"] {
        let message = tokio::time::timeout(PATIENCE, socket.next()).await.unwrap().unwrap().unwrap();
        let Message::Text(text) = message else { panic!("{message:?} is no text") };
        let event: Value = json::from_str(&text).unwrap();
        assert_eq!((&event["type"], &event["object"]["metadata"]["name"]), (&json!("ADDED"), &json!(name)));
    }
    server.stop.cancel();
    let ended = tokio::time::timeout(PATIENCE, socket.next()).await.expect("the watch ends with the server");
    assert!(matches!(ended, Some(Ok(Message::Close(_))) | None), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cbor_is_taken_and_given_where_it_is_switched_on() {
    let server = listening_with(|config| config.settings.cbor = true).await;
    let admin = server.admin();
    let send = |method: &str, path: String, kind: &str, body: Value| {
        let request = Request::builder().method(method).uri(path).header("content-type", kind);
        let request = request.header("accept", "application/cbor").body(Full::from(api::cbor::encode(&body))).unwrap();
        admin.send(request)
    };
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"k": "v"}});
    let (code, headers, body) = send("POST", MAPS.to_owned(), "application/cbor", object.clone()).await;
    assert_eq!((code.as_u16(), &headers["content-type"]), (201, &"application/cbor".parse().unwrap()));
    assert_eq!(api::cbor::decode(&body).unwrap()["data"]["k"], "v");
    let path = format!("{MAPS}/a?fieldManager=x&force=true");
    let (code, ..) = send("PATCH", path, "application/apply-patch+cbor", object).await;
    assert_eq!(code, 200);
    let watch = format!("{MAPS}?watch=1&timeoutSeconds=1");
    let watch = Request::get(watch).header("accept", "application/cbor").body(Full::default()).unwrap();
    let (_, headers, body) = admin.send(watch).await;
    assert_eq!(headers["content-type"], "application/cbor-seq");
    let event = api::cbor::decode(&body).unwrap();
    assert_eq!((&event["type"], &event["object"]["metadata"]["name"]), (&json!("ADDED"), &json!("a")));
}
