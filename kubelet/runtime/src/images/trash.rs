//! Takes layers out of the store, also when the disk has no free block or inode.

use std::fs;
use std::io;
use std::path::Path;

use super::{Scratch, Store};
use crate::files;

/// Collects layers under the index lock, and deletes their files when it is dropped, so that nobody waits for that.
pub(super) struct Trash(Option<Scratch>);

impl Trash {
    /// Deletes each layer at once.
    pub const IMMEDIATE: Self = Self(None);

    /// On a full disk, this is [`Trash::IMMEDIATE`].
    pub fn new(store: &Store) -> io::Result<Self> {
        match store.scratch() {
            Err(error) if files::is_full(&error) => Ok(Self::IMMEDIATE),
            other => Ok(Self(Some(other?))),
        }
    }

    /// Removes a layer's directory from the store. A missing one is fine. The caller has the index lock.
    pub fn discard(&self, layer: &Path) -> io::Result<()> {
        let name = layer.file_name().unwrap_or_default();
        let removed = match self.0.as_ref().map(|scratch| fs::rename(layer, scratch.path().join(name))) {
            Some(moved) if !moved.as_ref().is_err_and(files::is_full) => moved,
            _ => delete_in_place(layer),
        };
        removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }
}

/// A layer without its `size` file counts as missing, so an interruption cannot leave a part of it in use.
fn delete_in_place(layer: &Path) -> io::Result<()> {
    files::remove(&layer.join("size"))?;
    files::sync(layer)?;
    files::remove(layer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partly_deleted_layer_can_be_added_again() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let store = Store::open(root.path(), Vec::new())?;
        let add = || store.add_layer([0_u8; 1024].as_slice(), &[], None, &store.hold()?);
        let chain_id = add()?.chain_id;
        fs::remove_file(store.layer_path(&chain_id).join("size"))?;
        assert!(!store.has_layer(&chain_id)?);
        add()?;
        assert!(store.has_layer(&chain_id)?);
        Ok(())
    }
}
