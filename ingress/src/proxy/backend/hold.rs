//! Holds the requests for a Service that its autoscaler will wake, until it has an endpoint that accepts them.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use demand::{InFlight, Mode};
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use task::shares::{Permit, Pool};
use tokio::time::Instant;

use super::Failure;
use super::backlog::Slot;
use crate::proxy::shared_by_namespaces;
use crate::table::{Autoscaled, Backend, Endpoint};

/// How long a request is held in all.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A Pod that needs longer than this for the requests that have waited for it needs help, so they then count as load.
const CATCHING_UP: Duration = Duration::from_secs(1);
const MAX_REQUESTS: Limit = Limit { service: 1000, node: 4000 };
const MAX_BYTES: Limit = Limit { service: 16 << 20, node: 64 << 20 };
/// The most that is received of a body that nobody reads: one HTTP/2 stream window.
const UNREAD_BODY_BYTES: usize = 256 * 1024;
/// A Pod without a readiness probe is an endpoint before it listens, so connecting is retried at these intervals.
const FIRST_RETRY: Duration = Duration::from_millis(10);
const LONGEST_RETRY: Duration = Duration::from_millis(100);

struct Limit {
    service: usize,
    node: usize,
}

struct Budget {
    by_service: Pool,
    by_namespace: Pool,
}

impl Budget {
    fn new(Limit { service, node }: Limit) -> Self {
        Self { by_service: Pool::new(node, service), by_namespace: shared_by_namespaces(node) }
    }

    fn take(&self, backend: &Backend, units: usize) -> Option<[Permit; 2]> {
        let (service, units) = (backend.name.rsplit_once(':')?.0, u32::try_from(units).ok()?);
        let own = self.by_service.try_acquire_many(service, units).ok()?;
        Some([own, self.by_namespace.try_acquire_many(backend.namespace(), units).ok()?])
    }
}

/// What the held requests of one node may use.
pub(in crate::proxy) struct Held {
    requests: Budget,
    bytes: Budget,
}

impl Default for Held {
    fn default() -> Self {
        Self { requests: Budget::new(MAX_REQUESTS), bytes: Budget::new(MAX_BYTES) }
    }
}

/// The memory that a request takes while it is held.
pub(super) fn size_of_request(request: &Parts, has_body: bool) -> usize {
    let headers: usize = request.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    let length = request.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<usize>().ok());
    let body = if has_body { length.unwrap_or(usize::MAX).min(UNREAD_BODY_BYTES) } else { 0 };
    headers + request.uri.path_and_query().map_or(0, |target| target.as_str().len()) + body
}

/// The waiting of one request or relayed connection. It counts as in flight for as long as this exists.
pub(super) struct Hold<'a> {
    held: &'a Held,
    backend: &'a Backend,
    autoscaled: &'a Autoscaled,
    in_flight: InFlight,
    bytes: usize,
    deadline: Instant,
    retry: Duration,
    has_waited: bool,
}

/// Where a request may be sent.
#[derive(Default)]
pub(super) struct Admission<'a> {
    /// The endpoint whose turn it is, if the request has waited. To be kept until the response begins.
    pub slot: Option<Slot<'a>>,
    /// The endpoints that are about to be deleted.
    pub paused: Vec<SocketAddr>,
}

impl Admission<'_> {
    /// The id of the endpoint to try first. A session whose Pod is gone, as after any sleep, gets the next in turn.
    pub fn preferred<'a>(&'a self, backend: &Backend, session: Option<&'a str>) -> Option<&'a str> {
        let Some(slot) = &self.slot else { return session };
        let exists = |id: &&str| backend.endpoints.load().iter().any(|endpoint| *endpoint.id == **id);
        session.filter(exists).or(Some(&slot.endpoint.id))
    }
}

impl<'a> Hold<'a> {
    pub fn new(held: &'a Held, backend: &'a Backend, autoscaled: &'a Autoscaled, bytes: usize) -> Self {
        let (in_flight, deadline) = (autoscaled.meter.begin(), Instant::now() + TIMEOUT);
        Self { held, backend, autoscaled, in_flight, bytes, deadline, retry: FIRST_RETRY, has_waited: false }
    }

