//! The way in: who is it, may they, what do they want; and the one way out.

use std::borrow::Cow;
use std::convert::Infallible;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use api::{Reason, Status};
use apiserver_auth::authn::impersonation::{Wanted, impersonate};
use apiserver_auth::{Attributes, UserInfo};
use apiserver_flowcontrol::{Flow, FlowHeaders};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderValue, header};
use http_body::Body as _;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use server::strangers::Standing;
use smallvec::SmallVec;
use tracing::Instrument as _;

use super::pace::Pace;
use super::registration::NodeDeleted;
use super::request_info::RequestInfo;
use super::trace::{self, Steps};
use super::{Call, collection, create, delete, get, list, options, patch, pod_addresses, table, update, watch};
use crate::aggregator;
use crate::audit::{self, Trail};
use crate::fairness;
use crate::http::body::ReqBody;
use crate::http::negotiate::{self, Accept, Formats, Offer, Shape};
use crate::http::params::Params;
use crate::http::route::{Route, Target};
use crate::http::{BEARER_PROTOCOL, Response, compress, response};
use crate::metrics::{Authenticated, Kind, Series};
use crate::rows::Row;
use crate::server::Shared;

/// Who is at the other end, as far as the transport knows.
#[derive(Clone, Debug)]
pub enum Peer {
    /// A connection, with the certificates that the client showed, and how it stands.
    Connection {
        certificates: Arc<[CertificateDer<'static>]>,
        standing: Arc<Standing>,
        address: IpAddr,
        credentials: Arc<revocation::Connection>,
    },
    /// A component in this process.
    Trusted(Arc<UserInfo>),
}

/// An answer on its way, in the form that HTTP servers and clients want.
pub type Answering = BoxFuture<'static, Result<Response, Infallible>>;

/// Answers one request; never fails, never panics. Boxed, as every crate that awaits a future compiles it anew.
pub fn handle(server: Arc<Shared>, parts: Parts, body: ReqBody, peer: Peer) -> Answering {
    let id = trace::id(&parts);
    let span = trace::span(&parts, &id);
    let answering: Answering = Box::pin(async move { Ok(answer(&server, parts, body, &peer, id).await) });
    // Wrapped only while the span is on, so that no other request pays for it in size or on each poll.
    if span.is_disabled() { answering } else { Box::pin(answering.instrument(span)) }
}

async fn answer(server: &Arc<Shared>, parts: Parts, body: ReqBody, peer: &Peer, id: HeaderValue) -> Response {
    let began = Instant::now();
    let mut seen = Seen {
        began,
        accept: Accept::default(),
        warnings: Vec::new(),
        series: None,
        is_long: false,
        steps: Steps::default(),
        flow_headers: FlowHeaders::default(),
        node_deleted: None,
    };
    let trail = server.auditor.as_ref().map(|auditor| Trail::new(auditor, &id));
    let running = match peer {
        Peer::Connection { standing, .. } => Some(standing.begin()),
        Peer::Trusted(_) => None,
    };
    let answered = {
        // Pinned here and handed on by reference: each future that holds another by value has room for it twice.
        let dispatched = pin!(dispatch(server, &parts, body, peer, &id, &mut seen));
        match &trail {
            Some(trail) => AssertUnwindSafe(trail.follow(dispatched)).catch_unwind().await,
            None => AssertUnwindSafe(dispatched).catch_unwind().await,
        }
    };
    let mut response = match answered {
        Ok(Ok(response)) => response,
        Ok(Err(status)) => {
            trail.iter().for_each(|trail| trail.failed(&status));
            response::status(&status, seen.accept)
        }
        Err(panic) => {
            server.metrics.panicked();
            trail.iter().for_each(|trail| trail.panicked(panic_text(&*panic)));
            tracing::error!(path = parts.uri.path(), panic = panic_text(&*panic), "a request panicked");
            let text = "This request caused apiserver to panic. Look in the logs for details.";
            response::status(&Status::failure(Reason::InternalError, text), Accept::default())
        }
    };
    if let Some(trail) = trail {
        // Boxed, so that requests are not larger for it while auditing is off.
        response = Box::pin(trail.finish(response)).await;
    }
    seen.flow_headers.add_to(response.headers_mut());
    response::warn(&mut response, &seen.warnings);
    let private = HeaderValue::from_static("no-cache, private");
    response.headers_mut().entry(header::CACHE_CONTROL).or_insert(private);
    let code = response.status().as_u16();
    trace::responded(code, began);
    if !seen.is_long {
        trace::tell_slow(&parts, &id, &seen.steps, began, code);
    }
    response.headers_mut().insert(trace::AUDIT_ID, id);
    if let Some(series) = &seen.series {
        series.answered(code, began.elapsed(), response.body().size_hint().exact());
    }
    match running {
        Some(running) => response.map(|body| body.with(running)),
        None => response,
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("")
}

/// What the way out needs to know of a request.
struct Seen {
    began: Instant,
    accept: Accept,
    warnings: Vec<String>,
    /// Where it is counted.
    series: Option<Arc<Series>>,
    /// Whether it goes on for as long as the client wants: a watch, a log, a tunnel.
    is_long: bool,
    steps: Steps,
    flow_headers: FlowHeaders,
    /// Set if the request is a node's, and depends on its Node.
    node_deleted: Option<NodeDeleted>,
}

async fn dispatch(
    server: &Arc<Shared>,
    parts: &Parts,
    body: ReqBody,
    peer: &Peer,
    id: &HeaderValue,
    seen: &mut Seen,
) -> Result<Response, Status> {
    let info = RequestInfo::of(parts);
    let authenticated = authenticate(server, parts, peer, &mut seen.warnings).await;
    if server.auditor.is_some() {
        audit::begin(server, parts, peer, &info, &authenticated).await?;
    }
    if let Some(handler) = crate::server::hooks::handler(server, parts.uri.path()) {
        return Ok(crate::server::hooks::handle(handler, parts, body).await);
    }
    // As upstream, an invalid timeout is reported before invalid credentials.
    let timeout = if info.is_long_running() { Ok(None) } else { info.params.patience() };
    let (timeout, user) = match timeout.and_then(|timeout| Ok((timeout, authenticated?))) {
        Ok(accepted) => accepted,
        Err(status) => {
            return Err(Box::pin(fairness::refuse(server, &info, &server.anonymous, seen.began, status)).await);
        }
    };
    trace::record_user(&user.name);
    if crate::server::extension::is_unlisted(parts.uri.path()) {
        return Ok(response::page_not_found());
    }
    if parts.uri.path() == crate::ADMIN_PATH {
        // Boxed, so that the futures of all other requests do not grow.
        return Box::pin(crate::server::admin::handle(server, &parts.method, body, &user)).await;
    }
    let Some(verb) = info.verb else { return Err(Status::no_such_method()) };
    if info.is_malformed {
        return Ok(response::malformed());
    }
    let acting = act_as(server, parts, &user, &info.attributes(&user)).await;
    let sender = &user;
    let user = match acting {
        Ok(user) => user,
        Err(status) => return Err(Box::pin(fairness::refuse(server, &info, &user, seen.began, status)).await),
    };
    let attributes = info.attributes(&user);
    if let Some(deadline) = super::heartbeats::deadline(server, &attributes) {
        // Boxed, so that the futures of all other requests do not grow.
        Box::pin(tokio::time::sleep_until(deadline)).await;
    }
    let flow = matches!(peer, Peer::Connection { .. }).then(|| server.fairness.0.classify(&attributes)).flatten();
    let outcome = {
        let served = pin!(async {
            seen.node_deleted = server.access.registrations.admit(peer, sender, &attributes).await?;
            if crate::server::extension::serves(server, parts.uri.path(), &user) {
                seen.is_long = true;
                return Box::pin(crate::server::extension::handle(server, parts, sender, &user, flow.as_ref())).await;
            }
            if parts.uri.path() == revocation::PATH {
                // No change of a role may keep revocations from the nodes.
                if user.node_name().is_none() {
                    authorize(server, &attributes).await?;
                }
                return Box::pin(crate::server::revocations::serve(server, parts)).await;
            }
            authorize(server, &attributes).await?;
            if let Some(backend) = aggregator::backend_of(&server.aggregator, parts, &info.route) {
                seen.is_long = aggregator::is_long_running(parts, &info.route, verb);
                let caller = aggregator::Caller { user: &user, peer, audit_id: id };
                return Box::pin(aggregator::forward(server, &backend, parts, body, caller, seen.is_long)).await;
            }
            let Route::Resource(target) = info.route else {
                seen.series = server.metrics.path(parts.uri.path());
                let _seats = fairness::seats(flow.as_ref(), 1).await?;
                let handled = Box::pin(crate::nonresource::handle(server, parts, &user));
                let Some(timeout) = timeout else { return handled.await };
                return tokio::time::timeout(timeout, handled).await.unwrap_or_else(|_| Err(timeout_status()));
            };
            resource(server, parts, body, &user, target, &info, verb, flow.as_ref(), seen).await
        });
        match &flow {
            Some(flow) => flow.run(served).await.unwrap_or_else(|why| Err(fairness::too_many_requests(why))),
            None => served.await,
        }
    };
    // A read can wait for the caches, and then return what was written after the Node was deleted.
    if matches!(verb, "get" | "list") && seen.node_deleted.as_ref().is_some_and(NodeDeleted::is_cancelled) {
        server.access.registrations.admit(peer, sender, &attributes).await?;
    }
    let Some(flow) = &flow else { return outcome };
    seen.flow_headers = flow.headers();
    fairness::charge(flow, outcome)
}

/// The user who makes a request.
async fn authenticate(
    server: &Arc<Shared>,
    parts: &Parts,
    peer: &Peer,
    warnings: &mut Vec<String>,
) -> Result<Arc<UserInfo>, Status> {
    match peer {
        Peer::Trusted(user) => Ok(user.clone()),
        Peer::Connection { certificates, standing, credentials, .. } => {
            if credentials.is_revoked() {
                server.metrics.authenticated(Authenticated::Error);
                return Err(crate::server::revocations::refusal(server, certificates));
            }
            if let Some(user) = server.aggregator.authenticate(certificates, parts) {
                server.metrics.authenticated(Authenticated::Success);
                credentials.used(jiff::Timestamp::now().as_second());
                standing.vouch();
                return Ok(user);
            }
            let bearer = bearer(parts);
            let now = jiff::Timestamp::now();
            let found = crate::legacy_tokens::track(server, warnings, |legacy| {
                server.access.authenticator.authenticate(certificates, bearer.as_deref(), now, &**server, legacy)
            })
            .await
            .and_then(|found| found);
            let (login, path) = (&server.access.login, parts.uri.path());
            let found = match (found, bearer) {
                // The admin path gives out the cluster's keys, so no external service may vouch for its user.
                (Err(status), Some(token)) if path != crate::ADMIN_PATH => {
                    // Boxed, so that the futures of all other requests do not grow.
                    Box::pin(login.authenticate(&token)).await.map(Some).ok_or(status)
                }
                (Ok(None), _) if !login.allows_anonymous(path) => Err(Status::unauthorized()),
                (found, _) => found,
            };
            server.metrics.authenticated(match &found {
                Ok(Some(_)) => Authenticated::Success,
                Ok(None) => Authenticated::Failure,
                Err(_) => Authenticated::Error,
            });
            let found = found?;
            if let Some(user) = &found {
                if let Some(node) = user.extra.get(revocation::TOKEN_NODE_NAME).and_then(|names| names.first())
                    && credentials.add_node(node)
                    && server.access.authenticator.has_revoked_token(user, &**server)
                {
                    return Err(Status::unauthorized());
                }
                credentials.used(now.as_second());
                standing.vouch();
            }
            Ok(found.unwrap_or_else(|| server.anonymous.clone()))
        }
    }
}

/// The user that the request is made as: `user`, or the one that its headers impersonate, if `user` may do that.
pub async fn act_as(
    server: &Arc<Shared>,
    parts: &Parts,
    user: &Arc<UserInfo>,
    attributes: &Attributes<'_>,
) -> Result<Arc<UserInfo>, Status> {
    let Some(wanted) = impersonated(parts)? else { return Ok(user.clone()) };
    let acting = server.access.login.decide(|chain| impersonate(attributes, &wanted, chain, &**server));
    let acting = Arc::new(acting.await?);
    audit::impersonated(&acting);
    Ok(acting)
}

/// Refuses a request that the authorizers do not allow.
async fn authorize(server: &Arc<Shared>, attributes: &Attributes<'_>) -> Result<(), Status> {
    let decision = server.access.login.decide(|chain| chain.authorize(attributes, &**server)).await;
    audit::authorized(&decision);
    match decision.error() {
        _ if decision.is_allowed() => Ok(()),
        Some(error) => Err(Status::internal(error)),
        None => Err(super::refusals::refuse(server, attributes, decision.reason())),
    }
}

/// Whom the request's headers want it to be made as.
fn impersonated(parts: &Parts) -> Result<Option<Wanted>, Status> {
    if !parts.headers.keys().any(|name| name.as_str().starts_with("impersonate-")) {
        return Ok(None);
    }
    let headers = parts.headers.iter().filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)));
    Wanted::from_headers(headers)
}

