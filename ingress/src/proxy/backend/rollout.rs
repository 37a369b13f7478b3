//! Forwarding while a backend has both a canary and old endpoints: counts each request's first attempt, and sends
//! what the canary fails to an old endpoint.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{Either, select};

use super::{Attempt, Failure, Forwarded, Payload, Retries, is_error, pick_among, rewind};
use crate::proxy::body::{Content, RequestBody};
use crate::proxy::headers::Outgoing;
use crate::table::rollout::{Role, Started, Version};
use crate::table::{Backend, Endpoint};

/// A canary with this many overdue attempts may be hanging.
const MAX_OVERDUE: u64 = 3;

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
                // A session's long polls are overdue on a good canary too, and must not break it.
                let may_hang = counts.new.overdue >= MAX_OVERDUE && !is_pinned;
                if self.is_plain_read(body) && !is_pinned {
                    self.hedge(&endpoint, &role, retries, counts.old.delay(), latest_endpoint).await
                } else if may_hang || counts.is_failing() {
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
            return first.sent;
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
        let timeout = self.outgoing.route.options.filters.as_ref().and_then(|filters| filters.timeout);
        let delay = timeout.map_or(delay, |timeout| delay.min(timeout / 2));
        let (mut first_body, mut second_body, may_reuse) = (None, None, retries.failed == 0);
        let mut first = pin!(self.send_first(canary, role, may_reuse, &mut first_body));
        if let Ok(first) = tokio::time::timeout(delay, first.as_mut()).await {
            return self.repeat(first, canary, role, retries, &mut second_body, latest_endpoint).await;
        }
        retries.excluded.push(canary.address);
        retries.failed += 1;
        let second = pin!(self.send_to_old(retries, true, &mut second_body, latest_endpoint));
        match select(first, second).await {
            Either::Left((first, _)) if is_good(&first.sent) => first.sent,
            Either::Right((second, _)) if is_good(&second) => second,
            Either::Left((first, second)) => first.or(second.await),
            Either::Right((second, first)) => first.await.or(second),
        }
    }

    async fn send_first<'r>(
        self,
        endpoint: &Arc<Endpoint>,
        role: &'r Role,
        may_reuse: bool,
        body: &mut Option<Box<RequestBody>>,
    ) -> First<'r> {
        let Self { backend, outgoing, .. } = self;
        let (is_plain_read, repeats_errors) = (self.is_plain_read(body), self.repeats_errors(role));
        let mut counting = Counting::start(role);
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
        counting.end(outcome(&sent));
        First { sent, counting }
    }

    fn repeats_errors(self, role: &Role) -> bool {
        role.version == Version::New && self.outgoing.request.method.is_idempotent()
    }

    /// Returns the result of the first attempt, unless it has failed and the request may be sent again.
    async fn repeat(
        self,
        first: First<'_>,
        endpoint: &Endpoint,
        role: &Role,
        mut retries: Retries,
        body: &mut Option<Box<RequestBody>>,
        latest_endpoint: &mut Option<SocketAddr>,
    ) -> Sent {
        let is_retried = match &first.sent {
            Err(failure) => retries.allow(*failure, self.backend, endpoint, &self.outgoing.request.method),
            Ok(_) => {
                retries.failed += 1;
                false
            }
        };
        let is_repeated = self.repeats_errors(role) && outcome(&first.sent) == Outcome::Failure;
        if !(is_retried || is_repeated) || !rewind(body) {
            return first.sent;
        }
        if !is_retried {
            retries.excluded.push(endpoint.address);
        }
        first.or(self.send_to_old(retries, role.version == Version::New, body, latest_endpoint).await)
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
        pick_among(self.backend, session, is_candidate, || fastrand::usize(..))
    }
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

/// A request's first attempt, which is the one that counts.
struct First<'a> {
    sent: Sent,
    counting: Counting<'a>,
}

impl First<'_> {
    /// The result of the later attempts, unless this one has a good response, the only response, or the only failure.
    fn or(self, later: Sent) -> Sent {
        let Self { sent, mut counting } = self;
        // The canary is not to blame for a request that the old version fails too.
        if counting.role.version == Version::New && [&sent, &later].iter().all(|it| outcome(it) == Outcome::Failure) {
            counting.outcome = Outcome::NoFailure;
        }
        let says_more = match &later {
            Ok(_) => false,
            Err(failure) => *failure == Failure::NoEndpoints || (sent.is_ok() && failure.is_of_endpoint()),
        };
        if says_more || is_good(&sent) { sent } else { later }
    }
}

/// Counts an attempt when it is dropped. One that has not ended, as when the client has left or another attempt has
/// won, counts with its time so far and as no failure.
struct Counting<'a> {
    role: &'a Role,
    began: Instant,
    /// One for each tally of the role, until the attempt ends.
    in_flight: Vec<Started>,
    duration: Option<Duration>,
    outcome: Outcome,
}

impl<'a> Counting<'a> {
    fn start(role: &'a Role) -> Self {
        let began = Instant::now();
        let in_flight = role.tallies.iter().map(|tally| tally.start(role.version, began)).collect();
        Self { role, began, in_flight, duration: None, outcome: Outcome::NoFailure }
    }

    /// Returns the attempt's duration. Only the first call sets that.
    fn end(&mut self, outcome: Outcome) -> Duration {
        self.role.tallies.iter().zip(self.in_flight.drain(..)).for_each(|(tally, started)| tally.end(&started));
        self.outcome = outcome;
        *self.duration.get_or_insert(self.began.elapsed())
    }
}

impl Drop for Counting<'_> {
    fn drop(&mut self) {
        let duration = self.end(self.outcome);
        if self.outcome != Outcome::Uncounted {
            let is_failure = self.outcome == Outcome::Failure;
            self.role.tallies.iter().for_each(|tally| tally.count(self.role.version, duration, is_failure));
        }
    }
}
