//! Forwarding to a backend: picks an endpoint, and retries on another when that is safe.

mod backlog;
mod connect;
mod decode;
mod hold;
pub(super) mod http1;
pub(super) mod http2;
mod pool;
mod relay;
mod rollout;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use futures::future::Either;
use http::{Method, Response, StatusCode};

use super::body::{Content, RequestBody};
use super::headers::Outgoing;
use super::tunnel::Upgraded;
use crate::table::{Autoscaled, Backend, Endpoint, Protocol};

pub(crate) use backlog::Backlog;
pub(super) use connect::Connector;
pub use decode::untrusted_response;
pub(super) use hold::Held;
pub(super) use pool::close_idle_connections;
pub(super) use relay::{Relayed, relay};

const MAX_ATTEMPTS: usize = 4;
/// After a failed connect, an endpoint is used only as a last resort for this long.
const AVOID: Duration = Duration::from_secs(3);

/// Why a request was not forwarded, or its response was cut off.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{}", self.reason())]
pub(super) enum Failure {
    NoEndpoints,
    /// The request was held for as long as it may be.
    NotAwake,
    TooManyHeld,
    TooManyConnections,
    ConnectFailed(ErrorKind),
    ConnectTimedOut,
    /// The connection was closed, and the backend cannot have processed the request.
    NotProcessed,
    /// The connection was closed before any response. The backend may have processed the request.
    Closed,
    BadResponse,
    TimedOut,
    BadRequestBody,
    RequestTimedOut,
    RequestTooLarge,
}

impl Failure {
    pub fn status(self) -> StatusCode {
        match self {
            Self::NoEndpoints | Self::NotAwake | Self::TooManyHeld | Self::TooManyConnections => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::ConnectFailed(_) | Self::NotProcessed | Self::Closed | Self::BadResponse => StatusCode::BAD_GATEWAY,
            Self::ConnectTimedOut | Self::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Self::BadRequestBody => StatusCode::BAD_REQUEST,
            Self::RequestTimedOut => StatusCode::REQUEST_TIMEOUT,
            Self::RequestTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        }
    }

    pub fn reason(self) -> &'static str {
        match self {
            Self::NoEndpoints => "the Service has no ready endpoints",
            Self::NotAwake => "the Service had no ready endpoint in time",
            Self::TooManyHeld => "too many requests are waiting for the Service to start",
            Self::TooManyConnections => "this node has too many open connections to backends",
            Self::ConnectFailed(_) => "connecting to the backend failed",
            Self::ConnectTimedOut => "connecting to the backend timed out",
            Self::NotProcessed | Self::Closed => "the backend closed the connection without a response",
            Self::BadResponse => "the backend's response is invalid or incomplete",
            Self::TimedOut => "the backend did not respond in time",
            Self::BadRequestBody => "the request body is invalid or incomplete",
            Self::RequestTimedOut => "the request body did not arrive in time",
            Self::RequestTooLarge => "the request body exceeds the limit of this Ingress",
        }
    }

    /// Whether the endpoint is at fault, rather than the client or this node.
    fn is_of_endpoint(self) -> bool {
        matches!(self.status(), StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT)
    }

    /// The reason, with details that are for operators rather than clients.
    pub fn cause(self) -> &'static str {
        match self {
            Self::ConnectFailed(ErrorKind::ConnectionRefused) => "connection refused",
            Self::ConnectFailed(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) => "no route to host",
            Self::ConnectFailed(ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => {
                "the TLS handshake with the backend failed"
            }
            _ => self.reason(),
        }
    }
}

/// Whether a backend has failed a request by responding with this status.
pub(super) fn is_error(status: StatusCode) -> bool {
    status.as_u16() >= 500
}

/// Whether connecting to an endpoint failed recently.
pub struct Health {
    /// In [`uptime_millis`], or 0.
    avoid_until: AtomicU64,
    /// When the address became an endpoint.
    added: Instant,
}