    /// What counts the request from now on.
    pub fn into_in_flight(self) -> InFlight {
        self.in_flight
    }

    fn reserve(&self) -> Result<[[Permit; 2]; 2], Failure> {
        let request = self.held.requests.take(self.backend, 1).ok_or(Failure::TooManyHeld)?;
        Ok([request, self.held.bytes.take(self.backend, self.bytes).ok_or(Failure::TooManyHeld)?])
    }

    /// Returns when the request may be sent, or the Service will no longer be woken.
    pub async fn admit(&mut self) -> Result<Admission<'a>, Failure> {
        let admission = self.wait().await;
        self.in_flight.set_waiting(false);
        admission
    }

    async fn wait(&mut self) -> Result<Admission<'a>, Failure> {
        let (backend, autoscaled, mut permits) = (self.backend, self.autoscaled, None);
        loop {
            let (changed, resumed) = (backend.changed.notified(), autoscaled.meter.resumed());
            if !backend.wakes() {
                return Ok(Admission::default());
            }
            let (pauses, endpoints) = (autoscaled.meter.pauses(), backend.endpoints.load_full());
            let is_open = |endpoint: &Endpoint| !pauses.covers(endpoint.address.ip());
            let paused: Vec<SocketAddr> = endpoints.iter().filter(|it| !is_open(it)).map(|it| it.address).collect();
            let has_time = Instant::now() < self.deadline;
            if paused.len() < endpoints.len() {
                let is_behind = self.has_waited || backend.backlog.get().is_some_and(|it| it.has_requests());
                permits = permits.or_else(|| (is_behind && has_time).then(|| self.reserve().ok()).flatten());
                let Some(capacity) = autoscaled.capacity.filter(|_| has_time && permits.is_some()) else {
                    return Ok(Admission { slot: None, paused });
                };
                let turn = backend.backlog.get_or_init(Box::default).take(backend, capacity, is_open);
                match self.until(turn).await {
                    Some(slot) => return Ok(Admission { slot: Some(slot), paused }),
                    None => continue,
                }
            }
            if !has_time {
                return Err(Failure::NotAwake);
            }
            if permits.is_none() {
                permits = Some(self.reserve()?);
            }
            self.has_waited = true;
            self.in_flight.set_waiting(true);
            let until = pauses.first_end().map_or(self.deadline, |end| self.deadline.min(end.into()));
            tokio::select! {
                () = changed => {}
                () = resumed => {}
                () = tokio::time::sleep_until(until) => {}
            }
        }
    }

    /// Waits for the request's turn, but not beyond its deadline.
    async fn until(&mut self, turn: impl Future<Output = Option<Slot<'a>>>) -> Option<Slot<'a>> {
        let mut turn = std::pin::pin!(tokio::time::timeout_at(self.deadline, turn));
        self.in_flight.set_waiting(true);
        if let Ok(result) = tokio::time::timeout(CATCHING_UP, &mut turn).await {
            return result.ok().flatten();
        }
        self.in_flight.set_waiting(false);
        turn.await.ok().flatten()
    }

    /// Returns whether to try again after a failure that left the request unsent, once it is time for that.
    pub async fn retries(&mut self, failure: Failure) -> bool {
        let endpoints = self.backend.endpoints.load_full();
        let is_starting = endpoints.iter().all(|endpoint| endpoint.state.health.age() < TIMEOUT);
        let may_succeed = match failure {
            // A Pod that has gone to sleep is still an endpoint if the servers stall for longer than its pause.
            Failure::ConnectTimedOut | Failure::ConnectFailed(ErrorKind::HostUnreachable) => true,
            Failure::NoEndpoints | Failure::ConnectFailed(_) => is_starting,
            _ => false,
        };
        if !(may_succeed && self.autoscaled.mode == Mode::Wake && Instant::now() < self.deadline) {
            return false;
        }
        let Ok(_permits) = self.reserve() else { return false };
        self.backend.backlog.get().inspect(|backlog| backlog.restart());
        self.has_waited = true;
        self.in_flight.set_waiting(true);
        tokio::time::sleep(self.retry).await;
        self.retry = LONGEST_RETRY.min(self.retry * 2);
        self.backend.wakes()
    }
}
