//! Timeouts, size limits and error responses.

use http_body_util::{BodyExt as _, Full};

use super::*;
use crate::Error;

#[tokio::test]
async fn a_hanging_server_times_out() {
    let server = Server::start(|_| std::future::pending()).await;
    let error = Client::new(config(&server, "/p")).post("", Bytes::new(), Duration::from_millis(50)).await.unwrap_err();
    assert_eq!(error.to_string(), format!(r#"Post "{}": context deadline exceeded"#, server.url("/p")));
    assert!(matches!(error, Error::Timeout { .. }) && !error.is_transient());
}

#[tokio::test]
async fn a_large_body_is_refused_with_or_without_a_length() {
    let body = || Bytes::from(vec![b'x'; 101]);
    let with_length = Server::start(move |_| async move { json(200, body()) }).await;
    // `map_frame` hides the size.
    let without = move |_| async move { Response::new(Full::new(body()).map_frame(|frame| frame)) };
    for server in [with_length, Server::builder().start_streaming(without).await] {
        let client = |max_response_bytes| Client::new(Config { max_response_bytes, ..config(&server, "") });
        assert_eq!(post(&client(100)).await, "the response is larger than the limit of 100 bytes");
        assert_eq!(post(&client(101)).await.len(), 101);
    }
}

#[test]
fn error_responses_read_like_client_gos() {
    let failed = |text: &str| format!(r#"an error on the server ("{text}") has prevented the request from succeeding"#);
    let status = r#"{"kind":"Status","status":"Failure","message":"no"}"#;
    for (code, media_type, body, expected, is_transient) in [
        (500, "text/plain", "boom\n", failed("boom"), true),
        (502, "application/json", "{}", failed("unknown"), false),
        (403, "application/json", status, "no".to_owned(), false),
        (404, "text/plain", "page not found", "the server could not find the requested resource".to_owned(), false),
    ] {
        let response = Response::builder().status(code).header("content-type", media_type).body(Bytes::from(body));
        let error = Error::from_response(&response.unwrap());
        assert_eq!(
            (error.to_string(), error.status_code(), error.is_transient()),
            (expected, Some(code), is_transient)
        );
    }
}

#[tokio::test]
async fn a_disconnect_is_transient() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    for scheme in ["http", "https"] {
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let client = Client::new(Config { insecure_skip_verify: true, ..Config::new(Target::Url(url)) });
        let close = async { listener.accept().await.unwrap().0.readable().await.unwrap() };
        let (result, ()) = tokio::join!(client.post("", Bytes::new(), Duration::from_secs(60)), close);
        let error = result.unwrap_err();
        assert!(error.is_transient(), "{error}");
    }
}
