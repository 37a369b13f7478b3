//! An App's files on a node: `apps/NAMESPACE/NAME` in the data directory. All of it can be recreated.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use app::Id;
use tempfile::TempDir;

use crate::Input;
use crate::error::{Error, Result};
use crate::job::Job;
use crate::validate::is_name;

/// The directory of all Apps, in the data directory.
const DIRECTORY: &str = "apps";
const CACHE: &str = "git";
/// How long a node keeps the files of an App that it has built for the leader.
const KEEP_UNUSED: Duration = Duration::from_secs(7 * 86_400);
const LOCK_INTERVAL: Duration = Duration::from_millis(50);

fn path(data_dir: &Path, id: &Id) -> io::Result<PathBuf> {
    if !is_name(&id.namespace) || !is_name(&id.name) {
        return Err(io::Error::new(ErrorKind::InvalidInput, format!("{id} is not the name of an App")));
    }
    Ok(data_dir.join(DIRECTORY).join(&id.namespace).join(&id.name))
}

/// Removes an App's files from this node, except those of a run in progress. It blocks.
pub fn remove(data_dir: &Path, id: &Id) -> io::Result<()> {
    let path = path(data_dir, id)?;
    // `cox deploy` works here without an App, so a new leader takes its files for those of a deleted one.
    let lock = util::fs::optional(File::open(path.join("run.lock")))?;
    match lock.as_ref().map(File::try_lock) {
        Some(Err(TryLockError::WouldBlock)) => return remove_directory(&path.join(CACHE)),
        Some(Err(TryLockError::Error(error))) => return Err(error),
        Some(Ok(())) | None => {}
    }
    remove_directory(&path)?;
    // It stays if the namespace has other Apps.
    drop(fs::remove_dir(data_dir.join(DIRECTORY).join(&id.namespace)));
    Ok(())
}

/// Removes the files of the Apps that this node has not worked on for a week. Only the leader learns that an App was
/// deleted. It blocks.
pub fn remove_unused(data_dir: &Path) {
    let is_old = |time: std::time::SystemTime| time.elapsed().is_ok_and(|age| age > KEEP_UNUSED);
    for id in stored(data_dir) {
        // Each poll and run creates and removes a scratch directory in it.
        let used = path(data_dir, &id).and_then(fs::metadata).and_then(|directory| directory.modified());
        if used.is_ok_and(is_old) {
            // The next call tries again.
            drop(remove(data_dir, &id));
        }
    }
}

/// The Apps that have files on this node. It blocks.
pub fn stored(data_dir: &Path) -> Vec<Id> {
    let names = |directory: &Path| -> Vec<String> {
        // Callers only remove what is listed, so an error postpones that.
        let entries = util::fs::list(directory).unwrap_or_default().into_iter();
        entries.filter_map(|entry| entry.name.into_string().ok()).filter(|name| is_name(name)).collect()
    };
    let (root, mut ids) = (data_dir.join(DIRECTORY), Vec::new());
    for namespace in names(&root) {
        ids.extend(names(&root.join(&namespace)).into_iter().map(|name| Id { namespace: namespace.clone(), name }));
    }
    ids
}

/// The [`Workspace::cache`] of each App in this App's namespace. It blocks.
pub fn caches_of_namespace(input: &Input) -> Vec<PathBuf> {
    let Some(data_dir) = &input.data_dir else { return Vec::new() };
    // An error only lets one cache stay until the next checkout.
    let apps = util::fs::list(data_dir.join(DIRECTORY).join(&input.id.namespace)).unwrap_or_default();
    apps.iter().map(|app| app.path.join(CACHE)).collect()
}

