//! The routes below [`SERVER_PREFIX`] and [`SESSION_PREFIX`], which the embedding program implements.
//!
//! RBAC is not asked about the path: the handler authorizes each request by the objects whose data it returns.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::{Reason, Status};
use apiserver_auth::authorize::forbidden;
use apiserver_auth::objects::{NAMESPACES, NODES};
use apiserver_auth::{Attributes, Objects as _, UserInfo};
use apiserver_flowcontrol::Flow;
use extension::{Access, Body, Caller, Epoch, Error, Handler, Node, Query, Request, SERVER_PREFIX, Slots, routes};
use extension::{SESSION_PREFIX, SESSION_PROTOCOL, SessionHandler};
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use store::RangeRequest;
use views::ConditionType;

use super::{Server, Shared};
use crate::http::{BoxError, Response, response};
use crate::pipeline::entry::act_as;
use crate::pipeline::options::DeleteOptions;
use crate::pipeline::{Call, update};
use crate::rows::Row;
use crate::{admission, bootstrap, fairness};

/// How long a handler may take to begin its response.
const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_QUERY: usize = 16 << 10;

/// The handler, and the slots that its requests take.
pub struct Extension {
    handler: Handler,
    sessions: OnceLock<SessionHandler>,
    slots: Slots,
}

impl Server {
    /// Serves the paths below [`SERVER_PREFIX`] with `handler`. Only the first call has an effect.
    pub fn set_extension(&self, handler: Handler) {
        self.shared.extension.get_or_init(|| Extension { handler, sessions: OnceLock::new(), slots: Slots::default() });
    }

    /// Serves the paths below [`SESSION_PREFIX`] with `handler`. Call it once, after [`Self::set_extension`].
    pub fn set_session_handler(&self, handler: SessionHandler) {
        if let Some(extension) = self.shared.extension.get() {
            extension.sessions.get_or_init(|| handler);
        }
    }
}

/// Whether the path is below `/cox/`, but missing from the list whose guards are tested.
pub fn is_unlisted(path: &str) -> bool {
    path.starts_with(routes::OWN_PREFIX) && routes::of_server(path).is_none()
}

/// Whether the handler serves this request. Unauthenticated ones take the usual way, where RBAC refuses them.
pub fn serves(server: &Shared, path: &str, user: &UserInfo) -> bool {
    let is_ours = path.starts_with(SERVER_PREFIX) || path.starts_with(SESSION_PREFIX);
    is_ours && server.extension.get().is_some() && user.name != server.anonymous.name
}

/// Handles a request that [`serves`] accepts. `sender` is the authenticated user, who may impersonate `user`.
pub async fn handle(
    server: &Arc<Shared>,
    parts: &Parts,
    sender: &Arc<UserInfo>,
    user: &Arc<UserInfo>,
    flow: Option<&Flow<'_>>,
) -> Result<Response, Status> {
    let session_route = parts.uri.path().strip_prefix(SESSION_PREFIX);
    let route = parts.uri.path().strip_prefix(SERVER_PREFIX).or(session_route);
    let class = routes::of_server(parts.uri.path()).and_then(|route| route.class);
    let (Some(handlers), Some(route), Some(class)) = (server.extension.get(), route, class) else {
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
    let caller = Arc::new(ServerCaller {
        server: Arc::clone(server),
        parts: parts.clone(),
        sender: Arc::clone(sender),
        user: Arc::clone(user),
    });
    if session_route.is_some() {
        return open_session(handlers, class, parts, caller, request).await;
    }
    // In this order, a user who is over their share holds no seat while waiting.
    let slot = handlers.slots.acquire(class, &user.name).await.map_err(status)?;
    let _seats = fairness::seats(flow, 1).await?;
    let Ok(handled) = tokio::time::timeout(TIMEOUT, (handlers.handler)(caller, request)).await else {
        return Err(Status::failure(Reason::Timeout, format!("Timeout: {route} did not respond within 60 s")));
    };
    let response = handled.map_err(status)?;
    let frames = slot.hold_for(response.body).map_ok(Frame::data).map_err(BoxError::from);
    Ok(response::stream(response.content_type, StreamBody::new(frames)))
}

/// Authorizes first, so that a user without the right takes no slot. The session then runs on the upgraded connection.
async fn open_session(
    handlers: &Extension,
    class: routes::Class,
    parts: &Parts,
    caller: Arc<ServerCaller>,
    request: Request,
) -> Result<Response, Status> {
    let Some(handler) = handlers.sessions.get() else { return Ok(response::page_not_found()) };
    if !request.is_post {
        return Err(Status::no_such_method());
    }
    let user = Arc::clone(&caller.user);
    let session = handler(caller, request).await.map_err(status)?;
    let mut response = Response::new(crate::http::body::Body::empty());
    if parts.headers.get(header::UPGRADE).is_none_or(|protocol| protocol != SESSION_PROTOCOL) {
        return Ok(response);
    }
    let upgrade = parts.extensions.get::<OnUpgrade>().cloned();
    let upgrade = upgrade.ok_or_else(|| Status::bad_request("the connection cannot be upgraded"))?;
    let slot = handlers.slots.acquire(class, &user.name).await.map_err(status)?;
    let trail = crate::audit::current();
    task::spawn(async move {
        let _held = (slot, trail);
        match upgrade.await {
            Ok(connection) => session(Box::new(TokioIo::new(connection))).await,
            Err(error) => tracing::debug!(%error, "an upgrade failed"),
        }
    });
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(SESSION_PROTOCOL));
    Ok(response)
}

