//! `cox image save`: writes an archive to a file or to standard output.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use kubelet_runtime::images::Store;
use util::file::{Durability, Replace, Temporary};

pub fn run(store: &Store, images: &[String], output: Option<&Path>) -> Result<()> {
    match output.filter(|path| *path != Path::new("-")) {
        Some(path) => to_file(store, images, path).with_context(|| format!("save to {}", path.display())),
        None if io::stdout().is_terminal() => {
            bail!("refusing to write an archive to the terminal\nhint: pass -o FILE, or redirect the output")
        }
        // `Stdout` would search the archive for line breaks.
        None => store.save(images, &mut File::from(io::stdout().as_fd().try_clone_to_owned()?)).context("save"),
    }
}

/// A regular file is replaced only by a complete archive.
fn to_file(store: &Store, images: &[String], path: &Path) -> io::Result<()> {
    if util::fs::metadata(path)?.is_some_and(|metadata| !metadata.is_file()) {
        return store.save(images, &mut File::options().write(true).open(path)?);
    }
    let path = util::fs::optional(fs::canonicalize(path))?.map_or_else(|| std::path::absolute(path), Ok)?;
    // The images may be removed next, so the archive must survive a power cut.
    let staged = Replace::private(Temporary::Random(".cox-save-"), Durability::File).stage(&path)?;
    store.save(images, &mut staged.file())?;
    staged.commit()
}
