//! Creates mount points in a layer of their own, so that they do not appear as changes in the writable layer.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, FileTimes};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use crate::files;
use crate::paths::{LayerFile, find_in_layers, resolve_on_disk};

/// A path in a container that something is mounted on.
pub struct MountPoint {
    pub path: PathBuf,
    pub is_directory: bool,
}

/// Fills the new directory `layer` with the mount points that are missing. It is to be mounted between `lower`
/// (topmost first) and `upper`, which must not be changing.
///
/// # Errors
/// A file cannot be created.
pub fn create_mount_points(layer: &Path, upper: &Path, lower: &[PathBuf], points: &[MountPoint]) -> io::Result<()> {
    files::private_directory(layer)?;
    files::open_to_all(layer)?;
    let all: Vec<PathBuf> = std::iter::once(upper.to_owned()).chain(lower.iter().cloned()).collect();
    let links = Links { layers: &all, known: RefCell::default() };
    let mut resolved = Vec::new();
    for point in points {
        let path = resolve_on_disk(&point.path, |path| links.target(path))?;
        resolved.extend(path.map(|path| (path, point.is_directory)));
    }
    resolved.sort();
    let mut parents = BTreeSet::new();
    let mut outer: Option<&Path> = None;
    for (path, is_directory) in &resolved {
        // A mount point inside another mount is created there.
        if path.as_os_str().is_empty() || outer.is_some_and(|outer| path.starts_with(outer)) {
            continue;
        }
        outer = Some(path);
        let mut is_blocked = visible(&all, path)?.is_some();
        for parent in path.ancestors().skip(1) {
            is_blocked = is_blocked || visible(&all, parent)?.is_some_and(|found| !found.is_dir());
        }
        if is_blocked {
            continue;
        }
        create(&layer.join(path), *is_directory)
            .map_err(|error| io::Error::new(error.kind(), format!("create /{}: {error}", path.display())))?;
        parents.extend(path.ancestors().skip(1));
    }
    // An overlay shows the attributes of the topmost directory.
    for parent in parents {
        if let Some(original) = visible(lower, parent)?.filter(fs::Metadata::is_dir) {
            let copy = layer.join(parent);
            lchown(&copy, Some(original.uid()), Some(original.gid()))?;
            fs::set_permissions(&copy, original.permissions())?;
            File::open(&copy)?.set_times(FileTimes::new().set_modified(original.modified()?))?;
        }
    }
    Ok(())
}

/// Remembers which paths are symlinks. Mount points share most of their parents, and a lookup visits every layer.
struct Links<'a> {
    layers: &'a [PathBuf],
    /// `None` for a path that does not exist, and otherwise its target if it is a link.
    known: RefCell<BTreeMap<PathBuf, Option<Option<PathBuf>>>>,
}

impl Links<'_> {
    fn target(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        let mut known = self.known.borrow_mut();
        if let Some(found) = known.get(path) {
            return Ok(found.clone().flatten());
        }
        let has_no_parent = path.parent().and_then(|parent| known.get(parent)).is_some_and(Option::is_none);
        let file = if has_no_parent { None } else { find_in_layers(self.layers, path)? };
        let target = |file: LayerFile| file.metadata.is_symlink().then(|| fs::read_link(&file.path)).transpose();
        let found = file.map(target).transpose()?;
        known.insert(path.to_owned(), found.clone());
        Ok(found.flatten())
    }
}

/// What the layers show at a path, unless it is deleted.
fn visible(layers: &[PathBuf], path: &Path) -> io::Result<Option<fs::Metadata>> {
    let is_whiteout = |found: &fs::Metadata| found.mode() & libc::S_IFMT == libc::S_IFCHR && found.rdev() == 0;
    Ok(find_in_layers(layers, path)?.map(|file| file.metadata).filter(|found| !is_whiteout(found)))
}

fn create(path: &Path, is_directory: bool) -> io::Result<()> {
    if is_directory {
        return util::fs::create_dir_all(path);
    }
    path.parent().map_or(Ok(()), util::fs::create_dir_all)?;
    File::create(path).map(drop)
}
