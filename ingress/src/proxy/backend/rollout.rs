//! Forwarding while a backend has both a canary and old endpoints: counts each request's first attempt, and sends
//! what the canary fails to an old endpoint.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use canary::Comparison;
use futures::future::{Either, select};

use super::{Attempt, Failure, Forwarded, Payload, Retries, is_error, pick_among, rewind};
use crate::proxy::body::{Content, RequestBody};
use crate::proxy::headers::Outgoing;
use crate::table::rollout::{Role, Started, Version};
use crate::table::{Backend, Endpoint};

/// A canary with this many overdue attempts may be hanging.
const MAX_OVERDUE: u64 = 3;
/// A suspect canary gets one in this many of the requests that it could harm, so that it can clear itself.
const SUSPECT_GETS_ONE_IN: u8 = 8;

type Sent = Result<Forwarded, Failure>;

/// What all attempts of a request share.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub backend: &'a Backend,
    pub session: Option<&'a str>,
    pub outgoing: &'a Outgoing<'a>,
}

impl Request<'_> {
    /// Sends the request. `endpoint` is the one whose turn it is, and `role` is its role.
    pub async fn forward(
        self,
        endpoint: Arc<Endpoint>,
        role: Arc<Role>,
        retries: Retries,
        body: &mut Option<Box<RequestBody>>,
        latest_endpoint: &mut Option<SocketAddr>,
    ) -> Sent {
        // Round robin could send each version a different part of a pattern of requests that a client repeats.
        let drawn = self.draw(self.session, |it| !retries.excluded.contains(&it.address));
        let (role, endpoint) = drawn.and_then(|it| Some((it.state.role.load_full()?, it))).unwrap_or((role, endpoint));
        *latest_endpoint = Some(endpoint.address);
        let sent = match role.tallies.first().filter(|_| role.version == Version::New) {
            None => self.send_and_repeat(&endpoint, &role, retries, body, latest_endpoint).await,
            Some(tally) => {
                let counts = tally.read(Instant::now());
                let is_pinned = self.session == Some(&*endpoint.id);
                if self.is_plain_read(body) && !is_pinned {
                    self.hedge(&endpoint, &role, retries, counts.old.delay(), latest_endpoint).await
                } else if counts.is_failing() || (!is_pinned && is_in_doubt(&counts)) {
                    self.send_to_old(retries, true, body, latest_endpoint).await
                } else {
                    self.send_and_repeat(&endpoint, &role, retries, body, latest_endpoint).await
                }
            }
        };
        if let Ok(forwarded) = &sent {
            *latest_endpoint = Some(forwarded.endpoint.address);
        }
        sent
    }

    /// Whether two endpoints may work on the request at once.
    fn is_plain_read(self, body: &Option<Box<RequestBody>>) -> bool {
        self.outgoing.request.method.is_safe() && body.is_none() && self.outgoing.upgrade.is_none()
    }

    /// The timeout of a Gateway's route.
    fn timeout(self) -> Option<Duration> {
        self.outgoing.route.options.filters.as_ref()?.timeout
    }

    async fn send_and_repeat(
        self,
        endpoint: &Arc<Endpoint>,
        role: &Role,
        retries: Retries,
        body: &mut Option<Box<RequestBody>>,
        latest_endpoint: &mut Option<SocketAddr>,
    ) -> Sent {
        let has_body = body.is_some();
        let first = self.send_first(endpoint, role, retries.failed == 0, body).await;
        // A response keeps a body that cannot be replayed.
        if has_body && body.is_none() {
            return first;
        }
        self.repeat(first, endpoint, role, retries, body, latest_endpoint).await
    }

    /// Sends a plain read to the canary, and also to an old endpoint once it is overdue.
    async fn hedge(
        self,
        canary: &Arc<Endpoint>,
        role: &Role,
        mut retries: Retries,
        delay: Duration,
        latest_endpoint: &mut Option<SocketAddr>,
    ) -> Sent {
        // The old endpoint needs time too, within the timeout of a Gateway's route.
        let delay = self.timeout().map_or(delay, |timeout| delay.min(timeout / 2));
        let (mut first_body, mut second_body, may_reuse) = (None, None, retries.failed == 0);
        let mut first = pin!(self.send_first(canary, role, may_reuse, &mut first_body));
        if let Ok(first) = tokio::time::timeout(delay, first.as_mut()).await {
            return self.repeat(first, canary, role, retries, &mut second_body, latest_endpoint).await;
        }
        retries.excluded.push(canary.address);
        retries.failed += 1;
        let second = pin!(self.send_to_old(retries, true, &mut second_body, latest_endpoint));
        match select(first, second).await {
            Either::Left((sent, _)) | Either::Right((sent, _)) if is_good(&sent) => sent,
            Either::Left((first, second)) => better(first, second.await),
            Either::Right((second, first)) => better(first.await, second),
        }
    }

    /// Sends the request's first attempt, which is the one that counts.
    async fn send_first(
        self,
        endpoint: &Arc<Endpoint>,
        role: &Role,
        may_reuse: bool,
        body: &mut Option<Box<RequestBody>>,
    ) -> Sent {
        let Self { backend, outgoing, .. } = self;
        let (is_plain_read, repeats_errors) = (self.is_plain_read(body), self.repeats_errors(role));
        let mut counting = Counting::start(role, self.timeout(), outgoing.expiry);
        let sending = async {
            let mut response = Attempt { outgoing, backend, endpoint, body, may_reuse, repeats_errors }.send().await?;
            // Old endpoints are waited for as well, so that both versions are measured alike.
            if is_plain_read
                && !is_error(response.status())
                && let Payload::Body(Content::Http1(exchange)) = response.body_mut()
            {
                poll_fn(|cx| exchange.poll_start(cx)).await?;
            }
            Ok(Forwarded { response, endpoint: Arc::clone(endpoint), in_flight: None })
        };
        let sent: Sent = sending.await;
        counting.outcome = Some(outcome(&sent));
        sent
    }

    fn repeats_errors(self, role: &Role) -> bool {
        role.version == Version::New && self.outgoing.request.method.is_idempotent()
    }

    /// Returns the result of the first attempt, unless it has failed and the request may be sent again.
    async fn repeat(
        self,
        first: Sent,
        endpoint: &Endpoint,
        role: &Role,
        mut retries: Retries,
        body: &mut Option<Box<RequestBody>>,
        latest_endpoint: &mut Option<SocketAddr>,
    ) -> Sent {
        let is_retried = match &first {
            Err(failure) => retries.allow(*failure, self.backend, endpoint, &self.outgoing.request.method),
            Ok(_) => {
                retries.failed += 1;
                false
            }
        };
        let is_repeated = self.repeats_errors(role) && outcome(&first) == Outcome::Failure;
        if !(is_retried || is_repeated) || !rewind(body) {
            return first;
        }
        if !is_retried {
            retries.excluded.push(endpoint.address);
        }
        better(first, self.send_to_old(retries, role.version == Version::New, body, latest_endpoint).await)
    }

    /// Sends the request to old endpoints, or to a canary if none can be reached. These attempts are not counted.
    async fn send_to_old(
        self,
        mut retries: Retries,
        mut may_reuse: bool,
        body: &mut Option<Box<RequestBody>>,
        latest_endpoint: &mut Option<SocketAddr>,
    ) -> Sent {
        let Self { backend, outgoing, .. } = self;
        let mut failure = Failure::NoEndpoints;
        while let Some(endpoint) = self.pick_old(&retries.excluded) {
            *latest_endpoint = Some(endpoint.address);
            let attempt =
                Attempt { outgoing, backend, endpoint: &endpoint, body: &mut *body, may_reuse, repeats_errors: false };
            failure = match attempt.send().await {
                Ok(response) => return Ok(Forwarded { response, endpoint, in_flight: None }),
                Err(failure) => failure,
            };
            if !retries.allow(failure, backend, &endpoint, &outgoing.request.method) || !rewind(body) {
                break;
            }
            may_reuse = false;
        }
        Err(failure)
    }

    fn pick_old(self, excluded: &[SocketAddr]) -> Option<Arc<Endpoint>> {
        let is_open = |endpoint: &Endpoint| !excluded.contains(&endpoint.address);
        self.draw(self.session, |it| is_open(it) && !it.state.is_canary()).or_else(|| self.draw(None, is_open))
    }

    /// The session's endpoint, or else one at random.
    fn draw(self, session: Option<&str>, is_candidate: impl Fn(&Endpoint) -> bool) -> Option<Arc<Endpoint>> {
        // A turn that fell on an unusable endpoint would go to the next one, whose share would then grow.
        let turn = || {
            let endpoints = self.backend.endpoints.load();
            let is_usable = |it: &Endpoint| is_candidate(it) && !it.state.health.is_avoided();
            let usable = Vec::from_iter((0..endpoints.len()).filter(|index| is_usable(&endpoints[*index])));
            fastrand::choice(usable).unwrap_or_else(|| fastrand::usize(..))
        };
        pick_among(self.backend, session, &is_candidate, turn)
    }
}

