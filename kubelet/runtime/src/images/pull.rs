//! Brings an image from its registry: mirrors first, layers in parallel, each unpacked as it arrives. A layer that
//! another pull is downloading is awaited instead.

use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use tokio::sync::{mpsc, watch};

use super::claim::Claim;
use super::config::ImageConfig;
use super::manifest::{Descriptor, Image};
use super::reference::Reference;
use super::registry::{Download, Failure, FailureKind, Registry, origin};
use super::resolve::resolve;
use super::sharing::{LayerProgress, LayerState, Slot};
use super::{AddressCheck, Store, endpoints, pull_error, restricted, sources};
use crate::cri::{self, PullProgress};

/// Layers fetched at the same time.
const PARALLEL: usize = 4;
/// Chunks of a layer that wait to be unpacked.
const QUEUE: usize = 32;

/// Why a pull from one endpoint failed.
enum Error {
    /// Another endpoint may do better.
    Endpoint(FailureKind, String),
    /// The node cannot store the image.
    Node(String),
    /// It could after freeing disk space.
    NoSpace(String),
}

impl Error {
    fn within(self, operation: &str) -> Self {
        match self {
            Self::Endpoint(kind, reason) => Self::Endpoint(kind, format!("{operation}: {reason}")),
            Self::Node(reason) => Self::Node(format!("{operation}: {reason}")),
            Self::NoSpace(reason) => Self::NoSpace(format!("{operation}: {reason}")),
        }
    }
}

/// The endpoint that resolves the name, and the places that are tried for a layer that it lacks.
#[derive(Clone)]
struct Source {
    first: Arc<Registry>,
    later: Vec<Arc<Registry>>,
    /// Whether the URLs in a layer's descriptor may be contacted.
    allows_external: bool,
    /// Whether the caller is untrusted. It must download a layer that only private images have, because a config can
    /// claim any layer.
    is_restricted: bool,
}

impl Source {
    /// Starts to download a layer. The error is the first endpoint's, and that of the layer's own URL.
    async fn download<'a>(&'a self, layer: &'a Descriptor) -> Result<Download<'a>, Error> {
        let failure = match Download::start(&self.first, layer).await {
            Ok(download) => return Ok(download),
            Err(failure) => failure,
        };
        for registry in &self.later {
            match Box::pin(Download::start(registry, layer)).await {
                Ok(download) => return Ok(download),
                Err(failure) => {
                    tracing::debug!(%failure, digest = layer.digest, "a later endpoint lacks the layer too")
                }
            }
        }
        let kind = FailureKind::of_blob(&failure);
        if self.allows_external
            && let Some(result) = Box::pin(Download::start_external(&self.first, layer)).await
        {
            return result
                .map_err(|external| Error::Endpoint(kind, format!("{failure}; from its external URL: {external}")));
        }
        Err(Error::Endpoint(kind, failure.to_string()))
    }

    fn used_credentials(&self) -> bool {
        self.first.used_credentials() || self.later.iter().any(|registry| registry.used_credentials())
    }
}

