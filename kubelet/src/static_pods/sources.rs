//! Where static Pods come from: files that inotify follows (`staticPodPath`), and a server (`staticPodURL`).

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::Pod;
use nix::sys::inotify::AddWatchFlags;
use tokio::sync::mpsc;

use super::{Listed, Source, manifest};
use crate::config::ManifestUrl;
use crate::inotify::Watch;

/// Upstream's bounds for a server's answer.
const PATIENCE: Duration = Duration::from_secs(10);
const LARGEST: usize = 10 << 20;
/// When a directory that could not be read is tried again: upstream's `fileCheckFrequency`.
const AGAIN: Duration = Duration::from_secs(20);

/// Follows a directory of manifests, or one file, for as long as somebody listens.
///
/// # Errors
/// The directory cannot be made or watched.
pub async fn files(path: PathBuf, node_name: String, listed: mpsc::Sender<Listed>) -> anyhow::Result<()> {
    let is_one = path.is_file();
    let dir = path.parent().filter(|_| is_one).unwrap_or(&path);
    fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
    let watch = Watch::new().context("starting inotify")?;
    let written = AddWatchFlags::IN_CLOSE_WRITE;
    let named = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVE | AddWatchFlags::IN_DELETE;
    watch.add(dir, written | named).with_context(|| format!("watching {}", dir.display()))?;
    let read = |file: &Path| {
        if file.is_symlink() {
            // What a link leads to changes without the directory.
            let gone = AddWatchFlags::IN_DELETE_SELF | AddWatchFlags::IN_MOVE_SELF;
            watch.add(file, written | gone).context("watching it")?;
        }
        manifest::read(&fs::read(file).context("reading it")?, Source::File, &node_name)
    };
    loop {
        let mut pods = Vec::new();
        let found = match manifests(dir) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "reading static Pods failed; they stay as they are");
                tokio::time::sleep(AGAIN).await;
                continue;
            }
        };
        for file in found.into_iter().filter(|file| !is_one || *file == path) {
            match read(&file) {
                Ok(read) => pods.extend(read),
                Err(error) => tracing::warn!(path = %file.display(), "a static Pod's manifest is no use: {error:#}"),
            }
        }
        if listed.send((Source::File, pods)).await.is_err() {
            return Ok(());
        }
        watch.changed().await.context("waiting for inotify")?;
    }
}

/// The files of a directory by name, but for those that editors leave.
fn manifests(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found: Vec<PathBuf> = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?,
    };
    found.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        path.is_file() && !name.starts_with('.') && !name.ends_with('~')
    });
    found.sort();
    Ok(found)
}

/// Asks a server for manifests for as long as somebody listens. While it fails, what it said last holds.
///
/// # Errors
/// The machine's certificates cannot be read.
pub async fn server(from: ManifestUrl, node_name: String, listed: mpsc::Sender<Listed>) -> anyhow::Result<()> {
    // It fails where one is installed already.
    drop(rustls::crypto::ring::default_provider().install_default());
    let http = reqwest::Client::builder().timeout(PATIENCE).default_headers(from.headers);
    let http = http.build().context("making the client for staticPodURL")?;
    loop {
        match ask(http.get(from.url.clone()), &node_name).await {
            Ok(pods) => {
                if listed.send((Source::Http, pods)).await.is_err() {
                    return Ok(());
                }
            }
            Err(error) => tracing::warn!("reading static Pods from staticPodURL failed: {error:#}"),
        }
        tokio::time::sleep(from.period).await;
    }
}

async fn ask(request: reqwest::RequestBuilder, node_name: &str) -> anyhow::Result<Vec<Pod>> {
    let mut answer = request.send().await?;
    ensure!(answer.status() == http::StatusCode::OK, "it answers {}", answer.status());
    let mut text = Vec::new();
    while let Some(piece) = answer.chunk().await? {
        text.extend_from_slice(&piece);
        ensure!(text.len() <= LARGEST, "its answer is longer than {LARGEST} bytes");
    }
    manifest::read(&text, Source::Http, node_name)
}
