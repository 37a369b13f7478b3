//! Keeps standby copies and the mirrors of moves in `storage/.standby/SET/`, and renews the leases of their sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use extension::Query;
use json::Value;
use util::file::{Durability, Replace, Temporary, sync_parent};
use volume_api::operation::FETCH;
use volume_api::standby::{CopyStatus, DIRECTORY};
use volume_copy::{Head, Mirror, SMALL_ROUND, Update};

use super::{MAX_SETS, checked, user_of};
use crate::channel::{Channel, in_thread};
use crate::messages::{self, Trailers};
use crate::node::{Host, Memory, WAIT, mirror, peer};

/// In a copy's directory: the ID of the lease that this node renews and its holder, and the ID of the transfer that
/// has made volumes of the copy.
const LEASE: &str = "lease";
const PROMOTED: &str = "promoted";
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// A session starts by reading both copies, so the wait after several that have failed grows to ten times their length.
const RETRY_FACTOR: u32 = 10;
const MAX_RETRY: Duration = Duration::from_secs(600);
const MAX_ERROR_CHARS: usize = 500;

/// Where a node is to get a set from.
#[derive(Clone, Debug)]
pub struct Target {
    /// The volumes' node.
    pub holder: String,
    pub addresses: Vec<SocketAddr>,
    /// The ID of that node's lease.
    pub lease: Option<String>,
    /// The ID of the transfer that asks for the copy. It leaves the lease as it is.
    pub transfer: Option<String>,
}

/// What is known of a set beyond its files.
#[derive(Default)]
pub(in crate::node) struct Progress {
    /// `None` until the controller has repeated it after a restart.
    target: Option<Target>,
    task: Option<tokio::task::AbortHandle>,
    session: Weak<Channel>,
    /// Whether a thread has the copy open.
    is_open: bool,
    /// How many transfers have or await the copy. No session starts meanwhile.
    borrowers: usize,
    /// The last instant of the copy. For idle volumes it is later than the one on the disk.
    verified: Option<Instant>,
    error: Option<String>,
    is_cut_off: bool,
    renewed: Option<Instant>,
    received: u64,
    is_caught_up: bool,
    /// Set when a transfer has sent its last changes. No session starts until that has ended.
    finished: Option<Arc<Trailers>>,
}

impl Progress {
    fn stop(&mut self) {
        self.task.take().inspect(|task| task.abort());
        self.session.upgrade().inspect(|session| session.abort());
    }
}

fn dir_of(host: &Host, set: &str) -> PathBuf {
    host.storage.join(DIRECTORY).join(set)
}

fn update(host: &Host, set: &str, change: impl FnOnce(&mut Progress)) {
    host.memory.sets.lock().get_mut(set).map(change);
}

/// Has this node keep a copy of the set up to date. It blocks, and needs a runtime.
pub fn assign_target(host: Host, set: &str, mut target: Target) -> Result<()> {
    let (dir, memory) = (dir_of(&host, checked(set)?), Arc::clone(&host.memory));
    // A late assignment must not bring back the mirror of a transfer that has ended.
    let _ordered = memory.leases.lock();
    target.transfer.as_ref().map_or(Ok(()), |id| memory.check("", id))?;
    if target.transfer.is_none() {
        record_lease(&host, set, &target).with_context(|| format!("write {}", dir.join(LEASE).display()))?;
    }
    let mut sets = memory.sets.lock();
    ensure!(sets.len() < MAX_SETS || sets.contains_key(set), "the node already has {MAX_SETS} standby copies");
    let progress = sets.entry(set.to_owned()).or_default();
    let known = progress.target.take();
    let is_new_transfer = target.transfer.is_some() && known.as_ref().is_none_or(|it| it.transfer != target.transfer);
    if target.transfer.is_some() {
        target.lease = known.as_ref().and_then(|known| known.lease.clone());
    } else if known.as_ref().is_none_or(|known| known.lease != target.lease) {
        // The holder has just started its lease.
        progress.renewed = Some(Instant::now());
    }
    progress.finished.take_if(|finished| Some(&finished.id) != target.transfer.as_ref());
    if is_new_transfer {
        (progress.error, progress.is_cut_off) = (None, false);
    }
    // A transfer does not wait for the next attempt of a standby that has failed.
    if known.is_none_or(|known| known.addresses != target.addresses) || is_new_transfer && !progress.is_open {
        progress.stop();
        let task = task::spawn(keep_following(Arc::new(host), set.to_owned(), target.addresses.clone()));
        progress.task = Some(task.abort_handle());
    }
    progress.target = Some(target);
    Ok(())
}