/// Tries each endpoint and returns the image's id. The error lists their failures in order, mirrors first.
pub(super) async fn pull(
    store: &Arc<Store>,
    reference: &Reference,
    auth: Option<&cri::Auth>,
    check: Option<&AddressCheck>,
    progress: &Slot,
) -> cri::Result<String> {
    let message = |reason: String| format!("failed to pull and unpack image \"{reference}\": {reason}");
    let failed = |reason| cri::Error::Pull(message(reason));
    let mut file = store.registries.read().map_err(failed)?;
    if check.is_some() {
        restricted::remove_credentials(&mut file);
    }
    let file = Arc::new(file);
    let endpoints = endpoints::plan(reference, &store.mirrors, &file, store.registries.mirrors_only).map_err(failed)?;
    let has_mirrors = endpoints.len() > 1 || endpoints.iter().any(|endpoint| !endpoint.is_origin);
    let (mut reasons, mut labels, mut registries) = (Vec::new(), Vec::new(), Vec::new());
    for endpoint in endpoints {
        let label = format!("{} {}", if endpoint.is_origin { "registry" } else { "mirror" }, origin(&endpoint.root));
        let check = check.filter(|_| !restricted::is_mirror(&endpoint.root, &store.mirrors, &file));
        match Registry::new(endpoint, &file, auth) {
            Ok(registry) => {
                labels.push(label);
                registries.push(Arc::new(registry.restricted(check.cloned())));
            }
            Err(failure) => reasons.push(format!("{label}: {failure}")),
        }
    }
    let mut kind = if reasons.is_empty() { FailureKind::Unreachable } else { FailureKind::Other };
    for (index, (first, label)) in registries.iter().zip(labels).enumerate() {
        *progress.progress.lock() = PullProgress::default();
        progress.layers.lock().clear();
        let later = registries.get(index + 1..).unwrap_or_default().to_vec();
        let is_restricted = check.is_some();
        let allows_external = !store.registries.mirrors_only && !is_restricted;
        let source = Source { first: Arc::clone(first), later, allows_external, is_restricted };
        let pulled = pull_from(store, &source, reference, progress).await;
        match pulled {
            Ok(id) => {
                if !reasons.is_empty() {
                    tracing::info!(image = %reference, "pulled from {label}; {}", reasons.join("; "));
                }
                return Ok(id);
            }
            Err(Error::Node(reason)) => return Err(failed(reason)),
            Err(Error::NoSpace(reason)) => return Err(cri::Error::NoSpace(message(reason))),
            Err(Error::Endpoint(own, reason)) => {
                kind = kind.max(own);
                reasons.push(if has_mirrors { format!("{label}: {reason}") } else { reason });
            }
        }
    }
    Err(pull_error(kind, message(reasons.join("; "))))
}

async fn pull_from(
    store: &Arc<Store>,
    source: &Source,
    reference: &Reference,
    progress: &Slot,
) -> Result<String, Error> {
    let unresolved = |failure: Failure| {
        let reason = format!("failed to resolve reference \"{reference}\": {}", text(reference, &failure));
        Error::Endpoint(source.first.kind_of(&failure), reason)
    };
    let name = reference.digest.as_ref().or(reference.tag.as_ref());
    let name = name.ok_or_else(|| Error::Node("the reference has neither tag nor digest".into()))?;
    // Without an image of this repository, the manifest has to be fetched whatever its digest is.
    if has_repository(store, reference)
        && let Some(digest) = source.first.current_digest(name).await.map_err(unresolved)?
    {
        let (store, reference) = (Arc::clone(store), reference.clone());
        if let Some(id) = blocking(move || reuse(&store, &reference, &digest)).await? {
            return Ok(id);
        }
    }
    let (image, digest) = resolve(&source.first, name).await.map_err(unresolved)?;
    fetch(store, source, reference, image, digest, progress).await
}

fn has_repository(store: &Store, reference: &Reference) -> bool {
    let prefix = format!("{}@", reference.name());
    let Ok(images) = store.all() else { return false };
    images.by_id.values().flat_map(|record| &record.digests).any(|name| name.starts_with(&prefix))
}

/// The tag that a pull gives its image. A tag beside a digest is only a comment: the registry was not asked for it.
fn pulled_tag(reference: &Reference) -> Option<String> {
    reference.tagged().filter(|_| reference.digest.is_none())
}

/// Moves the reference's tag to the intact local image with this digest, and returns its id.
///
/// Only images of the same repository count. Otherwise any registry could claim the digest of a private image.
fn reuse(store: &Store, reference: &Reference, digest: &str) -> io::Result<Option<String>> {
    let Some((id, record)) = store.find(&format!("{}@{digest}", reference.name()))? else { return Ok(None) };
    if store.config(&id).is_err() || store.missing_layer(&record.layers)?.is_some() {
        return Ok(None);
    }
    let Some(tag) = pulled_tag(reference).filter(|tag| !record.tags.contains(tag)) else { return Ok(Some(id)) };
    store.index.change(|images| {
        // It may have been removed in the meantime.
        let record = images.by_id.get(&id)?.clone();
        images.put(&id, super::Record { tags: vec![tag], ..record });
        Some(id)
    })
}

