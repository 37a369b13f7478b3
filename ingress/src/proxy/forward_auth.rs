//! Forward authentication: a request passes only if an authentication server responds to its headers with 2xx.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderName, HeaderValue, StatusCode, header};
use http_body_util::BodyExt as _;

use super::auth_cache::{Decision, Key};
use super::backend::{self, Failure, Payload};
use super::body::ResponseBody;
use super::client::Client;
use super::headers::{self, Outgoing};
use super::request::Local;
use super::target;
use super::variables::{Variables, header_value};
use crate::table::{self, ForwardAuth, HeaderChanges, Route, Variable};

/// The body of the server's response is read this long and this far, so that its connection can be used again.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
const DRAIN_FRAMES: usize = 8;

fn failed(cause: &'static str) -> Local {
    Local { cause, ..Local::new(StatusCode::INTERNAL_SERVER_ERROR, "the request could not be authenticated") }
}

/// Asks the server. Adds its identity headers to `changes` if it accepts, and its cookies to `cookies` in any case.
pub(super) async fn check(
    auth: &Arc<ForwardAuth>,
    client: &Client,
    variables: &Variables<'_>,
    changes: &mut HeaderChanges,
    cookies: &mut Vec<HeaderValue>,
) -> Result<(), Local> {
    let (cache, key) = (&client.shared.auth_cache, Key::new(auth, variables, changes));
    let response = match key.as_ref().and_then(|key| cache.get(key, Instant::now())) {
        Some(cached) => cached,
        None => {
            let response = ask(auth, client, variables, changes).await?;
            if let Some(key) = key {
                cache.insert(key, &variables.route.source.namespace, auth, &response, Instant::now());
            }
            response
        }
    };
    cookies.extend(response.headers.get_all(header::SET_COOKIE).iter().cloned());
    match response.status {
        status if status.is_success() => {
            for name in &auth.request.identity_headers {
                changes.add.extend(response.headers.get_all(name).iter().map(|value| (name.clone(), value.clone())));
            }
            Ok(())
        }
        status @ StatusCode::UNAUTHORIZED => {
            let header = response.headers.get(header::WWW_AUTHENTICATE).cloned();
            Err(Local { header, ..Local::new(status, "authentication is required") })
        }
        status @ StatusCode::FORBIDDEN => Err(Local::new(status, "the authentication server denied access")),
        _ => Err(failed("the authentication server's status is not 2xx, 401 or 403")),
    }
}

/// `known` has the headers that describe the client certificate.
async fn ask(
    auth: &ForwardAuth,
    client: &Client,
    variables: &Variables<'_>,
    known: &HeaderChanges,
) -> Result<Decision, Local> {
    let host = auth.request.host.as_deref().unwrap_or(variables.authority);
    let mut target = variables.expand(&auth.request.target);
    if !target.bytes().all(|byte| byte.is_ascii_graphic() || !byte.is_ascii()) {
        return Err(Local::bad_request("the request has a value that cannot be part of a URL"));
    }
    let own_route;
    let (route, backend) = match ingress_route(auth, client, variables.route, host, &mut target)? {
        Some(route) => {
            own_route = route;
            (&*own_route, &*own_route.backend)
        }
        None => {
            own_route = Arc::new(Route { options: auth.options.clone(), auth: None, ..variables.route.clone() });
            (&*own_route, &*auth.server)
        }
    };
    let request = headers::subrequest(variables.request, auth.request.method.clone());
    let changes = request_headers(auth, variables, known)?;
    let (origin, changes) = (variables.origin, Some(&changes));
    let outgoing = Outgoing {
        request: &request,
        client,
        origin,
        route,
        authority: host,
        target: &target,
        upgrade: None,
        changes,
        expiry: None,
    };
    let forwarded = backend::forward(backend, None, &outgoing, None, &mut None).await;
    let forwarded = forwarded.map_err(|failure| match failure {
        Failure::NoEndpoints => Local::unavailable("the authentication server has no ready endpoints"),
        Failure::ConnectTimedOut | Failure::TimedOut => failed("the authentication server did not respond in time"),
        Failure::ConnectFailed(_) => failed("connecting to the authentication server failed"),
        _ => failed("the authentication server sent no valid response"),
    })?;
    let (head, payload) = forwarded.response.into_parts();
    if let Payload::Body(content) = payload {
        let mut body = ResponseBody::new(content, None);
        let drain = async {
            for _ in 0..DRAIN_FRAMES {
                let Some(Ok(_)) = body.frame().await else {
                    break;
                };
            }
        };
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain).await;
    }
    Ok(Decision { status: head.status, headers: head.headers })
}

/// The route of an Ingress that serves the server's URL, with its rewrite applied to `target`.
fn ingress_route(
    auth: &ForwardAuth,
    client: &Client,
    protected: &Route,
    host: &str,
    target: &mut String,
) -> Result<Option<Arc<Route>>, Local> {
    let table = client.shared.table.load();
    let (path, query) = target.split_once('?').map_or((&**target, None), |(path, query)| (path, Some(query)));
    let Some(route) = table.auth_route(&auth.request, protected, host, path).map_err(Local::unavailable)? else {
        return Ok(None);
    };
    if let Some(rewritten) = table::normalize(path).and_then(|normal| route.rewrite_sent(&normal, Some(path), query)) {
        *target = rewritten;
    }
    Ok(Some(route.clone()))
}

/// The headers that describe the original request. They name the host as routing read it, whatever a proxy reports:
/// the server's rules for `admin.example` must also apply to `ADMIN.example.`.
fn request_headers(
    auth: &ForwardAuth,
    variables: &Variables<'_>,
    known: &HeaderChanges,
) -> Result<HeaderChanges, Local> {
    let Variables { request, origin, authority, .. } = variables;
    let authority = variables.value(&Variable::Host) + &authority[target::host(authority).len()..];
    let (scheme, target) = (origin.scheme.as_str(), variables.target());
    let mut changes = known.clone();
    let usual = [
        ("x-original-url", format!("{scheme}://{authority}{target}")),
        ("x-original-uri", target.clone()),
        ("x-original-method", request.method.to_string()),
        ("x-auth-request-redirect", target),
        ("x-forwarded-host", authority),
        ("x-scheme", scheme.to_owned()),
        ("x-sent-from", "nginx-ingress-controller".to_owned()),
    ];
    let usual = usual.into_iter().map(|(name, value)| (HeaderName::from_static(name), value));
    let own = auth.request.headers.iter().map(|(name, value)| (name.clone(), variables.expand(value)));
    for (name, value) in usual.chain(own) {
        changes.set.retain(|(earlier, _)| *earlier != name);
        if value.is_empty() {
            changes.remove.push(name);
        } else {
            changes.set.push((name, header_value(value)?));
        }
    }
    Ok(changes)
}
