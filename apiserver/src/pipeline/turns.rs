//! Queues the writers of an object from the moment that two of them have collided, until none is left.
//!
//! This only saves work and keeps it fair. The store's comparison of revisions is what makes writes correct.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::rows::Row;

/// A queue pauses after this many turns. Otherwise the server that leads the store, which is the first to see each
/// write, would win every race against the other servers.
const TURNS_BETWEEN_PAUSES: u32 = 8;
/// A pause lasts two turns, so that another server can lose one attempt and finish the next, but no longer than this.
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// A pause during which another server wrote is repeated, so that a third one gets its chance when that one pauses.
const MAX_PAUSES: usize = 8;

/// The queues of one server.
pub struct Turns {
    /// By storage key. There is at most one for each request in flight.
    queues: parking_lot::Mutex<HashMap<String, Arc<Mutex<Queue>>>>,
    has_other_servers: bool,
}

#[derive(Default)]
struct Queue {
    turns: u32,
    last_turn: Duration,
}

/// The right to write an object, which passes to the next writer on drop.
pub struct Turn<'a> {
    queue: OwnedMutexGuard<Queue>,
    began: Instant,
    /// Dropped after `queue`, so that it can tell whether the queue is still in use.
    _place: Place<'a>,
}

/// A place in a queue. The last one removes the queue, also if its request is cancelled while it waits.
struct Place<'a> {
    turns: &'a Turns,
    key: String,
    queue: Option<Arc<Mutex<Queue>>>,
}

impl Turns {
    /// Queues pause only if the cluster can have other servers.
    pub fn new(has_other_servers: bool) -> Self {
        Self { queues: parking_lot::Mutex::default(), has_other_servers }
    }

    /// Waits for a turn if the object has a queue. `key` is its key in the cache.
    pub async fn take_if_contended(&self, row: &Row, key: &str) -> Option<Turn<'_>> {
        let is_contended = {
            let queues = self.queues.lock();
            !queues.is_empty() && queues.contains_key(&storage_key(row, key))
        };
        if is_contended { Some(self.take(row, key).await) } else { None }
    }

    /// Waits for a turn, in the order of arrival.
    pub async fn take(&self, row: &Row, key: &str) -> Turn<'_> {
        // Boxed, so that the futures of uncontended writes do not grow.
        Box::pin(self.wait(storage_key(row, key), || row.cache.get(key).map(|cached| cached.revision))).await
    }

    async fn wait(&self, key: String, revision: impl Fn() -> Option<i64>) -> Turn<'_> {
        let queue = self.queues.lock().entry(key.clone()).or_default().clone();
        let place = Place { turns: self, key, queue: Some(queue.clone()) };
        let mut queue = queue.lock_owned().await;
        queue.turns = queue.turns.wrapping_add(1);
        if self.has_other_servers && queue.turns.is_multiple_of(TURNS_BETWEEN_PAUSES) {
            for _ in 0..MAX_PAUSES {
                let before = revision();
                tokio::time::sleep((queue.last_turn * 2).min(MAX_PAUSE)).await;
                if revision() == before {
                    break;
                }
            }
        }
        Turn { queue, began: Instant::now(), _place: place }
    }
}

fn storage_key(row: &Row, key: &str) -> String {
    format!("{}{key}", row.cache.key_prefix)
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.queue.last_turn = self.began.elapsed();
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut queues = self.turns.queues.lock();
        self.queue = None;
        if queues.get(&self.key).is_some_and(|queue| Arc::strong_count(queue) == 1) {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn writers_go_in_order_and_leave_nothing_behind() {
        let turns = Turns::new(false);
        let wait = |key: &str| Box::pin(turns.wait(key.to_owned(), || None));
        let first = wait("a").await;
        let (mut second, mut cancelled, mut third) = (wait("a"), wait("a"), wait("a"));
        assert!([&mut second, &mut cancelled, &mut third].into_iter().all(|waiting| waiting.now_or_never().is_none()));
        assert!(wait("b").now_or_never().is_some());
        drop((first, cancelled));
        assert!((&mut third).now_or_never().is_none());
        drop(second.await);
        assert_eq!(turns.queues.lock().len(), 1);
        drop(third);
        assert!(turns.queues.lock().is_empty());
    }
}
