//! Counts one Service's traffic on one node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, watch};

use crate::{Endpoints, Load, Pauses};

/// The time over which traffic is averaged. It is short, so that a jump shows at once.
pub const WINDOW: Duration = Duration::from_secs(2);
const SLOT: Duration = Duration::from_millis(250);
/// The slots of the window, and the one that is being filled.
const SLOTS: usize = 9;

/// Whether a connection is open that the Ingress does not see. It may block.
type ConnectionCheck = Arc<dyn Fn() -> bool + Send + Sync>;

/// The counters of one Service. They live as long as the Ingress or the service proxy holds them.
pub struct Meter {
    state: Mutex<State>,
    has_connections: Mutex<Option<ConnectionCheck>>,
    /// Signalled by the first traffic after an idle window.
    woken: watch::Sender<()>,
    resumed: Notify,
}

#[derive(Clone, Copy, Default)]
struct Slot {
    requests: u64,
    /// The integral of the requests in flight.
    busy: Duration,
}

struct State {
    in_flight: u32,
    /// Those of the requests in flight that are no load.
    waiting: u32,
    /// The newest first.
    slots: [Slot; SLOTS],
    slot_start: Instant,
    counted_until: Instant,
    last_traffic: Option<Instant>,
    pauses: Pauses,
}

impl State {
    fn advance(&mut self, now: Instant) {
        if now.duration_since(self.slot_start) > WINDOW + SLOT {
            self.slot_start = now.checked_sub(WINDOW + SLOT).unwrap_or(now);
            (self.slots, self.counted_until) = ([Slot::default(); SLOTS], self.slot_start);
        }
        while self.counted_until < now {
            let end = now.min(self.slot_start + SLOT);
            self.slots[0].busy += end.duration_since(self.counted_until) * (self.in_flight - self.waiting);
            self.counted_until = end;
            if end == self.slot_start + SLOT {
                self.slots.rotate_right(1);
                (self.slots[0], self.slot_start) = (Slot::default(), end);
            }
        }
    }

    fn is_active(&self, now: Instant) -> bool {
        self.in_flight > 0 || self.last_traffic.is_some_and(|at| now.duration_since(at) < WINDOW)
    }
}

impl Meter {
    pub(crate) fn new(woken: watch::Sender<()>, now: Instant) -> Self {
        let state = State {
            in_flight: 0,
            waiting: 0,
            slots: [Slot::default(); SLOTS],
            slot_start: now,
            counted_until: now,
            last_traffic: None,
            pauses: Pauses::default(),
        };
        Self { state: Mutex::new(state), has_connections: Mutex::default(), woken, resumed: Notify::new() }
    }

    /// Counts a request, which is in flight until the result is dropped.
    pub fn begin(self: &Arc<Self>) -> InFlight {
        self.begin_at(Instant::now());
        InFlight { meter: Arc::clone(self), is_waiting: false }
    }

    fn begin_at(&self, now: Instant) {
        self.record(now, |state| {
            state.in_flight += 1;
            state.slots[0].requests += 1;
        });
    }

    /// Counts traffic that keeps the Service awake, but is no request.
    pub fn note_connection(&self) {
        self.record(Instant::now(), |_| {});
    }

    fn record(&self, now: Instant, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        let was_active = state.is_active(now);
        state.advance(now);
        change(&mut state);
        state.last_traffic = Some(now);
        drop(state);
        if !was_active {
            self.woken.send_replace(());
        }
    }

    /// Sets how to find the open connections that keep the Service awake.
    pub fn set_connection_check(&self, check: impl Fn() -> bool + Send + Sync + 'static) {
        *self.has_connections.lock() = Some(Arc::new(check));
    }

    /// `None` if the window had no traffic.
    pub(crate) fn load(&self, now: Instant) -> Option<Load> {
        let mut state = self.state.lock();
        if !state.is_active(now) {
            return None;
        }
        state.advance(now);
        let seconds = (WINDOW + now.duration_since(state.slot_start)).as_secs_f64();
        let average = |total: f64| (total * 1000.0 / seconds) as u64;
        Some(Load {
            in_flight: average(state.slots.iter().map(|slot| slot.busy.as_secs_f64()).sum()),
            per_second: average(state.slots.iter().map(|slot| slot.requests as f64).sum()),
        })
    }

