//! Runs the engine on a thread of its own: requests queue up while a group is being synced and share the next one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};

use crate::core::cluster::Cluster;
use crate::core::state::State;
use crate::engine::{Engine, Input, Output};
use crate::kv::Error;
use crate::member::Standing;
use crate::wal::recover::io_error;

/// Requests that one group takes at most.
const GROUP: usize = 4096;

/// For so many turns after one that several requests shared, others are expected to share theirs.
const SHARED: u32 = 16;

/// How long a lone request's answer is looked out for before its task goes to sleep, where the disk syncs that soon: to
/// wake a sleeping processor takes half as long again.
pub const SOON: Duration = Duration::from_micros(400);

/// An answer, and the room that its request took: whoever gets it gives that back, or the channel if nobody waits.
pub type Answered = (Result<Output, Error>, Option<OwnedSemaphorePermit>);

pub struct Waiter {
    pub answer: oneshot::Sender<Answered>,
    /// What the request takes of the bytes that may be under way, until the engine is done with it.
    pub room: Option<OwnedSemaphorePermit>,
}

impl Waiter {
    fn tell(self, result: Result<Output, Error>) {
        // A waiter that went away does not want to know.
        drop(self.answer.send((result, self.room)));
    }
}

/// One request on its way to the engine's thread.
pub struct Submission {
    /// Unique among the requests under way; inside a proposal too.
    pub id: u64,
    pub input: Input,
    /// `None` when nobody waits.
    pub waiter: Option<Waiter>,
}

#[derive(Default)]
struct Queue {
    submissions: Vec<Submission>,
    /// The thread is parked, or about to be, and must be woken.
    idle: bool,
    /// Requests came one by one lately, and the last was answered [`SOON`].
    one_by_one: bool,
    closing: bool,
    thread: Option<Thread>,
}

/// The way into the engine's thread. What is in the queue is bounded by who submits.
#[derive(Clone, Default)]
pub struct Inbox {
    queue: Arc<Mutex<Queue>>,
}

impl Inbox {
    /// Whether the request will be answered alone, and by a fast disk.
    pub fn submit(&self, submission: Submission) -> Result<bool, Error> {
        let mut queue = self.queue.lock();
        if queue.closing {
            return Err(Error::Stopped);
        }
        queue.submissions.push(submission);
        let wake = if std::mem::take(&mut queue.idle) { queue.thread.clone() } else { None };
        let is_alone = wake.is_some() && queue.one_by_one;
        drop(queue);
        if let Some(thread) = wake {
            thread.unpark();
        }
        Ok(is_alone)
    }

    /// Refuses further requests; the thread ends when it has answered those it has.
    pub fn close(&self) {
        let mut queue = self.queue.lock();
        queue.closing = true;
        queue.idle = false;
        if let Some(thread) = queue.thread.clone() {
            thread.unpark();
        }
    }

    /// Up to [`GROUP`] requests, and whether that was all and no more will come.
    fn take(&self, one_by_one: bool) -> (Vec<Submission>, bool) {
        let mut queue = self.queue.lock();
        (queue.idle, queue.one_by_one) = (false, one_by_one);
        let closing = queue.closing;
        if queue.submissions.len() <= GROUP {
            (std::mem::take(&mut queue.submissions), closing)
        } else {
            let rest = queue.submissions.split_off(GROUP);
            (std::mem::replace(&mut queue.submissions, rest), false)
        }
    }

    /// Refuses everything; whoever still waits is told that the store stopped.
    fn abandon(&self) {
        let mut queue = self.queue.lock();
        queue.closing = true;
        queue.submissions.clear();
    }

    /// Parks the calling thread unless something has arrived.
    fn rest(&self, wake: Option<Duration>) {
        {
            let mut queue = self.queue.lock();
            if !queue.submissions.is_empty() || queue.closing {
                return;
            }
            queue.idle = true;
        }
        match wake {
            Some(timeout) => std::thread::park_timeout(timeout),
            None => std::thread::park(),
        }
    }
}

/// Whatever ends the thread, nobody waits for it in vain.
struct Abandon(Inbox);

