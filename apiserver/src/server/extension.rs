//! The routes below [`SERVER_PREFIX`], which the embedding program implements.
//!
//! RBAC is not asked about the path: the handler authorizes each request by the objects whose data it returns.

use std::sync::Arc;
use std::time::Duration;

use api::{Reason, Status};
use apiserver_auth::authorize::forbidden;
use apiserver_auth::objects::{NAMESPACES, NODES};
use apiserver_auth::{Attributes, Objects as _, UserInfo};
use extension::{Access, Body, Caller, Epoch, Error, Handler, Node, Query, Request, SERVER_PREFIX};
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use http::Method;
use http::request::Parts;
use http_body::Frame;
use http_body_util::StreamBody;
use store::RangeRequest;
use views::ConditionType;

use super::{Server, Shared};
use crate::http::{BoxError, Response, response};
use crate::rows::Row;

/// How long a handler may take to begin its response.
const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_QUERY: usize = 16 << 10;

impl Server {
    /// Serves the paths below [`SERVER_PREFIX`] with `handler`. Only the first call has an effect.
    pub fn set_extension(&self, handler: Handler) {
        self.shared.extension.get_or_init(|| handler);
    }
}

/// Whether the handler serves this request. Unauthenticated ones take the usual way, where RBAC refuses them.
pub fn serves(server: &Shared, path: &str, user: &UserInfo) -> bool {
    path.starts_with(SERVER_PREFIX) && server.extension.get().is_some() && user.name != server.anonymous.name
}

/// Handles a request that [`serves`] accepts.
pub async fn handle(server: &Arc<Shared>, parts: &Parts, user: &Arc<UserInfo>) -> Result<Response, Status> {
    let (Some(handler), Some(route)) = (server.extension.get(), parts.uri.path().strip_prefix(SERVER_PREFIX)) else {
        return Ok(response::page_not_found());
    };
    if !matches!(parts.method, Method::GET | Method::POST) {
        return Err(Status::no_such_method());
    }
    let query = parts.uri.query().unwrap_or("");
    if query.len() > MAX_QUERY {
        return Err(Status::bad_request(format!("the query is longer than {MAX_QUERY} bytes")));
    }
    let request =
        Request { is_post: parts.method == Method::POST, route: route.to_owned(), query: Query::parse(query) };
    let caller = Arc::new(ServerCaller { server: Arc::clone(server), user: Arc::clone(user) });
    let Ok(handled) = tokio::time::timeout(TIMEOUT, handler(caller, request)).await else {
        return Err(Status::failure(Reason::Timeout, format!("Timeout: {route} did not respond within 60 s")));
    };
    let response = handled.map_err(status)?;
    let frames = response.body.map_ok(Frame::data).map_err(BoxError::from);
    Ok(response::stream(response.content_type, StreamBody::new(frames)))
}

fn status(error: Error) -> Status {
    let reason = match error.code {
        400 => Reason::BadRequest,
        403 => Reason::Forbidden,
        404 => Reason::NotFound,
        503 => Reason::ServiceUnavailable,
        _ => Reason::InternalError,
    };
    let status = Status::failure(reason, error.message);
    if status.code == error.code { status } else { Status { code: error.code, reason: None, ..status } }
}

fn error(status: Status) -> Error {
    Error { code: status.code, message: status.message }
}

struct ServerCaller {
    server: Arc<Shared>,
    user: Arc<UserInfo>,
}

impl ServerCaller {
    fn row(&self, group: &str, resource: &str) -> Option<Arc<Row>> {
        let rows = self.server.rows.load();
        let mut all = rows.all();
        all.find(|row| row.gvr.group == group && row.gvr.resource == resource && row.is_storage()).cloned()
    }

    fn send(&self, method: Method, node: &str, route_and_query: &str) -> BoxFuture<'static, Result<Body, Error>> {
        let (server, node) = (Arc::clone(&self.server), node.to_owned());
        let path = format!("{}{route_and_query}", extension::NODE_PREFIX);
        Box::pin(async move { crate::proxy::stream_from_kubelet(&server, &node, method, path).await })
    }
}

impl Caller for ServerCaller {
    fn user(&self) -> &str {
        &self.user.name
    }

    fn authorize<'a>(&'a self, access: Access<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Access { verb, group, resource, subresource, namespace, name } = access;
            let attributes =
                Attributes { subresource, namespace, name, ..Attributes::resource(&self.user, verb, group, resource) };
            let server = &*self.server;
            let decision = server.access.login.decide(|chain| chain.authorize(&attributes, server)).await;
            match decision.error() {
                _ if decision.is_allowed() => Ok(()),
                Some(cause) => Err(error(Status::internal(cause))),
                None => Err(error(forbidden(&attributes, decision.reason()))),
            }
        })
    }

    fn namespace<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Epoch>, Error>> {
        Box::pin(async move {
            let failed = |why: &dyn std::fmt::Display| Error::unavailable(format!("read Namespace {name}: {why}"));
            let row =
                self.server.rows.load().by_gvr(&NAMESPACES).cloned().ok_or_else(|| failed(&"no such resource"))?;
            // The cache does not have the revision of a creation.
            let request = RangeRequest { start: row.storage_key("", name).into(), ..RangeRequest::default() };
            let found = self.server.kv.range(request).await.map_err(|error| failed(&error))?;
            let Some(stored) = found.kvs.first() else { return Ok(None) };
            self.server.reached(stored.mod_revision).await.map_err(error)?;
            let namespace = self.server.get(&NAMESPACES, "", name).ok_or_else(|| failed(&"it was just deleted"))?;
            let created = views::Object::of_map(&namespace).metadata().creation_timestamp();
            let created = created.parse::<jiff::Timestamp>().ok();
            let created = created.ok_or_else(|| failed(&"it has no creationTimestamp"))?.as_second();
            Ok(Some(Epoch { created, revision: stored.create_revision }))
        })
    }

    fn object(&self, group: &str, resource: &str, namespace: &str, name: &str) -> Option<serde_json::Value> {
        let row = self.row(group, resource)?;
        serde_json::from_slice(&row.cache.get(&row.key(namespace, name))?.wire.to_bytes()).ok()
    }

    fn nodes(&self) -> Vec<Node> {
        let node = |object: Arc<api::Object>| {
            let is_ready = views::Object::of_map(&object).status().conditions().is_true(ConditionType::Ready);
            Node { name: api::object::name(&object).to_owned(), is_ready }
        };
        self.server.list(&NODES, "").into_iter().map(node).collect()
    }

    fn ask_node(&self, node: &str, route_and_query: &str) -> BoxFuture<'static, Result<Body, Error>> {
        self.send(Method::GET, node, route_and_query)
    }

    fn post_to_node(&self, node: &str, route_and_query: &str) -> BoxFuture<'static, Result<Body, Error>> {
        self.send(Method::POST, node, route_and_query)
    }
}
