//! Shares the requests that waited for a Service to wake among its Pods, including those that are still starting.
//!
//! A request that has been sent cannot be taken back. So each endpoint gets only as many at a time as its autoscaler
//! plans for, and the others wait here for an endpoint to respond or to appear.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use demand::Capacity;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::table::{Backend, Endpoint};

/// An endpoint's share doubles this often, because the app may well serve more at once, and no other Pod may come.
const DOUBLING: Duration = Duration::from_secs(5);

/// The queue of one backend on this node.
#[derive(Default)]
pub(crate) struct Backlog {
    state: Mutex<State>,
    /// Held by the first request of the queue. Tokio's mutex is fair.
    head: tokio::sync::Mutex<()>,
    freed: Notify,
}

#[derive(Default)]
struct State {
    queued: usize,
    /// Since when the queue has had requests, and an endpoint that accepts them.
    since: Option<Instant>,
    /// The requests from the queue that each endpoint has not responded to.
    sent: HashMap<SocketAddr, u32>,
}

/// A request's place at an endpoint. Dropping it makes room for the next.
pub(super) struct Slot<'a> {
    backlog: &'a Backlog,
    pub endpoint: Arc<Endpoint>,
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let sent = &mut self.backlog.state.lock().sent;
        if let Some(others) = sent.remove(&self.endpoint.address).map(|count| count - 1).filter(|count| *count > 0) {
            sent.insert(self.endpoint.address, others);
        }
        self.backlog.freed.notify_waiters();
    }
}

impl Backlog {
    /// Whether a new request would overtake others.
    pub(super) fn has_requests(&self) -> bool {
        self.state.lock().queued > 0
    }

    /// Starts the shares again, because the endpoints do not listen yet.
    pub(super) fn restart(&self) {
        self.state.lock().since = None;
    }

    /// Waits for room at an endpoint that `is_open`. Returns `None` if there is no such endpoint any more.
    pub(super) async fn take(
        &self,
        backend: &Backend,
        capacity: Capacity,
        is_open: impl Fn(&Endpoint) -> bool,
    ) -> Option<Slot<'_>> {
        self.state.lock().queued += 1;
        let _leave = task::defer(|| {
            let state = &mut *self.state.lock();
            state.queued -= 1;
            state.since = state.since.filter(|_| state.queued > 0);
        });
        let _head = self.head.lock().await;
        loop {
            let (changed, freed) = (backend.changed.notified(), self.freed.notified());
            let next_doubling = {
                let (endpoints, state) = (backend.endpoints.load(), &mut *self.state.lock());
                let sent = |endpoint: &Endpoint| state.sent.get(&endpoint.address).copied().unwrap_or(0);
                let open = || endpoints.iter().filter(|endpoint| is_open(endpoint));
                let endpoint = open().min_by_key(|it| (it.state.health.is_avoided(), sent(it)))?;
                let (count, since) = (sent(endpoint), *state.since.get_or_insert_with(Instant::now));
                let doublings = u32::try_from(since.elapsed().as_secs() / DOUBLING.as_secs()).unwrap_or(u32::MAX);
                let listening = open().filter(|endpoint| !endpoint.state.health.is_avoided()).count();
                let is_complete = u32::try_from(listening).is_ok_and(|count| count >= capacity.max_replicas);
                if is_complete || count < capacity.concurrency.saturating_mul(2_u32.saturating_pow(doublings)) {
                    state.sent.insert(endpoint.address, count + 1);
                    return Some(Slot { backlog: self, endpoint: Arc::clone(endpoint) });
                }
                since + DOUBLING * (doublings + 1)
            };
            tokio::select! {
                () = changed => {}
                () = freed => {}
                () = tokio::time::sleep_until(next_doubling) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use demand::Mode;
    use futures::stream::FuturesUnordered;
    use futures::{FutureExt as _, StreamExt as _};

    use super::*;
    use crate::table::Autoscaled;

    #[tokio::test(start_paused = true)]
    async fn each_endpoint_gets_its_share_until_no_other_can_come() {
        let (backend, backlog) = (Backend::new("shop/web:80".to_owned()), Backlog::default());
        let capacity = Capacity { concurrency: 2, max_replicas: 3 };
        let ledger = demand::Ledger::default();
        let set_endpoints = |count: u16| {
            let meter = ledger.meter("shop", "web");
            let addresses = (1..=count).map(|port| SocketAddr::from(([10, 0, 0, 1], port))).collect();
            backend.update(
                addresses,
                Vec::new(),
                Some(Autoscaled { mode: Mode::Wake, capacity: Some(capacity), meter }),
            );
        };
        let mut queue: FuturesUnordered<_> = (0..19).map(|_| backlog.take(&backend, capacity, |_| true)).collect();
        let mut slots = Vec::new();
        let mut shares = |responses: usize| {
            slots.drain(..responses);
            // The stream yields now and then although it has more.
            (0..100).for_each(|_| slots.extend(queue.next().now_or_never().flatten().flatten()));
            [1, 2, 3].map(|port| slots.iter().filter(|slot| slot.endpoint.address.port() == port).count())
        };
        set_endpoints(1);
        assert_eq!(shares(0), [2, 0, 0]);
        assert_eq!(shares(1), [2, 0, 0]);
        set_endpoints(2);
        assert_eq!(shares(0), [2, 2, 0]);
        tokio::time::sleep(DOUBLING + Duration::from_secs(1)).await;
        assert_eq!(shares(0), [4, 4, 0]);
        set_endpoints(3);
        assert_eq!(shares(0), [6, 6, 6]);
        assert!(!backlog.has_requests());
    }
}
