//! Keeps copies of the applied state on disk, on a thread of its own: nothing here is on the way of an
//! acknowledgement. When it runs behind, the log is longer and a restart replays more; that is all.

use std::fs::File;
use std::path::PathBuf;
use std::process::ChildStdin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use crate::copier::Copier;
use crate::core::state::State;
use crate::disk::Disk;
use crate::driver::{Beside, Inbox, Submission};
use crate::engine::{Engine, Input};
use crate::kv::Error;
use crate::preallocator::Preallocator;
use crate::sled_state;
use crate::snapshot;
use crate::store::Config;
use crate::transfer;
use crate::wal::recover::io_error;

/// An orderly end takes a snapshot when the log has grown by this part of what asks for one otherwise: the next start
/// then has little to replay.
const LAST_PART: u64 = 32;

/// The store counts as quiet when so long after one job no other came.
const QUIET: Duration = Duration::from_millis(300);

/// A snapshot to write.
struct Job {
    state: Arc<State>,
    /// Someone asked for it, and is told when sled has it too.
    asked: bool,
}

/// The engine thread's side: decides when.
pub struct Keeper {
    /// It must end before the worker gives the directory's lock back.
    preallocator: Option<Preallocator>,
    jobs: Option<SyncSender<Job>>,
    worker: Option<JoinHandle<()>>,
    shared: Arc<Shared>,
    snapshot_bytes: u64,
    /// The log's length at the last snapshot, and now.
    snapshot_at: u64,
    written: u64,
}

#[derive(Default)]
pub struct Shared {
    /// A save is under way.
    busy: AtomicBool,
    /// The store is closing: only what a quick next start needs is done.
    pub closing: AtomicBool,
    /// Its end stops the process that copies to sled.
    pub copying: Mutex<Option<ChildStdin>>,
    /// Length of the newest snapshot in bytes: it is not written again before the log has grown by as much.
    snapshot_length: AtomicU64,
}

impl Shared {
    pub fn is_closing(&self) -> bool {
        self.closing.load(Ordering::SeqCst)
    }

    fn close(&self) {
        self.closing.store(true, Ordering::SeqCst);
        *self.copying.lock() = None;
    }
}

/// The worker's side: does it.
struct Worker {
    disk: Arc<dyn Disk>,
    inbox: Inbox,
    shared: Arc<Shared>,
    snapshots: PathBuf,
    copier: Copier,
    /// See [`Config::give_back`].
    give_back: fn(),
    /// Held until the last write is done.
    _lock: File,
}

impl Keeper {
    /// The newest state on disk; the log continues it.
    pub fn open(config: &Config, disk: Arc<dyn Disk>, inbox: Inbox, lock: File) -> Result<(Keeper, State), Error> {
        let (snapshots, state) = newest(config, &*disk)?;
        let shared = Arc::new(Shared::default());
        let preallocator = Preallocator::start(disk.clone(), inbox.clone(), config.give_back)?;
        let worker = Worker {
            disk,
            inbox,
            shared: shared.clone(),
            snapshots,
            copier: Copier::new(config, shared.clone()),
            give_back: config.give_back,
            _lock: lock,
        };
        let (jobs, queue) = sync_channel(4);
        let worker = std::thread::Builder::new().name("store-keeper".into()).spawn(move || worker.run(&queue));
        let worker = worker.map_err(io_error("start the store's maintenance thread"))?;
        let keeper = Keeper {
            preallocator: Some(preallocator),
            jobs: Some(jobs),
            worker: Some(worker),
            shared,
            snapshot_bytes: config.snapshot_bytes,
            snapshot_at: 0,
            written: 0,
        };
        Ok((keeper, state))
    }

    fn order(&self, job: Job) -> bool {
        let sent = self.jobs.as_ref().is_some_and(|jobs| jobs.try_send(job).is_ok());
        if !sent {
            tracing::warn!("store: the maintenance thread is falling behind");
        }
        sent
    }

    /// Bytes by which the log must grow before the next snapshot.
    fn threshold(&self) -> u64 {
        self.snapshot_bytes.max(self.shared.snapshot_length.load(Ordering::Relaxed))
    }
}

