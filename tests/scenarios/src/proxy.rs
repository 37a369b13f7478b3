//! A proxy between one leader and the API server, which carries out the faults of its term.
//!
//! One process serves many scenarios, and cannot die after a chosen write of each. So the proxy refuses all further
//! writes for a scenario from that point on, which leaves the same objects behind, and the process is killed later.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::header::{ACCEPT, AUTHORIZATION, HOST};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::{Notify, RwLock};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::faults::{Lag, Term, namespace_of};
use crate::world::World;

const EXPIRED: &str = concat!(
    r#"{"type":"ERROR","object":{"kind":"Status","apiVersion":"v1","status":"Failure","#,
    r#""message":"too old resource version","reason":"Expired","code":410}}"#,
    "\n"
);

type Body = UnsyncBoxBody<Bytes, kube::Error>;

/// The connections to the API server.
#[derive(Clone)]
pub struct Backend {
    /// For a component's own requests, which name its user as the one to impersonate.
    admin: kube::Client,
    /// For requests with a service account's token.
    anonymous: kube::Client,
}

impl Backend {
    /// Must be called in the cluster's network namespace.
    pub async fn connect(kubeconfig: &Path) -> Result<Self> {
        let mut config = reference::access::config(kubeconfig).await?;
        (config.read_timeout, config.default_retry) = (None, false);
        let admin = config.clone().try_into().context("create the proxy's client")?;
        config.auth_info = Default::default();
        Ok(Self { admin, anonymous: config.try_into().context("create the proxy's anonymous client")? })
    }
}

/// Listens on loopback, without TLS or authentication, so it belongs in a network namespace of the test's own.
pub struct Proxy {
    listener: TcpListener,
    shared: Arc<Shared>,
}

struct Shared {
    backend: Backend,
    world: World,
    term: Term,
    /// The writes that the leader has left, by namespace. `None` while it does not die.
    writes_left: Mutex<Option<HashMap<String, u32>>>,
    has_died: Notify,
    /// Each write holds it for reading until the API server has responded.
    writing: Arc<RwLock<()>>,
}

impl Proxy {
    pub async fn bind(backend: Backend, world: World, term: Term) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.context("listen on loopback")?;
        let (writes_left, has_died, writing) = Default::default();
        Ok(Self { listener, shared: Arc::new(Shared { backend, world, term, writes_left, has_died, writing }) })
    }

    /// The text of a kubeconfig with which a component acts as `user` through the proxy.
    pub fn kubeconfig(&self, user: &str) -> Result<String> {
        let server = format!("http://{}", self.listener.local_addr().context("read the proxy's address")?);
        let config = json!({"apiVersion": "v1", "kind": "Config", "current-context": "proxy",
            "clusters": [{"name": "proxy", "cluster": {"server": server}}],
            "users": [{"name": "proxy", "user": {"as": user}}],
            "contexts": [{"name": "proxy", "context": {"cluster": "proxy", "user": "proxy"}}]});
        Ok(config.to_string())
    }

    /// Forwards requests. Returns only on an error, and dropping the future closes the connections.
    pub async fn serve(&self) -> Result<()> {
        let mut connections = JoinSet::new();
        loop {
            let (stream, _) = self.listener.accept().await.context("accept a connection to the proxy")?;
            stream.set_nodelay(true).context("configure a connection to the proxy")?;
            let shared = Arc::clone(&self.shared);
            let service = hyper::service::service_fn(move |request| forward(Arc::clone(&shared), request));
            // A failure here fails the component's request, which it retries.
            connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            while connections.try_join_next().is_some() {}
        }
    }

    /// Starts to count each scenario's writes, and returns when the leader has made its last one for any of them.
    pub async fn count_down(&self) {
        *self.shared.writes_left.lock() = Some(HashMap::new());
        self.shared.has_died.notified().await;
    }

    /// Returns when no write is on its way. In a cluster, the Lease makes the next leader wait that long.
    pub async fn drain(self) {
        drop(self.shared.writing.write().await);
    }
}

impl Shared {
    /// Whether the leader still lives to make this write.
    fn allows(&self, method: &Method, path: &str) -> bool {
        let Some(scope) = namespace_of(path).and_then(|namespace| self.world.scope(namespace)) else { return true };
        let mut all = self.writes_left.lock();
        let Some(all) = all.as_mut() else { return true };
        let left = all.entry(scope.namespace.clone()).or_insert_with(|| self.term.writes(&scope.namespace));
        if *left == 0 || path.split('/').any(|part| part == "events") {
            return *left > 0;
        }
        *left -= 1;
        if *left == 0 {
            scope.state.lock().last_writes.push(format!("{method} {path}"));
            self.has_died.notify_one();
        }
        true
    }
}

async fn forward(shared: Arc<Shared>, request: Request<Incoming>) -> Result<Response<Body>> {
    let (mut head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    head.headers.remove(HOST);
    let Backend { admin, anonymous } = &shared.backend;
    let client = if head.headers.contains_key(AUTHORIZATION) { anonymous } else { admin }.clone();
    let request = Request::from_parts(head, kube::client::Body::from(body));
    let (method, uri) = (request.method(), request.uri());
    if method == Method::GET {
        let is_watch = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "watch=true"));
        // The scheduler, the controllers and the garbage collector each have a watch of their own for a resource.
        let client_headers = ["impersonate-user", ACCEPT.as_str()].map(|name| request.headers().get(name));
        let lag = is_watch.then(|| shared.term.lag(uri.path(), (uri.query(), client_headers)));
        let response = client.send(request).await?;
        let lag = lag.filter(|_| response.status().is_success());
        return Ok(response.map(|body| match lag {
            Some(lag) => lagging(body, lag),
            None => body.boxed_unsync(),
        }));
    }
    if !shared.allows(method, uri.path()) {
        let status = json!({"kind": "Status", "status": "Failure", "message": "the leader has died", "code": 500});
        let body = Full::from(status.to_string()).map_err(|never| match never {}).boxed_unsync();
        return Ok(Response::builder().status(StatusCode::INTERNAL_SERVER_ERROR).body(body)?);
    }
    let writing = Arc::clone(&shared.writing).read_owned().await;
    // The write outlives the connection of a leader that is killed.
    let write = tokio::spawn(async move {
        let _writing = writing;
        client.send(request).await
    });
    Ok(write.await??.map(|body| body.boxed_unsync()))
}

/// The events of a watch, with holds between them.
fn lagging(body: kube::client::Body, lag: Lag) -> Body {
    let (start, open) = (Instant::now(), Some((body.into_data_stream(), lag, true)));
    let pieces = stream::unfold(open, move |open| async move {
        let (mut pieces, mut lag, is_between_events) = open?;
        let piece = pieces.next().await?;
        if is_between_events && let Some(hold) = lag.hold(start.elapsed()) {
            sleep(hold.length).await;
            if hold.expires {
                return Some((Ok(Bytes::from_static(EXPIRED.as_bytes())), None));
            }
        }
        let ends_event = piece.as_ref().is_ok_and(|piece| piece.ends_with(b"\n"));
        Some((piece, Some((pieces, lag, ends_event))))
    });
    StreamBody::new(pieces.map_ok(Frame::data)).boxed_unsync()
}
