//! Removes images, for users and for the kubelet's garbage collection.

use std::io;

use super::trash::Trash;
use super::{Record, Store, index};
use crate::files;

impl Record {
    /// Whether the image has no tag. One that `cox` loaded as `NAME@DIGEST` counts as named: no registry may have it.
    pub fn is_dangling(&self) -> bool {
        self.tags.is_empty() && (self.digests.is_empty() || !self.is_cox())
    }
}

impl Store {
    /// Removes an image with all its names, and those of its layers that nothing else uses. A missing image is fine.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        self.remove_unless(name, |_| Ok(false)).map(drop)
    }

    /// Like [`Store::remove`], but spares an image that [`Store::list`] would now report as pinned.
    /// Returns whether the image is gone.
    pub fn collect_image(&self, name: &str) -> io::Result<bool> {
        self.remove_unless(name, |record| Ok(record.is_pinned() || self.retained_roots()?.contains(&record.layers)))
    }

    /// Removes the images that `select` accepts among those that have no tag and that no container uses.
    /// Returns their IDs and the size of the layers that went with them.
    pub fn prune_images(&self, select: impl Fn(&Record) -> bool) -> io::Result<(Vec<String>, u64)> {
        let is_wanted = |record: &Record| record.is_dangling() && select(record);
        let (mut removed, mut bytes) = (Vec::new(), 0);
        for (id, record) in self.index.read()?.by_id.iter().filter(|(_, record)| is_wanted(record)) {
            let sizes: Vec<_> = record.layers.iter().map(|layer| (layer, self.layer_size(layer))).collect();
            let is_used = || -> io::Result<bool> {
                Ok(self.images_of_pods()?.contains(id) || self.retained_roots()?.contains(&record.layers))
            };
            // Checked again under the lock, because the image may have been tagged meanwhile.
            if self.remove_unless(id, |record| Ok(!is_wanted(record) || is_used()?))? {
                removed.push(id.clone());
                let gone = sizes.iter().filter(|(layer, _)| matches!(self.has_layer(layer), Ok(false)));
                bytes += gone.map(|(_, size)| size).sum::<u64>();
            }
        }
        Ok((removed, bytes))
    }

    fn remove_unless(&self, name: &str, spare: impl FnOnce(&Record) -> io::Result<bool>) -> io::Result<bool> {
        let trash = Trash::new(self)?;
        let _lock = index::lock(&self.root)?;
        let before = self.index.read()?;
        let Some((id, record)) = before.find(name) else { return Ok(true) };
        if spare(record)? {
            return Ok(false);
        }
        let mut images = (*before).clone();
        images.by_id.remove(id);
        self.sync_retained(&record.layers)?;
        // The index goes first, so that a crash leaves unused layers and never an image without its files. A container
        // that is being created saves its state and then looks the image up, so one of the two sees the other.
        match self.index.write(&images) {
            Err(error) if files::is_full(&error) => {
                self.discard_unused(&record.layers, &images, &Trash::IMMEDIATE)?;
                self.index.write(&images)?;
            }
            other => other?,
        }
        self.discard_unused(&record.layers, &images, &trash)?;
        files::remove(&self.blob_path(id))?;
        Ok(true)
    }
}