fn record_lease(host: &Host, set: &str, target: &Target) -> Result<()> {
    let (dir, lease) = (&dir_of(host, set), target.lease.as_deref());
    let Some(lease) = lease.filter(|lease| host.memory.check(set, lease).is_ok()) else { return remove_lease(dir) };
    let text = format!("{} {}", checked(lease)?, user_of(&target.holder));
    if fs::read_to_string(dir.join(LEASE)).is_ok_and(|known| known == text) {
        return Ok(());
    }
    util::fs::create_dir_all_with_mode(dir, 0o700)?;
    write(&dir.join(LEASE), &text)
}

fn remove_lease(dir: &Path) -> Result<()> {
    let path = dir.join(LEASE);
    match fs::remove_file(&path).and_then(|()| sync_parent(&path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("remove {}", path.display())),
    }
}

fn write(path: &Path, text: &str) -> Result<()> {
    let replace = Replace::private(Temporary::Reused(path.with_extension("new")), Durability::FileAndDirectory);
    Ok(replace.write(path, text.as_bytes())?)
}

/// When this returns, the node renews no lease of the set, and a late assignment cannot bring `lease` back. Blocks.
pub fn revoke(host: &Host, set: &str, lease: &str) -> Result<()> {
    let _ordered = host.memory.leases.lock();
    host.memory.end(checked(set)?, checked(lease)?);
    remove_lease(&dir_of(host, set))
}

/// Fails unless `client` holds the set's lease.
pub(super) async fn renew(host: &Host, set: &str, lease: &str, client: &str) -> Result<()> {
    let granted = tokio::fs::read_to_string(dir_of(host, set).join(LEASE)).await;
    let granted = util::fs::optional(granted).context("read the lease")?;
    ensure!(granted.is_some_and(|granted| granted == format!("{lease} {client}")), "{client} does not hold the lease");
    // After a restart, this may come before the assignment.
    host.memory.sets.lock().entry(set.to_owned()).or_default().renewed = Some(Instant::now());
    Ok(())
}

async fn keep_following(host: Arc<Host>, set: String, addresses: Vec<SocketAddr>) {
    let read = |of: fn(&Progress) -> Option<Instant>| host.memory.sets.lock().get(&set).and_then(of);
    let report = |error: &anyhow::Error, is_cut_off: bool| {
        update(&host, &set, |it| (it.error, it.is_cut_off) = (Some(client::error::message(&**error)), is_cut_off));
    };
    let mut failures = 0;
    loop {
        let (mut wait, before) = (FIRST_RETRY, read(|it| it.verified));
        let is_free = host.memory.sets.lock().get(&set).is_some_and(|it| it.borrowers == 0 && it.finished.is_none());
        if is_free && let Ok(channel) = connect(&host, &set, &addresses).await.inspect_err(|it| report(it, true)) {
            let started = Instant::now();
            // A session also ends when either node gets another assignment. If that lasts, the next attempt says why.
            let error = follow(Arc::clone(&host), set.clone(), channel).await.err();
            if let Some(error) = error.filter(|error| !error.downcast_ref().is_some_and(crate::channel::is_lost)) {
                report(&error, false);
                failures = if read(|it| it.verified) == before { failures + 1 } else { 1 };
                wait =
                    (started.elapsed().max(FIRST_RETRY / 2) * (failures - 1).min(RETRY_FACTOR)).clamp(wait, MAX_RETRY);
            }
        }
        tokio::time::sleep(wait).await;
    }
}

async fn connect(host: &Host, set: &str, addresses: &[SocketAddr]) -> Result<Arc<Channel>> {
    let connected = peer::connect(&(host.peer_tls)()?, addresses, FETCH, &Query::default().with("set", &set)).await;
    connected.context("reach the volume's node")
}

