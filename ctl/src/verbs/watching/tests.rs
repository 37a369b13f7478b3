//! Waits against a server that plays a script of faults.

#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use json::json;
use kube::client::Body;
use tower::BoxError;

use super::*;
use crate::flags::Args;
use crate::verbs::pods::pod_resource;

/// What the server does with one request.
#[derive(Clone)]
enum Reply {
    Refuse,
    Reset,
    Hang,
    Status(u16),
    Body(String),
}

fn pod(phase: &str) -> Value {
    json!({"metadata": {"name": "p"}, "status": {"phase": phase}})
}

fn list(phase: &str) -> Reply {
    Reply::Body(json!({"metadata": {"resourceVersion": "1"}, "items": [pod(phase)]}).to_string())
}

fn event(kind: &str, object: Value) -> Reply {
    Reply::Body(json!({"type": kind, "object": object}).to_string() + "\n")
}

/// A session whose server plays the script, and what is left of the script.
fn scripted(script: Vec<Reply>) -> (Session, Arc<Mutex<VecDeque<Reply>>>) {
    let script = Arc::new(Mutex::new(VecDeque::from(script)));
    let replies = Arc::clone(&script);
    let respond = move |_: http::Request<Body>| {
        let reply = replies.lock().unwrap().pop_front().unwrap();
        async move {
            let (code, body) = match reply {
                Reply::Refuse => return Err(BoxError::from("connection refused")),
                Reply::Reset => return Err(std::io::Error::from(std::io::ErrorKind::ConnectionReset).into()),
                Reply::Hang => std::future::pending().await,
                Reply::Status(code) => (code, String::new()),
                Reply::Body(body) => (200, body),
            };
            Ok(http::Response::builder().status(code).body(Body::from(body.into_bytes())).unwrap())
        }
    };
    drop(tls_provider::ring().install_default());
    let config = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
    let mut session = Session::with_config(&Args::parse("wait", &[], Vec::new()).unwrap(), &config).unwrap();
    session.client = kube::Client::new(tower::service_fn(respond), "default");
    (session, script)
}

/// Waits until a Pod runs or is gone. The wait must use up the script.
async fn wait(script: Vec<Reply>) -> Result<Option<Value>> {
    let (session, script) = scripted(script);
    let target = Target::of(&pod_resource(), pod("Pending"));
    let result = until(&session, &target, |pod| pod.is_none_or(|pod| text(pod, "/status/phase") == "Running")).await;
    assert!(script.lock().unwrap().is_empty());
    result
}

#[tokio::test(start_paused = true)]
async fn a_wait_outlasts_faults_of_the_watch_and_of_the_next_read() {
    let expired = event("ERROR", json!({"kind": "Status", "code": 410, "reason": "Expired"}));
    let cut_off = Reply::Body(r#"{"type":"MODI"#.to_owned());
    let starting = vec![Reply::Refuse, Reply::Refuse, Reply::Status(403), Reply::Status(403), Reply::Status(401)];
    for faults in [
        vec![expired],
        vec![Reply::Status(410)],
        vec![Reply::Status(403)],
        vec![cut_off, Reply::Refuse, Reply::Status(503), Reply::Status(429)],
        vec![Reply::Hang, Reply::Hang],
        starting,
    ] {
        let end = vec![list("Pending"), event("MODIFIED", pod("Running"))];
        let script = [vec![list("Pending")], faults, end].concat();
        assert_eq!(wait(script).await.unwrap(), Some(pod("Running")));
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_whose_type_is_no_longer_served_is_gone() {
    assert_eq!(wait(vec![Reply::Status(404); 2]).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn only_a_read_is_repeated_after_a_reset() {
    for (method, resets, left) in [(http::Method::GET, 3, 0), (http::Method::GET, 4, 1), (http::Method::POST, 1, 1)] {
        let (session, script) = scripted([vec![Reply::Reset; resets], vec![Reply::Status(200)]].concat());
        let result = session.send(method, "/api", "*/*", None).await;
        assert_eq!((result.is_ok(), script.lock().unwrap().len()), (left == 0, left));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lasting_refusal_ends_the_wait() {
    assert!(has_reason(&wait(vec![Reply::Status(401)]).await.unwrap_err(), "Unauthorized"));
    let after_outage = [vec![Reply::Refuse], vec![Reply::Status(401); MAX_REFUSALS as usize + 1]].concat();
    assert!(has_reason(&wait(after_outage).await.unwrap_err(), "Unauthorized"));
}
