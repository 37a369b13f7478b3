//! Lists how a container's writable layer differs from its image.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use kubelet_runtime::paths::find_in_layers;
use kubelet_runtime::syscall::fs::xattr;

/// The values are those of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Modified = 0,
    Added = 1,
    Deleted = 2,
}

/// The changes by relative path. `lower` is topmost first. Blocks.
pub(super) fn list(upper: &Path, lower: &[PathBuf]) -> io::Result<BTreeMap<PathBuf, Change>> {
    let in_image = |path: &Path| find_in_layers(lower, path).is_some_and(|file| !is_whiteout(&file.metadata));
    let mut changes = BTreeMap::new();
    // Each directory, with whether it hides the image's entries.
    let mut remaining = vec![(PathBuf::new(), false)];
    while let Some((directory, is_opaque)) = remaining.pop() {
        for path in children(upper, &directory)? {
            // A running container may have deleted it meanwhile.
            let Ok(metadata) = upper.join(&path).symlink_metadata() else { continue };
            if metadata.is_dir() {
                let mark = xattr(&upper.join(&path), c"trusted.overlay.opaque");
                remaining.push((path.clone(), is_opaque || mark.is_some_and(|mark| mark == b"y")));
            }
            let change = match (is_whiteout(&metadata), in_image(&path)) {
                (true, false) => continue,
                (true, true) => Change::Deleted,
                (false, true) => Change::Modified,
                (false, false) => Change::Added,
            };
            changes.insert(path, change);
        }
        for layer in lower.iter().filter(|_| is_opaque) {
            for path in children(layer, &directory)?.into_iter().filter(|path| in_image(path)) {
                changes.entry(path).or_insert(Change::Deleted);
            }
        }
    }
    Ok(changes)
}

fn children(layer: &Path, directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    match fs::read_dir(layer.join(directory)) {
        Ok(entries) => entries.map(|entry| Ok(directory.join(entry?.file_name()))).collect(),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)) => {
            Ok(BTreeSet::new())
        }
        Err(error) => Err(error),
    }
}

fn is_whiteout(metadata: &Metadata) -> bool {
    metadata.file_type().is_char_device() && metadata.rdev() == 0
}
