//! Keeps the standby copies in `storage/.standby/SET/`, and renews the leases of their volumes' nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use extension::Query;
use parking_lot::{Condvar, Mutex};
use util::file::{Durability, Replace, Temporary, sync_parent};
use volume_api::standby::{CopyStatus, DIRECTORY};
use volume_copy::{Head, Mirror, Update};

use super::{MAX_SETS, checked, user_of};
use crate::channel::{Channel, in_thread};
use crate::node::{Host, WAIT, ended, mirror, peer};

/// In a copy's directory: the ID of the lease that this node renews and its holder, and the ID of the transfer that
/// has made volumes of the copy.
const LEASE: &str = "lease";
const PROMOTED: &str = "promoted";
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// A session starts by reading both copies, so the wait after one that achieved nothing is ten times its length.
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
}

/// What is known of a set beyond its files.
#[derive(Default)]
struct Progress {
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
    renewed: Option<Instant>,
}

impl Progress {
    fn stop(&mut self) {
        self.task.take().inspect(|task| task.abort());
        self.session.upgrade().inspect(|session| session.abort());
    }
}

static SETS: Mutex<BTreeMap<String, Progress>> = Mutex::new(BTreeMap::new());
static CLOSED: Condvar = Condvar::new();
/// Orders the changes of lease files.
static LEASES: Mutex<()> = Mutex::new(());

fn dir_of(host: &Host, set: &str) -> PathBuf {
    host.storage.join(DIRECTORY).join(set)
}

fn update(set: &str, change: impl FnOnce(&mut Progress)) {
    SETS.lock().get_mut(set).map(change);
}

/// Has this node keep a copy of the set up to date. It blocks, and needs a runtime.
pub fn assign_target(host: Host, set: &str, target: Target) -> Result<()> {
    let dir = dir_of(&host, checked(set)?);
    record_lease(&dir, set, &target).with_context(|| format!("write {}", dir.join(LEASE).display()))?;
    let mut sets = SETS.lock();
    ensure!(sets.len() < MAX_SETS || sets.contains_key(set), "the node already has {MAX_SETS} standby copies");
    let progress = sets.entry(set.to_owned()).or_default();
    if progress.target.as_ref().is_none_or(|known| known.addresses != target.addresses) {
        progress.stop();
        let task = task::spawn(keep_following(Arc::new(host), set.to_owned(), target.addresses.clone()));
        progress.task = Some(task.abort_handle());
    }
    progress.target = Some(target);
    Ok(())
}

fn record_lease(dir: &Path, set: &str, target: &Target) -> Result<()> {
    let _ordered = LEASES.lock();
    let lease = target.lease.as_deref().filter(|lease| ended::check(set, lease).is_ok());
    let Some(lease) = lease else { return remove_lease(dir) };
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
    let _ordered = LEASES.lock();
    ended::record(checked(set)?, checked(lease)?);
    remove_lease(&dir_of(host, set))
}

/// Fails unless `client` holds the set's lease.
pub(super) async fn renew(host: &Host, set: &str, lease: &str, client: &str) -> Result<()> {
    let granted = tokio::fs::read_to_string(dir_of(host, set).join(LEASE)).await;
    let granted = util::fs::optional(granted).context("read the lease")?;
    ensure!(granted.is_some_and(|granted| granted == format!("{lease} {client}")), "{client} does not hold the lease");
    update(set, |progress| progress.renewed = Some(Instant::now()));
    Ok(())
}

async fn keep_following(host: Arc<Host>, set: String, addresses: Vec<SocketAddr>) {
    let verified = || SETS.lock().get(&set).and_then(|progress| progress.verified);
    let report = |error: &anyhow::Error| update(&set, |it| it.error = Some(client::error::message(&**error)));
    loop {
        let (mut wait, before) = (FIRST_RETRY, verified());
        let is_free = SETS.lock().get(&set).is_some_and(|progress| progress.borrowers == 0);
        if is_free && let Ok(channel) = connect(&host, &set, &addresses).await.inspect_err(report) {
            let started = Instant::now();
            // A session also ends when either node gets another assignment. If that lasts, the next attempt says why.
            let error = follow(Arc::clone(&host), set.clone(), channel).await.err();
            if let Some(error) = error.filter(|error| !error.downcast_ref().is_some_and(crate::channel::is_lost)) {
                report(&error);
                if verified() == before {
                    wait = (started.elapsed() * RETRY_FACTOR).clamp(FIRST_RETRY, MAX_RETRY);
                }
            }
        }
        tokio::time::sleep(wait).await;
    }
}

async fn connect(host: &Host, set: &str, addresses: &[SocketAddr]) -> Result<Arc<Channel>> {
    let connected = peer::connect(&(host.peer_tls)()?, addresses, "fetch", &Query::default().with("set", &set)).await;
    connected.context("reach the volume's node")
}

