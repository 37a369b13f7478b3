//! One request: validation, routing, the route's access rules, then forwarding.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use server::lenient::{self, HashInPath};

use super::backend::{self, Forwarded, Payload};
use super::body::{Content, RequestBody, ResponseBody};
use super::client::Client;
use super::deadline::Deadline;
use super::headers::{self, Outgoing};
use super::inbound::Inbound;
use super::origin::Origin;
use super::record::Record;
use super::tunnel::{Accepted, Tunnel};
use super::variables::Variables;
use super::{Scheme, access, compression, error_pages, filters, mirror, target};
use crate::table::{self, Hsts, Protocol, Route};

/// An unread HTTP/1 request body up to this size is discarded, so that its connection stays open.
const MAX_DISCARDED_BYTES: u64 = 64 * 1024;

/// A response that the proxy makes itself.
pub(super) struct Local {
    pub status: StatusCode,
    pub reason: &'static str,
    /// The reason as operators see it.
    pub cause: &'static str,
    /// `Location` for a redirect, `WWW-Authenticate` otherwise.
    pub header: Option<HeaderValue>,
}

impl Local {
    pub fn new(status: StatusCode, reason: &'static str) -> Self {
        Self { status, reason, cause: reason, header: None }
    }

    pub fn bad_request(reason: &'static str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reason)
    }