/// The token of the `Authorization` header, or of the WebSocket sub-protocol that browsers use instead.
fn bearer(parts: &Parts) -> Option<Cow<'_, str>> {
    if let Some(value) = parts.headers.get(header::AUTHORIZATION) {
        let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
        return scheme.eq_ignore_ascii_case("bearer").then_some(token.into());
    }
    let protocols = parts.headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let token = protocols.split(',').find_map(|name| name.trim().strip_prefix(BEARER_PROTOCOL))?;
    String::from_utf8(URL_SAFE_NO_PAD.decode(token).ok()?).ok().map(Cow::Owned)
}

/// Hands an authorized request for a resource to its verb.
#[allow(clippy::too_many_arguments)]
async fn resource(
    server: &Arc<Shared>,
    parts: &Parts,
    body: ReqBody,
    user: &Arc<UserInfo>,
    target: Target<'_>,
    info: &RequestInfo<'_>,
    verb: &'static str,
    flow: Option<&Flow<'_>>,
    seen: &mut Seen,
) -> Result<Response, Status> {
    let (name, namespace, mut params) = (&*info.name, &*info.namespace, info.params.clone());
    let addresses_only = pod_addresses::is_requested(&target, verb);
    let target = if addresses_only { Target { resource: "pods", ..target } } else { target };
    let Some(row) = find_row(server, &target).await? else {
        let known = server.rows.load().all().any(|row| row.gvr.group == target.group);
        return if known { Err(Status::no_such_path()) } else { Ok(response::page_not_found()) };
    };
    check_scope(&row, &target)?;
    check_segments(name, namespace, &target)?;
    check_verb(&row, &target, verb)?;
    params.watch |= target.watch_prefix;
    let series = server.metrics.of(&row).series(kind(parts, &target, &params, verb));
    seen.series = Some(series.clone());
    seen.is_long = verb == "watch" || crate::proxy::is_connection(target.subresource);
    let patience = if seen.is_long { None } else { params.patience()? };
    let mut accept = negotiated(parts, &row, &target, verb, server.settings.cbor)?;
    if addresses_only {
        accept = Accept { shape: Shape::PodAddress, ..Accept::default() };
    }
    if matches!(accept.shape, Shape::Table { .. }) {
        table::check_include(&params.include_object)?;
    }
    accept.pretty |= negotiate::is_pretty(&parts.headers, &params.pretty);
    seen.accept = Accept { shape: Shape::Whole, ..accept };
    let call = Call {
        server,
        row: &row,
        verb,
        namespace: if row.resource.namespaced { namespace } else { "" },
        name,
        subresource: target.subresource,
        user,
        params,
        accept,
        headers: &parts.headers,
        gzip: compress::accepts_gzip(&parts.headers),
        warnings: Mutex::default(),
        has_own_labels: false.into(),
        conversions: Default::default(),
        steps: Steps::default(),
        pace: Pace::default(),
        series,
    };
    if let Some(warning) = crate::quirks::deprecation(&row) {
        apiserver_auth::audit::annotate("k8s.io/deprecated", "true");
        call.warn([warning.to_owned()]);
    }
    let answered = {
        let answered = pin!(verbs(&call, parts, body, target.rest, flow, seen.node_deleted.as_ref()));
        if seen.is_long {
            answered.await
        } else {
            let most = server.settings.limits.request_timeout;
            let _under_way = server.metrics.under_way.begin(seen.began);
            let answered = tokio::time::timeout(patience.map_or(most, |patience| patience.min(most)), answered).await;
            answered.unwrap_or_else(|_| Err(timed_out(&call)))
        }
    };
    seen.warnings.append(&mut call.warnings.into_inner());
    seen.steps = call.steps;
    answered
}

