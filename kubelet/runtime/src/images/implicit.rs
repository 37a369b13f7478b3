//! Directories that a layer uses without listing them. As in containerd, they get the owner, mode and extended
//! attributes of the layers below. Layers are unpacked in parallel, so this happens when the image is complete.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use super::layer::RESERVED_XATTRS;
use crate::files;
use crate::paths::find_in_layers;
use crate::syscall::xattr;

/// The file beside a layer's root that lists its pending directories, separated by zero bytes.
const LIST: &str = "implicit";

/// Records the implicit directories of the layer at `root` for [`inherit`].
pub fn record(root: &Path, directories: &[PathBuf]) -> io::Result<()> {
    if directories.is_empty() {
        return Ok(());
    }
    let names: Vec<&[u8]> = directories.iter().map(|path| path.as_os_str().as_bytes()).collect();
    fs::write(root.with_file_name(LIST), names.join(&0))
}

/// Completes the layers of an image, given lowest first. It is safe to repeat, also concurrently.
pub fn inherit(roots: &[PathBuf]) -> io::Result<()> {
    let mut below = Vec::new();
    for root in roots {
        if !util::fs::exists(root)? {
            break;
        }
        let list = root.with_file_name(LIST);
        match fs::read(&list) {
            Ok(names) => {
                for name in names.split(|byte| *byte == 0) {
                    copy_attributes(&below, root, Path::new(OsStr::from_bytes(name)))?;
                }
                files::remove(&list)?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        below.insert(0, root.clone());
    }
    Ok(())
}

fn copy_attributes(below: &[PathBuf], root: &Path, path: &Path) -> io::Result<()> {
    let directory =
        |layers: &[PathBuf]| find_in_layers(layers, path).map(|file| file.filter(|it| it.metadata.is_dir()));
    let Some(lower) = directory(below)? else { return Ok(()) };
    let Some(own) = directory(&[root.to_owned()])? else { return Ok(()) };
    let is_inherited = |name: &[u8]| !RESERVED_XATTRS.iter().any(|prefix| name.starts_with(prefix.as_bytes()));
    lchown(&own.path, Some(lower.metadata.uid()), Some(lower.metadata.gid()))
        .and_then(|()| xattr::copy(&lower.path, &own.path, is_inherited))
        .and_then(|()| fs::set_permissions(&own.path, lower.metadata.permissions()))
        .map_err(|error| io::Error::new(error.kind(), format!("set owner and mode of /{}: {error}", path.display())))
}
