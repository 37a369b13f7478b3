//! Where static Pods come from: files that inotify follows (`staticPodPath`), and a server (`staticPodURL`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use anyhow::{Context as _, ensure};
use client::Backoff;
use k8s_openapi::api::core::v1::Pod;
use nix::sys::inotify::{AddWatchFlags, InotifyEvent, WatchDescriptor};
use tokio::sync::mpsc;
use util::failures::Failures;

use super::{Contents, Listed, Source, manifest};
use crate::config::ManifestUrl;
use crate::inotify::Watch;

/// Upstream's bounds for a server's answer.
const PATIENCE: Duration = Duration::from_secs(10);
const LARGEST: usize = 10 << 20;
/// When a missing directory is looked for again: upstream's `fileCheckFrequency`.
const AGAIN: Duration = Duration::from_secs(20);
/// How often files are read that cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a directory may be away before its Pods end: to put another in its place takes two steps.
const REPLACING: Duration = Duration::from_secs(5);

const WORK: &str = "read static Pods";
const COMES_OR_GOES: AddWatchFlags =
    AddWatchFlags::IN_CREATE.union(AddWatchFlags::IN_MOVE).union(AddWatchFlags::IN_DELETE);

/// Follows a directory of manifests, or one file, for as long as somebody listens.
///
/// # Errors
/// Reading from inotify fails. Without an instance or a watch, the files are polled.
pub async fn files(
    path: PathBuf,
    node_name: String,
    listed: mpsc::Sender<Listed>,
    failures: Failures,
) -> anyhow::Result<()> {
    let path = std::path::absolute(&path).with_context(|| format!("finding {}", path.display()))?;
    let mut backoff = Backoff::default();
    let only = loop {
        if let Some(is_file) = failures.track(WORK, util::fs::is_file(&path)) {
            break is_file.then_some(path.as_path());
        }
        if listed.send((Source::File, None)).await.is_err() {
            return Ok(());
        }
        tokio::time::sleep(backoff.wait()).await;
    };
    let dir = only.and_then(Path::parent).unwrap_or(&path);
    if let Err(error) = util::fs::create_dir_all(dir) {
        tracing::warn!(dir = %dir.display(), %error, "creating the static Pod directory failed");
    }
    let mut directory = Directory { path: dir, watch: None, above: None, is_watched: true, known: BTreeMap::new() };
    // Since when it is away.
    let mut missed = None;
    let mut has_warned = false;
    loop {
        let (pods, again) = match directory.read(only, &node_name) {
            Ok((contents, errors)) => {
                (missed, has_warned) = (None, false);
                // An invalid manifest stays so until inotify reports a change.
                let retry = errors.iter().any(anyhow::Error::is::<io::Error>).then(|| backoff.wait());
                failures.track(WORK, errors.into_iter().next().map_or(Ok(()), Err));
                (Some(contents), retry.or((!directory.is_watched).then_some(POLL_INTERVAL)))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                failures.clear(WORK);
                match REPLACING.checked_sub(missed.get_or_insert_with(Instant::now).elapsed()) {
                    Some(left) => (None, Some(left)),
                    None => {
                        directory.known.clear();
                        (Some(Contents::default()), Some(AGAIN))
                    }
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(dir = %dir.display(), %error, "reading static Pods failed; keeping them");
                }
                failures.track(WORK, Err::<(), _>(format!("list {}: {error}", dir.display())));
                (None, Some(backoff.wait()))
            }
        };
        if listed.send((Source::File, pods)).await.is_err() {
            return Ok(());
        }
        tokio::select! {
            changed = directory.changed() => changed.context("waiting for inotify")?,
            () = tokio::time::sleep(again.unwrap_or_default()), if again.is_some() => {}
        }
    }
}

/// Whichever directory has this path.
struct Directory<'a> {
    path: &'a Path,
    watch: Option<Watch>,
    /// Its parent, which tells when it is replaced.
    above: Option<WatchDescriptor>,
    /// Whether everything that was last read has a watch.
    is_watched: bool,
    /// The Pods of each manifest when it was last valid.
    known: BTreeMap<PathBuf, Vec<Pod>>,
}

