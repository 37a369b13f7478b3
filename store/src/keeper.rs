//! Keeps copies of the applied state on disk, on a thread of its own: nothing here is on the way of an
//! acknowledgement. When it runs behind, the log is longer and a restart replays more; that is all.

use std::fs::File;
use std::path::PathBuf;
use std::process::ChildStdin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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
use crate::snapshot::plan::{Action, Observed, Plan};
use crate::store::Config;
use crate::transfer;
use crate::wal::recover::io_error;

/// The store counts as quiet when so long after one job no other came.
const QUIET: Duration = Duration::from_millis(300);

/// A snapshot to write.
struct Job {
    state: Arc<State>,
    /// How many snapshots stay.
    keep: usize,
}

/// The engine thread's side: decides when.
pub struct Keeper {
    /// It must end before the worker gives the directory's lock back.
    preallocator: Option<Preallocator>,
    jobs: Option<SyncSender<Job>>,
    worker: Option<JoinHandle<()>>,
    shared: Arc<Shared>,
    inbox: Inbox,
    plan: Plan,
    /// After the last turn.
    observed: Observed,
}

#[derive(Default)]
pub struct Shared {
    /// A save is under way.
    busy: AtomicBool,
    /// The store is closing: only what a quick next start needs is done.
    pub closing: AtomicBool,
    /// Its end stops the process that copies to sled.
    pub copying: Mutex<Option<ChildStdin>>,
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
        let plan = Plan::new(config, snapshot::measure(&*disk, &snapshots)?);
        let shared = Arc::new(Shared::default());
        let preallocator = Preallocator::start(disk.clone(), inbox.clone(), config.give_back)?;
        let worker = Worker {
            disk,
            inbox: inbox.clone(),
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
            inbox,
            plan,
            observed: Observed::default(),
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
}

impl Beside for Keeper {
    fn after_turn(&mut self, engine: &Engine) {
        if let (Some(preallocator), Some((segment, path, bytes))) = (&mut self.preallocator, &engine.log().wants_next) {
            preallocator.order(*segment, path, *bytes);
        }
        self.observed = Observed::of(engine);
        if self.shared.busy.load(Ordering::Acquire) {
            // The end of a save is an input, after which this is called again.
            return;
        }
        match self.plan.due(&self.observed) {
            action if action == Some(Action::Snapshot) || engine.wants_save() => {
                let job = Job { state: Arc::new(engine.state().clone()), keep: self.plan.record(&self.observed) };
                self.shared.busy.store(true, Ordering::Release);
                if !self.order(job) {
                    self.shared.busy.store(false, Ordering::Release);
                }
            }
            // A store that is closing refuses it, and shrinks after its next start.
            Some(_) => drop(self.inbox.submit(Submission { id: 0, input: Input::Noop, waiter: None })),
            None => {}
        }
    }

    fn finish(&mut self, state: Arc<State>) {
        self.shared.close();
        if self.plan.is_due_at_shutdown(self.observed.written)
            && let Some(jobs) = &self.jobs
            && jobs.send(Job { state, keep: self.plan.record(&self.observed) }).is_err()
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
        Ok(None) => from_sled(&sled_path, sled_cache)?.unwrap_or_default(),
        Err(error @ (Error::NewerFormat { .. } | Error::Io { .. })) => return Err(error),
        // Every snapshot is damaged: without sled's copy that is the end.
        Err(error) => {
            let state = from_sled(&sled_path, sled_cache)?.ok_or(error)?;
            snapshot::set_aside(disk, &snapshots, &snapshot::list(disk, &snapshots)?)?;
            state
        }
    };
    Ok((snapshots, state))
}

/// sled's copy, when it is whole. Damage is logged, and a failed system call is an error.
fn from_sled(path: &std::path::Path, cache_bytes: u64) -> Result<Option<State>, Error> {
    match sled_state::load(path, cache_bytes) {
        Ok(state) => {
            let index = state.as_ref().map(|state| state.applied_index);
            tracing::info!(index, "store: no snapshot found; checked the sled copy");
            Ok(state)
        }
        // A damaged offset gives EINVAL.
        Err(sled_state::Fault::Io(error) | sled_state::Fault::Sled(sled::Error::Io(error)))
            if error.raw_os_error().is_some_and(|number| number != libc::EINVAL) =>
        {
            Err(io_error(format!("read {}", path.display()))(error))
        }
        Err(error) => {
            tracing::warn!(%error, "store: cannot use the sled copy");
            Ok(None)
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
        while let Some(job) = next_job(queue, after_others, self.give_back) {
            after_others = true;
            let released = self.snapshot(job);
            self.shared.busy.store(false, Ordering::Release);
            // Refused when the store is closing: nobody needs to know any more.
            drop(self.inbox.submit(Submission { id: 0, input: Input::Saved { released }, waiter: None }));
        }
    }

    /// Returns the index up to which the log is no longer needed.
    fn snapshot(&mut self, Job { state, keep }: Job) -> Option<u64> {
        match snapshot::save_keeping(&*self.disk, &self.snapshots, &state, keep) {
            Ok(saved) => {
                self.copier.saved(&state, &saved);
                Some(saved.released)
            }
            Err(error) => {
                tracing::warn!(%error, "store: failed to write a snapshot; keeping the log until the next one");
                // The part that was written would keep the last space of a full disk from the log.
                if let Err(error) = snapshot::prepare(&*self.disk, &self.snapshots) {
                    tracing::warn!(%error, "store: failed to remove an unfinished snapshot");
                }
                None
            }
        }
    }
}