async fn follow(host: Arc<Host>, set: String, channel: Arc<Channel>) -> Result<()> {
    let own = Arc::clone(&channel);
    let _abort = task::defer(|| own.abort());
    let work = in_thread(Box::new(move || {
        let _open = {
            let mut sets = SETS.lock();
            let free = sets.get_mut(&set).filter(|it| !it.is_open && it.borrowers == 0 && it.target.is_some());
            let progress = free.context("the copy is in use")?;
            (progress.is_open, progress.session) = (true, Arc::downgrade(&channel));
            task::defer(|| close(&set))
        };
        let mut mirror = Mirror::open(&dir_of(&host, &set))?;
        mirror::follow(&host, &mut mirror, &channel, &|_| (), &mut |outcome| {
            update(&set, |progress| match outcome {
                Update::Whole(time) => {
                    progress.verified = Instant::now().checked_sub(time.elapsed().unwrap_or_default());
                    progress.error = None;
                }
                Update::Failed(why) => progress.error = Some(why),
                Update::CaughtUp => {}
            });
            Ok(())
        })
    }));
    work.await.map(drop)
}

fn close(set: &str) {
    update(set, |progress| progress.is_open = false);
    CLOSED.notify_all();
}

/// The sole use of a standby copy. Its updates continue when this is dropped.
pub struct Borrowed {
    set: String,
    pub dir: PathBuf,
}

impl Borrowed {
    fn acquire(host: &Host, set: &str) -> Result<Self> {
        let mut sets = SETS.lock();
        let progress = sets.entry(checked(set)?.to_owned()).or_default();
        progress.borrowers += 1;
        progress.session.upgrade().inspect(|session| session.abort());
        let is_busy =
            CLOSED.wait_while_for(&mut sets, |sets| sets.get(set).is_some_and(|it| it.is_open), WAIT).timed_out();
        let progress = sets.entry(set.to_owned()).or_default();
        progress.borrowers -= usize::from(is_busy);
        ensure!(!is_busy, "the standby copy is in use");
        progress.is_open = true;
        Ok(Self { set: set.to_owned(), dir: dir_of(host, set) })
    }

    /// Has the copy removed when this node keeps the volumes of that transfer, whose files are the copy's.
    pub fn mark_promoted(&self, id: &str) -> Result<()> {
        write(&self.dir.join(PROMOTED), id).with_context(|| format!("write to {}", self.dir.display()))
    }
}

impl Drop for Borrowed {
    fn drop(&mut self) {
        let mut sets = SETS.lock();
        if let Some(progress) = sets.get_mut(&self.set) {
            (progress.is_open, progress.borrowers) = (false, progress.borrowers - 1);
        }
        sets.retain(|_, progress| progress.target.is_some() || progress.is_open || progress.borrowers > 0);
        CLOSED.notify_all();
    }
}

/// Interrupts the updates of a set's copy. `None` if `set` is empty. The copy need not be whole. Blocks.
pub fn borrow(host: &Host, set: &str) -> Result<Option<Borrowed>> {
    (!set.is_empty()).then(|| Borrowed::acquire(host, set)).transpose()
}

pub(super) fn remove(host: &Host, set: &str) -> Result<()> {
    let borrowed = Borrowed::acquire(host, set)?;
    update(set, |progress| {
        progress.stop();
        (progress.target, progress.verified) = (None, None);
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

/// Removes the copy from which the transfer with this ID has made volumes, if there is one. Blocks.
pub fn remove_promoted(host: &Host, id: &str) -> Result<()> {
    for set in sets_on_disk(host)? {
        if util::fs::read(dir_of(host, &set).join(PROMOTED))?.is_some_and(|it| it == id.as_bytes()) {
            remove(host, &set)?;
        }
    }
    Ok(())
}

fn sets_on_disk(host: &Host) -> Result<BTreeSet<String>> {
    let entries = util::fs::list(host.storage.join(DIRECTORY))?.into_iter();
    Ok(entries.filter_map(|entry| entry.name.into_string().ok()).filter(|name| checked(name).is_ok()).collect())
}

/// The node's copies, also those that are only assigned. Blocks.
pub fn statuses(host: &Host) -> Result<Vec<CopyStatus>> {
    let mut sets = sets_on_disk(host)?;
    sets.extend(SETS.lock().keys().cloned());
    Ok(sets.into_iter().map(|set| status(host, set)).collect())
}

fn status(host: &Host, set: String) -> CopyStatus {
    let (head, mut error) = match Head::read(&dir_of(host, &set)) {
        Ok(head) => (head, None),
        Err(error) => (None, Some(format!("{error:#}"))),
    };
    let (sets, is_unreadable) = (SETS.lock(), error.is_some());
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
        renewed_seconds_ago: progress.and_then(|it| it.renewed).map(|time| time.elapsed().as_secs()),
        is_revoked: lease.is_some_and(|lease| ended::check(&set, lease).is_err()),
        is_unreadable,
        set: set.clone(),
    }
}
