//! Keeps one user's flood of requests out of the runtime's run queue.
//!
//! Each user has an account in each priority level, which is charged for the time that their requests compute. A light
//! user is never delayed. For a busy one, each poll of a request first takes a turn: it waits in the account's queue,
//! and then yields, so that everything else that is ready runs before it. A user above their share also sleeps while
//! another client is active, which leaves threads idle for that client.
//!
//! A turn ends before the poll begins. No request therefore waits for another to finish, and none can deadlock here.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::Rejection;

const MILLISECOND: u64 = 1_000_000;
/// Above this rate a user takes turns. It is far below the share, because turns waste no time, and because a flood
/// gets little CPU time from a server that competes with other processes.
const BUSY: Rate = Rate { divisor: 32, burst: 1000 * MILLISECOND, max_debt: 2000 * MILLISECOND };
/// Above this rate a user sleeps, if another client is active.
const SHARE: Rate = Rate { divisor: 4, burst: 400 * MILLISECOND, max_debt: 500 * MILLISECOND };
/// How long a client counts as active after a request. It is short, because a few nodes' heartbeats must not hold a
/// user to their share all the time.
const ACTIVE: u64 = 100 * MILLISECOND;
/// How long after a request a client is expected back. Its next request then finds few of a busy user's ahead of it.
const EXPECTED: u64 = 2000 * MILLISECOND;
/// The most that one poll is charged. A longer one was descheduled, or ran off the request threads.
pub(crate) const MAX_POLL: Duration = Duration::from_millis(2);
/// Turns at a time for each thread, while no other client is expected. Many turns share one check for IO.
const TURNS_PER_THREAD: u32 = 16;

/// A rate of CPU use. A user's debt is how long that rate takes to pay for what they have used, in nanoseconds.
struct Rate {
    /// The rate is the time of all threads divided by this.
    divisor: u64,
    /// The debt up to which the user is within the rate.
    burst: u64,
    max_debt: u64,
}

/// The accounts of all users.
pub(crate) struct Pacer {
    epoch: Instant,
    threads: u32,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    accounts: HashMap<u64, Arc<Account>>,
    /// The number of accounts at which the idle ones are removed.
    prune_at: usize,
    /// The account of the last request, and when it came.
    last: Option<(u64, u64)>,
    /// When the last request of any other account came.
    last_other: Option<u64>,
}

pub(crate) struct Account {
    key: u64,
    is_exempt: bool,
    /// When the debts at the two rates will be paid, in nanoseconds since the epoch.
    busy_until: AtomicU64,
    paid_at: AtomicU64,
    waiting: AtomicU32,
    arriving: Semaphore,
    /// Requests that have started may hold seats, so they do not queue behind new ones.
    resuming: Semaphore,
}

/// Counts a request among those that wait for a turn.
struct Waiting<'a>(&'a AtomicU32);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Pacer {
    pub fn new(threads: u32) -> Self {
        Self { epoch: Instant::now(), threads: threads.max(1), state: Mutex::default() }
    }

    fn clock(&self, now: Instant) -> u64 {
        nanos(now.saturating_duration_since(self.epoch))
    }

    /// Notes a request, and returns its account. An exempt account takes turns, but is never limited to its share.
    pub fn account(&self, key: u64, is_exempt: bool) -> Arc<Account> {
        let now = self.clock(Instant::now());
        let state = &mut *self.state.lock();
        if let Some((_, time)) = state.last.replace((key, now)).filter(|(last, _)| *last != key) {
            state.last_other = Some(time);
        }
        if state.accounts.len() >= state.prune_at {
            state
                .accounts
                .retain(|_, account| Arc::strong_count(account) > 1 || account.busy_until.load(Relaxed) > now);
            state.prune_at = state.accounts.len() * 2 + 64;
        }
        let turns = || Semaphore::new((self.threads * TURNS_PER_THREAD) as usize);
        let open = || {
            let (busy_until, paid_at, waiting) = Default::default();
            Arc::new(Account { key, is_exempt, busy_until, paid_at, waiting, arriving: turns(), resuming: turns() })
        };
        state.accounts.entry(key).or_insert_with(open).clone()
    }