impl Beside for Keeper {
    fn after_turn(&mut self, engine: &Engine) {
        if let (Some(preallocator), Some((segment, path, bytes))) = (&mut self.preallocator, &engine.log().wants_next) {
            preallocator.order(*segment, path, *bytes);
        }
        self.written = engine.log().written;
        let asked = engine.wants_save();
        if !(asked || self.written - self.snapshot_at >= self.threshold()) || self.shared.busy.load(Ordering::Acquire) {
            // The end of a save is an input, after which this is called again.
            return;
        }
        self.shared.busy.store(true, Ordering::Release);
        if self.order(Job { state: Arc::new(engine.state().clone()), asked }) {
            self.snapshot_at = self.written;
        } else {
            self.shared.busy.store(false, Ordering::Release);
        }
    }

    fn finish(&mut self, state: Arc<State>) {
        self.shared.close();
        if self.written - self.snapshot_at >= self.threshold() / LAST_PART
            && let Some(jobs) = &self.jobs
            && jobs.send(Job { state, asked: false }).is_err()
        {
            tracing::warn!("store: the maintenance thread has exited; the next start replays the log");
        }
    }
}

impl Drop for Keeper {
    /// Waits for what was ordered, and for the lock to be given back.
    fn drop(&mut self) {
        (self.preallocator, self.jobs) = (None, None);
        if let Some(worker) = self.worker.take()
            && worker.join().is_err()
        {
            tracing::warn!("store: the maintenance thread panicked; the next start replays the log");
        }
    }
}

/// The snapshots' directory, and the newest state that is whole: a snapshot's, or sled's copy.
pub fn newest(config: &Config, disk: &dyn Disk) -> Result<(PathBuf, State), Error> {
    let snapshots = snapshot::prepare(disk, &config.dir.join("snapshots"))?;
    transfer::tidy(disk, &snapshots, &config.dir.join("log"))?;
    let sled_path = sled_state::path(&config.dir);
    let sled_cache = config.sled_cache_bytes;
    let state = match snapshot::newest(disk, &snapshots) {
        Ok(Some(state)) => state,
        Ok(None) => from_sled(&sled_path, sled_cache).unwrap_or_default(),
        Err(error @ Error::NewerFormat { .. }) => return Err(error),
        // Every snapshot is damaged: without sled's copy that is the end.
        Err(error) => {
            let state = from_sled(&sled_path, sled_cache).ok_or(error)?;
            snapshot::set_aside(disk, &snapshots, &snapshot::list(disk, &snapshots)?)?;
            state
        }
    };
    Ok((snapshots, state))
}

/// sled's copy, when it is whole. Damage is said.
fn from_sled(path: &std::path::Path, cache_bytes: u64) -> Option<State> {
    match sled_state::load(path, cache_bytes) {
        Ok(state) => {
            let index = state.as_ref().map(|state| state.applied_index);
            tracing::info!(index, "store: no snapshot found; checked the sled copy");
            state
        }
        Err(error) => {
            tracing::warn!(%error, "store: cannot use the sled copy");
            None
        }
    }
}

/// The next job. If none comes for a while after an earlier one, free memory is given back.
pub fn next_job<T>(queue: &Receiver<T>, after_others: bool, give_back: fn()) -> Option<T> {
    if after_others {
        match queue.recv_timeout(QUIET) {
            Err(RecvTimeoutError::Timeout) => give_back(),
            answer => return answer.ok(),
        }
    }
    queue.recv().ok()
}

impl Worker {
    fn run(mut self, queue: &Receiver<Job>) {
        let mut after_others = false;
        while let Some(Job { state, asked }) = next_job(queue, after_others, self.give_back) {
            after_others = true;
            if asked {
                self.copier.wait();
            }
            let released = self.snapshot(&state).map(|released| self.copier.saved(state, released));
            if asked {
                self.copier.wait();
            }
            self.shared.busy.store(false, Ordering::Release);
            // Refused when the store is closing: nobody needs to know any more.
            drop(self.inbox.submit(Submission { id: 0, input: Input::Saved { released }, waiter: None }));
        }
        self.copier.wait();
    }

    /// Returns the index up to which the log is no longer needed.
    fn snapshot(&self, state: &State) -> Option<u64> {
        match snapshot::save(&*self.disk, &self.snapshots, state) {
            Ok(saved) => {
                self.shared.snapshot_length.store(saved.bytes, Ordering::Relaxed);
                Some(saved.released)
            }
            Err(error) => {
                tracing::warn!(%error, "store: failed to write a snapshot; keeping the log until the next one");
                None
            }
        }
    }
}