impl Default for Health {
    fn default() -> Self {
        Self { avoid_until: AtomicU64::new(0), added: Instant::now() }
    }
}

fn uptime_millis() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_millis() as u64
}

impl Health {
    fn age(&self) -> Duration {
        self.added.elapsed()
    }

    fn mark_failed(&self) {
        self.avoid_until.store(uptime_millis() + AVOID.as_millis() as u64, Relaxed);
    }

    fn is_avoided(&self) -> bool {
        let until = self.avoid_until.load(Relaxed);
        until != 0
            && (uptime_millis() < until || self.avoid_until.compare_exchange(until, 0, Relaxed, Relaxed).is_err())
    }
}

/// What follows the head of a response.
pub(super) enum Payload {
    Body(Content),
    Upgraded { backend: Upgraded, timeout: Duration },
}

pub(super) struct Forwarded {
    pub response: Response<Payload>,
    pub endpoint: Arc<Endpoint>,
    /// To be kept until the response ends.
    pub in_flight: Option<demand::InFlight>,
}

/// One try at sending a request.
pub(super) struct Attempt<'a> {
    outgoing: &'a Outgoing<'a>,
    backend: &'a Backend,
    endpoint: &'a Arc<Endpoint>,
    /// Taken on success, and left for the next attempt on failure.
    body: &'a mut Option<Box<RequestBody>>,
    /// A retry opens a new connection, because the other pooled ones may be closed too.
    may_reuse: bool,
    /// Whether an error response also leaves the body for the next attempt, if it can be replayed.
    repeats_errors: bool,
}

impl Attempt<'_> {
    fn repeats(&self, status: StatusCode) -> bool {
        self.repeats_errors && is_error(status)
    }

    fn send(self) -> impl Future<Output = Result<Response<Payload>, Failure>> {
        match self.outgoing.route.options.protocol {
            Protocol::Http | Protocol::Https => Either::Left(http1::send(self)),
            Protocol::Grpc | Protocol::Grpcs => Either::Right(Box::pin(http2::send(self))),
        }
    }
}

/// The attempts of one request that have failed.
#[derive(Clone)]
struct Retries {
    /// The endpoints that must not be picked.
    excluded: Vec<SocketAddr>,
    failed: usize,
    unreachable: usize,
}

impl Retries {
    /// Notes a failure, and returns whether another attempt may follow it.
    fn allow(&mut self, failure: Failure, backend: &Backend, endpoint: &Endpoint, method: &Method) -> bool {
        tracing::debug!(%failure, backend = backend.name, endpoint = %endpoint.address, "forwarding a request failed");
        let is_safe = match failure {
            Failure::ConnectFailed(_) | Failure::ConnectTimedOut => {
                endpoint.state.health.mark_failed();
                self.excluded.push(endpoint.address);
                self.unreachable += 1;
                true
            }
            Failure::NotProcessed => true,
            // The limit keeps a request that crashes its backend from crashing all of them.
            Failure::Closed => method.is_idempotent() && self.failed - self.unreachable < 2,
            _ => false,
        };
        self.failed += 1;
        is_safe && self.failed < MAX_ATTEMPTS
    }
}

/// Sends a request, to the endpoint whose id is `session` if that is usable, and returns the head of the response.
pub(super) async fn forward(
    backend: &Backend,
    session: Option<&str>,
    outgoing: &Outgoing<'_>,
    mut body: Option<Box<RequestBody>>,
    latest_endpoint: &mut Option<SocketAddr>,
) -> Result<Forwarded, Failure> {
    let autoscaled = backend.autoscaled.load().as_ref().map(Arc::clone);
    match autoscaled {
        None => try_endpoints(backend, session, Vec::new(), outgoing, &mut body, latest_endpoint).await,
        Some(it) => Box::pin(forward_autoscaled(backend, &it, session, outgoing, &mut body, latest_endpoint)).await,
    }
}

