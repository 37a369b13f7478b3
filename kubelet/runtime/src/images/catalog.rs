//! Adds images whose layers are in the store, and manages their names and origins.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};

use serde::Deserialize;

use super::bounds::Room;
use super::document::Document;
use super::{ImageConfig, Record, Reference, Store, archive, is_digest};

/// Who added an image or a tag. The kubelet's garbage collection spares the first two kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// `cox build`, `cox image load` or `cox image tag`. Docker's prune spares the image until its last tag is gone.
    Cox,
    /// Any request to the Docker API.
    Docker,
    /// A fetch from another node.
    Shared,
}

impl Origin {
    /// An empty record with this origin.
    pub(super) fn record(self) -> Record {
        let (loaded, docker, fetched) = (self == Origin::Cox, self == Origin::Docker, self == Origin::Shared);
        Record { loaded, docker, fetched, ..Record::default() }
    }
}

pub(super) fn not_found(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("image {name} not found"))
}

/// The full form of a name that is to become a tag.
fn full_tag(name: &str) -> io::Result<String> {
    let invalid = |message: String| io::Error::new(io::ErrorKind::InvalidInput, message);
    let reference = Reference::parse(name).map_err(invalid)?;
    if is_digest(name) || is_digest(&format!("sha256:{name}")) {
        return Err(invalid(format!("cannot use {name} as a tag: it looks like an image ID")));
    }
    let tag = reference.tagged().filter(|_| reference.digest.is_none());
    tag.ok_or_else(|| invalid(format!("cannot use {name} as a tag: it contains a digest")))
}

/// The images that a container's `state.json` names.
#[derive(Deserialize)]
struct ContainerImages {
    image_id: Option<String>,
    image_volumes: Option<Vec<ImageVolume>>,
}

#[derive(Deserialize)]
struct ImageVolume {
    layers: Option<Vec<String>>,
}

impl Store {
    /// Adds an image whose layers, if it has any, are in the store, and moves `tags` to it. Returns its ID.
    ///
    /// The image is on disk when this returns. Nothing is written if the store has it with these tags already.
    pub fn add_image(&self, config: &[u8], tags: &[String], origin: Origin) -> io::Result<String> {
        let tags = tags.iter().map(|tag| full_tag(tag)).collect::<io::Result<_>>()?;
        self.commit(config, Record { tags, layers: ImageConfig::parse(config)?.chain_ids(), ..origin.record() })
    }

    /// Adds an image with the settings of `document` and the root file system `tar` as its only layer.
    pub fn import_rootfs(
        &self,
        tar: impl Read,
        mut document: Document,
        tags: &[String],
        origin: Origin,
    ) -> io::Result<String> {
        tags.iter().try_for_each(|tag| full_tag(tag).map(drop))?;
        let hold = self.hold()?;
        document.rootfs.diff_ids = vec![self.add_layer(tar, &[], None, &hold)?.diff_id];
        self.add_image(&document.to_bytes(), tags, origin)
    }

    /// Like [`Store::load`], from a stream, which is copied to a temporary file.
    pub fn load_stream(&self, mut stream: impl Read, origin: Origin) -> io::Result<Vec<String>> {
        let scratch = self.scratch()?;
        let path = scratch.path.join("archive");
        let mut file = fs::File::create(&path)?;
        let mut room = Room::new(file.try_clone()?);
        let mut out = io::BufWriter::with_capacity(super::recipe::BUFFER, room.careful(&mut file));
        io::copy(&mut stream, &mut out)?;
        io::Write::flush(&mut out)?;
        archive::load(self, &path, origin)
    }

    /// The parsed config of the image with this ID.
    pub fn document(&self, id: &str) -> io::Result<Document> {
        Document::parse(&self.raw_config(id)?)
    }

    /// Finds an image by name, ID or unique ID prefix.
    pub fn resolve(&self, name: &str) -> io::Result<Option<(String, Record)>> {
        let images = self.index.read()?;
        let has_digits = !name.trim_start_matches("sha256:").is_empty();
        let by_prefix = || images.find(images.begins_with(name).filter(|_| has_digits)?);
        Ok(images.find(name).or_else(by_prefix).map(|(id, record)| (id.to_owned(), record.clone())))
    }

    /// Moves the tag `name` to `image`, which is anything that [`Store::resolve`] accepts.
    pub fn tag(&self, image: &str, name: &str, origin: Origin) -> io::Result<()> {
        self.extend(image, Record { tags: vec![full_tag(name)?], ..origin.record() })
    }

    /// Records that `origin` uses the image, so that the kubelet does not collect it.
    pub fn mark(&self, id: &str, origin: Origin) -> io::Result<()> {
        self.extend(id, origin.record())
    }

    /// Adds names and marks to an existing image.
    pub(super) fn extend(&self, image: &str, additions: Record) -> io::Result<()> {
        let (id, Record { layers, size, .. }) = self.resolve(image)?.ok_or_else(|| not_found(image))?;
        self.index.change(|images| {
            if !images.by_id.contains_key(&id) {
                return Err(not_found(image));
            }
            images.put(&id, Record { layers, size, ..additions });
            Ok(())
        })?
    }

    /// Removes a tag or a `NAME@DIGEST` and leaves the image. Returns whether an image had that name.
    pub fn untag(&self, name: &str) -> io::Result<bool> {
        let Ok(reference) = Reference::parse(name) else { return Ok(false) };
        let Some(name) = reference.digested().or_else(|| reference.tagged()) else { return Ok(false) };
        self.index.change(|images| {
            let has_name = |record: &&mut Record| record.tags.contains(&name) || record.digests.contains(&name);
            let Some(record) = images.by_id.values_mut().find(has_name) else { return false };
            record.digests.retain(|digest| *digest != name);
            record.remove_tags(std::slice::from_ref(&name));
            true
        })
    }

    /// The IDs of the images that the kubelet's containers run or mount as volumes.
    ///
    /// # Errors
    /// A container's state cannot be read or has an unknown format, so any image may be in use.
    pub fn images_of_pods(&self) -> io::Result<BTreeSet<String>> {
        let (mut ids, images) = (BTreeSet::new(), self.index.read()?);
        for state in self.container_states()? {
            let state = ContainerImages::deserialize(state).map_err(|error| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("read the images in a container's state.json: {error}"),
                )
            })?;
            ids.extend(state.image_id);
            for ImageVolume { layers } in state.image_volumes.unwrap_or_default() {
                let mounted = images.by_id.iter().filter(|(_, record)| Some(&record.layers) == layers.as_ref());
                ids.extend(mounted.map(|(id, _)| id.clone()));
            }
        }
        Ok(ids)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn a_state_of_an_unknown_format_does_not_free_its_image() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path(), Vec::new()).unwrap();
        let container = root.path().join("containers/a");
        fs::create_dir_all(&container).unwrap();
        fs::write(container.join("state.json"), r#"{"image_id": "used"}"#).unwrap();
        assert!(store.images_of_pods().unwrap().contains("used"));
        fs::write(container.join("state.json"), r#"{"image_id": "used", "image_volumes": 1}"#).unwrap();
        assert_eq!(store.images_of_pods().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
