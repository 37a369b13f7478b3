//! Outcomes that depend on the request's own object, and that no transaction checks.

use json::{Value, json};

use super::link::State;
use super::{PODS, Servers, create, delete, named, patch, pod, post, with};

const MAPS: &str = "/api/v1/namespaces/team/configmaps";
const MAP: &str = "/api/v1/namespaces/team/configmaps/map";
const MERGE: &str = "application/merge-patch+json";

fn data(value: &str) -> Value {
    json!({"data": {"key": value}})
}

#[tokio::test]
async fn a_write_that_restores_the_cached_state_is_stored() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    create(a, MAPS, with("map", data("no"))).await;
    let no = data("no").to_string();
    servers.needs_the_store(b.patch(MAP, MERGE, &no)).await;
    servers.race(patch(a, MAP, data("yes")), b.patch(MAP, MERGE, &no)).await.expect(200);
    let stored = a.get(MAP).await.expect(200);
    assert_eq!(stored["data"]["key"], "no");
    assert_eq!(patch(b, MAP, data("no")).await, stored, "a write that changes nothing keeps the version");
}

#[tokio::test]
async fn errors_and_dry_runs_describe_the_stored_object() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    create(a, MAPS, with("map", data("no"))).await;
    let test = json!([{"op": "test", "path": "/data/key", "value": "yes"}]).to_string();
    servers.race(patch(a, MAP, data("yes")), b.patch(MAP, "application/json-patch+json", &test)).await.expect(200);

    let (dry_patch, dry_create) = (format!("{MAP}?dryRun=All"), format!("{MAPS}?dryRun=All"));
    let dry = servers.race(patch(a, MAP, data("new")), patch(b, &dry_patch, json!({"data": {"other": ""}}))).await;
    assert_eq!(dry["data"]["key"], "new");
    servers.race(create(a, MAPS, named("second")), post(b, &dry_create, named("second"))).await.expect(409);

    servers.catch_up().await;
    servers.link.set(State::Lagging);
    delete(a, MAP).await;
    let successor = create(a, MAPS, named("map")).await;
    servers.link.set(State::LaggingUntilUsed);
    let options = json!({"preconditions": {"uid": successor["metadata"]["uid"]}}).to_string();
    b.call(http::Method::DELETE, MAP, &options).await.expect(200);
}

#[tokio::test]
async fn the_successor_of_a_terminating_pod_is_bound_and_deleted() {
    let servers = Servers::start().await;
    let Servers { a, b, .. } = &servers;
    let path = format!("{PODS}/web");
    let leave_terminating = async || {
        create(a, PODS, pod("web", json!({"nodeName": "n1"}))).await;
        a.delete(&path).await.expect(200);
    };
    let replace = async || {
        delete(a, &path).await;
        create(a, PODS, pod("web", json!({}))).await
    };
    leave_terminating().await;
    servers.race(replace(), b.delete(&path)).await.expect(200);
    a.get(&path).await.expect(404);

    leave_terminating().await;
    let binding = with("web", json!({"target": {"name": "n2"}}));
    servers.race(replace(), post(b, &format!("{path}/binding"), binding)).await.expect(201);
}

#[tokio::test]
async fn writers_of_one_object_all_succeed() {
    let servers = Servers::start().await;
    create(&servers.a, MAPS, named("map")).await;
    let both = [&servers.a, &servers.b];
    let write = |writer: usize| patch(both[writer % 2], MAP, json!({"data": {writer.to_string(): ""}}));
    futures::future::join_all((0..80).map(write)).await;
    assert_eq!(servers.b.get(MAP).await.expect(200)["data"].as_object().unwrap().len(), 80);
}

#[tokio::test]
async fn a_pod_is_deleted_from_a_full_store() {
    let servers = Servers::start().await;
    let path = format!("{PODS}/web");
    create(&servers.b, PODS, pod("web", json!({}))).await;
    servers.link.set(State::Full);
    delete(&servers.b, &path).await;
    servers.a.get(&path).await.expect(404);
}
