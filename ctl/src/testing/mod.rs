//! An API server for unit tests, which is a function in the test's own process.

#![allow(clippy::unwrap_used)]

use std::sync::{Arc, Mutex};

use http_body_util::BodyExt as _;
use json::Value;
use kube::client::Body;
use tower::BoxError;

use crate::flags::Args;
use crate::session::Session;

/// A request as the server saw it.
#[derive(Clone)]
pub(crate) struct Request {
    pub method: String,
    pub path: String,
    pub query: String,
    pub body: String,
}

/// A session whose requests get their status and body from `respond`, and the log of these requests.
pub(crate) fn fake_session(
    respond: impl FnMut(&Request) -> (u16, Value) + Send + 'static,
) -> (Session, Arc<Mutex<Vec<Request>>>) {
    let log: Arc<Mutex<Vec<Request>>> = Arc::default();
    let (respond, shared_log) = (Arc::new(Mutex::new(respond)), Arc::clone(&log));
    let serve = move |request: http::Request<Body>| {
        let (respond, log) = (Arc::clone(&respond), Arc::clone(&shared_log));
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            let request = Request {
                method: head.method.to_string(),
                path: head.uri.path().to_owned(),
                query: head.uri.query().unwrap_or_default().to_owned(),
                body: String::from_utf8_lossy(&body).into_owned(),
            };
            let (code, body) = (*respond.lock().unwrap())(&request);
            log.lock().unwrap().push(request);
            let body = Body::from(body.to_string().into_bytes());
            Ok::<_, BoxError>(http::Response::builder().status(code).body(body).unwrap())
        }
    };
    drop(tls_provider::ring().install_default());
    let config = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
    let mut session = Session::with_config(&Args::default(), &config).unwrap();
    session.client = kube::Client::new(tower::service_fn(serve), "default");
    (session, log)
}