async fn follow(host: Arc<Host>, set: String, channel: Arc<Channel>) -> Result<()> {
    let own = Arc::clone(&channel);
    let _abort = task::defer(|| own.abort());
    let work = in_thread(Box::new(move || {
        let (host, set) = (&*host, &*set);
        let _open = {
            let mut sets = host.memory.sets.lock();
            let free = sets.get_mut(set).filter(|it| !it.is_open && it.borrowers == 0 && it.target.is_some());
            let progress = free.context("the copy is in use")?;
            (progress.is_open, progress.session) = (true, Arc::downgrade(&channel));
            progress.error.take_if(|_| std::mem::take(&mut progress.is_cut_off));
            task::defer(|| close(host, set))
        };
        let on_data = |bytes: u64| {
            update(host, set, |progress| {
                progress.received = bytes;
                // A first copy that has resumed is not in error. A standby's error stays until an update works.
                progress.error.take_if(|_| bytes > SMALL_ROUND && progress.verified.is_none());
            });
        };
        let (dir, mut is_whole) = (dir_of(host, set), false);
        let trailer = mirror::follow(host, &mut Mirror::open(&dir)?, &channel, &on_data, &mut |outcome| {
            is_whole = matches!(outcome, Update::Whole(_));
            update(host, set, |progress| match outcome {
                Update::Whole(time) => {
                    progress.verified = Instant::now().checked_sub(time.elapsed().unwrap_or_default());
                    progress.error = None;
                }
                Update::Failed(why) => progress.error = Some(why),
                Update::CaughtUp => (progress.is_caught_up, progress.error) = (true, None),
            });
            Ok(())
        });
        // An update that has failed gives its disk space back.
        let trailers: Trailers = messages::parse(trailer.inspect_err(|_| drop(Mirror::open(&dir)))?)?;
        ensure!(is_whole, "the source has sent an incomplete copy");
        update(host, set, |it| it.finished = host.memory.check("", &trailers.id).ok().map(|()| Arc::new(trailers)));
        Ok(Value::Null)
    }));
    work.await.map(drop)
}

fn close(host: &Host, set: &str) {
    update(host, set, |progress| (progress.is_open, progress.is_caught_up, progress.received) = (false, false, 0));
    host.memory.closed.notify_all();
}

/// The sole use of a copy. Its updates continue when this is dropped.
pub(in crate::node) struct Borrowed<'a> {
    memory: &'a Memory,
    set: &'a str,
    pub dir: PathBuf,
}

impl<'a> Borrowed<'a> {
    /// Interrupts the updates of a set's copy, which need not be whole. Blocks.
    pub fn acquire(host: &'a Host, set: &'a str) -> Result<Self> {
        let mut sets = host.memory.sets.lock();
        let progress = sets.entry(checked(set)?.to_owned()).or_default();
        progress.borrowers += 1;
        progress.session.upgrade().inspect(|session| session.abort());
        let is_open = |sets: &mut BTreeMap<String, Progress>| sets.get(set).is_some_and(|it| it.is_open);
        let is_busy = host.memory.closed.wait_while_for(&mut sets, is_open, WAIT).timed_out();
        let progress = sets.entry(set.to_owned()).or_default();
        progress.borrowers -= usize::from(is_busy);
        ensure!(!is_busy, "the standby copy is in use");
        progress.is_open = true;
        Ok(Self { memory: &host.memory, set, dir: dir_of(host, set) })
    }

    /// What came with the last changes of a transfer, if the copy has them.
    pub fn finished(&self) -> Option<Arc<Trailers>> {
        self.memory.sets.lock().get(self.set)?.finished.clone()
    }

    /// Has the copy removed when this node keeps the volumes of that transfer, whose files are the copy's.
    pub fn mark_promoted(&self, id: &str) -> Result<()> {
        write(&self.dir.join(PROMOTED), id).with_context(|| format!("write to {}", self.dir.display()))
    }
}

impl Drop for Borrowed<'_> {
    fn drop(&mut self) {
        let mut sets = self.memory.sets.lock();
        if let Some(progress) = sets.get_mut(self.set) {
            (progress.is_open, progress.borrowers) = (false, progress.borrowers - 1);
        }
        sets.retain(|_, progress| {
            progress.target.is_some() || progress.renewed.is_some() || progress.is_open || progress.borrowers > 0
        });
        self.memory.closed.notify_all();
    }
}

