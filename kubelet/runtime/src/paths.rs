//! Paths as a container sees them: symbolic links resolved inside its root, and lookups in a stack of image layers.

use std::ffi::OsString;
use std::fs::Metadata;
use std::io::ErrorKind::{InvalidFilename, InvalidInput};
use std::path::{Component, Path, PathBuf};

use crate::syscall::fs::xattr;

/// Links that one path may pass through, as in Linux.
const LINK_LIMIT: usize = 40;

/// Resolves every link in `path`, including dangling ones. The result is relative to the root and has no `..`, so it
/// cannot leave the root. Returns `None` for a link loop.
///
/// `read_link` returns the target of a link. It is only given relative paths whose parents are not links.
pub fn resolve(path: &Path, read_link: impl Fn(&Path) -> Option<PathBuf>) -> Option<PathBuf> {
    let reversed = |path: &Path| -> Vec<OsString> {
        let parts = path.components().filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir));
        parts.rev().map(|part| part.as_os_str().to_owned()).collect()
    };
    let (mut resolved, mut remaining, mut links) = (PathBuf::new(), reversed(path), 0);
    while let Some(name) = remaining.pop() {
        if name == ".." {
            resolved.pop();
            continue;
        }
        resolved.push(name);
        let Some(target) = read_link(&resolved) else { continue };
        links += 1;
        if links > LINK_LIMIT {
            return None;
        }
        resolved.pop();
        if target.is_absolute() {
            resolved.clear();
        }
        remaining.extend(reversed(&target));
    }
    Some(resolved)
}

/// As [`resolve`], for links that are read from a disk. Fails if `read_link` does.
pub(crate) fn resolve_on_disk(
    path: &Path,
    read_link: impl Fn(&Path) -> std::io::Result<Option<PathBuf>>,
) -> std::io::Result<Option<PathBuf>> {
    let failure = std::cell::Cell::new(None);
    let resolved = resolve(path, |path| read_link(path).map_err(|error| failure.set(Some(error))).ok()?);
    failure.into_inner().map_or(Ok(resolved), Err)
}

/// A file in one layer.
pub struct LayerFile {
    /// Its path on the node.
    pub path: PathBuf,
    pub metadata: Metadata,
}

/// Finds what an overlay of `layers` (topmost first) has at `path`, which is relative and has no `..`. No link is
/// followed. A deleted file is returned as its whiteout, a character device.
pub fn find_in_layers(layers: &[PathBuf], path: &Path) -> std::io::Result<Option<LayerFile>> {
    let mut directories = layers.to_vec();
    let mut topmost = None;
    for name in path {
        topmost = None;
        for parent in std::mem::take(&mut directories) {
            let path = parent.join(name);
            let metadata = match util::fs::symlink_metadata(&path) {
                Ok(Some(metadata)) => metadata,
                // A name that is too long, or has a zero byte, names no file.
                Err(error) if !matches!(error.kind(), InvalidFilename | InvalidInput) => return Err(error),
                Ok(None) | Err(_) => continue,
            };
            let merges = metadata.is_dir() && xattr(&path, c"trusted.overlay.opaque").is_none_or(|mark| mark != b"y");
            if metadata.is_dir() {
                directories.push(path.clone());
            }
            topmost.get_or_insert(LayerFile { path, metadata });
            if !merges {
                break;
            }
        }
    }
    Ok(topmost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_resolve_inside_the_root() {
        let links = [("var/run", "../run"), ("abs", "/var/run"), ("up", "../../../etc"), ("loop", "loop")];
        let read_link = |path: &Path| links.iter().find(|link| path == Path::new(link.0)).map(|link| link.1.into());
        for (path, expected) in [
            ("/var/run/secrets", Some("run/secrets")),
            ("/abs/../x", Some("x")),
            ("/up/passwd", Some("etc/passwd")),
            ("../..", Some("")),
            ("/loop/x", None),
        ] {
            assert_eq!(resolve(Path::new(path), read_link), expected.map(PathBuf::from), "{path}");
        }
    }
}
