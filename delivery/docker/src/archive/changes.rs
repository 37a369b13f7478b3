//! Lists how a container's writable layer differs from its image.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use kubelet_runtime::paths::find_in_layers;
use kubelet_runtime::syscall::fs::{open_in_root, xattr};

/// The values are those of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Modified = 0,
    Added = 1,
    Deleted = 2,
}

/// The changes by relative path. `lower` is topmost first. Blocks.
pub(super) fn list(upper: &Path, lower: &[PathBuf]) -> io::Result<BTreeMap<PathBuf, Change>> {
    let in_image =
        |path: &Path| find_in_layers(lower, path).map(|file| file.is_some_and(|file| !is_whiteout(&file.metadata)));
    let mut changes = BTreeMap::new();
    // Each directory, with whether it hides the image's entries.
    let mut remaining = vec![(PathBuf::new(), false)];
    while let Some((directory, is_opaque)) = remaining.pop() {
        for (path, metadata) in children(upper, &directory)? {
            if metadata.is_dir() {
                let mark = xattr(&upper.join(&path), c"trusted.overlay.opaque");
                remaining.push((path.clone(), is_opaque || mark.is_some_and(|mark| mark == b"y")));
            }
            let change = match (is_whiteout(&metadata), in_image(&path)?) {
                (true, false) => continue,
                (true, true) => Change::Deleted,
                (false, true) => Change::Modified,
                (false, false) => Change::Added,
            };
            changes.insert(path, change);
        }
        for layer in lower.iter().filter(|_| is_opaque) {
            for (path, _) in children(layer, &directory)? {
                if in_image(&path)? {
                    changes.entry(path).or_insert(Change::Deleted);
                }
            }
        }
    }
    Ok(changes)
}

/// A running container may replace a directory with a link meanwhile, so the path is resolved inside the layer.
fn children(layer: &Path, directory: &Path) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let flags = libc::O_PATH | libc::O_DIRECTORY;
    let handle = match open_in_root(&File::open(layer)?, &Path::new("/").join(directory), flags, 0) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)) => {
            return Ok(Vec::new());
        }
        handle => handle?,
    };
    let mut found = Vec::new();
    #[expect(clippy::disallowed_methods, reason = "entries are inspected through the open directory")]
    for entry in fs::read_dir(format!("/proc/self/fd/{}", handle.as_raw_fd()))? {
        let entry = entry?;
        // It may have been deleted meanwhile.
        found.extend(
            util::fs::optional(entry.metadata())?.map(|metadata| (directory.join(entry.file_name()), metadata)),
        );
    }
    Ok(found)
}

fn is_whiteout(metadata: &Metadata) -> bool {
    metadata.file_type().is_char_device() && metadata.rdev() == 0
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_link_does_not_lead_out_of_the_layer() {
        let directory = tempfile::tempdir().unwrap();
        let layer = directory.path().join("layer");
        fs::create_dir(&layer).unwrap();
        std::os::unix::fs::symlink(directory.path(), layer.join("link")).unwrap();
        assert_eq!(children(&layer, Path::new("")).unwrap().len(), 1);
        assert!(children(&layer, Path::new("link")).unwrap().is_empty());
    }
}