pub(super) fn remove(host: &Host, set: &str) -> Result<()> {
    let borrowed = Borrowed::acquire(host, set)?;
    update(host, set, |progress| {
        progress.stop();
        (progress.target, progress.verified, progress.renewed) = (None, None, None);
    });
    // What a power cut leaves of it must not pass for a copy.
    let removed = borrowed.dir.with_extension("removed");
    let remove = || {
        (host.remove_tree)(&removed)?;
        if util::fs::exists(&borrowed.dir)? {
            fs::rename(&borrowed.dir, &removed).and_then(|()| sync_parent(&removed))?;
        }
        (host.remove_tree)(&removed)
    };
    remove().with_context(|| format!("remove {}", borrowed.dir.display()))
}

/// See [`super::end_transfer`].
pub(super) fn end(host: &Host, id: &str, is_kept: bool) -> Result<()> {
    // An assignment that has passed its check is complete after this.
    drop(host.memory.leases.lock());
    // A late assignment may have brought the set back after the controller removed it.
    let mut assigned = BTreeSet::new();
    for (set, progress) in host.memory.sets.lock().iter_mut() {
        progress.finished.take_if(|finished| finished.id == id);
        assigned.extend(progress.target.as_ref().filter(|it| it.transfer.as_deref() == Some(id)).map(|_| set.clone()));
    }
    for set in sets_on_disk(host)?.union(&assigned).filter(|set| is_kept && *set != id) {
        let promoted = util::fs::read(dir_of(host, set).join(PROMOTED))?;
        if assigned.contains(set) || promoted.is_some_and(|it| it == id.as_bytes()) {
            remove(host, set)?;
        }
    }
    remove(host, id)
}

fn sets_on_disk(host: &Host) -> Result<BTreeSet<String>> {
    let entries = util::fs::list(host.storage.join(DIRECTORY))?.into_iter();
    Ok(entries.filter_map(|entry| entry.name.into_string().ok()).filter(|name| checked(name).is_ok()).collect())
}

/// The node's copies, also those that are only assigned. Blocks.
pub fn statuses(host: &Host) -> Result<Vec<CopyStatus>> {
    let mut sets = sets_on_disk(host)?;
    sets.extend(host.memory.sets.lock().keys().cloned());
    Ok(sets.into_iter().map(|set| status(host, set)).collect())
}

fn status(host: &Host, set: String) -> CopyStatus {
    let (head, mut error) = match Head::read(&dir_of(host, &set)) {
        Ok(head) => (head, None),
        Err(error) => (None, Some(format!("{error:#}"))),
    };
    let (sets, is_unreadable) = (host.memory.sets.lock(), error.is_some());
    let progress = sets.get(&set);
    error = error.or_else(|| progress?.error.clone());
    // A time in the future is from before the clock was set back, and must not pass for a recent one.
    let on_disk = head.as_ref().map(|head| head.time.elapsed().unwrap_or_else(|future| future.duration()));
    let age = progress.and_then(|it| it.verified).map(|verified| verified.elapsed()).or(on_disk);
    let lease = progress.and_then(|it| it.target.as_ref()?.lease.as_deref());
    CopyStatus {
        volumes: head.map(|head| head.volumes().to_vec()).unwrap_or_default(),
        age_seconds: age.unwrap_or_default().as_secs(),
        error: error.map(|error| error.chars().take(MAX_ERROR_CHARS).collect()),
        renewed_seconds_ago: Some(
            progress.and_then(|it| it.renewed).unwrap_or(host.memory.started).elapsed().as_secs(),
        ),
        is_revoked: lease.is_some_and(|lease| host.memory.check(&set, lease).is_err()),
        is_unreadable,
        is_cut_off: progress.is_some_and(|it| it.is_cut_off),
        received: progress.map_or(0, |it| it.received),
        is_caught_up: progress.is_some_and(|it| it.is_caught_up),
        finished: progress.and_then(|it| Some(it.finished.as_ref()?.id.clone())),
        set: set.clone(),
    }
}