impl Drop for Abandon {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

/// What goes on beside the engine's thread: see [`crate::keeper`].
pub trait Beside: Send {
    /// After each turn.
    fn after_turn(&mut self, engine: &Engine);
    /// The engine is closed; this is its last state.
    fn finish(&mut self, state: Arc<State>);
}

pub struct Driver {
    pub engine: Engine,
    pub inbox: Inbox,
    pub published: watch::Sender<Arc<State>>,
    pub cluster: watch::Sender<Arc<Cluster>>,
    pub beside: Box<dyn Beside>,
    /// Set once the engine no longer acknowledges.
    pub failure: Arc<OnceLock<Error>>,
    /// Whether writes are refused because the disk is full.
    pub full: Arc<AtomicBool>,
    pub standing: Arc<Standing>,
    /// Zero of the engine's clock.
    pub started: Instant,
}

impl Driver {
    pub fn spawn(mut self) -> Result<JoinHandle<()>, Error> {
        let inbox = self.inbox.clone();
        let thread = std::thread::Builder::new().name("store".into()).spawn(move || self.run());
        let thread = thread.map_err(io_error("start the store's thread"))?;
        let mut queue = inbox.queue.lock();
        queue.thread = Some(thread.thread().clone());
        drop(queue);
        // It may have gone to rest before it could be woken by name.
        thread.thread().unpark();
        Ok(thread)
    }

    /// Returns the state before.
    fn publish(&self, state: Arc<State>) -> Arc<State> {
        let cluster = state.cluster.clone();
        let before = self.published.send_replace(state);
        if !Arc::ptr_eq(&before.cluster, &cluster) {
            self.cluster.send_replace(cluster);
        }
        before
    }

    fn run(&mut self) {
        let _abandon = Abandon(self.inbox.clone());
        let mut waiters: HashMap<u64, Waiter> = HashMap::new();
        let mut wake: Option<Instant> = None;
        let mut more = false;
        let (mut shared, mut took) = (0, Duration::ZERO);
        loop {
            if !more {
                self.inbox.rest(wake.map(|at| at.saturating_duration_since(Instant::now())));
            }
            if shared > 0 {
                // Where processors are busy, requests that are about to come run first, and share the next sync: each
                // turn costs as much as preparing half an object. Where one is idle, this returns at once.
                std::thread::yield_now();
                shared -= 1;
            }
            let (submissions, closing) = self.inbox.take(shared == 0 && took < SOON);
            if submissions.len() > 1 {
                shared = SHARED;
            }
            let mut inputs = Vec::with_capacity(submissions.len());
            for Submission { id, input, waiter } in submissions {
                if let Some(waiter) = waiter {
                    waiters.insert(id, waiter);
                }
                inputs.push((id, input));
            }
            let last = closing && inputs.is_empty();
            let began = self.started.elapsed();
            let turn = self.engine.turn(began.as_millis() as u64, inputs);
            took = self.started.elapsed().saturating_sub(began);
            // The state before is freed when everybody has their answer.
            let _before = turn.state.map(|state| self.publish(state));
            self.standing.set(self.engine.leader());
            // Whoever has an answer may ask.
            let full = self.engine.is_full();
            let mut changed = self.full.swap(full, Ordering::Relaxed) != full;
            for (id, result) in turn.replies {
                if let Some(waiter) = waiters.remove(&id) {
                    waiter.tell(result);
                }
            }
            if let Some(error) = self.engine.failed() {
                changed |= self.failure.set(error.clone()).is_ok();
                waiters.drain().for_each(|(_, waiter)| waiter.tell(Err(error.clone())));
            }
            if changed {
                // Whoever watches the store's health looks when there is a new state.
                self.published.send_modify(|_| {});
            }
            self.beside.after_turn(&self.engine);
            if last {
                break;
            }
            more = turn.more;
            wake = turn.wake.map(|at| self.started + Duration::from_millis(at));
        }
        if let Err(error) = self.engine.close() {
            tracing::warn!(%error, "log: could not say that it is closed");
        }
        waiters.drain().for_each(|(_, waiter)| waiter.tell(Err(Error::Stopped)));
        self.beside.finish(Arc::new(self.engine.state().clone()));
    }
}
