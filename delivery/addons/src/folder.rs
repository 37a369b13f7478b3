//! Lists the files below a folder, and waits with inotify until they may have changed.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use kubelet::inotify::Watch;
use nix::sys::inotify::{AddWatchFlags, InotifyEvent, WatchDescriptor};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

/// Editors and `git checkout` change files in several steps.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// A file that was written to and not closed counts as complete after this long.
const WRITER_TIMEOUT: Duration = Duration::from_secs(30);
/// Used only while something cannot be read, written or watched.
pub(super) const POLL_PERIOD: Duration = Duration::from_secs(15);

const ENTRY_EVENTS: AddWatchFlags =
    AddWatchFlags::IN_CREATE.union(AddWatchFlags::IN_MOVE).union(AddWatchFlags::IN_DELETE);
const ALL_EVENTS: AddWatchFlags = ENTRY_EVENTS
    .union(AddWatchFlags::IN_MODIFY)
    .union(AddWatchFlags::IN_CLOSE_WRITE)
    .union(AddWatchFlags::IN_ATTRIB)
    .union(AddWatchFlags::IN_MOVE_SELF);

/// Identifies a version of a file without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub size: u64,
    pub modified: SystemTime,
    inode: u64,
}

impl Stamp {
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            size: metadata.len(),
            modified: metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH),
            inode: metadata.ino(),
        }
    }
}

/// The state of one file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum File {
    Complete(Stamp),
    /// A writer still has it open. Another change is signalled when that ends.
    BeingWritten,
    /// A file, or a subfolder, that cannot be examined, and why.
    Unreadable(String),
}

/// Whether the result of a scan has the file `name`, or in its place an unreadable folder above it.
pub(super) fn may_exist<T>(scanned: &BTreeMap<String, T>, name: &str) -> bool {
    Path::new(name).ancestors().any(|path| scanned.contains_key(&*path.to_string_lossy()))
}

/// Whichever folder is at a path. One that is missing counts as empty.
pub(super) struct Folder {
    path: PathBuf,
    /// Whether a file with this name is of interest.
    accepts: fn(&str) -> bool,
    inotify: Option<Watch>,
    /// The watch on the parent, which notices when the folder is replaced.
    parent: Option<WatchDescriptor>,
    watched: HashMap<WatchDescriptor, PathBuf>,
    /// The time of the last write to each file that has not been closed since.
    writers: HashMap<PathBuf, Instant>,
    next_scan: Option<Instant>,
}

impl Folder {
    /// Creates the folder if it is missing.
    pub fn new(path: PathBuf, accepts: fn(&str) -> bool) -> Self {
        if let Err(error) = util::fs::create_dir_all_with_mode(&path, 0o700) {
            tracing::warn!(path = %path.display(), %error, "failed to create the folder");
        }
        let inotify = Watch::new().inspect_err(|error| tracing::warn!(%error, "inotify is unavailable; polling")).ok();
        let (watched, writers) = (HashMap::new(), HashMap::new());
        Self { path, accepts, inotify, parent: None, watched, writers, next_scan: None }
    }

    /// The full path of a file that [`Self::scan`] named.
    pub fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// The accepted files by their relative paths. Follows links, and skips hidden files and folders.
    pub fn scan(&mut self) -> BTreeMap<String, File> {
        self.next_scan = None;
        self.watched.clear();
        self.writers.retain(|_, last_write| last_write.elapsed() < WRITER_TIMEOUT);
        if let Some(parent) = self.path.parent().map(Path::to_owned) {
            self.parent = self.watch(&parent, ENTRY_EVENTS);
        }
        let mut files = BTreeMap::new();
        let mut visited = HashSet::new();
        let mut pending = vec![PathBuf::new()];
        while let Some(name) = pending.pop() {
            let path = self.path.join(&name);
            let file = match self.visit(&name, &mut visited, &mut pending) {
                Ok(file) => file,
                // It was removed during the scan, unless it is a dangling link.
                Err(error) if error.kind() == io::ErrorKind::NotFound && matches!(is_link(&path), Ok(false)) => None,
                Err(error) => {
                    self.retry();
                    Some(File::Unreadable(error.to_string()))
                }
            };
            files.extend(file.map(|file| (name.to_string_lossy().into_owned(), file)));
        }
        files
    }

    /// Returns the state of an accepted file, or adds the entries of a folder to `pending`.
    fn visit(
        &mut self,
        name: &Path,
        visited: &mut HashSet<(u64, u64)>,
        pending: &mut Vec<PathBuf>,
    ) -> io::Result<Option<File>> {
        let path = self.path.join(name);
        let metadata = fs::metadata(&path)?;
        if metadata.is_dir() {
            // Links can form a cycle.
            if visited.insert((metadata.dev(), metadata.ino())) {
                self.watch(&path, ALL_EVENTS);
                for entry in util::fs::list(&path)? {
                    pending.extend((!entry.name.as_encoded_bytes().starts_with(b".")).then(|| name.join(&entry.name)));
                }
            }
            return Ok(None);
        }
        if !(self.accepts)(&name.to_string_lossy()) {
            return Ok(None);
        }
        if !metadata.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        if is_link(&path)? {
            self.watch(&path, ALL_EVENTS);
        }
        let Some(last_write) = self.writers.get(&path) else { return Ok(Some(File::Complete(Stamp::of(&metadata)))) };
        self.scan_by(*last_write + WRITER_TIMEOUT);
        Ok(Some(File::BeingWritten))
    }

