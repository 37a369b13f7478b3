//! Forwards an authorized request to an extension server, and streams the response back.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use api::{Reason, Status};
use apiserver_auth::UserInfo;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;
use server::proxy::HOP_BY_HOP;
use tokio::time::{Instant, sleep, sleep_until};
use util::percent;

use super::backend::Backend;
use super::{Aggregator, request_header, trust};
use crate::http::body::ReqBody;
use crate::http::params::Params;
use crate::http::route::{self, Route};
use crate::http::{Body, BoxError, OMIT, Response};
use crate::pipeline::entry::Peer;
use crate::pipeline::trace::AUDIT_ID;
use crate::server::Shared;

const TIMED_OUT: &str = "Timeout: request did not complete within the allotted timeout";
const OPENAPI: &str = "/openapi/v3";

/// Who makes a request that is forwarded.
pub struct Caller<'a> {
    pub user: &'a UserInfo,
    pub peer: &'a Peer,
    /// Lets the audit logs of both servers be matched.
    pub audit_id: &'a HeaderValue,
}

/// The extension server for a request: for its resources, its discovery document or its OpenAPI v3 document.
pub fn backend_of(aggregator: &Aggregator, parts: &Parts, route: &Route<'_>) -> Option<Arc<Backend>> {
    let (group, version) = match route {
        Route::Resource(target) => (target.group, target.version),
        Route::Path => {
            let path = parts.uri.path();
            path.strip_prefix(OPENAPI).unwrap_or(path).strip_prefix("/apis/")?.trim_end_matches('/').split_once('/')?
        }
    };
    aggregator.backend(group, version)
}

/// Whether the request has no timeout: a watch, a log or an upgraded connection.
pub fn is_long_running(parts: &Parts, route: &Route<'_>, verb: &str) -> bool {
    let is_connection = matches!(route, Route::Resource(target) if crate::proxy::is_connection(target.subresource));
    verb == "watch" || is_connection || is_upgrade(&parts.headers)
}