    pub fn unavailable(reason: &'static str) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    }

    pub fn redirect(status: StatusCode, location: HeaderValue) -> Self {
        Self { header: Some(location), ..Self::new(status, "see the Location header") }
    }

    fn into_response(self, method: &Method) -> Response<Content> {
        let is_empty = method == Method::HEAD || self.status == StatusCode::NO_CONTENT;
        let text = if is_empty { String::new() } else { format!("{}: {}\n", self.status, self.reason) };
        let mut response = Response::new(Content::Fixed(text.into()));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        if let Some(value) = self.header {
            let name = if self.status.is_redirection() { header::LOCATION } else { header::WWW_AUTHENTICATE };
            headers.insert(name, value);
        }
        if self.status == StatusCode::BAD_REQUEST {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

impl From<backend::Failure> for Local {
    fn from(failure: backend::Failure) -> Self {
        Self { cause: failure.cause(), ..Self::new(failure.status(), failure.reason()) }
    }
}

pub(super) fn handle(
    client: &Arc<Client>,
    tunnel: &Arc<Tunnel>,
    request: Request<Incoming>,
) -> impl Future<Output = Response<ResponseBody>> + use<> {
    let (mut request, body) = request.into_parts();
    lenient::restore(&mut request, HashInPath::EndsTarget);
    let table = client.shared.table.load();
    let (compresses, hsts_age) = (table.settings.compression, table.settings.hsts);
    let mut record = Record::begin(client.clone(), &request, Origin::new(client, &request, &table.settings));
    client.has_unread_body.store(!body.is_end_stream(), Relaxed);
    let is_small = || body.size_hint().exact().is_some_and(|length| length <= MAX_DISCARDED_BYTES);
    let discards =
        !body.is_end_stream() && (client.is_http2 || (is_small() && !request.headers.contains_key(header::EXPECT)));
    let body = Inbound::new(body, discards.then_some(client.shared.limits.header));
    let upgrade = request.extensions.remove::<OnUpgrade>().map(|upgrade| (upgrade, tunnel.clone()));
    async move {
        let response = respond(&mut record, &request, body).await;
        let cause = response.as_ref().err().map(|local| local.cause);
        let (mut head, mut payload) = match response {
            Ok(response) => response.into_parts(),
            Err(local) => local.into_response(&request.method).map(Payload::Body).into_parts(),
        };
        if record.route.as_ref().is_some_and(|route| route.options.error_pages.is_some())
            && head.status.as_u16() >= 400
            && let Some(page) = Box::pin(error_pages::fetch(&record, &request, &head, cause.is_some())).await
        {
            (head, payload) = page.into_parts();
        }
        if let Some(own) = record.route.as_ref().and_then(|route| route.options.filters.as_deref()) {
            filters::finish(own, &request.headers, &mut head.headers);
        }
        if let Some(route) = record.route.as_ref().filter(|_| !record.cookies.is_empty()) {
            access::set_cookies(route, std::mem::take(&mut record.cookies), head.status, &mut head.headers);
        }
        if request.version == http::Version::HTTP_2 {
            head.headers.remove(header::CONNECTION);
            if discards && head.status.as_u16() >= 300 {
                record.client.has_refused_upload.store(true, Relaxed);
            }
        } else if (!discards && head.status.as_u16() >= 300 && record.client.has_unread_body.load(Relaxed))
            || (record.client.is_draining.load(Relaxed) && matches!(payload, Payload::Body(_)))
        {
            head.headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let options = record.route.as_ref().map(|route| &*route.options);
        let compresses = options.and_then(|options| options.compression).unwrap_or(compresses);
        if record.origin.scheme == Scheme::Https
            && let Some(value) = options.map_or(&Hsts::Default, |options| &options.hsts).header(hsts_age)
        {
            head.headers.entry(header::STRICT_TRANSPORT_SECURITY).or_insert(value);
        }
        // The Ingress conformance scenarios require this header.
        head.headers.entry(header::SERVER).or_insert(HeaderValue::from_static("cox"));
        record.set_response(head.status.as_u16(), cause);
        let body = match payload {
            Payload::Body(content) if compresses && cause.is_none() => {
                let namespace = record.route.as_ref().map_or("", |route| &route.source.namespace);
                let slots = &record.client.shared.compressors;
                let content = compression::apply(&request, &mut head, content, slots, namespace);
                ResponseBody::new(content, Some(record))
            }
            Payload::Body(content) => ResponseBody::new(content, Some(record)),
            Payload::Upgraded { backend, timeout } => {
                if let Some((client, tunnel)) = upgrade {
                    tunnel.set(Accepted { client, backend, timeout, record });
                }
                ResponseBody::new(Content::Fixed(Bytes::new()), None)
            }
        };
        Response::from_parts(head, body)
    }
}

async fn respond(record: &mut Record, request: &Parts, body: Inbound) -> Result<Response<Payload>, Local> {
    let client = record.client.clone();
    check_framing(&client, request)?;
    let authority = target::authority(request).ok_or(Local::bad_request("the Host header is missing or invalid"))?;
    let path = table::normalize(request.uri.path()).ok_or(Local::bad_request("the path is invalid"))?;
    if path.starts_with(acme::CHALLENGE_PATH)
        && let Some(response) = client.shared.table.load().challenge(&path)
    {
        let text = if request.method == Method::HEAD { String::new() } else { response.to_owned() };
        return Ok(Response::new(Payload::Body(Content::Fixed(text.into()))));
    }
    let (route, reading) = find_route(record, request, authority, &path)?;
    let path = reading.as_deref().unwrap_or(&path);
    if request.uri.path().contains('%')
        && client.shared.table.load().hides_stricter_route(authority, request.uri.path(), &route)
    {
        return Err(Local::bad_request("the path is ambiguous"));
    }
    let options = &route.options;
    admit(record, &route)?;
    let variables = Variables { request, origin: &record.origin, route: &route, authority, path };
    let mut changes = None;
    if let Some(own) = &options.filters {
        filters::respond(own, &variables)?;
        changes = Some(&own.request_headers);
    }
    // As in nginx, a redirect needs no login.
    if let Some(redirect) = options.redirect_for(path) {
        return Err(Local::redirect(redirect.status, redirect.location.clone()));
    }
    let authenticated;
    if access::is_needed(&route) {
        authenticated = Box::pin(access::check(&client, variables, &mut record.cookies)).await?;
        changes = Some(&authenticated);
    }
    if options.max_body_bytes.is_some_and(|limit| body.size_hint().lower() > limit) {
        return Err(backend::Failure::RequestTooLarge.into());
    }
    let target = target::for_backend(&route, &request.uri, path).ok_or(Local::bad_request("the path is invalid"))?;
    let mut body = RequestBody::new(body, &client, options.max_body_bytes);
    if let Some(unread) = body.take_if(|_| options.buffers_requests) {
        body = Box::pin(unread.buffer(&route.source.namespace)).await?;
    }
    let can_upgrade = body.is_none() && matches!(options.protocol, Protocol::Http | Protocol::Https);
    let upgrade = headers::requested_upgrade(request).filter(|_| can_upgrade);
    let session = options.affinity.as_ref().and_then(|affinity| table::cookie(&request.headers, &affinity.cookie));
    let mut backend = route.select_backend(&request.headers, || fastrand::u32(..));
    let mut described;
    let is_unavailable = || backend.endpoints.load().is_empty() && !backend.wakes();
    if let Some(pages) = options.error_pages.as_ref().filter(|_| is_unavailable()) {
        described = Box::new(changes.cloned().unwrap_or_default());
        error_pages::describe(StatusCode::SERVICE_UNAVAILABLE, request, &route, &mut described);
        (backend, changes) = (&pages.backend, Some(&*described));
    }
    let hashed = options.filters.as_ref().and_then(|own| filters::hashed_endpoint(own, &variables, backend));
    let session = session.or(hashed.as_ref().map(|endpoint| &*endpoint.id));
    let mut deadline = Deadline::start(options);
    let (origin, expiry) = (&record.origin, deadline.expiry());
    let outgoing = Outgoing {
        request,
        client: &client,
        origin,
        route: &route,
        authority,
        target: &target,
        upgrade,
        changes,
        expiry,
    };
    if options.filters.is_some() {
        mirror::start(&client, &route, &outgoing, body.as_deref_mut());
    }
    let Forwarded { mut response, endpoint, in_flight } = {
        let mut forwarding = pin!(backend::forward(backend, session, &outgoing, body, &mut record.endpoint));
        poll_fn(|cx| {
            deadline.check(cx)?;
            forwarding.as_mut().poll(cx)
        })
        .await?
    };
    (record.deadline, record.in_flight) = (deadline, in_flight);
    if let Some(own) = &options.filters {
        filters::rewrite_response(own, &variables, response.headers_mut());
    }
    if let Some(affinity) = options.affinity.as_ref().filter(|_| session != Some(&*endpoint.id))
        && !(backend::is_error(response.status()) && endpoint.state.is_canary())
        && let Some(cookie) = headers::affinity_cookie(affinity, &route, &endpoint.id, origin.scheme)
    {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

/// Refuses requests whose end another server might find elsewhere. hyper has refused conflicting lengths already.
fn check_framing(client: &Client, request: &Parts) -> Result<(), Local> {
    if request.method == Method::CONNECT {
        return Err(Local::new(StatusCode::METHOD_NOT_ALLOWED, "CONNECT is not supported"));
    }
    let mut codings = request.headers.get_all(header::TRANSFER_ENCODING).iter();
    let Some(coding) = codings.next() else { return Ok(()) };
    if client.may_have_sent_content_length() {
        return Err(Local::bad_request(
            "the request has both Content-Length and Transfer-Encoding, or follows an ambiguous one",
        ));
    }
    if codings.next().is_some() || !coding.as_bytes().eq_ignore_ascii_case(b"chunked") {
        return Err(Local::bad_request("the only supported Transfer-Encoding is chunked"));
    }
    Ok(())
}

/// Finds the route, unless it refuses all requests or redirects this one to HTTPS.
///
/// If the route rewrites and matches only another reading of the path, also returns that reading.
fn find_route(
    record: &mut Record,
    request: &Parts,
    authority: &str,
    path: &str,
) -> Result<(Arc<Route>, Option<String>), Local> {
    let table = record.client.shared.table.load();
    let found = match table.gateways {
        None => table.lookup(authority, path),
        Some(_) => super::gateway::find(&table, record, request, authority, path)?,
    };
    let found = found.ok_or(Local::new(StatusCode::NOT_FOUND, "no Ingress matches this host and path"))?;
    record.route = Some(found.route.clone());
    if found.route.options.refuse {
        return Err(Local::unavailable("an access restriction of this Ingress cannot be enforced; see its events"));
    }
    let (found, reading) = match table.reread(authority, path, found.route) {
        table::Reading::Covered => (found, None),
        table::Reading::Stricter(stricter, reading) => {
            let route = stricter.route;
            record.route = Some(route.clone());
            (stricter, (route.options.rewrite_target.is_some() && !route.matches(path)).then_some(reading))
        }
        table::Reading::Ambiguous => {
            return Err(Local::bad_request("a backend could read this path as one with other access restrictions"));
        }
    };
    if record.origin.scheme == Scheme::Http && found.redirects_to_https(path) {
        let query = request.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let host = target::host(record.origin.authority(authority));
        let location = format!("https://{host}{}{query}", request.uri.path());
        let location =
            HeaderValue::try_from(location.into_bytes()).map_err(|_| Local::bad_request("the path is invalid"))?;
        return Err(Local::redirect(StatusCode::PERMANENT_REDIRECT, location));
    }
    Ok((found.route.clone(), reading))
}

/// Applies the source ranges and the rate limits.
fn admit(record: &mut Record, route: &Route) -> Result<(), Local> {
    let address = record.origin.address;
    if !route.options.admits(address) && !route.options.satisfy_any {
        return Err(Local::new(StatusCode::FORBIDDEN, "this client address is not allowed"));
    }
    if let Some(limit) = &route.options.rate_limit
        && !limit.exempt.iter().any(|range| range.contains(&address))
    {
        record.holds_slot = route.source.state.limiter.acquire(limit, address, Instant::now());
        if !record.holds_slot {
            return Err(Local::unavailable("this client address has exceeded a rate limit"));
        }
    }
    Ok(())
}
