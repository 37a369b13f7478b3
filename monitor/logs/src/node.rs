//! A node's log history: takes log files from the kubelet, archives them in the background, and serves searches.
//!
//! Taking a file is a hard link into the directory `pending`, so it is fast, and survives a restart. That directory
//! also has a file `UID.json` for each Pod of the node, because a Pod can be deleted while the node is down.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use extension::{Error, Query, Response};
use futures::StreamExt as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use monitor_api::Limits;
use monitor_archive::{Archive, Options};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use task::shares::{Pool, Shares};
use tokio::sync::Notify;
use util::file::{Durability, Replace, Temporary};

use crate::filter::Filter;
use crate::pod::PodInfo;
use crate::search::Search;
use crate::{CONTENT_TYPE, SECOND, now, record};

const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);
/// The pause after a round that could not read what is pending.
const RETRY: Duration = Duration::from_secs(10);
const MAX_PENDING: usize = 2048;
const MAX_PENDING_PER_NAMESPACE: usize = 1024;
const MAX_SEARCHES: usize = 16;
const MAX_SEARCHES_PER_NAMESPACE: usize = 8;
const MAX_SEARCHES_PER_USER: usize = 4;
/// How long a search waits for a slot.
const SLOT_TIMEOUT: Duration = Duration::from_secs(5);

/// A Pod of this node.
#[derive(Serialize, Deserialize)]
struct LivePod {
    info: PodInfo,
    /// Where `CONTAINER/N.log` are.
    dir: PathBuf,
}

/// A log file that waits to be archived.
struct Pending {
    pod: Arc<LivePod>,
    container: String,
    content: Content,
}

enum Content {
    Link(PathBuf),
    /// A file that cannot be linked, as on another file system. A restart loses it.
    Open(Arc<File>),
}

impl Content {
    fn open(&self) -> io::Result<Arc<File>> {
        match self {
            Self::Link(path) => File::open(path).map(Arc::new),
            Self::Open(file) => Ok(file.clone()),
        }
    }
}

#[derive(Default)]
struct State {
    /// By UID.
    pods: BTreeMap<String, Arc<LivePod>>,
    /// The UIDs whose `UID.json` must be written or removed.
    unsaved: Vec<String>,
    /// A file leaves the queue only after it has been archived, so that a search always finds it somewhere.
    pending: VecDeque<Arc<Pending>>,
}

impl State {
    fn is_full_for(&self, namespace: &str) -> bool {
        let own = self.pending.iter().filter(|file| file.pod.info.namespace == namespace);
        self.pending.len() >= MAX_PENDING || own.count() >= MAX_PENDING_PER_NAMESPACE
    }
}

/// The log history of a node.
pub struct Logs {
    dir: PathBuf,
    pending_dir: PathBuf,
    limits: Limits,
    /// Opened on first use, off the kubelet's start.
    archive: OnceLock<Arc<Archive>>,
    state: Mutex<State>,
    next_link: AtomicU64,
    /// Whether what an earlier process left pending has been read.
    is_recovered: AtomicBool,
    work: Notify,
    flushing: Mutex<()>,
    /// By namespace.
    searches: Pool,
    searches_of_users: Shares,
}

impl Logs {
    /// Opens the history in `dir`, with what an earlier process left pending. `limits` is the share of logs.
    pub fn open(dir: &Path, limits: Limits) -> Arc<Self> {
        let logs = Self {
            dir: dir.to_owned(),
            pending_dir: dir.join("pending"),
            limits,
            archive: OnceLock::new(),
            state: Mutex::default(),
            next_link: AtomicU64::new(0),
            is_recovered: AtomicBool::new(false),
            work: Notify::new(),
            flushing: Mutex::new(()),
            searches: Pool::new(MAX_SEARCHES, MAX_SEARCHES_PER_NAMESPACE),
            searches_of_users: Shares::new(MAX_SEARCHES_PER_USER),
        };
        // Each flush tries again, and reports the error.
        let _ = logs.recover();
        Arc::new(logs)
    }

