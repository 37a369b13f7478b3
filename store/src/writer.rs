//! Writes the engine's batches to the log.
//!
//! A member of a cluster runs the writer on a thread of its own, so that a slow disk does not delay heartbeats. A
//! single member runs it on the engine's thread, which saves two thread switches for each write.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::core::Work;
use crate::disk;
use crate::kv::Error;
use crate::wal::Log;
use crate::wal::recover::io_error;

/// How a batch ended.
pub enum Outcome {
    /// `stored` has the data of the batch's entries as slices of the log's file, if that is memory-mapped.
    Durable { batch: Vec<Work>, stored: Vec<Bytes> },
    /// The disk is full, or no file descriptor is free for a new segment. The writer keeps the batch for a retry.
    NoSpace(io::Error),
    /// Nothing may be written after this.
    Failed(Error),
}

/// The log and the one batch that is being written to it.
pub struct Writer {
    pub log: Log,
    batch: Vec<Work>,
    /// Whether the batch is already in the log's buffer.
    gathered: bool,
    release: Option<u64>,
    is_due: bool,
    outcome: Option<Outcome>,
}

impl Writer {
    pub fn new(log: Log) -> Self {
        Self { log, batch: Vec::new(), gathered: false, release: None, is_due: false, outcome: None }
    }

    /// Sets what the next run does: remove the log up to the entry `release`, and write `batch`. After
    /// [`Outcome::NoSpace`], `batch` must be empty.
    pub fn submit(&mut self, batch: Vec<Work>, release: Option<u64>) {
        if !batch.is_empty() {
            self.batch = batch;
        }
        (self.release, self.is_due) = (release, true);
    }

    /// Does what was submitted, unless another thread has done it already.
    pub fn run(&mut self) {
        if !std::mem::take(&mut self.is_due) {
            return;
        }
        if let Some(Err(error)) = self.release.take().map(|index| self.log.release(index)) {
            tracing::warn!(%error, "log: failed to remove old segments; retrying after the next snapshot");
        }
        self.log.times().latency.start();
        self.outcome = Some(self.persist());
        self.log.times().latency.finish();
    }

    /// `None` until the run has ended.
    pub fn take_outcome(&mut self) -> Option<Outcome> {
        self.outcome.take()
    }

    fn persist(&mut self) -> Outcome {
        let mut stored = Vec::new();
        if self.batch.iter().any(Work::needs_disk) {
            match self.write() {
                Ok(()) => {}
                Err(error) if disk::is_full(&error) || disk::lacks_descriptors(&error) => {
                    return Outcome::NoSpace(error);
                }
                Err(error) => return Outcome::Failed(io_error("write the log")(error)),
            }
            // What a failed sync left on disk is unknown, so it is never retried.
            stored = match self.log.sync() {
                Ok(stored) => stored,
                Err(error) => return Outcome::Failed(io_error("sync the log")(error)),
            };
        }
        self.gathered = false;
        Outcome::Durable { batch: std::mem::take(&mut self.batch), stored }
    }

    /// May be retried after a failure.
    fn write(&mut self) -> io::Result<()> {
        if !self.gathered {
            self.log.make_room(0, self.batch.iter().map(log_bytes).sum())?;
            for work in &self.batch {
                if let Some((index, _)) = work.installed {
                    self.log.add_installed(index);
                }
                if let Some(hard_state) = &work.hard_state {
                    self.log.add_hard_state(hard_state);
                }
                work.entries.iter().for_each(|entry| self.log.add_entry(entry));
            }
            self.gathered = true;
        }
        self.log.write()
    }
}

/// The most space that this work takes in the log.
pub fn log_bytes(work: &Work) -> usize {
    let bytes = work.entries.iter().map(|entry| entry.data.len()).sum();
    if work.needs_disk() { Log::space_for(work.entries.len() + 2, bytes) } else { 0 }
}

/// Arranges for [`Writer::run`] to be called soon. Returns `false` if it cannot, and the caller must do so itself.
pub type Background = Box<dyn FnMut(&Arc<Mutex<Writer>>) -> bool + Send>;

/// Runs the writer on a thread, and calls `done` after each run. The thread starts with its first batch, and ends
/// when the result is dropped.
pub fn on_thread(done: impl Fn() + Clone + Send + 'static) -> Background {
    let mut thread = None;
    Box::new(move |writer| {
        if thread.is_none() {
            thread = spawn(writer, done.clone()).ok();
        }
        // If the channel is full, the thread has yet to take an earlier signal, which serves this batch too.
        thread.as_ref().is_some_and(|thread| thread.try_send(()) != Err(TrySendError::Disconnected(())))
    })
}

fn spawn(writer: &Arc<Mutex<Writer>>, done: impl Fn() + Send + 'static) -> io::Result<SyncSender<()>> {
    let (sender, signals) = sync_channel(1);
    // The log's file closes with the engine, even if this thread ends later.
    let writer = Arc::downgrade(writer);
    std::thread::Builder::new().name("store-log".into()).spawn(move || {
        for writer in signals.iter().map_while(|()| writer.upgrade()) {
            writer.lock().run();
            done();
        }
    })?;
    Ok(sender)
}
