//! Sends a route's failed requests to its error Service, with the headers by which ingress-nginx describes them.

use std::sync::Arc;

use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, header, response};

use super::backend::{self, Payload};
use super::headers::{self, Outgoing};
use super::record::Record;
use super::target;
use crate::table::{ClientAuth, HeaderChanges, Options, Route};

/// Adds the description of an error to `changes`.
pub(super) fn describe(status: StatusCode, request: &Parts, route: &Route, changes: &mut HeaderChanges) {
    let service = route.backend.name.split_once('/').and_then(|(_, rest)| rest.split_once(':'));
    let (service, port) = service.unwrap_or_default();
    let format = request.headers.get(header::ACCEPT).map_or(&b""[..], HeaderValue::as_bytes);
    for (name, value) in [
        ("x-code", status.as_str().as_bytes()),
        ("x-format", format),
        ("x-original-uri", target::as_sent(request)),
        ("x-namespace", route.source.namespace.as_bytes()),
        ("x-ingress-name", route.source.name.as_bytes()),
        ("x-service-name", service.as_bytes()),
        ("x-service-port", port.as_bytes()),
    ] {
        let name = HeaderName::from_static(name);
        match HeaderValue::from_bytes(value) {
            Ok(value) if !value.is_empty() => changes.set.push((name, value)),
            _ => changes.remove.push(name),
        }
    }
}

/// The page that replaces a response, which the proxy made itself if `is_local`. `None` keeps the response, also if the
/// error Service fails.
pub(super) async fn fetch(
    record: &Record,
    request: &Parts,
    failed: &response::Parts,
    is_local: bool,
) -> Option<Response<Payload>> {
    let route = record.route.as_deref().filter(|route| !route.options.refuse)?;
    let pages = route.options.error_pages.as_ref().filter(|pages| pages.interception.takes(failed.status, is_local))?;
    let mut changes = HeaderChanges::default();
    // The request may have failed its authentication, so it carries no identity.
    changes.remove.extend(route.options.forward_auth.iter().flat_map(|it| &it.request.identity_headers).cloned());
    changes.remove.extend(ClientAuth::HEADERS);
    describe(failed.status, request, route, &mut changes);
    let options = Arc::new(Options { timeouts: route.options.timeouts, ..Options::default() });
    let outgoing = Outgoing {
        request: &headers::subrequest(request, if request.method == Method::HEAD { Method::HEAD } else { Method::GET }),
        client: &record.client,
        origin: &record.origin,
        expiry: None,
        route: &Route { options, ..route.clone() },
        authority: target::authority(request)?,
        target: "/",
        upgrade: None,
        changes: Some(&changes),
    };
    let mut page = backend::forward(&pages.backend, None, &outgoing, None, &mut None).await.ok()?.response;
    for challenge in failed.headers.get_all(header::WWW_AUTHENTICATE) {
        page.headers_mut().append(header::WWW_AUTHENTICATE, challenge.clone());
    }
    Some(page)
}