    /// Records a new or changed Pod whose logs are below `dir`, the name of which ends in `_UID`. It does no IO.
    pub fn observe(&self, metadata: &ObjectMeta, dir: PathBuf) {
        let mut info = PodInfo::new(metadata, now() / SECOND);
        let mut state = self.state.lock();
        if let Some(known) = state.pods.get(&info.uid) {
            (info.created, info.revision) = (known.info.created, known.info.revision);
            // The garbage collector removes the owner of a Pod that it orphans.
            if info.owners.is_empty() {
                info.owners.clone_from(&known.info.owners);
            }
            if known.info == info && known.dir == dir {
                return;
            }
        }
        if !state.unsaved.contains(&info.uid) {
            state.unsaved.push(info.uid.clone());
        }
        state.pods.insert(info.uid.clone(), Arc::new(LivePod { info, dir }));
        self.work.notify_one();
    }

    /// Takes a container's log file, or all files of a Pod's log directory. The caller may then remove them.
    ///
    /// No line is stored twice if a file is taken again. Compressed files are skipped: they were taken when rotated.
    pub fn keep(&self, path: &Path) {
        if let Err(error) = self.try_keep(path) {
            self.archive().report_loss(format!("a log is missing from history: {error}"));
        }
    }

    fn try_keep(&self, path: &Path) -> io::Result<()> {
        let is_pod = util::fs::is_dir(path)?;
        let pod_dir = if is_pod { Some(path) } else { path.ancestors().nth(2) };
        let uid = pod_dir.and_then(|dir| dir.file_name()?.to_str()?.rsplit('_').next());
        let Some(pod) = uid.and_then(|uid| self.state.lock().pods.get(uid).cloned()) else { return Ok(()) };
        let mut files = if is_pod { pod_files(path)? } else { vec![path.to_owned()] };
        // The size cap removes blocks in the order of their arrival.
        files.sort_by_cached_key(|file| fs::metadata(file).and_then(|file| file.modified()).ok());
        for file in files {
            if let Some(container) = container_of(&file) {
                match self.take(&pod, container, &file) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        self.archive().report_loss(format!("a log is missing from history: {error}"));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Forgets a Pod, unless its log directory still exists.
    pub fn forget(&self, uid: &str) {
        let mut state = self.state.lock();
        if state.pods.get(uid).is_some_and(|pod| matches!(util::fs::exists(&pod.dir), Ok(false))) {
            state.pods.remove(uid);
            state.unsaved.push(uid.to_owned());
            self.work.notify_one();
        }
    }

    /// Archives what was taken, and applies the retention, until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        let interval = EXPIRY_INTERVAL.min(self.limits.retention / 7);
        loop {
            let logs = self.clone();
            if let Err(error) = task::spawn_blocking(move || logs.flush()).await {
                tracing::warn!(%error, "archiving logs was interrupted");
            }
            let is_done = self.is_recovered.load(Ordering::Relaxed) && self.state.lock().pending.is_empty();
            let pause = if is_done { interval } else { interval.min(RETRY) };
            let _ = tokio::time::timeout(pause, self.work.notified()).await;
        }
    }

    /// One round of [`Logs::run`]. It blocks.
    pub fn flush(&self) {
        let _flushing = self.flushing.lock();
        let archive = self.archive();
        archive.expire(now());
        if let Err(error) = self.recover() {
            archive.report_loss(format!("logs from before the last start are not in history yet: {error}"));
        }
        loop {
            let Some(pending) = self.state.lock().pending.front().cloned() else { break };
            let (pod, container) = (&pending.pod.info, &pending.container);
            let file = pending.content.open();
            match file.and_then(|file| record::store(archive, pod, container, &file, self.oldest())) {
                // The next round takes it again.
                Err(error) if monitor_archive::is_shortage(&error) => break,
                Err(error) => archive.report_loss(format!("a log is missing from history: {error}")),
                Ok(_) => {}
            }
            self.state.lock().pending.pop_front();
            // Also after a failure: the link would keep the disk full.
            if let Content::Link(path) = &pending.content {
                let _ = fs::remove_file(path);
            }
        }
        self.state.lock().pending.shrink_to_fit();
        // Searches show no warning for what the caps removed.
        archive.take_evicted();
        let unsaved = std::mem::take(&mut self.state.lock().unsaved);
        for uid in unsaved {
            if let Err(error) = self.save(&uid) {
                tracing::warn!(uid, %error, "failed to record a Pod for log history");
            }
        }
    }

    /// Serves a server's request, which has been authorized.
    ///
    /// # Errors
    /// The query is invalid, or too many searches are running.
    pub async fn serve(self: Arc<Self>, query: &Query) -> Result<Response, Error> {
        let filter = Filter::parse(query)?;
        let namespace = &filter.request.namespace;
        let acquire = async {
            let of_user = match query.text("user") {
                // Older servers do not name the user.
                "" => None,
                user => self.searches_of_users.of(task::shares::owner_of(user)).acquire_owned().await.ok(),
            };
            (of_user, self.searches.acquire(namespace).await)
        };
        let permit = tokio::time::timeout(SLOT_TIMEOUT, acquire).await.map_err(|_| {
            let limits = format!("{MAX_SEARCHES_PER_USER} for a user, {MAX_SEARCHES_PER_NAMESPACE} for a namespace");
            let message = format!("too many log searches are running ({limits}, {MAX_SEARCHES} in all); retry later");
            Error { code: 429, message }
        })?;
        let search = task::spawn_blocking(move || Box::new(self.search(filter))).await;
        let search = search.map_err(|error| Error::internal(format!("list the logs: {error}")))?;
        // Each step runs only when the reader asks for more, so a slow reader holds no thread.
        let chunks = futures::stream::try_unfold((search, permit), |(mut search, permit)| async move {
            let (chunk, search) = task::spawn_blocking(move || (search.step(), search)).await?;
            // An empty line tells the server that the search is making progress.
            let bytes = |chunk: Vec<u8>| if chunk.is_empty() { Bytes::from_static(b"\n") } else { chunk.into() };
            io::Result::Ok(chunk.map(|chunk| (bytes(chunk), (search, permit))))
        });
        Ok(Response { content_type: CONTENT_TYPE, body: chunks.boxed() })
    }

    /// Lists live files, then pending ones, then the archive. Logs move in that direction, so none is missed.
    fn search(&self, filter: Filter) -> Search {
        let mut search = Search::new(self.archive().clone(), filter);
        let pods: Vec<Arc<LivePod>> = self.state.lock().pods.values().cloned().collect();
        for pod in pods {
            if pod.info.namespace != search.filter().request.namespace {
                continue;
            }
            let mut seen: Vec<PathBuf> = Vec::new();
            // The second listing finds a file that was rotated during the first.
            for _ in 0..2 {
                let files = pod_files(&pod.dir).unwrap_or_else(|error| {
                    search.warn(format!("cannot read the logs of Pod {}: {error}", pod.info.name));
                    Vec::new()
                });
                for path in files {
                    if let Some(container) = container_of(&path).filter(|_| !seen.contains(&path)) {
                        add(&mut search, &pod.info, container, &Content::Link(path.clone()));
                        seen.push(path);
                    }
                }
            }
        }
        let pending: Vec<Arc<Pending>> = self.state.lock().pending.iter().cloned().collect();
        for file in pending {
            add(&mut search, &file.pod.info, &file.container, &file.content);
        }
        search.add_archive(self.oldest());
        search
    }

    fn archive(&self) -> &Arc<Archive> {
        self.archive
            .get_or_init(|| Archive::open(&self.dir, Options::new(self.limits.retention, self.limits.max_bytes)))
    }

    /// The time at which the retention starts.
    fn oldest(&self) -> i64 {
        now().saturating_sub(i64::try_from(self.limits.retention.as_nanos()).unwrap_or(i64::MAX))
    }

    fn take(&self, pod: &Arc<LivePod>, container: &str, file: &Path) -> io::Result<()> {
        if fs::metadata(file)?.len() == 0 {
            return Ok(());
        }
        if self.state.lock().is_full_for(&pod.info.namespace) {
            return Err(io::Error::other("too many logs are waiting to be archived"));
        }
        let number = self.next_link.fetch_add(1, Ordering::Relaxed);
        let link = self.pending_dir.join(format!("{number:012}_{}_{container}", pod.info.uid));
        let content = match self.create_pending_dir().and_then(|()| fs::hard_link(file, &link)) {
            Ok(()) => Content::Link(link),
            Err(_) => Content::Open(Arc::new(File::open(file)?)),
        };
        let pending = Pending { pod: pod.clone(), container: container.to_owned(), content };
        self.state.lock().pending.push_back(Arc::new(pending));
        self.work.notify_one();
        Ok(())
    }

    fn create_pending_dir(&self) -> io::Result<()> {
        util::fs::create_dir_all_with_mode(&self.pending_dir, 0o700)
    }

    /// Writes or removes `UID.json`.
    fn save(&self, uid: &str) -> io::Result<()> {
        let path = self.pending_dir.join(format!("{uid}.json"));
        let mut state = self.state.lock();
        let Some(pod) = state.pods.get(uid).cloned() else {
            // A restart needs the file for the Pod's links.
            if state.pending.iter().any(|file| file.pod.info.uid == uid) {
                state.unsaved.push(uid.to_owned());
                return Ok(());
            }
            drop(state);
            return util::fs::remove_file(path);
        };
        drop(state);
        self.create_pending_dir()?;
        let temporary = Temporary::Reused(self.pending_dir.join("pod.tmp"));
        Replace::private(temporary, Durability::Unsynced).write(&path, &serde_json::to_vec(&*pod)?)
    }

    /// Reads the directory `pending` once, and removes what is unusable there. After an error nothing has changed.
    fn recover(&self) -> io::Result<()> {
        if self.is_recovered.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (mut pods, mut links) = (Vec::new(), Vec::new());
        let entries =
            if util::fs::is_dir(&self.pending_dir)? { util::fs::list(&self.pending_dir)? } else { Vec::new() };
        for util::fs::Entry { path, kind, .. } in entries {
            let is_pod = kind.is_file() && path.extension().is_some_and(|extension| extension == "json");
            let json = if is_pod { util::fs::read(&path)? } else { None };
            match serde_json::from_slice::<LivePod>(&json.unwrap_or_default()) {
                Ok(pod) => pods.push(pod),
                Err(_) => links.push(path),
            }
        }
        self.is_recovered.store(true, Ordering::Relaxed);
        let mut state = self.state.lock();
        for pod in pods {
            state.pods.entry(pod.info.uid.clone()).or_insert_with(|| Arc::new(pod));
        }
        // After a failed attempt, this process may have added links of its own.
        links.retain(|path| !state.pending.iter().any(|it| matches!(&it.content, Content::Link(own) if own == path)));
        for path in links {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if let [number, uid, container] = name.split('_').collect::<Vec<_>>()[..]
                && let (Ok(number), Some(pod)) = (number.parse::<u64>(), state.pods.get(uid).cloned())
            {
                self.next_link.fetch_max(number.saturating_add(1), Ordering::Relaxed);
                let pending = Pending { pod, container: container.to_owned(), content: Content::Link(path) };
                state.pending.push_back(Arc::new(pending));
            } else {
                let _ = fs::remove_file(path);
            }
        }
        let uids: Vec<String> = state.pods.keys().cloned().collect();
        drop(state);
        for uid in uids {
            self.forget(&uid);
        }
        Ok(())
    }
}

/// Adds a file to a search that selects it.
fn add(search: &mut Search, pod: &PodInfo, container: &str, content: &Content) {
    if !search.filter().selects(pod, container) {
        return;
    }
    match content.open().and_then(|file| search.add_file(pod, container, &file)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            search.warn(format!("cannot read a log of Pod {}: {error}", pod.name));
        }
        _ => {}
    }
}

/// The files of a Pod's containers.
fn pod_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for container in util::fs::list(dir)?.into_iter().filter(|entry| !entry.kind.is_file()) {
        files.extend(util::fs::list(container.path)?.into_iter().map(|entry| entry.path));
    }
    Ok(files)
}

/// The container of `CONTAINER/N.log` or `CONTAINER/N.log.TIME`, and `None` for a compressed file.
fn container_of(file: &Path) -> Option<&str> {
    if file.extension().is_some_and(|extension| extension == "gz" || extension == "tmp") {
        return None;
    }
    file.parent()?.file_name()?.to_str()
}