/// Whether to keep a request from a canary that may well be good. That is no reason to move a session.
fn is_in_doubt(counts: &Comparison) -> bool {
    // If only POSTs fail, fewer of them lower the canary's rate of failures. It must not sink so far that it passes.
    let is_suspect = counts.new.failures >= counts.new.requests().div_ceil(4) && counts.is_suspect();
    counts.new.overdue >= MAX_OVERDUE || (is_suspect && fastrand::u8(..SUSPECT_GETS_ONE_IN) > 0)
}

/// How an attempt has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    NoFailure,
    Failure,
    /// It failed for a reason that says nothing about the endpoint.
    Uncounted,
}

fn outcome(sent: &Sent) -> Outcome {
    match sent {
        Ok(forwarded) if is_error(forwarded.response.status()) => Outcome::Failure,
        Ok(_) => Outcome::NoFailure,
        Err(failure) if failure.is_of_endpoint() => Outcome::Failure,
        Err(_) => Outcome::Uncounted,
    }
}

fn is_good(sent: &Sent) -> bool {
    outcome(sent) == Outcome::NoFailure
}

/// The result of the later attempts, unless the first has a good response, the only response, or the only failure.
fn better(first: Sent, later: Sent) -> Sent {
    let says_more = match &later {
        Ok(_) => false,
        Err(failure) => *failure == Failure::NoEndpoints || (first.is_ok() && failure.is_of_endpoint()),
    };
    if says_more || is_good(&first) { first } else { later }
}

