//! What all steps that change files share: the cache key, the lookup, the writable layer and its commit.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use kubelet_runtime::cri::RootFs;
use kubelet_runtime::images::Scratch;
use kubelet_runtime::rootfs::View;

use crate::build::Build;
use crate::cache::{Entry, Layer};
use crate::files::owner;
use crate::files::target::{DIRECTORY_MODE, Target};
use crate::key::Key;
use crate::plan::{Action, Source};
use crate::stage::Snapshot;
use crate::{Event, copy, run};

/// A step whose inputs are ready.
pub struct Job {
    /// The step's number in events.
    pub number: usize,
    pub text: String,
    /// The stage before the step.
    pub parent: Snapshot,
    /// The other file systems that the step reads.
    pub inputs: Vec<(Source, Snapshot)>,
}

/// The result of a step that may change files.
pub struct Done {
    pub key: String,
    pub entry: Entry,
    pub cached: bool,
}

/// A step's writable layer and temporary files. All of it is removed on drop, or after a crash.
pub struct Workspace(Scratch);

impl Workspace {
    pub fn new(build: &Build) -> Result<Self> {
        let workspace = Self(build.settings.images.scratch().context("create a temporary directory")?);
        RootFs { layers: Vec::new(), directory: workspace.path().to_owned() }.create_directories()?;
        build.meter.watch(workspace.path());
        Ok(workspace)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn upper(&self) -> PathBuf {
        self.path().join("upper")
    }

    /// Calls `write` with the root of a file system that shows `lower` and stores changes in this workspace.
    pub fn write(&self, lower: &[PathBuf], write: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
        if lower.is_empty() {
            return write(&self.upper());
        }
        write(View::open(lower, Some(self.path()))?.path())
    }
}

impl Job {
    /// Returns `None` for a step that changes only the configuration.
    pub async fn run(self, build: &Arc<Build>, action: &Action) -> Result<Option<Done>> {
        let job = Arc::new(self);
        let done = match action.clone() {
            Action::Metadata => return Ok(None),
            Action::Workdir { path, user } => build.blocking(move |build| job.workdir(build, &path, &user)).await?,
            Action::Copy(copy) => copy::run(build, job, copy).await?,
            Action::Run(run) => run::run(build, job, run).await?,
        };
        build.journal.lock().used.push(done.key.clone());
        Ok(Some(done))
    }

    fn workdir(&self, build: &Build, path: &str, user: &str) -> Result<Done> {
        let key = self.key(build, "workdir").add(path).add(user).finish();
        if let Some(done) = self.lookup(build, &key) {
            return Ok(done);
        }
        let (workspace, lower) = (Workspace::new(build)?, self.lower(build));
        // As in Docker, the user need not exist yet. The directory is then root's.
        let chown = match owner::resolve(user, &lower) {
            Err(error) if error.is::<std::io::Error>() => return Err(error),
            owner => owner.ok(),
        };
        workspace.write(&lower, |root| {
            let target = Target { root: root.to_owned(), chown, chmod: None, cancel: &build.cancel };
            target.make_directories(&target.resolve(Path::new(path))?, DIRECTORY_MODE)
        })?;
        self.commit(build, &workspace, Some(key))
    }

    /// Starts the step's cache key. It covers the earlier steps, even those that changed no file, and their result.
    pub fn key(&self, build: &Build, kind: &str) -> Key {
        let mut key = build.key(kind);
        key.add(&self.parent.key).add(self.parent.top());
        key
    }

    pub fn input(&self, source: &Source) -> Result<&Snapshot> {
        self.inputs.iter().find(|input| input.0 == *source).map(|input| &input.1).context("an input is missing")
    }

    /// The layer directories of the stage so far, lowest first.
    pub fn lower(&self, build: &Build) -> Vec<PathBuf> {
        build.settings.images.directories(&self.parent.layers)
    }

    pub fn lookup(&self, build: &Build, key: &str) -> Option<Done> {
        let entry = (!build.request.no_cache).then(|| build.cache.lookup(key, &build.hold)).flatten();
        build.journal.lock().has_executed |= entry.is_none();
        Some(Done { key: key.to_owned(), entry: entry?, cached: true })
    }

    /// Turns the workspace's changes into a layer. `key` is `None` if the sources changed after they were hashed.
    pub fn commit(&self, build: &Build, workspace: &Workspace, key: Option<String>) -> Result<Done> {
        let upper = workspace.upper();
        build.meter.settle(workspace.path(), &upper)?;
        let is_empty = util::fs::list(&upper)?.is_empty();
        let commit = || build.settings.images.commit_directory(&upper, &self.parent.layers, &build.hold);
        let layer = (!is_empty).then(commit).transpose().context("store the layer")?;
        let entry = Entry {
            description: self.text.chars().take(200).collect(),
            layer: layer.map(|layer| Layer { chain_id: layer.chain_id, diff_id: layer.diff_id, bytes: layer.size }),
            depth: self.parent.history.len(),
            created: jiff::Timestamp::now().to_string(),
            share: build.cache_share(),
        };
        match &key {
            Some(key) => build.cache.store(key, &entry).context("write to the build cache")?,
            None => build.journal.lock().has_uncached = true,
        }
        Ok(Done { key: key.unwrap_or_else(|| uuid::Uuid::new_v4().simple().to_string()), entry, cached: false })
    }

    /// Adds a line to the step's output.
    pub async fn report(&self, build: &Build, line: &str) {
        let bytes = format!("{line}\n").into_bytes();
        build.send(Event::Output { step: self.number, bytes, is_stderr: false }).await;
    }
}
