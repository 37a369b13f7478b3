//! Adds single layers to the store, from a tar stream or a directory, and writes them out again.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

use super::document::chain_id;
use super::layer::Position;
use super::manifest::LAYERS_LIMIT;
use super::pack::{self, Options};
use super::recipe::{self, BUFFER, HashingWriter, Recorder, Summary};
use super::{Hold, Scratch, Store, durability, holds, implicit, set_open_mode};

/// A layer in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layer {
    pub chain_id: String,
    /// The digest of its uncompressed tar stream.
    pub diff_id: String,
    /// The total size of its files.
    pub size: u64,
}

impl Store {
    /// The directories to mount for these layers, in the same order.
    pub fn directories(&self, chain_ids: &[String]) -> Vec<PathBuf> {
        chain_ids.iter().map(|chain_id| self.layer_path(chain_id).join("fs")).collect()
    }

    /// Whether all of these layers are known to be in the store now. Only a [`Hold`] keeps them there.
    pub fn has_layers(&self, chain_ids: &[String]) -> bool {
        matches!(self.missing_layer(chain_ids), Ok(None))
    }

    /// # Errors
    /// `NotFound` if the layer is missing, or was stored by a release that could not export layers.
    pub fn layer(&self, chain_id: &str) -> io::Result<Layer> {
        let diff_id = self.summary(chain_id)?.diff_id;
        Ok(Layer { chain_id: chain_id.to_owned(), diff_id, size: self.layer_size(chain_id) })
    }

    /// The number of bytes that [`Store::write_layer`] writes. Fails like [`Store::layer`].
    pub fn tar_size(&self, chain_id: &str) -> io::Result<u64> {
        Ok(self.summary(chain_id)?.length)
    }

