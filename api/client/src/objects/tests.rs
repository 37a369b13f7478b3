//! Runs the client against a mock server.
#![allow(clippy::unwrap_used)]

use json::json;

use super::*;

fn objects() -> Objects {
    let serve = |request: http::Request<kube::client::Body>| async move {
        let uri = request.uri().to_string();
        let (code, body) = match uri.as_str() {
            "/hangs" => std::future::pending().await,
            "/gone" => (404, json!({"code": 404, "message": "not found"})),
            "/denied" => (403, json!({"code": 403, "message": "forbidden"})),
            "/list?a=b&limit=2" => (200, json!({"metadata": {"continue": "x&y"}, "items": [1, 2]})),
            "/list?a=b&limit=2&continue=x%26y" => (200, json!({"items": [3]})),
            _ => (200, json!([request.method().as_str(), uri, request.headers()["content-type"].to_str().unwrap()])),
        };
        http::Response::builder().status(code).body(kube::client::Body::from(body.to_string().into_bytes()))
    };
    Objects::new(Client::new(tower::service_fn(serve), "default"))
}

#[tokio::test]
async fn only_not_found_counts_as_absent() {
    let objects = objects();
    assert_eq!(objects.get_opt("/gone").await.unwrap(), None);
    objects.delete("/gone").await.unwrap();
    assert!(has_code(&objects.get_opt("/denied").await.unwrap_err(), 403));
    assert!(has_code(&objects.delete("/denied").await.unwrap_err(), 403));
}

#[tokio::test]
async fn every_page_is_visited() {
    let mut seen = Vec::new();
    objects().for_each("/list?a=b", 2, &mut |item| seen.extend(item.as_i64())).await.unwrap();
    assert_eq!(seen, [1, 2, 3]);
}

#[tokio::test]
async fn a_name_cannot_change_the_path() {
    let sent = objects().apply(&path("batch/v1", Some("a/b"), "jobs", "c?d"), "me", &json!({})).await.unwrap();
    let uri = "/apis/batch/v1/namespaces/a%2Fb/jobs/c%3Fd?fieldManager=me&force=true";
    assert_eq!(sent, json!(["PATCH", uri, "application/apply-patch+yaml"]));
}

#[tokio::test(start_paused = true)]
async fn a_request_times_out() {
    let error = objects().get("/hangs").await.unwrap_err();
    assert_eq!(error.to_string(), "the API server did not respond within 60 s");
}
