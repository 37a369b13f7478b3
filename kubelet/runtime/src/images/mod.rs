//! Images: their names, their layers on disk, and how they come here: from a registry or from an archive. Works beside
//! a running node as well as without one.

mod archive;
mod bounds;
mod catalog;
mod claim;
mod compression;
mod config;
pub mod document;
mod durability;
mod export;
mod holds;
mod implicit;
mod import;
mod index;
mod inspect;
mod layer;
mod layers;
mod pack;
mod pause;
mod pull;
mod push;
mod recipe;
mod remote;
mod removal;
mod resolve;
mod restricted;
mod sharing;
mod sources;
mod spare;
mod trash;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use distribution::registry::FailureKind;
pub use distribution::{
    AddressCheck, Mirror, Reference, Registries, RegistrySettings, Repository, RepositoryError, architecture,
    digest_of, is_digest, keyring,
};
use distribution::{endpoints, hex_digest, manifest, platform, reference, registries_file, registry, transfer};
use parking_lot::Mutex;

pub use bounds::zstd_decoder;
pub use catalog::Origin;
pub use compression::is_zstd;
pub use config::ImageConfig;
pub use durability::sync_trees;
pub use holds::{BUILD_CACHE, Hold, Scratch};
use index::IndexFile;
pub use index::{Images, Record};
use layer::Position;
pub use layer::Unpacked;
pub use layers::Layer;
pub use pack::pack_tree;
pub use pause::PAUSE_IMAGE;
pub use push::{PushEvent, PushState, Pushed, registry_host};
pub use sharing::{LayerProgress, LayerState};

use crate::transient::retry;
use crate::{cri, files, syscall};

/// Reads a name that somebody wrote, for the fuzz targets.
///
/// # Errors
/// It is no name of an image.
pub fn untrusted_reference(text: &str) -> Result<String, String> {
    let reference = Reference::parse(text)?;
    Ok(format!("{} {:?} {:?}", reference.name(), reference.tagged(), reference.digested()))
}

/// Reads a manifest or index that a registry sent, for the fuzz targets.
///
/// # Errors
/// It is none.
pub fn untrusted_manifest(bytes: &[u8]) -> io::Result<String> {
    manifest::Manifest::parse(bytes).map(|manifest| format!("{manifest:?}"))
}

/// The images below one directory.
pub struct Store {
    root: PathBuf,
    index: IndexFile,
    mirrors: Vec<Mirror>,
    registries: RegistrySettings,
    pulls: sharing::Pulls,
    /// Bytes and inodes of layers, by chain id, as far as somebody asked.
    usages: Mutex<BTreeMap<String, (u64, u64)>>,
}

/// Directories of layers that containers are made of, in the containers' own state.
const CONTAINERS: &str = "containers";

impl Store {
    /// `root` is DIR/runtime; made if missing.
    pub fn open(root: &Path, mirrors: Vec<Mirror>) -> io::Result<Store> {
        for directory in ["", "content/sha256", "layers", "tmp"] {
            retry(|| files::private_directory(&root.join(directory)))?;
        }
        let store = Store {
            root: root.to_owned(),
            index: IndexFile::new(root),
            mirrors,
            registries: RegistrySettings::default(),
            pulls: sharing::Pulls::default(),
            usages: Mutex::default(),
        };
        retry(|| store.clear_scratch())?;
        store.index.reserve();
        Ok(store)
    }

    /// Makes pulls use the node's registries file.
    #[must_use]
    pub fn with_registries(self, registries: RegistrySettings) -> Store {
        Store { registries, ..self }
    }

    /// The settings with which this store pulls.
    pub fn registries(&self) -> Registries {
        Registries { mirrors: self.mirrors.clone(), settings: self.registries.clone() }
    }

    fn blob_path(&self, digest: &str) -> PathBuf {
        self.root.join("content").join(digest.replacen(':', "/", 1))
    }

    /// Keeps a small blob (a config or manifest), whose digest is made here.
    fn put_blob(&self, bytes: &[u8]) -> io::Result<String> {
        let digest = digest_of(bytes);
        files::replace_durably(&self.blob_path(&digest), bytes)?;
        Ok(digest)
    }

    fn layer_path(&self, chain_id: &str) -> PathBuf {
        self.root.join("layers").join(chain_id.trim_start_matches("sha256:"))
    }

    /// Directories to mount, lowest first. An image without layers gets an empty one, as an overlay needs at least one.
    pub fn layer_directories(&self, record: &Record) -> Vec<PathBuf> {
        if !record.layers.is_empty() {
            return self.directories(&record.layers);
        }
        let empty = self.root.join("empty");
        // If this fails, mounting reports the missing directory.
        drop(util::fs::create_dir_all(&empty).and_then(|()| set_open_mode(&empty)));
        vec![empty]
    }

