//! Prepares paths in a container's root before its volumes are mounted: targets of dangling links. No process of the
//! container exists yet, so the root does not change meanwhile.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use libcontainer::oci_spec::runtime::{Mount, Spec};

use crate::paths;
use crate::syscall::fs::{make_directories, open_in_root};

/// Resolves the links in a container path. The result is relative to `rootfs`.
pub fn resolve(rootfs: &Path, path: &Path) -> io::Result<PathBuf> {
    // A link that is missed here would later be followed outside the root.
    let read_link = |path: &Path| match fs::read_link(rootfs.join(path)) {
        Err(error) if crate::transient::is_transient(&error) => Err(error),
        target => Ok(target.ok()),
    };
    paths::resolve_on_disk(path, read_link)?.ok_or(io::Error::from_raw_os_error(libc::ELOOP))
}

/// Creates the targets of dangling links at or above the destinations of bind mounts, as runc does. A link may be in
/// an earlier volume, such as `resolv.conf` in the node's /etc. Nothing is created inside a volume.
pub fn create_link_targets(spec: &Spec, rootfs: &Path) {
    let binds: Vec<_> = spec.mounts().iter().flatten().filter(|mount| mount.typ().as_deref() == Some("bind")).collect();
    for (index, mount) in binds.iter().enumerate() {
        let Some(source) = mount.source() else { continue };
        let in_volume = |path: &Path| source_path(&binds[..index], path);
        let read_link = |path: &Path| fs::read_link(in_volume(path).unwrap_or_else(|| rootfs.join(path))).ok();
        let target = paths::resolve(mount.destination(), read_link);
        let is_behind_link = |target: &PathBuf| Path::new("/").join(target) != *mount.destination();
        if let Some(target) = target.filter(|target| is_behind_link(target) && in_volume(target).is_none()) {
            // If this fails, so does the mount, which reports the path.
            drop(create_link_target(rootfs, source, &target));
        }
    }
}

/// Where a path below one of these mounts is on the node. `path` is relative to the container's root.
fn source_path(mounts: &[&Mount], path: &Path) -> Option<PathBuf> {
    let path = Path::new("/").join(path);
    mounts.iter().rev().find_map(|mount| {
        let rest = path.strip_prefix(mount.destination()).ok().filter(|rest| !rest.as_os_str().is_empty())?;
        Some(mount.source().as_ref()?.join(rest))
    })
}

fn create_link_target(rootfs: &Path, source: &Path, target: &Path) -> io::Result<()> {
    if util::fs::exists(rootfs.join(target))? {
        return Ok(());
    }
    let root = File::open(rootfs)?;
    if util::fs::is_dir(source)? {
        return make_directories(&root, target, 0o755).map(drop);
    }
    make_directories(&root, target.parent().unwrap_or(Path::new("")), 0o755)?;
    open_in_root(&root, target, libc::O_CREAT | libc::O_EXCL | libc::O_WRONLY, 0o644).map(drop)
}
