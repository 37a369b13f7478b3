//! Loads the archives in `DATA/images` into the built-in runtime's image store, where they are pinned.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::parts::Parts;
use client::{Driver, Retry, WorkQueue};
use datadir::layout::{Layout, write_private};
use kube::Client;
use kubelet_runtime::images::Store;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, oneshot};
use tokio::time::Instant;

use crate::Addon;
use crate::folder::{File, Folder, Stamp, may_exist};
use crate::report::{Reporter, crashes};

const RECORD: &str = "archives.json";
const ARCHIVES: [&str; 5] = [".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst"];
/// Files that k3s takes, or that are plainly meant to be loaded. They are reported instead of being skipped.
const UNSUPPORTED: [&str; 5] = [".tar.bz2", ".tbz", ".tar.lz4", ".tar.xz", ".txt"];
const RETRY: Retry = Retry { first: Duration::from_secs(5), longest: Duration::from_secs(900) };

/// An archive that was loaded.
#[derive(Debug, Serialize, Deserialize)]
struct Loaded {
    stamp: Stamp,
    images: Vec<String>,
}

/// An archive that failed to load. It is tried again when it changes, and at the next start.
struct Failed {
    stamp: Stamp,
    error: String,
    attempts: u32,
    /// When it is also tried again. `None` if its content is at fault.
    retry: Option<Instant>,
}

struct Loader {
    driver: Driver<&'static str>,
    folder: Folder,
    /// `None` with an external runtime: CRI has no call to load an image.
    store: Option<Arc<Store>>,
    /// Where `loaded` is kept.
    record: PathBuf,
    loaded: BTreeMap<String, Loaded>,
    /// Whether `loaded` has been read from the record.
    is_restored: bool,
    /// Whether the record lacks an archive that was loaded.
    is_dirty: bool,
    failed: BTreeMap<String, Failed>,
    reporter: Reporter,
}

/// Loads the new and changed archives, and then keeps loading those that are added. Await this before starting the
/// kubelet, so that no Pod misses its image. `client` writes the events.
///
/// # Errors
/// The image store cannot be opened. An archive that fails to load is only reported.
pub async fn start(
    layout: &Layout,
    node: &str,
    has_external_runtime: bool,
    client: Client,
    parts: &mut Parts,
) -> Result<()> {
    let store = (!has_external_runtime).then(|| Store::open(&layout.runtime(), Vec::new()));
    let store = store.transpose().context("open the image store")?.map(Arc::new);
    let accepts = |name: &str| ARCHIVES.iter().chain(&UNSUPPORTED).any(|suffix| name.ends_with(suffix));
    let mut loader = Loader {
        driver: Driver::new("addon_images", WorkQueue::new()).without_retry(),
        folder: Folder::new(Addon::Images.dir(layout), accepts),
        store,
        record: layout.runtime().join(RECORD),
        loaded: BTreeMap::new(),
        is_restored: false,
        is_dirty: false,
        failed: BTreeMap::new(),
        reporter: Reporter::new(layout, Addon::Images, node, client),
    };
    loader.sync().await;
    let loader = Arc::new(Mutex::new(loader));
    parts.keep("image archives", move |stop| {
        let loader = Arc::clone(&loader);
        async move {
            stop.run_until_cancelled(loader.lock().await.follow()).await;
            Ok(())
        }
    });
    Ok(())
}

/// The names of the images that were loaded from the archives that are in the folder now.
///
/// # Errors
/// The record of loaded archives cannot be read.
pub fn of_archives(layout: &Layout) -> Result<Vec<String>> {
    let loaded: BTreeMap<String, Loaded> = match std::fs::read(layout.runtime().join(RECORD)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        text => serde_json::from_slice(&text?)?,
    };
    let mut images = Vec::new();
    for (name, archive) in loaded {
        if util::fs::exists(Addon::Images.dir(layout).join(name))? {
            images.extend(archive.images);
        }
    }
    Ok(images)
}

impl Loader {
    async fn follow(&mut self) {
        loop {
            self.folder.changed().await;
            self.sync().await;
        }
    }

    async fn sync(&mut self) {
        self.driver.queue().add(Addon::Images.name());
        if let Some(turn) = self.driver.next().await
            && crashes(turn, self.reconcile()).await
        {
            self.reporter.crashed();
        }
        if !self.is_restored || self.is_dirty || self.reporter.is_dirty() {
            self.folder.retry();
        }
    }