    /// Charges the account for CPU time.
    pub fn charge(&self, account: &Account, time: Duration, now: Instant) {
        let now = self.clock(now);
        for (paid_at, rate) in [(&account.busy_until, BUSY), (&account.paid_at, SHARE)] {
            let cost = nanos(time).saturating_mul(rate.divisor) / u64::from(self.threads);
            let add = |paid_at: u64| Some(paid_at.max(now).saturating_add(cost).min(now + rate.max_debt));
            // The closure never declines.
            _ = paid_at.try_update(Relaxed, Relaxed, add);
        }
    }

    fn debt(&self, paid_at: &AtomicU64, now: Instant) -> u64 {
        paid_at.load(Relaxed).saturating_sub(self.clock(now))
    }

    /// The nanoseconds since the last request of any other account.
    fn alone_for(&self, account: &Account) -> u64 {
        let now = self.clock(Instant::now());
        let state = self.state.lock();
        let other = state.last.filter(|(key, _)| *key != account.key).map(|(_, time)| time).or(state.last_other);
        other.map_or(u64::MAX, |time| now.saturating_sub(time))
    }

    /// Whether the account's requests must take turns.
    fn is_heavy(&self, account: &Account, now: Instant) -> bool {
        let is_over = account.waiting.load(Relaxed) > 0 || self.debt(&account.busy_until, now) > BUSY.burst;
        is_over && (!account.is_exempt || self.alone_for(account) < ACTIVE)
    }

    async fn turn(&self, account: &Account, queue: &Semaphore) {
        account.waiting.fetch_add(1, Relaxed);
        let _waiting = Waiting(&account.waiting);
        let alone_for = self.alone_for(account);
        let debt = || self.debt(&account.paid_at, Instant::now());
        // A user who is held to their share stays just below the burst.
        let is_limited = || alone_for < ACTIVE && !account.is_exempt && debt() > SHARE.burst / 2;
        let at_a_time = match alone_for < EXPECTED {
            true if is_limited() => (self.threads / 2).max(1),
            true => self.threads,
            false => self.threads * TURNS_PER_THREAD,
        };
        // The semaphore is never closed.
        let _turn = queue.acquire_many(self.threads * TURNS_PER_THREAD / at_a_time).await;
        let excess = debt().saturating_sub(SHARE.burst);
        if is_limited() && excess > 0 {
            tokio::time::sleep(Duration::from_nanos(excess)).await;
        }
        tokio::task::yield_now().await;
    }

    /// Runs a request on its account. `paced` is called if its start is delayed.
    ///
    /// # Errors
    /// It did not start within `max_wait`. An exempt request starts then instead.
    pub async fn run<F: Future>(
        &self,
        account: &Account,
        max_wait: Duration,
        paced: impl FnOnce(),
        mut request: Pin<&mut F>,
    ) -> Result<F::Output, Rejection> {
        // The turns are boxed, so that the future of an undelayed request stays small.
        if self.is_heavy(account, Instant::now()) {
            paced();
            let turn = Box::pin(tokio::time::timeout(max_wait, self.turn(account, &account.arriving)));
            if turn.await.is_err() && !account.is_exempt {
                return Err(Rejection::TimeOut);
            }
        }
        let (mut has_turn, mut turn) = (true, None);
        let poll = |context: &mut Context<'_>| {
            let start = Instant::now();
            if !std::mem::take(&mut has_turn) && turn.is_none() && self.is_heavy(account, start) {
                turn = Some(Box::pin(self.turn(account, &account.resuming)));
            }
            if turn.as_mut().is_some_and(|turn| turn.as_mut().poll(context).is_pending()) {
                return Poll::Pending;
            }
            turn = None;
            let polled = request.as_mut().poll(context);
            let end = Instant::now();
            self.charge(account, (end - start).min(MAX_POLL), end);
            polled
        };
        Ok(std::future::poll_fn(poll).await)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::pin::pin;