async fn fetch(
    store: &Arc<Store>,
    source: &Source,
    reference: &Reference,
    mut image: Image,
    digest: String,
    progress: &Slot,
) -> Result<String, Error> {
    let failed = |error| {
        let reason = format!("failed to fetch config {}: {error}", image.config.digest);
        Error::Endpoint(FailureKind::of_blob(&error), reason)
    };
    let bytes = source.first.config(&image.config).await.map_err(failed)?;
    let config = ImageConfig::parse(&bytes).map_err(|error| Error::Endpoint(FailureKind::Other, error.to_string()))?;
    if config.diff_ids.len() != image.layers.len() {
        image.layers.retain(Descriptor::is_layer);
    }
    if config.diff_ids.len() != image.layers.len() {
        let reason = "the number of layers in the manifest does not match the config";
        return Err(Error::Endpoint(FailureKind::Other, reason.into()));
    }
    let chain_ids = config.chain_ids();
    let (holder, reserved) = (Arc::clone(store), chain_ids.clone());
    let _hold = blocking(move || holder.hold().and_then(|hold| hold.reserve(&reserved).map(|()| hold))).await?;
    let (mut missing, mut states) = (Vec::new(), Vec::new());
    let layers = chain_ids.iter().zip(&config.diff_ids).zip(&image.layers);
    for (position, ((chain_id, diff_id), layer)) in layers.enumerate() {
        let is_stored = store.has_layer(chain_id).map_err(|error| Error::Node(error.to_string()))?;
        let exists = is_stored && (!source.is_restricted || store.is_public_layer(chain_id));
        let state = if exists { LayerState::Exists } else { LayerState::Waiting };
        if state == LayerState::Waiting {
            missing.push(Job { position, layer: layer.clone(), chain_id: chain_id.clone(), diff_id: diff_id.clone() });
        }
        let total_bytes = layer.size.unwrap_or(0);
        states.push(LayerProgress { digest: layer.digest.clone(), bytes: 0, total_bytes, state });
    }
    let total_bytes = missing.iter().filter_map(|job| job.layer.size).fold(0, u64::saturating_add);
    *progress.progress.lock() = PullProgress { total_bytes, total_layers: missing.len(), ..PullProgress::default() };
    *progress.layers.lock() = states;
    futures::stream::iter(missing.into_iter().map(Ok))
        .try_for_each_concurrent(PARALLEL, |job| fetch_layer(store, source, reference, progress, job))
        .await?;
    let store = Arc::clone(store);
    let name = format!("{}@{digest}", reference.name());
    let tags = pulled_tag(reference).into_iter().collect();
    crate::faults::here("layers unpacked");
    let (digests, pulled_with_credentials) = (vec![name], source.used_credentials());
    let mut record = super::Record { tags, digests, layers: chain_ids, pulled_with_credentials, ..Default::default() };
    // The kubelet has no record of this login, and would give an image with a name to every Pod.
    if source.is_restricted && pulled_with_credentials {
        (record.tags, record.digests) = (Vec::new(), Vec::new());
    }
    blocking(move || store.commit(&bytes, record)).await
}

/// A layer that the store lacks.
struct Job {
    /// Its index in the manifest.
    position: usize,
    layer: Descriptor,
    chain_id: String,
    diff_id: String,
}

/// Adds a layer to the store: from another pull that is downloading it, from a stored copy, or from the registry.
async fn fetch_layer(
    store: &Arc<Store>,
    source: &Source,
    reference: &Reference,
    progress: &Slot,
    job: Job,
) -> Result<(), Error> {
    let (position, size) = (job.position, job.layer.size.unwrap_or(0));
    let operation = format!("failed to fetch layer {}", job.layer.digest);
    let mut claim = None;
    // An untrusted caller must prove its access by downloading, and must not keep others waiting.
    if !source.is_restricted {
        claim = Claim::acquire(&store.root, &job.diff_id, size).await;
        if take_from_store(store, &job).await? {
            progress.advance(position, LayerState::Complete, size);
            return Ok(());
        }
    }
    let (received, mut counter) = watch::channel(0);
    let (store, source, reference) = (Arc::clone(store), source.clone(), reference.clone());
    // If this pull fails or is cancelled, the download continues while other pulls wait for it.
    let transfer = task::spawn(async move {
        let abandoned = async {
            received.closed().await;
            if let Some(claim) = &claim {
                claim.unwanted().await;
            }
        };
        tokio::select! {
            result = transfer(&store, &source, &reference, job, &received) => result,
            () = abandoned => Err(Error::Node("the pull was cancelled".into())),
        }
    });
    let mut counted = 0;
    while counter.changed().await.is_ok() {
        let total = *counter.borrow_and_update();
        progress.advance(position, LayerState::Downloading, total - counted);
        counted = total;
    }
    transfer.await.unwrap_or_else(|error| Err(interrupted(&error))).map_err(|error| error.within(&operation))?;
    progress.advance(position, LayerState::Complete, 0);
    Ok(())
}