impl Directory<'_> {
    /// The Pods of all its manifests, or `only` of one. What is read is watched from then on.
    ///
    /// A manifest that is unreadable or invalid keeps its last Pods, and its error is returned beside them.
    fn read(&mut self, only: Option<&Path>, node_name: &str) -> io::Result<(Contents, Vec<anyhow::Error>)> {
        let (path, was_watched) = (self.path, std::mem::replace(&mut self.is_watched, true));
        self.watch = self.watch.take().or_else(|| Watch::new().ok());
        self.above = path.parent().and_then(|parent| self.add_watch(parent, COMES_OR_GOES));
        self.add_watch(path, AddWatchFlags::IN_CLOSE_WRITE | COMES_OR_GOES);
        let (mut known, mut errors, mut is_partial) = (BTreeMap::new(), Vec::new(), false);
        for file in manifests(self.path)?.iter().filter(|file| only.is_none_or(|only| only == *file)) {
            let pods = self.manifest(file, node_name).map(Some).unwrap_or_else(|error| {
                errors.push(error);
                self.known.get(file).cloned()
            });
            is_partial |= pods.is_none();
            known.extend(pods.map(|pods| (file.clone(), pods)));
        }
        // Files that could not be read because the directory has just been moved are not gone.
        fs::read_dir(self.path)?;
        if was_watched && !self.is_watched {
            tracing::warn!(dir = %path.display(), "cannot watch static Pods with inotify; polling");
        }
        self.known = known;
        Ok((Contents { pods: self.known.values().flatten().cloned().collect(), is_partial }, errors))
    }

    fn add_watch(&mut self, path: &Path, flags: AddWatchFlags) -> Option<WatchDescriptor> {
        let added = self.watch.as_ref().map(|watch| watch.add(path, flags));
        // The caller reports a missing file when it reads it.
        let is_missing = matches!(&added, Some(Err(error)) if error.kind() == io::ErrorKind::NotFound);
        let descriptor = added.and_then(Result::ok);
        self.is_watched &= descriptor.is_some() || is_missing;
        descriptor
    }

    fn manifest(&mut self, file: &Path, node_name: &str) -> anyhow::Result<Vec<Pod>> {
        if !util::fs::is_file(file)? {
            return Ok(Vec::new());
        }
        if util::fs::symlink_metadata(file)?.is_some_and(|found| found.is_symlink()) {
            // What a link leads to changes without the directory.
            let gone = AddWatchFlags::IN_DELETE_SELF | AddWatchFlags::IN_MOVE_SELF;
            self.add_watch(file, AddWatchFlags::IN_CLOSE_WRITE | gone);
        }
        let Some(text) = util::fs::read(file)? else { return Ok(Vec::new()) };
        manifest::read(&text, Source::File, node_name).with_context(|| format!("manifest {}", file.display()))
    }

    async fn changed(&self) -> io::Result<()> {
        let is_of_a_neighbour =
            |event: &InotifyEvent| Some(event.wd) == self.above && event.name.as_deref() != self.path.file_name();
        let Some(watch) = &self.watch else { return std::future::pending().await };
        while watch.changed().await?.iter().all(is_of_a_neighbour) {}
        Ok(())
    }
}

/// The entries of a directory by name, but for those that editors leave.
fn manifests(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found: Vec<PathBuf> = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    found.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !name.starts_with('.') && !name.ends_with('~')
    });
    found.sort();
    Ok(found)
}

/// Asks a server for manifests for as long as somebody listens. While it fails, what it said last holds.
///
/// # Errors
/// The HTTP client cannot be created.
pub async fn server(from: ManifestUrl, node_name: String, listed: mpsc::Sender<Listed>) -> anyhow::Result<()> {
    let http = outbound::Builder::new(outbound::Timeout::Total(PATIENCE)).follow_redirects();
    let http = http.build().context("creating the client for staticPodURL")?;
    loop {
        match ask(http.get(from.url.clone()).headers(from.headers.clone()), &node_name).await {
            Ok(pods) => {
                if listed.send((Source::Http, Some(Contents { pods, is_partial: false }))).await.is_err() {
                    return Ok(());
                }
            }
            Err(error) => tracing::warn!("reading static Pods from staticPodURL failed: {error:#}"),
        }
        tokio::time::sleep(from.period).await;
    }
}

async fn ask(request: outbound::RequestBuilder, node_name: &str) -> anyhow::Result<Vec<Pod>> {
    let mut answer = request.send().await?;
    ensure!(answer.status() == http::StatusCode::OK, "the server returned {}", answer.status());
    let text = outbound::read(&mut answer, LARGEST).await?;
    manifest::read(&text, Source::Http, node_name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_broken_manifest_keeps_its_pod() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("a.yaml");
        let open = || Directory { path: dir.path(), watch: None, above: None, is_watched: true, known: <_>::default() };
        let read = |directory: &mut Directory<'_>| {
            let (contents, errors) = directory.read(None, "n1").unwrap();
            (contents.pods.len(), contents.is_partial, errors.len())
        };
        let mut directory = open();
        fs::write(&file, "{metadata: {name: a}, spec: {containers: [{name: c, image: i}]}}").unwrap();
        assert_eq!(read(&mut directory), (1, false, 0));
        fs::write(&file, "{metadata: [").unwrap();
        assert_eq!(read(&mut directory), (1, false, 1));
        fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink(&file, &file).unwrap();
        assert_eq!(read(&mut directory), (1, false, 1));
        assert_eq!(read(&mut open()), (0, true, 1), "after a restart");
        fs::remove_file(&file).unwrap();
        assert_eq!(read(&mut directory), (0, false, 0));
    }
}