/// What the request is counted as.
fn kind(parts: &Parts, target: &Target<'_>, params: &Params<'_>, verb: &str) -> Kind {
    let applies = verb == "patch" && patch::is_apply(negotiate::content_type(&parts.headers));
    let dry_runs: SmallVec<&str, 2> = params.dry_runs.iter().map(|stage| &**stage).collect();
    let (named, namespaced) = (!target.name.is_empty(), !target.namespace.is_empty());
    Kind::of(verb, target.subresource, applies, named, namespaced, &dry_runs)
}

/// The form of the answer. What a connection answers with is not ours to choose.
fn negotiated(parts: &Parts, row: &Row, target: &Target<'_>, verb: &str, cbor: bool) -> Result<Accept, Status> {
    let is_object = matches!(target.subresource, "" | "status" | "scale") && !crate::subresources::is_virtual(row);
    let offer = if is_object { Offer::Shapes } else { Offer::Whole };
    let protobuf = api::protobuf::message_of(&row.resource.schema).is_some();
    let formats = Formats { protobuf, cbor, streams: matches!(verb, "list" | "watch") };
    let accept = match negotiate::accept(&parts.headers, offer, formats) {
        Err(_) if crate::proxy::is_connection(target.subresource) => return Ok(Accept::default()),
        accept => accept?,
    };
    let gives_list = matches!(verb, "list" | "deletecollection");
    match accept.shape {
        Shape::Metadata { list, .. } if list != gives_list && verb != "watch" => Err(other_shape(row, list)),
        _ => Ok(accept),
    }
}