/// Counts the request, and holds it while the Service is asleep.
async fn forward_autoscaled(
    backend: &Backend,
    autoscaled: &Autoscaled,
    session: Option<&str>,
    outgoing: &Outgoing<'_>,
    body: &mut Option<Box<RequestBody>>,
    latest_endpoint: &mut Option<SocketAddr>,
) -> Result<Forwarded, Failure> {
    let bytes = hold::size_of_request(outgoing.request, body.is_some());
    let mut hold = hold::Hold::new(&outgoing.client.shared.held, backend, autoscaled, bytes);
    loop {
        let mut admission = hold.admit().await?;
        let (paused, preferred) = (std::mem::take(&mut admission.paused), admission.preferred(backend, session));
        let failure = match try_endpoints(backend, preferred, paused, outgoing, body, latest_endpoint).await {
            Ok(forwarded) => return Ok(Forwarded { in_flight: Some(hold.into_in_flight()), ..forwarded }),
            Err(failure) => failure,
        };
        drop(admission);
        if !rewind(body) || !hold.retries(failure).await {
            return Err(failure);
        }
    }
}

async fn try_endpoints(
    backend: &Backend,
    session: Option<&str>,
    excluded: Vec<SocketAddr>,
    outgoing: &Outgoing<'_>,
    body: &mut Option<Box<RequestBody>>,
    latest_endpoint: &mut Option<SocketAddr>,
) -> Result<Forwarded, Failure> {
    let mut retries = Retries { excluded, failed: 0, unreachable: 0 };
    let mut failure = Failure::NoEndpoints;
    while let Some(endpoint) = pick(backend, session, &retries.excluded) {
        *latest_endpoint = Some(endpoint.address);
        if let Some(role) = endpoint.state.role.load_full() {
            let request = rollout::Request { backend, session, outgoing };
            return Box::pin(request.forward(endpoint, role, retries, body, latest_endpoint)).await;
        }
        let may_reuse = retries.failed == 0;
        let attempt =
            Attempt { outgoing, backend, endpoint: &endpoint, body: &mut *body, may_reuse, repeats_errors: false };
        failure = match attempt.send().await {
            Ok(response) => return Ok(Forwarded { response, endpoint, in_flight: None }),
            Err(failure) => failure,
        };
        if !retries.allow(failure, backend, &endpoint, &outgoing.request.method) || !rewind(body) {
            break;
        }
    }
    Err(failure)
}

/// Prepares the body, if there is one, for another attempt. Returns false if that is no longer possible.
fn rewind(body: &mut Option<Box<RequestBody>>) -> bool {
    body.as_mut().is_none_or(|body| body.rewind())
}

/// The session's endpoint, or else the next in turn. The endpoints are read again for each attempt.
fn pick(backend: &Backend, session: Option<&str>, unreachable: &[SocketAddr]) -> Option<Arc<Endpoint>> {
    pick_among(backend, session, |endpoint| !unreachable.contains(&endpoint.address), || backend.next_turn())
}

fn pick_among(
    backend: &Backend,
    session: Option<&str>,
    is_candidate: impl Fn(&Endpoint) -> bool,
    turn: impl FnOnce() -> usize,
) -> Option<Arc<Endpoint>> {
    let endpoints = backend.endpoints.load();
    let untried = |endpoint: &&Arc<Endpoint>| is_candidate(endpoint);
    let usable = |endpoint: &&Arc<Endpoint>| untried(endpoint) && !endpoint.state.health.is_avoided();
    if let Some(endpoint) = session.and_then(|id| endpoints.iter().find(|endpoint| *endpoint.id == *id)).filter(usable)
    {
        return Some(endpoint.clone());
    }
    let (before, after) = endpoints.split_at(turn().checked_rem(endpoints.len())?);
    let in_turn = || after.iter().chain(before);
    in_turn().find(usable).or_else(|| in_turn().find(untried)).cloned()
}