pub fn remove_directory(path: &Path) -> io::Result<()> {
    fs::remove_dir_all(path).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub fn create_directory(path: &Path) -> Result<()> {
    util::fs::create_dir_all(path).map_err(Error::io("create", path))
}

/// A temporary directory that only the user can read.
pub fn private_temporary() -> Result<TempDir> {
    let created = tempfile::Builder::new().prefix("cox-").permissions(Permissions::from_mode(0o700)).tempdir();
    created.map_err(|error| Error::environment(format!("create a temporary directory: {error}")))
}

/// The directories of one poll or run. Nobody else uses them until it is dropped.
pub struct Workspace {
    /// Kept between runs.
    pub cache: PathBuf,
    /// Empty at first, and removed at the end.
    pub scratch: PathBuf,
    _lock: File,
    _temporary: Option<TempDir>,
}

impl Workspace {
    /// Waits until no other work of this `kind` runs for the App.
    pub async fn open(job: &Job, kind: &str) -> Result<Self> {
        let (root, temporary) = match &job.input.data_dir {
            Some(data_dir) => (path(data_dir, &job.input.id).map_err(Error::io("use", data_dir))?, None),
            None => private_temporary().map(|directory| (directory.path().to_owned(), Some(directory)))?,
        };
        util::fs::create_dir_all_with_mode(&root, 0o700).map_err(Error::io("create", &root))?;
        let root = root.canonicalize().map_err(Error::io("resolve", &root))?;
        let lock_path = root.join(format!("{kind}.lock"));
        let lock = File::create(&lock_path).map_err(Error::io("create", &lock_path))?;
        if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            job.note(&format!("waiting for another {kind} of {} to end", job.input.id));
        }
        loop {
            match lock.try_lock() {
                Ok(()) => break,
                Err(TryLockError::Error(error)) => return Err(Error::io("lock", &lock_path)(error)),
                Err(TryLockError::WouldBlock) if job.cancel.is_cancelled() => {
                    return Err(Error::environment("canceled"));
                }
                Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_INTERVAL).await,
            }
        }
        let scratch = root.join(kind);
        remove_directory(&scratch).map_err(Error::io("remove", &scratch))?;
        create_directory(&scratch)?;
        Ok(Self { cache: root.join(CACHE), scratch, _lock: lock, _temporary: temporary })
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        // The next run tries again, and reports the error.
        drop(remove_directory(&self.scratch));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[tokio::test]
    async fn files_are_listed_and_removed_by_app() {
        let data = tempfile::tempdir().unwrap();
        let mut job = Job::for_test(app::Spec::default());
        job.input.data_dir = Some(data.path().to_owned());
        let workspace = Workspace::open(&job, "run").await.unwrap();
        let scratch = workspace.scratch.clone();
        job.cancel.cancel();
        assert!(Workspace::open(&job, "run").await.is_err(), "a second run must wait");
        remove(data.path(), &job.input.id).unwrap();
        assert!(scratch.exists(), "a run keeps its files");
        drop(workspace);
        assert!(!scratch.exists());
        assert_eq!(stored(data.path()), std::slice::from_ref(&job.input.id));
        assert!(remove(data.path(), &Id { namespace: "..".into(), name: "..".into() }).is_err());
        remove(data.path(), &job.input.id).unwrap();
        remove(data.path(), &job.input.id).unwrap();
        assert_eq!(stored(data.path()), []);
    }

    #[test]
    fn files_that_were_not_used_for_a_week_are_removed() {
        let data = tempfile::tempdir().unwrap();
        let id = |namespace: &str| Id { namespace: namespace.into(), name: "web".into() };
        for (namespace, days) in [("old", 8), ("recent", 6)] {
            let directory = path(data.path(), &id(namespace)).unwrap();
            fs::create_dir_all(directory.join(CACHE)).unwrap();
            let used = std::time::SystemTime::now() - Duration::from_secs(days * 86_400);
            File::open(directory).unwrap().set_modified(used).unwrap();
        }
        remove_unused(data.path());
        assert_eq!(stored(data.path()), [id("recent")]);
        assert!(!data.path().join("apps/old").exists());
    }
}