    /// See [`crate::Ledger::pause`].
    pub(crate) fn pause(&self, endpoints: &Endpoints, now: impl Fn() -> Instant) -> bool {
        let check = self.has_connections.lock().clone();
        if check.is_some_and(|has_connections| has_connections()) {
            return false;
        }
        let (mut state, now) = (self.state.lock(), now());
        let is_idle = !state.is_active(now);
        if is_idle {
            state.pauses.begin(endpoints, now);
        }
        is_idle
    }

    pub(crate) fn extend(&self, endpoints: &Endpoints) {
        self.state.lock().pauses.begin(endpoints, Instant::now());
    }

    /// The endpoints that are about to be deleted. Call it after [`Self::begin`]: a request then either prevents a
    /// pause or sees it.
    pub fn pauses(&self) -> Pauses {
        let pauses = &mut self.state.lock().pauses;
        pauses.expire(Instant::now());
        pauses.clone()
    }

    pub(crate) fn resume(&self, endpoints: &Endpoints) {
        self.state.lock().pauses.end(endpoints);
        self.resumed.notify_waiters();
    }

    /// Completes at the next [`crate::Ledger::resume`] after this call.
    pub fn resumed(&self) -> Notified<'_> {
        self.resumed.notified()
    }
}

/// A request or a stream that has not ended.
pub struct InFlight {
    meter: Arc<Meter>,
    is_waiting: bool,
}

impl InFlight {
    /// A request that waits for the first Pod keeps its Service awake. But it is no load, because the number of such
    /// requests shows how long the Pod takes to start, and not how many Pods are needed.
    pub fn set_waiting(&mut self, is_waiting: bool) {
        if std::mem::replace(&mut self.is_waiting, is_waiting) != is_waiting {
            self.meter.record(Instant::now(), |state| if is_waiting { state.waiting += 1 } else { state.waiting -= 1 });
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.meter.record(Instant::now(), |state| {
            state.in_flight -= 1;
            state.waiting -= u32::from(self.is_waiting);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_is_the_average_of_the_window() {
        let start = Instant::now();
        let (meter, at) = (Meter::new(watch::Sender::new(()), start), |millis| start + Duration::from_millis(millis));
        assert_eq!(meter.load(at(5000)), None);
        (0..4).for_each(|_| meter.begin_at(at(5000)));
        assert_eq!(meter.load(at(6000)), Some(Load { in_flight: 2000, per_second: 2000 }));
        assert_eq!(meter.load(at(60_000)), Some(Load { in_flight: 4000, per_second: 0 }));
        (0..4).for_each(|_| meter.record(at(60_000), |state| state.in_flight -= 1));
        assert_eq!(meter.load(at(61_500)), Some(Load { in_flight: 1000, per_second: 0 }));
        assert_eq!(meter.load(at(62_000)), None);
    }

    #[test]
    fn a_waiting_request_is_traffic_but_no_load() {
        let meter = Arc::new(Meter::new(watch::Sender::new(()), Instant::now()));
        let (mut request, in_minutes) = (meter.begin(), |count| Instant::now() + Duration::from_mins(count));
        request.set_waiting(true);
        assert_eq!(meter.load(in_minutes(1)), Some(Load::default()));
        request.set_waiting(false);
        assert_eq!(meter.load(in_minutes(2)).map(|load| load.in_flight.div_ceil(10)), Some(100));
    }

    #[test]
    fn only_an_idle_service_pauses() {
        let meter = Arc::new(Meter::new(watch::Sender::new(()), Instant::now()));
        let (request, later) = (meter.begin(), || Instant::now() + Duration::from_secs(3600));
        let (pause, is_paused) = (|| meter.pause(&Endpoints::All, later), || meter.pauses().first_end().is_some());
        assert!(!pause());
        drop(request);
        meter.set_connection_check(|| true);
        assert!(!pause() && !is_paused());
        meter.set_connection_check(|| false);
        assert!(pause() && is_paused());
        meter.resume(&Endpoints::All);
        assert!(!is_paused());
    }
}
