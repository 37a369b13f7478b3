//! Pushes an image to its registry, never to a mirror, and checks logins.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flate2::Compression;
use flate2::write::GzEncoder;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};

use super::bounds::Room;
use super::endpoints::{self, Endpoint};
use super::export::{OCI_LAYER, descriptor};
use super::keyring::canonical_host;
use super::manifest::{OCI_IMAGE, OCI_INDEX};
use super::recipe::{HashingWriter, Summary};
use super::registries_file::RegistriesFile;
use super::registry::{Failure, Registry};
use super::sources::{self, Source};
use super::{Record, Reference, Scratch, Store};
use crate::cri::{self, Auth};

/// Layers that are compressed and uploaded at the same time. Each needs a temporary file.
const PARALLEL: usize = 3;

/// The progress of one layer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushEvent {
    pub diff_id: String,
    pub state: PushState,
}

/// `Exists`, `Mounted` and `Pushed` are final.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PushState {
    Preparing,
    /// In compressed bytes.
    Uploading {
        bytes: u64,
        total_bytes: u64,
    },
    /// The repository had the layer.
    Exists,
    /// The registry had the layer in the repository `from`.
    Mounted {
        from: String,
    },
    Pushed,
}

/// The manifest that a push stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pushed {
    pub digest: String,
    pub size: u64,
}

/// The host that a user means by `https://index.docker.io/v1/`, `ghcr.io` or nothing, which is Docker Hub.
///
/// # Errors
/// It cannot be the registry part of an image name.
pub fn registry_host(server: &str) -> Result<String, String> {
    let rest = server.strip_prefix("https://").or_else(|| server.strip_prefix("http://")).unwrap_or(server);
    let host = if server.is_empty() { "docker.io" } else { canonical_host(rest.split('/').next().unwrap_or(rest)) };
    match Reference::parse(&format!("{host}/a/b")) {
        Ok(reference) if reference.registry == host => Ok(reference.registry),
        _ => Err(format!("invalid registry {server:?}: expected localhost, a domain name or HOST:PORT")),
    }
}

impl Store {
    /// Pushes the image with the tag `name`. Without `auth`, the registries file's credentials are used.
    ///
    /// # Errors
    /// [`cri::Error::Image`] if the name is invalid or no image has it, [`cri::Error::Denied`] if the registry refuses
    /// the credentials, and [`cri::Error::Pull`] for any other failure.
    pub fn push<'a>(
        self: &'a Arc<Self>,
        name: &'a str,
        auth: Option<Auth>,
        progress: &'a (dyn Fn(PushEvent) + Sync),
    ) -> BoxFuture<'a, cri::Result<Pushed>> {
        Box::pin(async move {
            let reference = Reference::parse(name).map_err(cri::Error::Image)?;
            let Some(tag) = reference.tag.clone().filter(|_| reference.digest.is_none()) else {
                return Err(cri::Error::Image(format!("cannot push {name}: name a tag instead of a digest")));
            };
            let message = |reason: String| format!("failed to push image \"{reference}\": {reason}");
            let failed = |reason: String| cri::Error::Pull(message(reason));
            let found = self.find(&reference.to_string()).map_err(|error| failed(error.to_string()))?;
            let (id, _) = found.ok_or_else(|| cri::Error::Image(format!("image {name} not found")))?;
            let (endpoint, file) = self.own_endpoint(&reference).map_err(failed)?;
            let push = Push { store: self, reference: &reference, endpoint, file, auth, progress, check: None };
            push.run(id, &tag).await.map_err(|failure| match failure {
                Failure::Denied(_) => cri::Error::Denied(message(format!("push access denied: {failure}"))),
                _ => failed(failure.to_string()),
            })
        })
    }

    /// Pushes the image `id` as `name` for an untrusted caller: with no credential of the node, only to addresses that
    /// pass `check`, and without giving the stored image that name.
    pub async fn push_restricted(
        self: &Arc<Self>,
        id: &str,
        name: &str,
        auth: Option<Auth>,
        check: &super::AddressCheck,
    ) -> Result<Pushed, String> {
        let reference = &Reference::parse(name)?;
        let push = self.restricted_push(reference, auth, check)?;
        let tag = reference.tag.as_deref().ok_or("the name has no tag")?;
        Box::pin(push.run(id.to_owned(), tag)).await.map_err(|failure| failure.to_string())
    }

    /// Stores an index as `name`, restricted like [`Store::push_restricted`]. `images` has, by architecture, the tag of
    /// an image that was pushed to the same repository.
    pub async fn push_index(
        self: &Arc<Self>,
        name: &str,
        images: &BTreeMap<String, String>,
        auth: Option<Auth>,
        check: &super::AddressCheck,
    ) -> Result<Pushed, String> {
        let reference = &Reference::parse(name)?;
        let push = self.restricted_push(reference, auth, check)?;
        let tag = reference.tag.as_deref().ok_or("the name has no tag")?;
        Box::pin(push.index(tag, images)).await.map_err(|failure| failure.to_string())
    }

    fn restricted_push<'a>(
        self: &'a Arc<Self>,
        reference: &'a Reference,
        auth: Option<Auth>,
        check: &super::AddressCheck,
    ) -> Result<Push<'a>, String> {
        let (endpoint, _) = self.own_endpoint(reference)?;
        let mut file = self.registries.read()?;
        super::restricted::remove_credentials(&mut file);
        let (file, check) = (Arc::new(file), Some(Arc::clone(check)));
        Ok(Push { store: self, reference, endpoint, file, auth, progress: &ignore_progress, check })
    }

    /// Checks that a registry, named as for [`registry_host`], accepts `auth`. Nothing is stored.
    pub fn login<'a>(&'a self, registry: &'a str, auth: &'a Auth) -> BoxFuture<'a, cri::Result<()>> {
        Box::pin(async move {
            let host = registry_host(registry).map_err(cri::Error::Image)?;
            let message = |reason: String| format!("login to {host} failed: {reason}");
            let failed = |reason| cri::Error::Pull(message(reason));
            if auth.is_empty() {
                return Err(failed("the user name is empty".into()));
            }
            let reference = Reference::parse(&format!("{host}/a/b")).map_err(failed)?;
            let (endpoint, file) = self.own_endpoint(&reference).map_err(failed)?;
            let registry = Registry::new(endpoint, &file, Some(auth)).map_err(|error| failed(error.to_string()))?;
            registry.check_login().await.map_err(|failure| match failure {
                Failure::Denied(_) => cri::Error::Denied(message(failure.to_string())),
                _ => failed(failure.to_string()),
            })
        })
    }

    fn own_endpoint(&self, reference: &Reference) -> Result<(Endpoint, Arc<RegistriesFile>), String> {
        let file = self.registries.read()?;
        let endpoints = endpoints::plan(reference, &self.mirrors, &file, self.registries.mirrors_only)?;
        let own = endpoints.into_iter().find(|endpoint| endpoint.is_registry_of(reference));
        let disabled = || format!("--disable-default-registry-endpoint allows only mirrors of {}", reference.registry);
        Ok((own.ok_or_else(disabled)?, Arc::new(file)))
    }
}

