//! Brings sled's copy of the applied state up to date beside everything else: the copy is the last thing to fall back
//! on, and nobody waits for it. sled takes a hundred megabytes for that and several threads, and keeps them: a process
//! of its own gives them back.

use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread::JoinHandle;

use crate::core::state::State;
use crate::disk::{Disk, RealDisk};
use crate::keeper::Shared;
use crate::kv::Error;
use crate::sled_state::Fault;
use crate::wal::recover::io_error;
use crate::{sled_state, snapshot};

/// Snapshots that may be written while a copy is under way. After that the next one waits: the log, which reaches back
/// to what the copy has, must not grow without end.
const MOST_BEHIND: u32 = 4;
/// Beside a thread of usual priority this one gets a tenth of a processor.
const NICENESS: libc::c_int = 10;

pub struct Copier {
    /// The store's data directory.
    dir: PathBuf,
    cache_bytes: u64,
    /// See [`crate::Config::copy_command`].
    command: Vec<OsString>,
    shared: Arc<Shared>,
    running: Option<Running>,
    /// The applied index that the copy has; unknown until this process has made one.
    copied: Option<u64>,
}

struct Running {
    thread: JoinHandle<bool>,
    index: u64,
    /// Snapshots written since it began.
    behind: u32,
}

impl Copier {
    pub fn new(config: &crate::Config, shared: Arc<Shared>) -> Self {
        let (dir, command) = (config.dir.clone(), config.copy_command.clone());
        Self { dir, cache_bytes: config.sled_cache_bytes, command, shared, running: None, copied: None }
    }

    /// Takes note of a snapshot. `released` is the index up to which the log is not needed for snapshots; returned is
    /// the one up to which the copy does not need it either.
    pub fn saved(&mut self, state: Arc<State>, released: u64) -> u64 {
        if let Some(running) = &mut self.running {
            running.behind += 1;
            if running.thread.is_finished() || running.behind >= MOST_BEHIND {
                self.wait();
            }
        }
        let is_old = self.copied.is_none_or(|copied| copied < released);
        if self.running.is_none() && is_old && !self.shared.is_closing() {
            match self.start(state) {
                Ok(running) => self.running = Some(running),
                Err(error) => tracing::warn!(%error, "store: cannot start updating the sled copy"),
            }
        }
        // A first copy that is still being written is of no use unless the log reaches back to it.
        let needed = self.copied.or(self.running.as_ref().map(|running| running.index));
        needed.map_or(released, |needed| needed.min(released))
    }

    /// Returns when no copy is under way. When the store closes, one that is under way is given up.
    pub fn wait(&mut self) {
        let Some(running) = self.running.take() else { return };
        let whole = running.thread.join().unwrap_or_else(|_| {
            tracing::warn!("store: the update of the sled copy panicked");
            false
        });
        self.copied = whole.then_some(running.index);
    }

    fn start(&self, state: Arc<State>) -> io::Result<Running> {
        let (dir, cache_bytes, shared) = (self.dir.clone(), self.cache_bytes, self.shared.clone());
        let index = state.applied_index;
        let thread = std::thread::Builder::new().name("store-copier".into());
        let Some((program, words)) = self.command.split_first() else {
            let work = move || {
                yield_to_others();
                copy(&dir, cache_bytes, &state, &shared)
            };
            return Ok(Running { thread: thread.spawn(work)?, index, behind: 0 });
        };
        let mut command = Command::new(program);
        // Otherwise the allocator keeps evicted pages for a second, which adds a third to the copier's peak.
        command.env("MIMALLOC_PURGE_DELAY", "0");
        let mut child = command.args(words).arg(&dir).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
        *shared.copying.lock() = child.stdin.take();
        // It may have closed before there was something to stop.
        if shared.is_closing() {
            *shared.copying.lock() = None;
        }
        let wait = move || match child.wait() {
            Ok(status) if status.success() => true,
            _ if shared.is_closing() => false,
            ended => {
                let ended = ended.map_or_else(|error| error.to_string(), |status| status.to_string());
                tracing::warn!(ended, "store: failed to update the sled copy");
                false
            }
        };
        Ok(Running { thread: thread.spawn(wait)?, index, behind: 0 })
    }
}

/// What a process that [`crate::Config::copy_command`] started does: brings sled's copy below `dir` to the newest
/// snapshot, and ends when its standard input does.
///
/// # Errors
/// The snapshot cannot be read, and the copy keeps its previous state. Or the copy cannot be written, and is discarded.
pub fn copy_newest(dir: &Path) -> Result<(), Error> {
    yield_to_others();
    let watch = || {
        // Whatever ends the input, the store is gone or does not want the copy any more.
        drop(io::stdin().read(&mut [0]));
        std::process::exit(1);
    };
    let thread = std::thread::Builder::new().name("alive".into()).spawn(watch);
    thread.map_err(io_error("watch for the store process to exit"))?;
    copy_snapshot(dir)
}

