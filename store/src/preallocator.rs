//! Fills the next log segment with zeros before the log needs it.
//!
//! It has its own thread, because the log can fill many segments while one large snapshot is written. Without a
//! preallocated segment, all writes wait until the engine has made one.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use crate::disk::Disk;
use crate::driver::{Inbox, Submission};
use crate::engine::Input;
use crate::keeper::next_job;
use crate::kv::Error;
use crate::wal::recover::io_error;
use crate::wal::segment;

struct Order {
    path: PathBuf,
    bytes: u64,
}

/// The engine's side. Dropping it waits for the segment that is being written.
pub struct Preallocator {
    orders: Option<SyncSender<Order>>,
    thread: Option<JoinHandle<()>>,
    /// The last segment whose successor was ordered.
    ordered: u64,
    /// The last segment whose order had to wait.
    warned: u64,
}

impl Preallocator {
    /// Finished segments are reported to `inbox`.
    pub fn start(disk: Arc<dyn Disk>, inbox: Inbox, give_back: fn()) -> Result<Self, Error> {
        let (orders, queue) = sync_channel(1);
        let thread = std::thread::Builder::new().name("store-segments".into());
        let thread = thread.spawn(move || run(&*disk, &inbox, &queue, give_back));
        let thread = thread.map_err(io_error("start the store's preallocation thread"))?;
        Ok(Self { orders: Some(orders), thread: Some(thread), ordered: 0, warned: 0 })
    }

    /// Orders the successor of `segment`, unless that was done. It never blocks, and is called again after each turn.
    pub fn order(&mut self, segment: u64, path: &Path, bytes: u64) {
        if self.ordered == segment {
            return;
        }
        let order = Order { path: path.to_owned(), bytes };
        if self.orders.as_ref().is_some_and(|orders| orders.try_send(order).is_ok()) {
            self.ordered = segment;
        } else if std::mem::replace(&mut self.warned, segment) != segment {
            tracing::warn!("store: the preallocation of log segments is falling behind");
        }
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        self.orders = None;
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::warn!("store: the preallocation thread panicked");
        }
    }
}

fn run(disk: &dyn Disk, inbox: &Inbox, queue: &Receiver<Order>, give_back: fn()) {
    let mut after_others = false;
    while let Some(Order { path, bytes }) = next_job(queue, after_others, give_back) {
        after_others = true;
        match segment::prepare(disk, &path, bytes) {
            // A store that is closing refuses it, and removes the file at its next start.
            Ok(_) => drop(inbox.submit(Submission { id: 0, input: Input::NextIsPrepared(path), waiter: None })),
            Err(error) => tracing::warn!(%error, path = %path.display(), "log: failed to prepare the next segment"),
        }
    }
}