    fn watch(&mut self, path: &Path, events: AddWatchFlags) -> Option<WatchDescriptor> {
        let descriptor = self.inotify.as_ref().and_then(|inotify| inotify.add(path, events).ok());
        match descriptor {
            Some(descriptor) => drop(self.watched.insert(descriptor, path.to_owned())),
            None => self.retry(),
        }
        descriptor
    }

    /// Whether a writer may have begun on the file too recently for its events to have been read. If so, another
    /// change is signalled soon.
    pub fn is_too_fresh(&mut self, stamp: Stamp) -> bool {
        let is_fresh = stamp.modified.elapsed().is_ok_and(|age| age < DEBOUNCE / 2);
        if is_fresh {
            self.scan_by(Instant::now() + DEBOUNCE);
        }
        is_fresh
    }

    /// Signals a change after a while, because something has failed since the last scan.
    pub fn retry(&mut self) {
        self.scan_by(Instant::now() + POLL_PERIOD);
    }

    /// Signals a change at `time` at the latest, unless there is a scan before.
    pub fn scan_by(&mut self, time: Instant) {
        self.next_scan = Some(self.next_scan.map_or(time, |earlier| earlier.min(time)));
    }

    /// Returns when the folder should be scanned again. Cancel safe.
    pub async fn changed(&mut self) {
        loop {
            // Events first: a scan must know about every writer that the kernel has reported.
            let events = tokio::select! {
                biased;
                Some(events) = async { Some(self.inotify.as_ref()?.changed().await) } => events,
                () = sleep_until_some(self.next_scan) => return,
            };
            match events {
                Ok(events) => events.iter().for_each(|event| self.note(event)),
                Err(error) => {
                    tracing::warn!(%error, "inotify failed; polling");
                    self.inotify = None;
                    return;
                }
            }
        }
    }

    fn note(&mut self, event: &InotifyEvent) {
        if Some(event.wd) == self.parent && event.name.as_deref() != self.path.file_name() {
            return;
        }
        self.scan_by(Instant::now() + DEBOUNCE);
        let Some(watched) = self.watched.get(&event.wd) else { return };
        let path = event.name.as_ref().map_or_else(|| watched.clone(), |name| watched.join(name));
        if event.mask.contains(AddWatchFlags::IN_MODIFY) {
            self.writers.insert(path, Instant::now());
        } else if event.mask.intersects(AddWatchFlags::IN_CLOSE_WRITE | ENTRY_EVENTS) {
            self.writers.remove(&path);
        }
    }
}

fn is_link(path: &Path) -> io::Result<bool> {
    Ok(util::fs::symlink_metadata(path)?.is_some_and(|found| found.is_symlink()))
}

/// Sleeps until the time, or for ever without one.
async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use std::io::Write as _;
    use std::os::unix::fs::symlink;

    use super::*;

    async fn names_after_change(folder: &mut Folder) -> Vec<String> {
        tokio::time::timeout(Duration::from_secs(120), folder.changed()).await.unwrap();
        let complete = folder.scan().into_iter().filter(|(_, file)| matches!(file, File::Complete(_)));
        complete.map(|(name, _)| name).collect()
    }

    #[tokio::test]
    async fn files_are_listed_once_they_are_complete() {
        let data = tempfile::tempdir().unwrap();
        let dir = data.path().join("manifests");
        let mut folder = Folder::new(dir.clone(), |name| name.ends_with(".yaml"));
        assert!(folder.scan().is_empty());
        assert_eq!(folder.next_scan, None, "an empty folder needs no timer");

        fs::create_dir_all(dir.join("sub/.git")).unwrap();
        for name in ["sub/a.yaml", "sub/.git/b.yaml", ".a.yaml", "a.yaml~", "#a.yaml#", "../target"] {
            fs::write(dir.join(name), "x").unwrap();
        }
        symlink("..", dir.join("sub/cycle")).unwrap();
        symlink("../target", dir.join("link.yaml")).unwrap();
        let mut open = fs::File::create(dir.join("slow.yaml")).unwrap();
        open.write_all(b"half").unwrap();
        assert_eq!(names_after_change(&mut folder).await, ["link.yaml", "sub/a.yaml"]);
        drop(open);
        assert_eq!(names_after_change(&mut folder).await, ["link.yaml", "slow.yaml", "sub/a.yaml"]);

        fs::remove_file(data.path().join("target")).unwrap();
        assert_eq!(names_after_change(&mut folder).await, ["slow.yaml", "sub/a.yaml"]);
        assert!(matches!(folder.scan()["link.yaml"], File::Unreadable(_)));

        fs::rename(&dir, data.path().join("old")).unwrap();
        assert_eq!(names_after_change(&mut folder).await, [""; 0]);
        fs::rename(data.path().join("old/sub"), &dir).unwrap();
        fs::remove_file(dir.join("cycle")).unwrap();
        assert_eq!(names_after_change(&mut folder).await, ["a.yaml"]);
    }

    #[tokio::test]
    async fn the_files_of_an_unreadable_folder_may_exist() {
        let data = tempfile::tempdir().unwrap();
        symlink("sub", data.path().join("sub")).unwrap();
        let mut folder = Folder::new(data.path().to_owned(), |name| name.ends_with(".yaml"));
        let files = folder.scan();
        assert!(may_exist(&files, "sub/a.yaml") && !may_exist(&files, "sub.yaml"));
        assert!(folder.next_scan.is_some());
        assert!(may_exist(&Folder::new(data.path().join("sub"), |_| true).scan(), "a.yaml"));
    }
}