fn ignore_progress(_: PushEvent) {}

struct Push<'a> {
    store: &'a Arc<Store>,
    reference: &'a Reference,
    endpoint: Endpoint,
    file: Arc<RegistriesFile>,
    auth: Option<Auth>,
    progress: &'a (dyn Fn(PushEvent) + Sync),
    /// Set for an untrusted caller.
    check: Option<super::AddressCheck>,
}

impl Push<'_> {
    fn connect(&self, mount_from: Option<&str>) -> Result<Registry, Failure> {
        let registry = Registry::new(self.endpoint.clone(), &self.file, self.auth.as_ref())?;
        Ok(registry.restricted(self.check.clone()).for_push(mount_from))
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let store = Arc::clone(self.store);
        let result = task::spawn_blocking(move || work(&store)).await;
        result.map_err(io::Error::other).and_then(|result| result).map_err(|error| Failure::Wrong(error.to_string()))
    }

    async fn run(&self, id: String, tag: &str) -> Result<Pushed, Failure> {
        let registry = self.connect(None)?;
        let prepare = move |store: &Store| {
            let (hold, scratch) = (store.hold()?, store.scratch()?);
            let image = store.export(&id, &hold)?;
            fs::write(scratch.path.join("config"), &image.config)?;
            Ok((image, hold, scratch))
        };
        let (image, _hold, scratch) = self.blocking(prepare).await?;
        // The config goes first, so that missing write access is found before any layer is compressed.
        if !registry.has_blob(&image.id).await? {
            registry.put_blob(&scratch.path.join("config"), &image.id, image.config.len() as u64, &|_| {}).await?;
        }
        let mut uploads: Vec<BoxFuture<'_, Result<Value, Failure>>> = Vec::new();
        for (chain_id, summary) in &image.layers {
            (self.progress)(PushEvent { diff_id: summary.diff_id.clone(), state: PushState::Preparing });
            uploads.push(Box::pin(self.push_layer(&registry, chain_id, &summary.diff_id)));
        }
        let layers = in_order(uploads).await?;
        let manifest = image.manifest(&layers);
        let digest = registry.put_manifest(tag, OCI_IMAGE, &manifest).await?;
        if self.check.is_some() {
            return Ok(Pushed { digest, size: manifest.len() as u64 });
        }
        let (id, digests) = (image.id.clone(), vec![format!("{}@{digest}", self.reference.name())]);
        self.blocking(move |store| match store.extend(&id, Record { digests, ..Record::default() }) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        })
        .await?;
        Ok(Pushed { digest, size: manifest.len() as u64 })
    }

    async fn index(&self, tag: &str, images: &BTreeMap<String, String>) -> Result<Pushed, Failure> {
        let (registry, mut manifests) = (self.connect(None)?, Vec::new());
        for (architecture, image) in images {
            let (bytes, digest) = registry.manifest(image).await?;
            let mut entry = descriptor(OCI_IMAGE, &digest, bytes.len() as u64);
            entry["platform"] = json!({"architecture": architecture, "os": "linux"});
            manifests.push(entry);
        }
        let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": manifests}).to_string();
        let digest = registry.put_manifest(tag, OCI_INDEX, index.as_bytes()).await?;
        Ok(Pushed { digest, size: index.len() as u64 })
    }

    /// Returns the descriptor of the layer's blob.
    async fn push_layer(&self, registry: &Registry, chain_id: &str, diff_id: &str) -> Result<Value, Failure> {
        let report = |state| (self.progress)(PushEvent { diff_id: diff_id.to_owned(), state });
        let (source, state) = match self.reuse_blob(registry, chain_id).await? {
            Some(reused) => reused,
            None => self.upload_layer(registry, chain_id, &report).await?,
        };
        let blob = descriptor(&source.media_type, &source.digest, source.size);
        sources::add(&self.store.layer_path(chain_id), source);
        report(state);
        Ok(blob)
    }

    /// Finds the layer in the repository, or mounts it from another one of the registry, without reading it.
    async fn reuse_blob(&self, registry: &Registry, chain_id: &str) -> Result<Option<(Source, PushState)>, Failure> {
        for known in sources::read(&self.store.layer_path(chain_id)) {
            let source = self.source(&known.media_type, &known.digest, known.size);
            if registry.has_blob(&known.digest).await? {
                return Ok(Some((source, PushState::Exists)));
            }
            let from = known.repository;
            let can_mount = known.registry == source.registry && from != source.repository;
            // A connection of its own, because a token service may refuse the wider scope.
            if can_mount && self.connect(Some(&from))?.mount_blob(&known.digest, &from).await {
                return Ok(Some((source, PushState::Mounted { from })));
            }
        }
        Ok(None)
    }

    async fn upload_layer(
        &self,
        registry: &Registry,
        chain_id: &str,
        report: &(dyn Fn(PushState) + Sync),
    ) -> Result<(Source, PushState), Failure> {
        let cancel = CancelOnDrop(Arc::default());
        let (chain_id, cancelled) = (chain_id.to_owned(), Arc::clone(&cancel.0));
        let (scratch, blob) = self.blocking(move |store| compress(store, &chain_id, &cancelled)).await?;
        let source = self.source(&format!("{OCI_LAYER}+gzip"), &blob.diff_id, blob.length);
        if registry.has_blob(&source.digest).await? {
            return Ok((source, PushState::Exists));
        }
        let progress = |bytes| report(PushState::Uploading { bytes, total_bytes: blob.length });
        registry.put_blob(&scratch.path.join("blob"), &source.digest, source.size, &progress).await?;
        Ok((source, PushState::Pushed))
    }

    fn source(&self, media_type: &str, digest: &str, size: u64) -> Source {
        let Reference { registry, repository, .. } = self.reference.clone();
        Source { registry, repository, media_type: media_type.to_owned(), digest: digest.to_owned(), size }
    }
}

fn in_order<'a>(uploads: Vec<BoxFuture<'a, Result<Value, Failure>>>) -> BoxFuture<'a, Result<Vec<Value>, Failure>> {
    Box::pin(futures::stream::iter(uploads).buffered(PARALLEL).try_collect())
}

/// Stops a blocking task when the future that waits for it is dropped.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Cancellable<'a, W>(W, &'a AtomicBool);

impl<W: Write> Write for Cancellable<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.1.load(Ordering::Relaxed) {
            Err(io::Error::other("the push was cancelled"))
        } else {
            self.0.write(bytes)
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Writes the layer with gzip to the file `blob` of a new scratch directory. The summary is of that file.
fn compress(store: &Store, chain_id: &str, cancelled: &AtomicBool) -> io::Result<(Scratch, Summary)> {
    let scratch = store.scratch()?;
    let mut file = File::create(scratch.path.join("blob"))?;
    let mut room = Room::new(file.try_clone()?);
    let mut encoder = GzEncoder::new(HashingWriter::new(room.careful(&mut file)), Compression::new(4));
    store.write_layer(chain_id, &mut Cancellable(&mut encoder, cancelled))?;
    let summary = encoder.finish()?.summary();
    Ok((scratch, summary))
}
