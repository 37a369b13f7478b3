//! Prepares images for leaving the store, and saves them as archives.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, BufWriter, Write};

use serde_json::{Value, json};
use tar::EntryType;

use super::catalog::not_found;
use super::document::chain_id;
use super::manifest::{OCI_IMAGE, OCI_INDEX};
use super::pack::{new_header, write_end, write_header, write_padding};
use super::recipe::{BUFFER, Summary};
use super::{Hold, Layer, Record, Reference, Store, digest_of};

pub const OCI_LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
/// Beside a layer without a recipe: the diff ID that it had when it was last packed.
const REPACKED: &str = "repacked";

/// An image whose layers can be written, for as long as the hold lasts that it was made with.
pub struct Exported {
    pub id: String,
    pub config: Vec<u8>,
    /// Chain IDs, lowest first.
    pub layers: Vec<(String, Summary)>,
}

pub fn descriptor(media_type: &str, digest: &str, size: u64) -> Value {
    json!({ "mediaType": media_type, "digest": digest, "size": size })
}

impl Exported {
    /// The OCI manifest, given the descriptors of the layers' blobs.
    pub fn manifest(&self, layers: &[Value]) -> Vec<u8> {
        let config = descriptor(OCI_CONFIG, &self.id, self.config.len() as u64);
        json!({ "schemaVersion": 2, "mediaType": OCI_IMAGE, "config": config, "layers": layers }).to_string().into()
    }
}

impl Store {
    /// The ID of an image with the same files and settings whose layers [`Store::write_layer`] can write.
    ///
    /// That is `id` itself, unless a layer was stored without a recipe. Such a layer is packed again, which changes
    /// its digest, and the result is added as an untagged image.
    pub fn exportable(&self, id: &str) -> io::Result<String> {
        Ok(self.export(id, &self.hold()?)?.id)
    }

    /// Whether [`Store::exportable`] would return `id` itself.
    pub fn is_exportable(&self, id: &str) -> io::Result<bool> {
        let (_, record) = self.find(id)?.ok_or_else(|| not_found(id))?;
        self.has_recipes(&record.layers)
    }

    pub(super) fn export(&self, id: &str, hold: &Hold) -> io::Result<Exported> {
        let (mut id, record) = self.find(id)?.ok_or_else(|| not_found(id))?;
        hold.add(&record.layers)?;
        let (mut config, mut chain) = (self.raw_config(&id)?, record.layers.clone());
        if !self.has_recipes(&chain)? {
            let mut document = self.document(&id)?;
            chain.clear();
            document.rootfs.diff_ids.clear();
            for original in &record.layers {
                let layer = self.exportable_layer(original, &chain, hold)?;
                chain.push(layer.chain_id);
                document.rootfs.diff_ids.push(layer.diff_id);
            }
            config = document.to_bytes();
            let pulled_with_credentials = record.pulled_with_credentials;
            id =
                self.commit(&config, Record { layers: chain.clone(), pulled_with_credentials, ..Record::default() })?;
        }
        let layers = chain.into_iter().map(|chain_id| self.summary(&chain_id).map(|summary| (chain_id, summary)));
        Ok(Exported { layers: layers.collect::<io::Result<_>>()?, id, config })
    }

    /// A layer on `parents` that has a recipe and the files of `original`.
    fn exportable_layer(&self, original: &str, parents: &[String], hold: &Hold) -> io::Result<Layer> {
        let path = self.layer_path(original);
        let summary = Summary::read(&path)?;
        let known = summary.clone().map(|summary| summary.diff_id);
        if let Some(diff_id) = known.or(util::fs::read_to_string(path.join(REPACKED))?) {
            let chain_id = chain_id(parents.last().map(String::as_str), &diff_id);
            if let Ok(layer) = hold.add(std::slice::from_ref(&chain_id)).and_then(|()| self.layer(&chain_id)) {
                return Ok(layer);
            }
        }
        if summary.is_some() {
            return self.add_written_layer(parents, hold, |out| self.write_layer(original, out));
        }
        let layer = self.snapshot_directory(&path.join("fs"), parents, hold)?;
        fs::write(path.join(REPACKED), &layer.diff_id)?;
        Ok(layer)
    }