/// Whether the store has the layer by now, or could make it from the same content in another image.
async fn take_from_store(store: &Arc<Store>, job: &Job) -> Result<bool, Error> {
    let (store, chain_id, diff_id) = (Arc::clone(store), job.chain_id.clone(), job.diff_id.clone());
    blocking(move || {
        // The original may be damaged, or be removed meanwhile.
        let report = |error: &io::Error| tracing::debug!(%error, diff_id, "copying a stored layer failed");
        Ok(store.has_layer(&chain_id)? || store.copy_layer(&chain_id, &diff_id).inspect_err(report).unwrap_or(false))
    })
    .await
}

/// Unpacks a layer while it arrives, and counts its bytes in `received`.
async fn transfer(
    store: &Arc<Store>,
    source: &Source,
    reference: &Reference,
    job: Job,
    received: &watch::Sender<u64>,
) -> Result<(), Error> {
    let Job { layer, chain_id, diff_id, .. } = job;
    if layer.media_type.ends_with("+encrypted") {
        return Err(Error::Endpoint(FailureKind::Other, "encrypted images are not supported".into()));
    }
    let directory = store.layer_path(&chain_id);
    let download = source.download(&layer).await?;
    let (chunks, receiver) = mpsc::channel(QUEUE);
    let unpacking = {
        let (store, digest) = (Arc::clone(store), layer.digest.clone());
        blocking(move || store.unpack(Chunks::new(receiver), &chain_id, Some(&digest), &diff_id))
    };
    let (unpacked, ()) = futures::join!(unpacking, feed(download, chunks, received));
    unpacked?;
    if let (Some(media_type), Some(size)) = (sources::oci_media_type(&layer.media_type), layer.size) {
        let Reference { registry, repository, .. } = reference.clone();
        let digest = layer.digest.clone();
        sources::add(&directory, sources::Source { registry, repository, media_type, digest, size });
    }
    Ok(())
}

/// Hands on what the registry sends: as many bytes as the manifest says, or an error.
async fn feed(mut download: Download<'_>, chunks: mpsc::Sender<io::Result<Bytes>>, received: &watch::Sender<u64>) {
    while let Some(chunk) = download.chunk().await.transpose() {
        let failed = chunk.is_err();
        received.send_modify(|total| *total += chunk.as_ref().map_or(0, |bytes| bytes.len() as u64));
        crate::faults::here("layer coming");
        // The unpacker's own error is the better reason when it has stopped listening.
        if chunks.send(chunk.map_err(|failure| io::Error::other(failure.to_string()))).await.is_err() || failed {
            return;
        }
    }
}

fn interrupted(error: &tokio::task::JoinError) -> Error {
    Error::Node(format!("the operation was interrupted: {error}"))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Error> {
    use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match task::spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| match error.kind() {
            StorageFull | QuotaExceeded => Error::NoSpace(error.to_string()),
            ReadOnlyFilesystem => Error::Node(error.to_string()),
            _ => Error::Endpoint(FailureKind::Other, error.to_string()),
        }),
        Err(error) => Err(interrupted(&error)),
    }
}

/// Chunks from the network, as a reader for a thread that may wait.
struct Chunks {
    receiver: mpsc::Receiver<io::Result<Bytes>>,
    current: Bytes,
}

impl Chunks {
    fn new(receiver: mpsc::Receiver<io::Result<Bytes>>) -> Chunks {
        Chunks { receiver, current: Bytes::new() }
    }
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.receiver.blocking_recv() {
                Some(chunk) => self.current = chunk?,
                None => return Ok(0),
            }
        }
        let length = buffer.len().min(self.current.len());
        let taken = self.current.split_to(length);
        buffer.get_mut(..length).unwrap_or(&mut []).copy_from_slice(&taken);
        Ok(length)
    }
}

/// The registry's answer in containerd's words where it has some.
fn text(reference: &Reference, failure: &Failure) -> String {
    match failure {
        Failure::NotFound => format!("{reference}: not found"),
        Failure::Denied(_) => {
            format!("pull access denied, repository does not exist or may require authorization: {failure}")
        }
        other => other.to_string(),
    }
}