    pub(super) fn summary(&self, chain_id: &str) -> io::Result<Summary> {
        let summary = if self.has_layer(chain_id)? { Summary::read(&self.layer_path(chain_id))? } else { None };
        summary.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("layer {chain_id} cannot be exported")))
    }

    /// Whether all of these layers are in the store with their recipes.
    pub(super) fn has_recipes(&self, chain_ids: &[String]) -> io::Result<bool> {
        let all = chain_ids.iter().try_for_each(|chain_id| self.summary(chain_id).map(drop));
        Ok(util::fs::optional(all)?.is_some())
    }

    /// Writes the layer's uncompressed tar stream, whose digest is its diff ID.
    ///
    /// # Errors
    /// As [`Store::layer`]. Damage on disk is only detected at the end, so the caller must then discard the output.
    pub fn write_layer(&self, chain_id: &str, out: &mut dyn Write) -> io::Result<()> {
        self.summary(chain_id)?;
        recipe::replay(&self.layer_path(chain_id), out)
            .map_err(|error| io::Error::new(error.kind(), format!("export layer {chain_id}: {error}")))
    }

    /// Moves an overlay's upper directory into the store as a layer on `parents`, and adds it to `hold`.
    ///
    /// `directory` must be on the store's file system and no longer in use. It is gone afterwards. Equal trees give
    /// equal layers, where modification times count in whole seconds.
    pub fn commit_directory(&self, directory: &Path, parents: &[String], hold: &Hold) -> io::Result<Layer> {
        let staged = self.scratch()?;
        let root = staged.path.join("fs");
        fs::rename(directory, &root)
            .map_err(|error| io::Error::new(error.kind(), format!("commit {}: {error}", directory.display())))?;
        // The tar stream has no entry for the root, so it gets what unpacking would give it.
        std::os::unix::fs::chown(&root, Some(0), Some(0))?;
        set_open_mode(&root)?;
        let recorder = Recorder::create(&staged.path)?;
        let mut stream = HashingWriter::new(recorder.clone());
        let options = Options { is_layer: true, recorder: Some(&recorder), skip: None };
        let size = pack::pack(&root, Path::new(""), options, &mut stream)?;
        let summary = stream.summary();
        recorder.finish(&summary)?;
        fs::write(staged.path.join("size"), size.to_string())?;
        self.install_on(&staged, parents, summary.diff_id, hold)
    }

    /// Like [`Store::commit_directory`], but copies `directory`, which may be in use.
    pub fn snapshot_directory(&self, directory: &Path, parents: &[String], hold: &Hold) -> io::Result<Layer> {
        self.snapshot_directory_except(directory, parents, hold, &|_| false)
    }

    /// Like [`Store::snapshot_directory`], without the relative paths that `skip` selects and all below them.
    pub fn snapshot_directory_except(
        &self,
        directory: &Path,
        parents: &[String],
        hold: &Hold,
        skip: &(dyn Fn(&Path) -> bool + Sync),
    ) -> io::Result<Layer> {
        self.add_written_layer(parents, hold, |out| {
            let options = Options { is_layer: true, recorder: None, skip: Some(skip) };
            pack::pack(directory, Path::new(""), options, out).map(drop)
        })
    }

    /// Unpacks a tar stream, plain or compressed with gzip or zstd, as a layer on `parents`, and adds it to `hold`.
    ///
    /// # Errors
    /// The stream is invalid or does not have `expected_diff_id`. Nothing is added then.
    pub fn add_layer(
        &self,
        tar: impl Read,
        parents: &[String],
        expected_diff_id: Option<&str>,
        hold: &Hold,
    ) -> io::Result<Layer> {
        let mut tar = BufReader::with_capacity(BUFFER, tar);
        let (staged, diff_id) = self.stage(&mut tar, Position::Any, None, expected_diff_id)?;
        self.install_on(&staged, parents, diff_id, hold)
    }

    /// Adds the layer whose tar stream `write` produces.
    pub(super) fn add_written_layer(
        &self,
        parents: &[String],
        hold: &Hold,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send,
    ) -> io::Result<Layer> {
        let (staged, diff_id) = through_pipe(write, |tar| self.stage(tar, Position::Any, None, None))?;
        self.install_on(&staged, parents, diff_id, hold)
    }

    /// Adds the layer `chain_id` from a stored layer with the same content but other parents, if there is one.
    pub(super) fn copy_layer(&self, chain_id: &str, diff_id: &str) -> io::Result<bool> {
        // A layer that cannot be read only costs a download.
        let has_content = |layer: &PathBuf| matches!(Summary::read(layer), Ok(Some(found)) if found.diff_id == diff_id);
        let Some(original) = holds::entries(&self.root.join("layers"))?.into_iter().find(has_content) else {
            return Ok(false);
        };
        through_pipe(|out| recipe::replay(&original, out), |tar| self.unpack(tar, chain_id, None, diff_id))?;
        Ok(true)
    }

    fn install_on(&self, staged: &Scratch, parents: &[String], diff_id: String, hold: &Hold) -> io::Result<Layer> {
        if parents.len() >= LAYERS_LIMIT {
            let message = format!("an image cannot have more than {LAYERS_LIMIT} layers");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let chain_id = chain_id(parents.last().map(String::as_str), &diff_id);
        let chain = [parents, std::slice::from_ref(&chain_id)].concat();
        hold.reserve(&chain)?;
        durability::mark_unsynced(&staged.path)?;
        if self.has_layer(&chain_id)? && !self.has_recipes(std::slice::from_ref(&chain_id))? {
            // The existing layer takes over the recipe, and has no marker that would have it checked.
            crate::syscall::fs::sync_filesystem(&File::open(&self.root)?)?;
        }
        self.install(staged, &chain_id)?;
        implicit::inherit(&self.directories(&chain))?;
        Ok(Layer { size: self.layer_size(&chain_id), chain_id, diff_id })
    }

    /// Moves a staged layer to its name. If the store has the layer already, it only takes the recipe if it lacks one.
    pub(super) fn install(&self, staged: &Scratch, chain_id: &str) -> io::Result<()> {
        let target = self.layer_path(chain_id);
        if !self.has_layer(chain_id)? {
            let _lock = super::index::lock(&self.root)?;
            // A removal from a full disk may have been interrupted.
            if !target.join("size").try_exists()? {
                crate::files::remove(&target)?;
            }
            match fs::rename(&staged.path, &target) {
                // Another process was faster with the same layer.
                Err(_) if self.has_layer(chain_id)? => {}
                other => return other,
            }
        }
        if Summary::read(&target)?.is_some() { Ok(()) } else { recipe::transfer(&staged.path, &target) }
    }
}

/// Runs `write` on another thread, and gives its output to `read`.
fn through_pipe<T>(
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send,
    read: impl FnOnce(&mut dyn Read) -> io::Result<T>,
) -> io::Result<T> {
    let (reader, writer) = nix::unistd::pipe2(OFlag::O_CLOEXEC)?;
    std::thread::scope(|scope| {
        let writing = scope.spawn(move || write(&mut File::from(writer)));
        let result = read(&mut BufReader::with_capacity(BUFFER, File::from(reader)));
        match writing.join().unwrap_or_else(|_| Err(io::Error::other("packing the layer was interrupted"))) {
            // A broken pipe only means that reading failed first.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe || result.is_ok() => Err(error),
            _ => result,
        }
    })
}
