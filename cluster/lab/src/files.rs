//! A lab's directory, `labs/NAME` in the data directory: its record, its lock, and the files that name its processes.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use datadir::layout::Layout;
use datadir::state_file;
use namespaces::Process;
use serde::{Deserialize, Serialize};

use crate::plan::{Network, NodeSpec, Subnet, check_name};

/// The folder of the data directory that holds all labs.
pub const LABS: &str = "labs";
const RECORD: &str = "lab.json";
/// In [`LABS`], if the data directory was created for a lab.
const CREATED_PARENT: &str = ".created-parent";
const LOCK_ATTEMPTS: usize = 100;

/// `lab.json`. It is written before anything else is created, and removed last.
#[derive(Clone, Deserialize, Serialize)]
pub struct Record {
    pub nodes: Vec<NodeSpec>,
    pub network: Network,
    pub ipv6: bool,
    pub subnet: Subnet,
    /// The process that the lab ends with, until it is kept.
    pub owner: Option<Process>,
}

/// Where a lab is, whether or not it exists.
#[derive(Clone)]
pub struct Files {
    pub name: String,
    pub data_dir: PathBuf,
    pub dir: PathBuf,
    /// Eight hex digits in the names of its cgroup, bridge and rules. They derive from the path, so a lab can be
    /// removed without its record.
    pub id: String,
}

impl Files {
    pub fn at(data_dir: &Path, name: &str) -> Result<Self> {
        check_name(name)?;
        let layout = Layout::at(data_dir)?;
        let dir = layout.dir().join(LABS).join(name);
        let id = layout.with_id_of(&dir).cluster_id();
        Ok(Self { name: name.to_owned(), data_dir: layout.dir().to_owned(), dir, id })
    }

    /// As [`Self::at`], but creates the data directory first, so that the links in its path are resolved.
    pub fn create(data_dir: &Path, name: &str) -> Result<Self> {
        if !util::fs::exists(data_dir)? {
            create_private(&data_dir.join(LABS).join(CREATED_PARENT))?;
        }
        Self::at(data_dir, name)
    }

    pub fn exists(&self) -> Result<bool> {
        Ok(util::fs::exists(self.dir.join(RECORD))?)
    }

    pub fn read(&self) -> Result<Option<Record>> {
        let record = state_file::read(&self.dir.join(RECORD));
        record.map_err(|error| anyhow!("{error:#}\nhint: `cox lab down --name {}` removes the lab", self.name))
    }

    pub fn write(&self, record: &Record) -> Result<()> {
        state_file::write(&self.dir.join(RECORD), record)
    }

    /// Serializes changes of the lab's machines. It is not held while a command waits for the cluster.
    pub fn lock(&self) -> Result<File> {
        lock(&self.dir)?.with_context(|| format!("lab {} was removed", self.name))
    }

    /// Everything in the directory except the record and its temporary file.
    pub fn contents(&self) -> Result<Vec<PathBuf>> {
        let paths = util::fs::list(&self.dir)?.into_iter().map(|entry| entry.path);
        Ok(paths.filter(|path| !path.ends_with(RECORD) && !path.ends_with("lab.tmp")).collect())
    }

    pub fn remove_contents(&self) -> Result<()> {
        for path in self.contents()? {
            // The removal stops at mounts below a directory, but would empty one on the directory itself.
            if fs::remove_dir(&path).is_err_and(|error| error.kind() == ErrorKind::ResourceBusy) {
                bail!("something is mounted on {}\nhint: unmount it and try again", path.display());
            }
            kubelet_runtime::remove_tree(&path)?;
        }
        Ok(())
    }

    /// Removes the directory, and the parents that only labs needed.
    pub fn remove(&self) -> Result<()> {
        self.remove_contents()?;
        kubelet_runtime::remove_tree(&self.dir)?;
        let labs = self.data_dir.join(LABS);
        if util::fs::list(&labs)?.iter().all(|entry| entry.name == CREATED_PARENT) {
            let was_created = fs::remove_dir(labs.join(CREATED_PARENT)).is_ok();
            // These fail if something else uses the directory by now.
            if fs::remove_dir(&labs).is_ok() && was_created {
                drop(fs::remove_dir(&self.data_dir));
            }
        }
        Ok(())
    }
}

/// The process that a file names, if it still runs. A file that a power cut has damaged names none.
pub fn running(path: &Path) -> Result<Option<Process>> {
    Ok(util::fs::read(path)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()).filter(Process::is_running))
}

pub fn create_private(dir: &Path) -> Result<()> {
    util::fs::create_dir_all_with_mode(dir, 0o700).with_context(|| format!("create {}", dir.display()))
}

/// Locks a directory until the result is dropped. `None` if it does not exist, or the previous holder removed it.
pub fn lock(dir: &Path) -> Result<Option<File>> {
    let locked = File::open(dir).and_then(|file| {
        file.lock()?;
        Ok((file.metadata()?.ino() == dir.metadata()?.ino()).then_some(file))
    });
    match locked {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.with_context(|| format!("lock {}", dir.display())),
    }
}

/// As [`lock`], and creates the directory if it is missing.
pub fn create_and_lock(dir: &Path) -> Result<File> {
    for _ in 0..LOCK_ATTEMPTS {
        create_private(dir)?;
        if let Some(lock) = lock(dir)? {
            return Ok(lock);
        }
    }
    bail!("cannot lock {}: other commands keep removing it", dir.display())
}