/// The 406 of one who asks for the metadata of a list where there is an object, or the other way round. Upstream names
/// the type of its own that it has.
fn other_shape(row: &Row, list: bool) -> Status {
    let package = if row.gvr.group.is_empty() { "core" } else { row.gvr.group.split('.').next().unwrap_or_default() };
    let (kind, list_kind) = (&row.resource.kind, &row.resource.list_kind);
    let text = match list {
        true => format!("PartialObjectMetadataList, but the requested object is not a list (*{package}.{kind})"),
        false => format!("PartialObjectMetadata, but the requested object is a list (*{package}.{list_kind})"),
    };
    Status::failure(Reason::NotAcceptable, format!("you requested {text}"))
}

fn timed_out(call: &Call<'_>) -> Status {
    call.series.timed_out.fetch_add(1, Ordering::Relaxed);
    timeout_status()
}

fn timeout_status() -> Status {
    let mut status = Status::failure(Reason::Timeout, "Timeout: request did not complete within the allotted timeout");
    status.details = Some(Box::default());
    status
}

/// The row of a request; one that another server of the cluster has just got is waited for.
async fn find_row(server: &Shared, target: &Target<'_>) -> Result<Option<Arc<Row>>, Status> {
    let (group, version, resource) = (target.group, target.version, target.resource);
    let row = server.rows.load().find(group, version, resource).cloned();
    match row {
        None if group.contains('.') => crate::custom::late(server, group, version, resource).await,
        row => Ok(row),
    }
}