/// An attempt in flight, which is counted when this is dropped.
struct Counting<'a> {
    role: &'a Role,
    /// One for each tally of the role.
    started: Vec<Started>,
    /// `None` if the attempt is given up: the client has left, another attempt has won, or the request has expired.
    outcome: Option<Outcome>,
    timeout: Option<Duration>,
    expiry: Option<tokio::time::Instant>,
}

impl<'a> Counting<'a> {
    fn start(role: &'a Role, timeout: Option<Duration>, expiry: Option<tokio::time::Instant>) -> Self {
        let now = Instant::now();
        let started = role.tallies.iter().map(|tally| tally.start(role.version, now)).collect();
        Self { role, started, outcome: None, timeout, expiry }
    }
}

impl Drop for Counting<'_> {
    fn drop(&mut self) {
        let has_expired = self.expiry.is_some_and(|expiry| tokio::time::Instant::now() >= expiry);
        for (tally, started) in self.role.tallies.iter().zip(&self.started) {
            tally.end(started);
            let (version, time) = (self.role.version, started.time.elapsed());
            match self.outcome {
                Some(Outcome::Uncounted) => {}
                Some(outcome) => tally.count(version, time, outcome == Outcome::Failure),
                None if has_expired => tally.count(version, time, true),
                None => tally.count(version, time_of_given_up(time, self.timeout), false),
            }
        }
    }
}

/// The time to count for an attempt that was given up after `time`, on a route with this timeout.
///
/// Half of the timeout may be too early for a hanging canary to look slower than the old version. Four times as much is
/// enough, and cannot fail a canary unless it needs that half more often than the old version does.
fn time_of_given_up(time: Duration, timeout: Option<Duration>) -> Duration {
    timeout.filter(|timeout| time >= *timeout / 2).map_or(time, |timeout| timeout * 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_that_loses_after_half_of_the_timeout_counts_as_slower() {
        let millis = Duration::from_millis;
        for (time, timeout, expected) in [(700, None, 700), (400, Some(1000), 400), (700, Some(1000), 2000)] {
            assert_eq!(time_of_given_up(millis(time), timeout.map(millis)), millis(expected));
        }
    }

    #[test]
    fn a_suspect_canary_gets_an_eighth_of_its_share_while_it_fails_a_quarter() {
        fastrand::seed(1);
        for (failures, requests, expected) in [(0, 4, 800..=800), (4, 4, 50..=150), (4, 20, 800..=800)] {
            let mut counts = Comparison::default();
            (0..requests).for_each(|number| counts.new.count(Duration::ZERO, number < failures));
            (0..requests * 4).for_each(|_| counts.old.count(Duration::ZERO, false));
            assert_eq!((counts.is_suspect(), counts.is_failing()), (failures > 0, false));
            let sent = (0..800).filter(|_| !is_in_doubt(&counts)).count();
            assert!(expected.contains(&sent), "{failures} of {requests}: {sent}");
        }
    }
}