    /// Writes images as one tar archive that is both an OCI layout and a docker-archive.
    ///
    /// A repository name without a tag stands for all its tags. An image that is named by ID is saved without tags.
    ///
    /// # Errors
    /// `NotFound`, before anything is written, if a name matches no image.
    pub fn save(&self, names: &[String], out: &mut dyn Write) -> io::Result<()> {
        let hold = self.hold()?;
        let mut images = Vec::new();
        for (id, tags) in self.select(names)? {
            images.push((self.export(&id, &hold)?, tags));
        }
        let mut archive = Archive { out: BufWriter::with_capacity(BUFFER, out), written: BTreeSet::new() };
        for directory in ["blobs/", "blobs/sha256/"] {
            write_header(&mut archive.out, new_header(EntryType::Directory, 0o755, 0), directory.as_bytes(), &[], &[])?;
        }
        let (mut index, mut list) = (Vec::new(), Vec::new());
        for (image, tags) in &images {
            let (mut descriptors, mut paths) = (Vec::new(), Vec::new());
            for (chain_id, Summary { diff_id, length }) in &image.layers {
                archive.add(&blob_name(diff_id), *length, |out| self.write_layer(chain_id, out))?;
                descriptors.push(descriptor(OCI_LAYER, diff_id, *length));
                paths.push(blob_name(diff_id));
            }
            let manifest = image.manifest(&descriptors);
            let digest = digest_of(&manifest);
            archive.add_bytes(&blob_name(&image.id), &image.config)?;
            archive.add_bytes(&blob_name(&digest), &manifest)?;
            let tags: Vec<Reference> = tags.iter().filter_map(|tag| Reference::parse(tag).ok()).collect();
            index.extend(index_entries(&descriptor(OCI_IMAGE, &digest, manifest.len() as u64), &tags));
            let tags: Vec<String> = tags.iter().map(Reference::familiar).collect();
            list.push(json!({ "Config": blob_name(&image.id), "RepoTags": tags, "Layers": paths }));
        }
        for (name, document) in [
            ("index.json", json!({ "schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": index })),
            ("manifest.json", json!(list)),
            ("oci-layout", json!({ "imageLayoutVersion": "1.0.0" })),
        ] {
            archive.add_bytes(name, document.to_string().as_bytes())?;
        }
        write_end(&mut archive.out)?;
        archive.out.flush()
    }

    /// The tags to save, by image ID.
    fn select(&self, names: &[String]) -> io::Result<BTreeMap<String, BTreeSet<String>>> {
        let images = self.index.read()?;
        let mut selected: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for name in names {
            let reference = Reference::parse(name).ok().filter(|reference| reference.digest.is_none());
            let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
            let is_wanted = |tag: &&String| match &reference {
                Some(reference) if has_tag => reference.tagged().as_ref() == Some(*tag),
                Some(reference) => tag.rsplit_once(':').is_some_and(|(name, _)| name == reference.name()),
                None => false,
            };
            let mut found = false;
            for (id, record) in &images.by_id {
                for tag in record.tags.iter().filter(is_wanted) {
                    selected.entry(id.clone()).or_default().insert(tag.clone());
                    found = true;
                }
            }
            if !found {
                selected.entry(self.resolve(name)?.ok_or_else(|| not_found(name))?.0).or_default();
            }
        }
        Ok(selected)
    }
}

/// One entry for each tag, or one without a name.
fn index_entries(manifest: &Value, tags: &[Reference]) -> Vec<Value> {
    let named = |tag: &Reference| {
        let mut entry = manifest.clone();
        entry["annotations"] =
            json!({ "io.containerd.image.name": tag.to_string(), "org.opencontainers.image.ref.name": tag.tag });
        entry
    };
    if tags.is_empty() { vec![manifest.clone()] } else { tags.iter().map(named).collect() }
}

fn blob_name(digest: &str) -> String {
    format!("blobs/{}", digest.replacen(':', "/", 1))
}

/// A tar archive in which each name is written once.
struct Archive<'a> {
    out: BufWriter<&'a mut dyn Write>,
    written: BTreeSet<String>,
}

impl Archive<'_> {
    fn add(&mut self, name: &str, size: u64, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        if !self.written.insert(name.to_owned()) {
            return Ok(());
        }
        write_header(&mut self.out, new_header(EntryType::Regular, 0o644, size), name.as_bytes(), &[], &[])?;
        write(&mut self.out)?;
        write_padding(&mut self.out, size)
    }

    fn add_bytes(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.add(name, bytes.len() as u64, |out| out.write_all(bytes))
    }
}
