//! Writes a backup's volumes, images, keys and store into the data directories of a lab's nodes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use backup::archive::{Contents, MANIFESTS, Opened, PKI, STORAGE};
use backup::restore::images;
use backup::save::listing;
use datadir::layout::{Layout, write_private};
use host::progress::note;
use lab::Lab;
use volume_transfer::archive::{Entry, Sink as _, Unpacker};

use crate::plan::nodes;
use crate::space;

/// In the first server's data directory: the volumes of all nodes, until the backup is known to be intact.
const EXTRACTED: &str = "extracted";

fn create_dir(dir: &Path) -> Result<()> {
    util::fs::create_dir_all_with_mode(dir, 0o700).with_context(|| format!("create {}", dir.display()))
}

/// Writes a private file, and creates its directory.
pub fn write_file(path: &Path, content: &[u8]) -> Result<()> {
    path.parent().map_or(Ok(()), create_dir)?;
    write_private(path, content)
}

/// Reads the rest of the backup. Volumes and image archives go to the first server's directory.
pub fn extract(opened: Opened<'_>, first: &Layout) -> Result<Contents> {
    let dir = first.dir().join(EXTRACTED);
    create_dir(&dir)?;
    let mut unpacker = Unpacker::new(&dir).with_context(|| format!("open {}", dir.display()))?;
    // The volumes in a repository do not pass through the backup's own guarded input.
    let mut guarded =
        |entry: &Entry, input: &mut dyn Read| unpacker.add(entry, &mut space::Guarded { input, dir: dir.clone() });
    let contents = opened.read_rest(Some(&mut guarded), Some(&first.dir().join(images::FOLDER)))?;
    let lost = unpacker.finish().context("write the volumes")?;
    if lost > 0 {
        let attributes = backup::count(lost, "extended attribute");
        note(&format!("note: left out {attributes} in volumes, which this file system does not take"));
    }
    Ok(contents)
}

/// Moves each volume to its node. Returns the new path of every `local-path` volume by its name. One that the backup
/// lacks gets no directory, because an app that starts on an empty one would make the backup look good.
pub fn place_volumes(lab: &Lab, first: &Layout, contents: &Contents) -> Result<BTreeMap<String, PathBuf>> {
    let extracted = first.dir().join(EXTRACTED);
    let available = backup::volume_names(&extracted)?;
    let (mut paths, mut missing) = (BTreeMap::new(), Vec::new());
    for volume in nodes::volumes(&contents.state) {
        let storage = lab.node(&volume.node).map_or(first.dir().to_owned(), |node| node.data_dir()).join(STORAGE);
        let (from, to) = (extracted.join(&volume.name), storage.join(&volume.name));
        if available.contains(&volume.name)
            && contents.manifest.has_volume(&volume.name)
            && util::fs::symlink_metadata(&from)?.is_some_and(|it| !it.is_symlink())
        {
            create_dir(&storage)?;
            fs::rename(from, &to).with_context(|| format!("create {}", to.display()))?;
        } else {
            missing.push(volume.claim);
        }
        paths.insert(volume.name, to);
    }
    kubelet_runtime::remove_tree(&extracted)?;
    if !missing.is_empty() {
        note(&format!("note: Pods cannot use the claims whose data the backup lacks: {}", listing(&missing)));
    }
    Ok(paths)
}

/// Loads the images on the first server, from which the other nodes fetch them.
pub fn load_images(first: &Layout, contents: &Contents) -> Result<()> {
    let dir = first.dir().join(images::FOLDER);
    // The archives are removed only when all have been unpacked.
    let sizes = util::fs::list(&dir)?.into_iter().map(|entry| fs::metadata(entry.path).map(|file| file.len()));
    space::check(first.dir(), sizes.sum::<io::Result<u64>>().with_context(|| format!("measure {}", dir.display()))?)?;
    let tags = serde_json::to_vec(&images::unshared_tags(&contents.state, &contents.manifest))?;
    write_file(&dir.join(images::OWN_TAGS), &tags)?;
    images::load(first).map(drop).context("load the backup's images")
}

/// Writes the keys, the add-on manifests and the store. The original's configuration files are left out.
pub fn write_server(first: &Layout, contents: Contents) -> Result<()> {
    for (path, content) in &contents.files {
        if path.starts_with(PKI) || path.starts_with(MANIFESTS) {
            write_file(&first.dir().join(path), content)?;
        }
    }
    store::restore(&first.store(), contents.state).context("write the store")
}