    use tokio::task::JoinSet;

    use super::*;

    const FLOODER: u64 = 1;
    const OTHER: u64 = 2;

    /// Requests cost 1 ms on the paused clock. With two threads, a user's share is one request every 2 ms.
    #[derive(Clone)]
    struct Server {
        pacer: Arc<Pacer>,
        served: Arc<Mutex<Vec<u64>>>,
    }

    impl Server {
        fn new() -> Self {
            Self { pacer: Arc::new(Pacer::new(2)), served: Arc::default() }
        }

        async fn request(self, user: u64, is_exempt: bool) -> Result<(), Rejection> {
            let account = self.pacer.account(user, is_exempt);
            let work = pin!(async {
                self.served.lock().push(user);
                self.pacer.charge(&account, Duration::from_millis(1), Instant::now());
            });
            self.pacer.run(&account, Duration::from_secs(10), || {}, work).await
        }

        fn flood(&self, requests: usize, is_exempt: bool) -> JoinSet<Result<(), Rejection>> {
            (0..requests).map(|_| self.clone().request(FLOODER, is_exempt)).collect()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn another_user_overtakes_a_flood() {
        // The first flood is far below its share.
        for (is_exempt, used_millis) in [(false, 70), (false, 150), (true, 150)] {
            let server = Server::new();
            server.clone().request(OTHER, false).await.unwrap();
            server.pacer.charge(
                &server.pacer.account(FLOODER, is_exempt),
                Duration::from_millis(used_millis),
                Instant::now(),
            );
            let flood = server.flood(40, is_exempt);
            tokio::spawn(server.clone().request(OTHER, false)).await.unwrap().unwrap();
            assert!(flood.join_all().await.iter().all(Result::is_ok));
            let served = server.served.lock();
            let overtaken = served.iter().rev().take_while(|user| **user == FLOODER).count();
            assert!(overtaken >= 38, "{served:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_held_to_its_share_only_if_it_is_limited_and_has_company() {
        for (is_exempt, has_company, expected) in [(false, true, 300..700), (false, false, 0..1), (true, true, 0..1)] {
            let (server, start) = (Server::new(), Instant::now());
            if has_company {
                server.clone().request(OTHER, false).await.unwrap();
            }
            assert!(server.flood(500, is_exempt).join_all().await.iter().all(Result::is_ok));
            assert!(expected.contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_past_heartbeat_does_not_make_an_exempt_user_take_turns() {
        let server = Server::new();
        server.clone().request(OTHER, false).await.unwrap();
        tokio::time::advance(Duration::from_millis(500)).await;
        let account = server.pacer.account(FLOODER, true);
        server.pacer.charge(&account, Duration::from_secs(1), Instant::now());
        assert!(!server.pacer.is_heavy(&account, Instant::now()));
        server.clone().request(OTHER, false).await.unwrap();
        assert!(server.pacer.is_heavy(&account, Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_past_heartbeat_does_not_hold_a_user_to_their_share() {
        let server = Server::new();
        server.clone().request(OTHER, false).await.unwrap();
        tokio::time::advance(Duration::from_millis(500)).await;
        let start = Instant::now();
        assert!(server.flood(500, false).join_all().await.iter().all(Result::is_ok));
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_get_no_turn_in_time_are_rejected_and_idle_accounts_are_removed() {
        let server = Server::new();
        server.clone().request(OTHER, false).await.unwrap();
        let results = server.flood(6000, false).join_all().await;
        let rejected = results.iter().filter(|result| **result == Err(Rejection::TimeOut)).count();
        assert!((1..2000).contains(&rejected), "{rejected}");
        (10..1000).for_each(|user| drop(server.pacer.account(user, false)));
        assert!(server.pacer.state.lock().accounts.len() < 100);
    }
}
