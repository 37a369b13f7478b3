//! Removes images, for users and for the kubelet's garbage collection.

use std::fs;
use std::io;

use super::{Record, Store, index};
use crate::files;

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

    fn remove_unless(&self, name: &str, spare: impl FnOnce(&Record) -> io::Result<bool>) -> io::Result<bool> {
        let trash = self.scratch()?;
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
                self.discard_unused(&record.layers, &images, &trash)?;
                fs::read_dir(trash.path())?.try_for_each(|layer| files::remove(&layer?.path()))?;
                self.index.write(&images)?;
            }
            other => other?,
        }
        self.discard_unused(&record.layers, &images, &trash)?;
        files::remove(&self.blob_path(id))?;
        Ok(true)
    }
}