    /// Reads the record once. The archives that it lacks, or whose images are gone, will be loaded again.
    fn restore(&mut self) -> io::Result<()> {
        if !self.is_restored {
            let saved = util::fs::read(&self.record)?.and_then(|text| serde_json::from_slice(&text).ok());
            self.loaded = saved.unwrap_or_default();
            // Loading moves tags, so an image that cannot be looked up does not count as gone.
            let is_gone = |image: &String| {
                self.store.as_ref().is_none_or(|store| {
                    store.find(image).map_or_else(|error| is_damaged(&error), |found| found.is_none())
                })
            };
            self.loaded.retain(|_, archive| !archive.images.iter().any(is_gone));
            self.is_restored = true;
        }
        Ok(())
    }

    async fn reconcile(&mut self) -> Result<()> {
        let files = self.folder.scan();
        if let Err(error) = self.restore() {
            return self.reporter.conclude(vec![format!("images/ is not loaded: {error}")]);
        }
        self.loaded.retain(|name, _| may_exist(&files, name));
        self.failed.retain(|name, failed| files.get(name) == Some(&File::Complete(failed.stamp)));
        let mut problems = Vec::new();
        for (name, file) in files {
            let error = match file {
                File::BeingWritten => None,
                File::Unreadable(error) => Some(error),
                File::Complete(stamp) => self.ensure_loaded(&name, stamp).await,
            };
            problems.extend(error.map(|error| format!("images/{name} is not loaded: {error}")));
        }
        if let Some(retry) = self.failed.values().filter_map(|failed| failed.retry).min() {
            self.folder.scan_by(retry);
        }
        problems.extend(self.save().err().map(|error| client::error::message(&*error)));
        self.reporter.conclude(problems)
    }

    /// Returns why this version of the archive cannot be loaded.
    async fn ensure_loaded(&mut self, name: &str, stamp: Stamp) -> Option<String> {
        if self.loaded.get(name).is_some_and(|loaded| loaded.stamp == stamp) {
            return None;
        }
        if let Some(failed) = self.failed.get(name).filter(|it| it.retry.is_none_or(|time| time > Instant::now())) {
            return Some(failed.error.clone());
        }
        let attempts = self.failed.remove(name).map_or(1, |failed| failed.attempts.saturating_add(1));
        let path = self.folder.path_of(name);
        match load(self.store.clone(), path.clone()).await {
            Ok(images) => {
                self.reporter.done("ImageArchiveLoaded", format!("Loaded images/{name}: {}", images.join(", ")));
                self.loaded.insert(name.to_owned(), Loaded { stamp, images });
                self.is_dirty = true;
                // The end of the reconcile tries again, and reports a failure.
                drop(self.save());
                None
            }
            Err(error) => {
                let may_pass = error.downcast_ref::<io::Error>().is_some_and(|error| !is_damaged(error));
                let retry = may_pass.then(|| Instant::now() + RETRY.delay(attempts));
                let error = client::error::message(&*error).replace(&format!("load {}: ", path.display()), "");
                self.failed.insert(name.to_owned(), Failed { stamp, error: error.clone(), attempts, retry });
                Some(error)
            }
        }
    }

    fn save(&mut self) -> Result<()> {
        if self.is_dirty {
            write_private(&self.record, &serde_json::to_vec(&self.loaded)?)?;
            self.is_dirty = false;
        }
        Ok(())
    }
}

/// Whether the content of a file is at fault, so that reading it again cannot help.
fn is_damaged(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::UnexpectedEof)
}

/// Loads an archive, and returns the names of its images.
async fn load(store: Option<Arc<Store>>, path: PathBuf) -> Result<Vec<String>> {
    let Some(store) = store else {
        bail!("this node uses an external container runtime; import it there, as with `ctr -n k8s.io images import`");
    };
    if !ARCHIVES.iter().any(|suffix| path.to_string_lossy().ends_with(suffix)) {
        bail!("unsupported format; use a tar archive, plain or compressed with gzip or zstd");
    }
    // Not `spawn_blocking`: the process would wait for a large archive before it exits. An interrupted load is safe.
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(store.load(&path)))).context("start a thread")?;
    result.await.context("the load was interrupted")?.context("cannot import the archive")
}
