//! The directories in which a restore is prepared. Dropping them undoes everything that was done so far.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use datadir::layout::{Layout, Lock};

use super::journal::{AREAS, STAGING};
use crate::sync;

pub struct Staging {
    pub layout: Layout,
    /// What did not exist before, in the order of its creation.
    created: Vec<PathBuf>,
    /// Whether the staging directories are to be removed.
    has_staged: bool,
    lock: Option<Lock>,
    /// `cox store` and `cox apiserver` hold only this lock.
    store_lock: Option<File>,
}

impl Staging {
    /// Locks the data directory, which is created if necessary.
    pub fn lock(dir: &Path) -> Result<Self> {
        let mut staging =
            Self { layout: Layout::at(dir)?, created: Vec::new(), has_staged: false, lock: None, store_lock: None };
        staging.create_dir(Layout::at(dir)?.dir())?;
        // Only now can symbolic links in the path be resolved.
        staging.layout = Layout::at(dir)?;
        let lock_file = staging.layout.dir().join("cox.lock");
        let was_ours = util::fs::exists(&lock_file)?;
        staging.lock = Some(staging.layout.lock()?);
        if !was_ours {
            staging.created.push(lock_file);
        }
        staging.store_lock = lock_store(&staging.layout.store())?;
        Ok(staging)
    }

    /// Creates empty staging directories. No committed restore may be pending, because it needs the ones there.
    pub fn begin(&mut self) -> Result<()> {
        self.has_staged = true;
        remove(&self.layout)?;
        AREAS.iter().try_for_each(|area| self.create_dir(&self.dir(area)))
    }

    /// The staging directory of an area.
    pub fn dir(&self, area: &str) -> PathBuf {
        self.layout.dir().join(area).join(STAGING)
    }

    /// Writes a file for the data directory.
    pub fn write(&self, name: &Path, content: &[u8]) -> Result<()> {
        let (root, path) = (self.dir(""), self.dir("").join(name));
        let write = || {
            util::fs::create_dir_all_with_mode(path.parent().unwrap_or(&root), 0o700)?;
            let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
            file.write_all(content)?;
            path.ancestors().take_while(|path| path.starts_with(&root)).try_for_each(sync)
        };
        write().with_context(|| format!("write {}", path.display()))
    }

    /// Makes the directories themselves durable.
    pub fn sync(&self) -> Result<()> {
        let areas = AREAS.iter().map(|area| self.layout.dir().join(area));
        for dir in areas.chain(self.created.iter().filter_map(|path| path.parent().map(Path::to_owned))) {
            sync(&dir).with_context(|| format!("sync {}", dir.display()))?;
        }
        Ok(())
    }

    /// From now on nothing is undone.
    pub fn keep(&mut self) {
        self.created.clear();
        self.has_staged = false;
    }

    fn create_dir(&mut self, dir: &Path) -> Result<()> {
        if !util::fs::exists(dir)? {
            dir.parent().map_or(Ok(()), |parent| self.create_dir(parent))?;
            DirBuilder::new().mode(0o700).create(dir).with_context(|| format!("create {}", dir.display()))?;
            self.created.push(dir.to_owned());
        }
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // What stays does no harm, and the next restore or start removes it.
        if self.has_staged {
            drop(remove(&self.layout));
        }
        for path in self.created.iter().rev() {
            drop(fs::remove_dir(path).or_else(|_| fs::remove_file(path)));
        }
    }
}

/// Returns `None` if the store has no lock file, so that no process has it open.
fn lock_store(store: &Path) -> Result<Option<File>> {
    let path = store.join("lock");
    if !util::fs::exists(&path)? {
        return Ok(None);
    }
    let file = fs::OpenOptions::new().write(true).open(&path).with_context(|| format!("open {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => bail!(
            "cannot restore: the store in {} is in use\nhint: stop `cox store`, `cox apiserver` and the other \
             components, and run this again",
            store.display()
        ),
        Err(TryLockError::Error(error)) => Err(error).with_context(|| format!("lock {}", path.display())),
    }
}

/// Removes the staging directories. The caller holds the data directory's lock.
pub fn remove(layout: &Layout) -> Result<()> {
    for area in AREAS {
        kubelet_runtime::remove_tree(&layout.dir().join(area).join(STAGING))?;
    }
    Ok(())
}