/// Other protocols are not forwarded: after an upgrade to `h2c`, the client could send its own identity headers.
fn is_upgrade(headers: &HeaderMap) -> bool {
    let protocol = headers.get(header::UPGRADE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    ["websocket", "SPDY/3.1"].iter().any(|known| protocol.eq_ignore_ascii_case(known))
}

/// Forwards an authorized request. `is_long` is the result of [`is_long_running`].
///
/// # Errors
/// 400 for an ambiguous path, 502 for a redirect, 503 if the server is down, 504 after the request timeout.
pub async fn forward(
    server: &Arc<Shared>,
    backend: &Backend,
    parts: &Parts,
    body: ReqBody,
    caller: Caller<'_>,
    is_long: bool,
) -> Result<Response, Status> {
    check_path(parts.uri.path())?;
    if !backend.accepts_requests() {
        return Err(unavailable(backend));
    }
    let limit = server.settings.limits.request_timeout;
    let asked = if is_long { None } else { Params::parse(parts.uri.query().unwrap_or("")).patience()? };
    let deadline = Instant::now() + asked.map_or(limit, |asked| asked.min(limit));
    let _under_way = (!is_long).then(|| server.metrics.under_way.begin(std::time::Instant::now()));
    let request = outgoing(server, parts, body, &caller)?;
    let client = backend.client(server);
    let mut response = tokio::select! {
        sent = client.stream(request) => sent.map_err(|error| {
            backend.recheck.notify_one();
            Status::failure(Reason::ServiceUnavailable, format!("error trying to reach service: {}", error.cause()))
        })?,
        () = sleep_until(deadline), if !is_long => {
            backend.recheck.notify_one();
            return Err(Status::failure(Reason::Timeout, TIMED_OUT));
        }
        // A write is left to finish, because the client could not tell whether it was applied.
        () = found_down(server, backend), if parts.method == Method::GET => return Err(unavailable(backend)),
        () = server.stopping.cancelled(), if is_long => return Err(unavailable(backend)),
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS && is_upgrade(&parts.headers) {
        return Ok(crate::proxy::tunnel(parts, &mut response));
    }
    if response.status().is_redirection() && response.headers().contains_key(header::LOCATION) {
        let message = "the backend attempted to redirect this request, which is not permitted";
        return Err(Status { code: 502, reason: None, ..Status::failure(Reason::InternalError, message) });
    }
    let (mut head, body) = response.into_parts();
    for name in HOP_BY_HOP {
        head.headers.remove(name);
    }
    let (stopping, removed) = (server.stopping.clone(), backend.removed.clone());
    let end = match is_long {
        true => async move { removed.run_until_cancelled(stopping.cancelled()).map(|_| None).await }.boxed(),
        false => sleep_until(deadline).map(|()| Some(TIMED_OUT.into())).boxed(),
    };
    let body = Limited { body: Body::stream(body.map_err(Into::into)), end: Some(end) };
    // The version and extensions of the head describe the other connection.
    let mut forwarded = Response::new(Body::stream(body));
    (*forwarded.status_mut(), *forwarded.headers_mut()) = (head.status, head.headers);
    Ok(forwarded)
}

/// Starts with upstream's words, which scripts match.
fn unavailable(backend: &Backend) -> Status {
    let reason = backend.health.borrow().as_ref().filter(|it| !it.is_available).map(|it| format!(" ({})", it.reason));
    let message = format!(
        "the server is currently unable to handle the request: APIService {} is not available{}",
        backend.name,
        reason.unwrap_or_default()
    );
    Status::failure(Reason::ServiceUnavailable, message)
}

/// Returns when a request has waited for long and the server also fails its check. Callers such as the namespace
/// controller are then not held for the whole request timeout.
async fn found_down(server: &Shared, backend: &Backend) {
    sleep(server.settings.aggregation.check_timeout).await;
    backend.recheck.notify_one();
    let mut health = backend.health.subscribe();
    // The sender lives as long as `backend`.
    drop(health.wait_for(|last| last.as_ref().is_some_and(|condition| !condition.is_available)).await);
}

/// Refuses a path that the extension server could take for another than the one that was authorized.
fn check_path(path: &str) -> Result<(), Status> {
    let rest = match route::route(path) {
        Route::Resource(target) => target.rest,
        Route::Path => "",
    };
    let authorized = path.strip_suffix(rest).unwrap_or(path);
    let hides_syntax = authorized.split('%').skip(1).any(|escape| {
        let byte = escape.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        byte.is_none_or(|byte| byte.is_ascii_alphanumeric() || b"/.-".contains(&byte))
    });
    let has_dots = percent::decode_lossy(path).split('/').any(|segment| matches!(segment, "." | ".."));
    if hides_syntax || has_dots || authorized.contains("//") {
        let why = "it has an empty or dot segment, or an escaped letter, digit, slash, dot or hyphen";
        return Err(Status::bad_request(format!("the path cannot be forwarded to an extension API server: {why}")));
    }
    Ok(())
}

fn outgoing(server: &Shared, parts: &Parts, body: ReqBody, caller: &Caller<'_>) -> Result<Request<ReqBody>, Status> {
    let mut headers = crate::proxy::forwarded_headers(&parts.headers)?;
    if !is_upgrade(&parts.headers) {
        headers.remove(header::CONNECTION);
        headers.remove(header::UPGRADE);
    }
    headers.remove(header::EXPECT);
    headers.remove(OMIT);
    trust::remove_identity_headers(server, &mut headers);
    request_header::write(caller.user, &mut headers)?;
    headers.insert(AUDIT_ID, caller.audit_id.clone());
    if let Peer::Connection { address, .. } = caller.peer {
        crate::proxy::append_forwarded_for(&mut headers, *address)?;
    }
    let mut request = Request::new(body);
    *request.method_mut() = parts.method.clone();
    *request.uri_mut() = match parts.uri.path() {
        // The hash in our index is not the extension server's, which would respond with a redirect.
        path if path.starts_with(OPENAPI) => path.parse().map_err(Status::internal)?,
        _ => parts.uri.path_and_query().cloned().map(Into::into).unwrap_or_default(),
    };
    *request.headers_mut() = headers;
    Ok(request)
}

/// A body that stops early when `end` completes: with its error, or cleanly without one.
struct Limited {
    body: Body,
    end: Option<BoxFuture<'static, Option<BoxError>>>,
}

impl http_body::Body for Limited {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let Some(end) = &mut this.end else { return Poll::Ready(None) };
        if let Poll::Ready(error) = end.poll_unpin(context) {
            this.end = None;
            return Poll::Ready(error.map(Err));
        }
        Pin::new(&mut this.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.end.is_none() || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_paths_are_refused() {
        for (path, is_allowed) in [
            ("things", true),
            ("things/", true),
            ("namespaces/a/pods/%2A/requests%7Cper%20second", true),
            ("things/a/proxy/b%2Fc//d", true),
            ("things/a/../../secrets", false),
            ("things/a/proxy/%2e%2e/status", false),
            ("things/a/proxy/..%2Fstatus", false),
            ("things/a%2Fstatus", false),
            ("%73ecrets", false),
            ("things//status", false),
            ("things/a%", false),
        ] {
            assert_eq!(check_path(&format!("/apis/g/v1/{path}")).is_ok(), is_allowed, "{path}");
        }
    }
}