/// Namespaced objects are reached through their namespace, others without one.
fn check_scope(row: &Row, target: &Target<'_>) -> Result<(), Status> {
    let of_namespace = target.resource == "namespaces" && target.group.is_empty();
    let misplaced = match row.resource.namespaced {
        true => target.namespace.is_empty() && !target.name.is_empty(),
        false => !target.namespace.is_empty() && !of_namespace,
    };
    if misplaced { Err(Status::no_such_path()) } else { Ok(()) }
}

/// Names with an escaped slash and paths that go on below what there is lead nowhere; dots are no names.
fn check_segments(name: &str, namespace: &str, target: &Target<'_>) -> Result<(), Status> {
    if name.contains('/') || namespace.contains('/') || (!target.rest.is_empty() && target.subresource != "proxy") {
        return Err(Status::no_such_path());
    }
    if matches!(name, "." | "..") {
        return Err(Status::bad_request(format!("Name parameter invalid: {name:?}: may not be '{name}'")));
    }
    Ok(())
}

fn check_verb(row: &Row, target: &Target<'_>, verb: &str) -> Result<(), Status> {
    let refused = Status::no_such_method;
    if target.subresource.is_empty() {
        let across =
            row.resource.namespaced && target.namespace.is_empty() && matches!(verb, "create" | "deletecollection");
        let misplaced = match verb {
            "update" | "patch" => target.name.is_empty(),
            "create" => !target.name.is_empty(),
            _ => false,
        };
        let has = row.resource.has_verb(verb) || row.is_closing();
        return if has && !across && !misplaced { Ok(()) } else { Err(refused()) };
    }
    let Some(subresource) = row.resource.subresource(target.subresource) else { return Err(Status::no_such_path()) };
    // A proxied server may be asked by any method.
    if verb.is_empty() || subresource.verbs.iter().any(|v| v == verb) { Ok(()) } else { Err(refused()) }
}