/// Reads the snapshot as a stream, because the index of a large state takes hundreds of megabytes.
fn copy_snapshot(dir: &Path) -> Result<(), Error> {
    let (disk, snapshots) = (RealDisk::default(), dir.join("snapshots"));
    let index = snapshot::list(&disk, &snapshots)?.pop();
    let index = index.ok_or_else(|| Error::Corrupt(format!("{}: no snapshot found", dir.display())))?;
    let copied = copy_file(&disk, &snapshots.join(snapshot::file_name(index)), dir);
    if matches!(copied, Err(Error::Corrupt(_))) {
        // Otherwise the next snapshot would replace the intact one before it.
        snapshot::set_aside(&disk, &snapshots, &[index])?;
    }
    copied
}

fn copy_file(disk: &dyn Disk, path: &Path, dir: &Path) -> Result<(), Error> {
    let file = disk.read(path).map_err(io_error(format!("read snapshot {}", path.display())))?;
    let (state, mut changes) = snapshot::Changes::open(disk, file).map_err(|fault| fault.of(path))?;
    let mut changes = std::iter::from_fn(|| changes.next().map_err(|fault| fault.of(path)).transpose());
    let (copy, cache_bytes) = (sled_state::path(dir), crate::Config::default().sled_cache_bytes);
    match sled_state::save_changes(&copy, cache_bytes, &state, &mut changes, &AtomicBool::new(false)) {
        Ok(()) => Ok(()),
        // The copy is the fallback for the damaged snapshot, so it stays.
        Err(Fault::Source(error)) => Err(error),
        Err(fault) => {
            discard(&copy, &fault);
            Err(io_error("copy to sled")(io::Error::other(fault)))
        }
    }
}

/// What cannot be brought up to date is thrown away; the next one is made anew.
fn copy(dir: &Path, cache_bytes: u64, state: &State, shared: &Shared) -> bool {
    let path = sled_state::path(dir);
    sled_state::save(&path, cache_bytes, state, &shared.closing).inspect_err(|fault| discard(&path, fault)).is_ok()
}

fn discard(path: &Path, error: &Fault) {
    tracing::warn!(%error, "store: discarding the sled copy");
    if let Err(error) = sled_state::discard(path) {
        tracing::warn!(%error, "store: failed to remove the sled copy");
    }
}

/// Lowers the priority of this thread, and of those that sled starts from it.
fn yield_to_others() {
    // SAFETY: it takes numbers only. On Linux 0 names the calling thread.
    if unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICENESS) } != 0 {
        tracing::debug!(error = %std::io::Error::last_os_error(), "store: the copy to sled has the usual priority");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_snapshot_is_copied_and_a_damaged_one_leaves_the_copy_intact() {
        use crate::snapshot::tests::{same, sample};
        let (dir, disk) = (tempfile::tempdir().unwrap(), RealDisk::default());
        let snapshots = snapshot::prepare(&disk, &dir.path().join("snapshots")).unwrap();
        let copied = || sled_state::load(&sled_state::path(dir.path()), 1 << 20).unwrap().unwrap();
        let (first, second) = (sample(300, 5000), State { applied_index: 99, ..sample(900, 5000) });
        snapshot::save(&disk, &snapshots, &first).unwrap();
        copy_snapshot(dir.path()).unwrap();
        assert!(same(&copied(), &first));

        snapshot::save(&disk, &snapshots, &second).unwrap();
        let file = snapshots.join(snapshot::file_name(second.applied_index));
        let mut bytes = std::fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&file, bytes).unwrap();
        assert!(matches!(copy_snapshot(dir.path()), Err(Error::Corrupt(_))));
        assert_eq!(snapshot::list(&disk, &snapshots).unwrap(), [first.applied_index]);
        assert!(same(&copied(), &first));
    }

    /// The log is needed from what sled has on, also while a newer copy is made.
    #[test]
    fn the_log_reaches_back_to_the_copy() {
        let dir = tempfile::tempdir().unwrap();
        let config = crate::Config { dir: dir.path().into(), ..crate::Config::default() };
        let mut copier = Copier::new(&config, Arc::default());
        let mut save = |index, released| {
            let kept = copier.saved(Arc::new(State { applied_index: index, ..State::default() }), released);
            copier.wait();
            kept
        };
        assert_eq!([save(10, 0), save(20, 10), save(30, 20), save(40, 30)], [0, 10, 10, 30]);
    }

    #[test]
    fn the_log_reaches_back_to_a_first_copy_that_is_still_being_written() {
        let mut copier = Copier::new(&crate::Config::default(), Arc::default());
        let (finish, finished) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || finished.recv().unwrap());
        copier.running = Some(Running { thread, index: 10, behind: 0 });
        assert_eq!(copier.saved(Arc::new(State { applied_index: 30, ..State::default() }), 20), 10);
        finish.send(true).unwrap();
        copier.wait();
        assert_eq!(copier.copied, Some(10));
    }
}