fn status(error: Error) -> Status {
    let reason = match error.code {
        400 => Reason::BadRequest,
        403 => Reason::Forbidden,
        404 => Reason::NotFound,
        429 => Reason::TooManyRequests,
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
    parts: Parts,
    /// The user before impersonation.
    sender: Arc<UserInfo>,
    user: Arc<UserInfo>,
}

impl ServerCaller {
    fn row(&self, group: &str, resource: &str) -> Option<Arc<Row>> {
        let rows = self.server.rows.load();
        let mut all = rows.all();
        all.find(|row| row.gvr.group == group && row.gvr.resource == resource && row.is_storage()).cloned()
    }

    async fn ask_authorizers(&self, access: Access<'_>) -> Result<(), Status> {
        let Access { verb, group, resource, subresource, namespace, name } = access;
        let of =
            |user| Attributes { subresource, namespace, name, ..Attributes::resource(user, verb, group, resource) };
        // The right to impersonate may be limited to some verbs and resources.
        act_as(&self.server, &self.parts, &self.sender, &of(&self.sender)).await?;
        let (server, attributes) = (&*self.server, of(&self.user));
        let decision = server.access.login.decide(|chain| chain.authorize(&attributes, server)).await;
        match decision.error() {
            _ if decision.is_allowed() => Ok(()),
            Some(cause) => Err(Status::internal(cause)),
            None => Err(forbidden(&attributes, decision.reason())),
        }
    }

    /// Runs the built-in plugins, policies and webhooks. They see `delete` as a dry run, because the object stays, and
    /// `create` on a subresource as CONNECT, like `exec`. Any other write is refused.
    async fn admit(&self, access: Access<'_>) -> Result<(), Status> {
        let Access { verb, group, resource, subresource, namespace, name } = access;
        if matches!(verb, "get" | "list" | "watch") || name.is_empty() {
            return Ok(());
        }
        let row = self.row(group, resource).ok_or_else(Status::no_such_path)?;
        let call = |verb| bootstrap::call(&self.server, &row, &self.user, &self.parts.headers, verb, (namespace, name));
        match (verb, subresource.is_empty()) {
            ("delete", true) => {
                // Otherwise an object that is not cached yet would escape admission.
                self.server.fresh_for_write().await?;
                let Some(cached) = row.cache.get(&row.key(namespace, name)) else { return Ok(()) };
                let mut call = call("delete");
                call.params.dry_run = true;
                let object = update::decoded(&call, &cached)?;
                admission::delete(&call, &DeleteOptions::default(), &object).await
            }
            ("create", false) => admission::connect(&Call { subresource, ..call("create") }, "", "").await.map(drop),
            _ => Err(Status::no_such_method()),
        }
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
            self.ask_authorizers(access).await.map_err(error)?;
            self.admit(access).await.map_err(error)
        })
    }

    fn authorize_undo<'a>(&'a self, access: Access<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.ask_authorizers(access).await.map_err(error)?;
            match self.admit(access).await {
                Err(status) if status.code < 500 => Err(error(status)),
                _ => Ok(()),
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