    fn has_layer(&self, chain_id: &str) -> io::Result<bool> {
        durability::is_intact(&self.root, chain_id)
    }

    /// The first of these layers that the store lacks.
    fn missing_layer<'a>(&self, chain_ids: &'a [String]) -> io::Result<Option<&'a String>> {
        durability::first_missing(&self.root, chain_ids)
    }

    /// Unpacks a layer under its chain id, unless it is there. `blob` and `diff_id` are what its digests must be.
    fn unpack(&self, mut stream: impl io::Read, chain_id: &str, blob: Option<&str>, diff_id: &str) -> io::Result<()> {
        let position = if chain_id == diff_id { Position::Lowest } else { Position::Any };
        let (staged, _) = self.stage(&mut stream, position, blob, Some(diff_id))?;
        // What has its name is never fetched again: a power cut must not leave it there with empty files.
        syscall::fs::sync_filesystem(&File::open(&self.root)?)?;
        self.install(&staged, chain_id)
    }

    /// Unpacks a layer into a scratch directory and checks the digests that are given. Returns its diff ID.
    fn stage(
        &self,
        stream: &mut dyn io::Read,
        position: Position,
        blob: Option<&str>,
        diff_id: Option<&str>,
    ) -> io::Result<(Scratch, String)> {
        let temporary = self.scratch()?;
        let directory = temporary.path.join("fs");
        fs::create_dir(&directory)?;
        set_open_mode(&directory)?;
        let unpacked = layer::unpack(stream, &directory, position)?;
        let mismatch = |what: &str, wanted: &str, got: &str| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{what} is {got}, expected {wanted}"))
        };
        if let Some(blob) = blob.filter(|blob| *blob != unpacked.digest) {
            return Err(mismatch("the digest of a layer", blob, &unpacked.digest));
        }
        if let Some(diff_id) = diff_id.filter(|diff_id| *diff_id != unpacked.diff_id) {
            return Err(mismatch("the digest of an unpacked layer", diff_id, &unpacked.diff_id));
        }
        implicit::record(&directory, &unpacked.implicit)?;
        fs::write(temporary.path.join("size"), unpacked.size.to_string())?;
        Ok((temporary, unpacked.diff_id))
    }

    /// The total size of a layer's files, or 0 if it is missing.
    pub fn layer_size(&self, chain_id: &str) -> u64 {
        let text = fs::read_to_string(self.layer_path(chain_id).join("size")).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    /// Makes an image known once all its layers are there, on disk. Returns its id.
    /// The record's size is computed here.
    fn commit(&self, config: &[u8], record: Record) -> io::Result<String> {
        implicit::inherit(&self.directories(&record.layers))?;
        let layers = record.layers.clone();
        self.sync_layers(&layers)?;
        let id = digest_of(config);
        let size = layers.iter().map(|chain_id| self.layer_size(chain_id)).sum::<u64>() + config.len() as u64;
        self.index.change(|images| {
            if let Some(gone) = self.missing_layer(&layers)? {
                let text = format!("layer {gone} was removed while the image was being imported; try again");
                return Err(io::Error::new(io::ErrorKind::NotFound, text));
            }
            if !images.by_id.contains_key(&id) || self.raw_config(&id).is_err() {
                self.put_blob(config)?;
                File::open(self.root.join("layers"))?.sync_all()?;
            }
            images.put(&id, Record { size, ..record });
            Ok(())
        })??;
        Ok(id)
    }

    /// By id or reference.
    pub fn find(&self, name: &str) -> io::Result<Option<(String, Record)>> {
        let images = self.index.read()?;
        Ok(images.find(name).map(|(id, record)| (id.to_owned(), record.clone())))
    }

    /// All images, by id.
    pub fn all(&self) -> io::Result<Arc<Images>> {
        self.index.read()
    }

    pub fn config(&self, id: &str) -> io::Result<ImageConfig> {
        ImageConfig::parse(&self.raw_config(id)?)
    }

    /// The config of the image with this ID, exactly as it was added.
    pub fn raw_config(&self, id: &str) -> io::Result<Vec<u8>> {
        if !is_digest(id) {
            return Err(catalog::not_found(id));
        }
        let path = self.blob_path(id);
        let bytes = fs::read(&path)
            .map_err(|error| io::Error::new(error.kind(), format!("read image config {}: {error}", path.display())))?;
        if digest_of(&bytes) != id {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("image config {id} is damaged on disk")));
        }
        Ok(bytes)
    }

    pub fn status(&self, name: &str) -> io::Result<Option<cri::Image>> {
        let Some((id, record)) = self.find(name)? else { return Ok(None) };
        Ok(Some(Self::describe(&id, &record, &self.config(&id)?.user)))
    }

    /// All images. One that a Docker container uses counts as pinned.
    pub fn list(&self) -> io::Result<Vec<cri::Image>> {
        let in_use = self.retained_roots()?;
        let describe = |(id, record): (&String, &Record)| {
            // Another process may be removing the image, and a damaged one must be listed so that it can be removed.
            let user = self.config(id).map(|config| config.user).unwrap_or_default();
            let image = Self::describe(id, record, &user);
            cri::Image { pinned: image.pinned || in_use.contains(&record.layers), ..image }
        };
        Ok(self.index.read()?.by_id.iter().map(describe).collect())
    }

    fn describe(id: &str, record: &Record, user: &str) -> cri::Image {
        let name = user.split(':').next().unwrap_or("");
        let uid = if name.is_empty() { Some(0) } else { name.parse().ok() };
        cri::Image {
            id: id.to_owned(),
            repo_tags: record.tags.clone(),
            repo_digests: record.digests.clone(),
            size: record.size,
            uid,
            username: if uid.is_none() { name.to_owned() } else { String::new() },
            pinned: record.is_pinned(),
        }
    }

    /// Takes one name off an image, and the image with its last; an id, or the beginning of one, takes all. False:
    /// there is no such image.
    pub fn remove_name(&self, name: &str) -> io::Result<bool> {
        let images = self.index.read()?;
        let Some(id) = images.find(name).map(|(id, _)| id).or_else(|| images.begins_with(name)) else {
            return Ok(false);
        };
        let tag = Reference::parse(name).ok().and_then(|reference| reference.tagged());
        let others_stay = self.index.change(|images| {
            let record = images.by_id.get_mut(id).filter(|record| record.tags.len() > 1);
            record.is_some_and(|record| {
                let before = record.tags.len();
                record.tags.retain(|known| Some(known) != tag.as_ref());
                record.tags.len() < before
            })
        })?;
        if !others_stay {
            self.remove(id)?;
        }
        Ok(true)
    }

    /// The saved states of the kubelet's containers. Fails if one is unreadable, as its layers would look unused.
    fn container_states(&self) -> io::Result<Vec<serde_json::Value>> {
        let mut states = Vec::new();
        for path in holds::entries(&self.root.join(CONTAINERS))?.into_iter().map(|path| path.join("state.json")) {
            match fs::read(&path) {
                // Only a power cut leaves invalid JSON, and it has ended the container.
                Ok(text) => states.extend(serde_json::from_slice(&text).ok()),
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
                Err(error) => return Err(io::Error::new(error.kind(), format!("read {}: {error}", path.display()))),
            }
        }
        Ok(states)
    }

    fn layers_of_containers(&self) -> io::Result<BTreeSet<String>> {
        let mut used = BTreeSet::new();
        for state in self.container_states()? {
            let volumes = state.get("image_volumes").and_then(serde_json::Value::as_array).into_iter().flatten();
            let lists = volumes.chain([&state]).filter_map(|of| of.get("layers")?.as_array());
            used.extend(lists.flatten().filter_map(|layer| layer.as_str().map(str::to_owned)));
        }
        Ok(used)
    }

    /// Loads a docker-archive or an OCI layout. Returns the names, or ids where there are none, of what came.
    pub fn load(&self, file: &Path) -> io::Result<Vec<String>> {
        archive::load(self, file, Origin::Cox)
            .map_err(|error| io::Error::new(error.kind(), format!("load {}: {error}", file.display())))
    }

    /// Brings an image from its registry, or a mirror; returns its id. Pulls that start together share one result.
    pub async fn pull(self: &Arc<Self>, name: &str, auth: Option<cri::Auth>) -> cri::Result<String> {
        let reference = Reference::parse(name).map_err(cri::Error::Image)?;
        let slot = self.pulls.slot(&reference.to_string());
        let pull = pull::pull(self, &reference, auth.as_ref(), None, &slot);
        slot.share(auth.as_ref(), pull).await
    }

    /// How far this process's pull of an image is. `None` if none is running.
    pub fn pull_progress(&self, name: &str) -> Option<cri::PullProgress> {
        self.pulls.progress(&Reference::parse(name).ok()?.to_string())
    }

    /// The layers of this process's pull of an image, lowest first. Empty until its manifest has arrived.
    pub fn pull_layers(&self, name: &str) -> Vec<LayerProgress> {
        Reference::parse(name).map(|reference| self.pulls.layers(&reference.to_string())).unwrap_or_default()
    }
}

/// A layer's root is the container's `/`, which others than root have to enter.
fn set_open_mode(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))
}

fn pull_error(kind: FailureKind, message: String) -> cri::Error {
    match kind {
        FailureKind::Unreachable => cri::Error::Unreachable(message),
        FailureKind::Other => cri::Error::Pull(message),
        FailureKind::NoSuchImage => cri::Error::NoSuchImage(message),
        FailureKind::Denied => cri::Error::Denied(message),
    }
}
