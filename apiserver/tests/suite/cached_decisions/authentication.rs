//! Issuing and verifying service account tokens.

use apiserver_auth::token::legacy::{self, Subject};
use http::Request;
use http_body_util::Full;
use json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::link::State;
use super::{ACCOUNTS, PODS, Servers, TEAM, assert_refused, create, delete, named, pki_of, pod, post, with};
use crate::support::https::Https;
use crate::support::{Answer, Cluster};

/// Requests a token for `account`, bound to the Pod `pod` if there is one.
pub async fn request_token(server: &Cluster, account: &str, pod: Option<&str>) -> Answer {
    let bound = pod.map(|name| json!({"apiVersion": "v1", "kind": "Pod", "name": name}));
    post(server, &format!("{ACCOUNTS}/{account}/token"), json!({"spec": {"boundObjectRef": bound}})).await
}

pub async fn review(server: &Cluster, token: &Value) -> Answer {
    post(server, "/apis/authentication.k8s.io/v1/tokenreviews", json!({"spec": {"token": token}})).await
}

/// Creates a Pod through A, and returns its token.
pub async fn token_of_new_pod(servers: &Servers, name: &str) -> Value {
    create(&servers.a, PODS, pod(name, json!({}))).await;
    request_token(&servers.a, "default", Some(name)).await.expect(201)["status"]["token"].clone()
}

#[tokio::test]
async fn a_new_token_is_valid_on_every_server() {
    let servers = Servers::start().await;
    let Servers { a, b, link } = &servers;
    let is_valid = async |token: &Value| {
        link.set(State::LaggingUntilUsed);
        let status = review(b, token).await.expect(201)["status"].clone();
        assert_eq!(status["authenticated"], true, "{status}");
    };
    link.set(State::Lagging);
    is_valid(&token_of_new_pod(&servers, "web").await).await;

    // A StatefulSet's Pod comes back under its name, with another UID.
    link.set(State::Lagging);
    delete(a, &format!("{PODS}/web")).await;
    is_valid(&token_of_new_pod(&servers, "web").await).await;

    link.set(State::Lagging);
    let account = create(a, ACCOUNTS, named("robot")).await;
    is_valid(&request_token(a, "robot", None).await.expect(201)["status"]["token"]).await;

    link.set(State::Lagging);
    let account_uid = account["metadata"]["uid"].as_str().unwrap().to_owned();
    let subject = Subject { account: "robot".into(), account_uid, secret: "token".into(), namespace: "team".into() };
    let token = json!(legacy::issue(&subject, &pki_of(a).keys).unwrap());
    create(a, &format!("{TEAM}/secrets"), with("token", json!({"stringData": {"token": token}}))).await;
    is_valid(&token).await;
    delete(a, &format!("{TEAM}/secrets/token")).await;
    servers.catch_up().await;
    assert_eq!(review(b, &token).await.expect(201)["status"]["authenticated"], Value::Null);
}

#[tokio::test]
async fn a_cut_off_server_accepts_known_tokens_and_does_not_call_new_ones_invalid() {
    let servers = Servers::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, server) = (listener.local_addr().unwrap(), servers.b.server.clone());
    tokio::spawn(async move { server.serve(listener, CancellationToken::new()).await });
    let status = async |token: &Value| {
        let request = Request::get("/api").body(Full::default()).unwrap();
        Https::new(address, None, token.as_str()).send(request).await.0
    };
    let known = token_of_new_pod(&servers, "known").await;
    servers.catch_up().await;
    servers.link.set(State::Cut);
    let new = token_of_new_pod(&servers, "new").await;
    assert_eq!(status(&known).await, 200);
    assert_eq!(status(&new).await, 500);
    assert_eq!(status(&json!("no token")).await, 401);
    review(&servers.b, &new).await.expect(500);

    servers.link.set(State::LaggingUntilUsed);
    assert_eq!(status(&new).await, 200);
    delete(&servers.a, &format!("{PODS}/new")).await;
    servers.catch_up().await;
    assert_eq!(status(&new).await, 401);
}

#[tokio::test]
async fn tokens_are_issued_from_current_objects() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    servers.race(create(a, ACCOUNTS, named("robot")), request_token(b, "robot", None)).await.expect(201);
    let refused = servers.race(delete(a, &format!("{ACCOUNTS}/robot")), request_token(b, "robot", None)).await;
    assert_refused(&refused, 404, "serviceaccounts \"robot\" not found");

    let bound = || request_token(b, "default", Some("web"));
    servers.race(create(a, PODS, pod("web", json!({}))), bound()).await.expect(201);
    assert_refused(&servers.race(delete(a, &format!("{PODS}/web")), bound()).await, 404, "pods \"web\" not found");
    servers.needs_the_store(request_token(b, "default", None)).await;
}

#[tokio::test]
async fn a_cut_off_server_does_not_distribute_its_revocation_list() {
    let servers = Servers::start().await;
    servers.b.get(revocation::PATH).await.expect(200);
    servers.needs_the_store(servers.b.get(revocation::PATH)).await;
}

#[tokio::test]
async fn a_server_catches_up_before_it_distributes_its_revocation_list() {
    let servers = Servers::start().await;
    let gate = servers.b.server.revocations();
    servers.b.server.set_revocation_catch_up(Box::new(move |revision| {
        let name = revocation::RevokedName { generation: revision.unsigned_abs(), ..Default::default() };
        let list = revocation::List { names: [("jane".to_owned(), name)].into(), ..Default::default() };
        gate.set(revocation::Snapshot::new(list).into());
        Box::pin(async { Ok(()) })
    }));
    let last = create(&servers.a, ACCOUNTS, named("last")).await;
    let stored: u64 = last["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    let list = servers.b.get(revocation::PATH).await.expect(200);
    assert!(list["names"]["jane"]["generation"].as_u64().unwrap() >= stored, "{list}");
}
