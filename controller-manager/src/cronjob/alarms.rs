//! Queues CronJobs at wall-clock times.
//!
//! The work queue's delays use the monotonic clock, which ignores clock steps and stops while the machine is suspended.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api::NamespacedName;
use client::WorkQueue;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The longest time for which a jump of the wall clock goes unnoticed.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// At most one alarm for each CronJob. No timer runs while there is none.
#[derive(Default)]
pub struct Alarms {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    times: HashMap<NamespacedName, Timestamp>,
    /// The alarm that the timer waits for. Setting a later one need not wake it.
    earliest: Option<Timestamp>,
}

impl Alarms {
    /// Replaces the key's alarm.
    pub fn set(&self, key: NamespacedName, time: Timestamp) {
        self.insert(&mut self.state.lock(), key, time);
    }

    /// Sets the key's alarm unless it has an earlier one, which may come from a newer version of the CronJob.
    pub fn set_no_later(&self, key: NamespacedName, time: Timestamp) {
        let mut state = self.state.lock();
        if state.times.get(&key).is_none_or(|current| time < *current) {
            self.insert(&mut state, key, time);
        }
    }

    fn insert(&self, state: &mut State, key: NamespacedName, time: Timestamp) {
        state.times.insert(key, time);
        if state.earliest.is_none_or(|earliest| time < earliest) {
            self.changed.notify_one();
        }
    }

    /// Removes the key's alarm.
    pub fn clear(&self, key: &NamespacedName) {
        self.state.lock().times.remove(key);
    }

    /// Adds each key to the queue once `clock` reaches its alarm. Returns when `stop` is cancelled.
    pub async fn run(
        self: Arc<Self>,
        queue: WorkQueue<NamespacedName>,
        stop: CancellationToken,
        clock: impl Fn() -> Timestamp,
    ) {
        loop {
            let wait = self.queue_due(&queue, clock());
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.changed.notified() => {}
                () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            }
        }
    }

    /// Queues the keys that are due and returns how long to sleep, if any alarm remains.
    fn queue_due(&self, queue: &WorkQueue<NamespacedName>, now: Timestamp) -> Option<Duration> {
        let mut state = self.state.lock();
        state.times.extract_if(|_, time| *time <= now).for_each(|(key, _)| queue.add(key));
        state.earliest = state.times.values().min().copied();
        state.earliest.map(|next| next.duration_since(now).unsigned_abs().min(CLOCK_CHECK_INTERVAL))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::atomic::{AtomicI64, Ordering};

    use super::*;

    fn key(name: &str) -> NamespacedName {
        NamespacedName { namespace: "ns".to_owned(), name: name.to_owned() }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn keeps_the_earlier_alarm_and_needs_no_timer_without_one() {
        let (alarms, queue) = (Alarms::default(), WorkQueue::new());
        alarms.set_no_later(key("a"), at(3));
        alarms.set_no_later(key("a"), at(5));
        assert_eq!(alarms.queue_due(&queue, at(0)), Some(Duration::from_secs(3)));
        alarms.set(key("a"), at(7));
        assert_eq!(alarms.queue_due(&queue, at(3)), Some(Duration::from_secs(4)));
        alarms.clear(&key("a"));
        assert_eq!(alarms.queue_due(&queue, at(9)), None);
        assert!(queue.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn follows_jumps_of_the_wall_clock() {
        let (alarms, queue, clock) = (Arc::new(Alarms::default()), WorkQueue::new(), Arc::new(AtomicI64::new(1000)));
        let read = Arc::clone(&clock);
        let now = move || at(read.load(Ordering::Relaxed));
        tokio::spawn(Arc::clone(&alarms).run(queue.clone(), CancellationToken::new(), now));
        alarms.set(key("soon"), at(1005));
        alarms.set(key("tomorrow"), at(87_400));
        for (second, queued) in [(1000, 0), (0, 0), (1005, 1), (90_000, 2)] {
            clock.store(second, Ordering::Relaxed);
            tokio::time::sleep(CLOCK_CHECK_INTERVAL + Duration::from_secs(1)).await;
            assert_eq!(queue.len(), queued, "at {second}");
        }
    }
}
