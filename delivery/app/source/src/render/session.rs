//! The API server that helm sees: a loopback port that serves discovery, and relays the reads of `lookup`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{Ipv4Addr, TcpListener};

use futures::{StreamExt as _, stream};
use http::{HeaderValue, Method, Response, StatusCode, header};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use json::{Value, json};
use sandbox_spec::{Command, Loopback, Output, SECRETS};
use tokio::sync::mpsc;

use super::discovery::{Discovery, Route};
use super::secrets::PLACEHOLDER;
use crate::Resource;
use crate::error::{Error, Result};
use crate::job::Job;
use crate::lookup::{Query, Reply};
use crate::programs::{self, Net, add_secret, set_env};

/// In the sandbox's own network namespace, where every port is free.
const SANDBOX_PORT: u16 = 8001;
const MAX_CONNECTIONS: usize = 256;
/// Without a sandbox, the user's values of these would send helm to another server.
const OVERRIDES: [&str; 4] = ["HELM_KUBEAPISERVER", "HELM_KUBECONTEXT", "HELM_KUBECAFILE", "HELM_KUBETOKEN"];

/// What helm gets for a lookup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Data {
    Real,
    /// What earlier runs have read, with placeholders for its values. Nothing new is read.
    Masked,
}

/// The runs of helm for one render. They all see the same objects.
pub struct Session<'a> {
    job: &'a Job,
    discovery: Discovery<'a>,
    replies: RefCell<BTreeMap<Query, Reply>>,
    /// Of the last run. Helm stops at it.
    failure: RefCell<Option<(Query, Reply)>>,
}

impl<'a> Session<'a> {
    /// `future` are kinds that count as served, and have no objects.
    pub fn new(job: &'a Job, future: Vec<Resource>) -> Self {
        let discovery = Discovery { cluster: &job.input.cluster, future };
        Self { job, discovery, replies: RefCell::default(), failure: RefCell::default() }
    }

    /// Makes `query` find `object`, whatever the cluster has.
    pub fn assume(&self, query: Query, object: &Value) {
        self.replies.borrow_mut().insert(query, Reply::Found(object.to_string()));
    }

    /// Whether helm's output may quote something of the cluster.
    pub fn has_read(&self) -> bool {
        self.replies.borrow().values().any(|reply| matches!(reply, Reply::Found(_)))
    }

    /// The lookup that failed in the last run.
    pub fn take_failure(&self) -> Option<(Query, Reply)> {
        self.failure.take()
    }

    /// Runs helm with this as its cluster, and with no other network.
    pub async fn run(&self, mut helm: Command, data: Data) -> Result<Output> {
        let failed = |error: std::io::Error| Error::environment(format!("serve the chart's lookups: {error}"));
        let (sender, mut receiver) = mpsc::channel(1);
        let port = if self.job.node.is_some() {
            helm.loopback = Some(Loopback { port: SANDBOX_PORT, listener: sender });
            SANDBOX_PORT
        } else {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(failed)?;
            let port = listener.local_addr().map_err(failed)?.port();
            drop(sender.try_send(listener));
            port
        };
        // Without a sandbox, other users can connect. Helm sends no token over plain HTTP, so the path is the secret.
        let prefix = format!("/{}", uuid::Uuid::new_v4());
        let config = json!({
            "clusters": [{"name": "cox", "cluster": {"server": format!("http://127.0.0.1:{port}{prefix}")}}],
            "contexts": [{"name": "cox", "context": {"cluster": "cox"}}],
            "current-context": "cox",
        });
        let file = add_secret(&mut helm, "kubeconfig", config.to_string().into_bytes());
        set_env(&mut helm, "KUBECONFIG", &file);
        set_env(&mut helm, "KUBECACHEDIR", &format!("{SECRETS}/cache"));
        for name in OVERRIDES {
            set_env(&mut helm, name, "");
        }
        self.failure.take();
        let serve = async {
            let Some(listener) = receiver.recv().await else { return std::future::pending().await };
            self.serve(listener, &prefix, data).await
        };
        tokio::select! {
            output = programs::run(self.job, helm, Net::Off) => output,
            Err(error) = serve => Err(failed(error)),
        }
    }

    async fn serve(&self, listener: TcpListener, prefix: &str, data: Data) -> std::io::Result<()> {
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let connections = stream::unfold(listener, |listener| async move {
            let (connection, _) = listener.accept().await.ok()?;
            Some((connection, listener))
        });
        let serve = |connection| async move {
            let service = service_fn(|request: http::Request<hyper::body::Incoming>| async move {
                let path = request.uri().path().strip_prefix(prefix).filter(|_| request.method() == Method::GET);
                Ok::<_, Infallible>(match path {
                    Some(path) => self.respond(path, data).await,
                    None => status(StatusCode::FORBIDDEN),
                })
            });
            let mut builder = hyper::server::conn::http1::Builder::new();
            // Helm reports a connection that fails.
            drop(builder.keep_alive(false).serve_connection(TokioIo::new(connection), service).await);
        };
        connections.for_each_concurrent(MAX_CONNECTIONS, serve).await;
        Err(std::io::Error::other("cannot accept a connection"))
    }

    async fn respond(&self, path: &str, data: Data) -> Response<String> {
        let query = match self.discovery.route(path) {
            Route::Document(document) => return response(StatusCode::OK, document.to_string()),
            Route::Unserved => return status(StatusCode::NOT_FOUND),
            Route::Objects(query) => query,
        };
        let known = self.replies.borrow().get(&query).cloned();
        let reply = match (known, &self.job.reader) {
            (Some(reply), _) => reply,
            (None, Some(reader)) if data == Data::Real => {
                let reply = reader.read(&query).await;
                if let Reply::Found(body) = &reply {
                    super::inputs::add_lookup(self.job, body);
                }
                self.replies.borrow_mut().insert(query.clone(), reply.clone());
                reply
            }
            (None, _) => Reply::NotFound,
        };
        match reply {
            Reply::Found(body) if data == Data::Real => response(StatusCode::OK, body),
            Reply::Found(body) => {
                let mut object = body.parse::<Value>().unwrap_or_default();
                mask_object(&mut object);
                response(StatusCode::OK, object.to_string())
            }
            Reply::NotFound => status(StatusCode::NOT_FOUND),
            Reply::Forbidden | Reply::OverLimit(_) | Reply::Failed(_) => {
                self.failure.replace(Some((query, reply)));
                status(StatusCode::FORBIDDEN)
            }
        }
    }
}

fn response(code: StatusCode, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Helm derives the reason from the code.
fn status(code: StatusCode) -> Response<String> {
    response(code, String::new())
}

/// Keeps the type, without which helm cannot decode an object.
fn mask_object(object: &mut Value) {
    for (key, value) in object.as_object_mut().into_iter().flat_map(|map| map.iter_mut()) {
        match (key.as_str(), value) {
            ("apiVersion" | "kind", _) => {}
            ("items", Value::Array(items)) => items.iter_mut().for_each(mask_object),
            (_, value) => mask(value),
        }
    }
}

/// Field names and booleans stay, because they decide what a chart renders.
fn mask(value: &mut Value) {
    match value {
        Value::Object(map) => map.iter_mut().for_each(|(_, value)| mask(value)),
        Value::Array(items) => items.iter_mut().for_each(mask),
        Value::String(_) => *value = PLACEHOLDER.into(),
        Value::Number(_) => *value = 1.into(),
        Value::Bool(_) | Value::Null => {}
    }
}