async fn verbs(
    call: &Call<'_>,
    parts: &Parts,
    body: ReqBody,
    rest: &str,
    flow: Option<&Flow<'_>>,
    node_deleted: Option<&NodeDeleted>,
) -> Result<Response, Status> {
    if !call.subresource.is_empty() && crate::subresources::is_own(call.row, call.subresource) {
        // Boxed, so that every other request is not larger for it.
        return Box::pin(crate::subresources::handle(call, parts, body, rest, flow)).await;
    }
    match call.verb {
        "get" | "list" if call.row.resource.measured => Box::pin(crate::resource_metrics::handle(call)).await,
        "get" | "list" if crate::component_status::serves(call.row) => {
            let _seats = fairness::enter(call, flow).await?;
            Box::pin(crate::component_status::handle(call)).await
        }
        "get" => {
            let _seats = fairness::enter(call, flow).await?;
            get::get(call).await
        }
        "list" => {
            let _seats = fairness::enter(call, flow).await?;
            Box::pin(list::list(call)).await
        }
        "watch" => {
            let _seats = fairness::enter(call, flow).await?;
            Box::pin(watch::watch(call, parts, node_deleted)).await
        }
        _ => {
            let body = call.collect(body).await?;
            let body = &body.bytes;
            call.steps.done("body read");
            options::check(call)?;
            let _seats = fairness::enter(call, flow).await?;
            let answer = || async {
                match call.verb {
                    "create" if crate::subresources::is_virtual(call.row) => {
                        crate::subresources::review(call, body).await
                    }
                    "create" => create::create(call, body).await,
                    "update" => update::update(call, body).await,
                    "patch" => patch::patch(call, body).await,
                    "delete" => delete::delete(call, body).await,
                    "deletecollection" => collection::delete(call, body).await,
                    other => Err(Status::internal(format!("no verb {other}"))),
                }
            };
            // Boxed, so that a get does not pay for copying the large future of a write.
            Box::pin(call.paced(body, answer)).await
        }
    }
}
