//! Extracts an uploaded archive. Everything here runs on a thread whose root directory is the container's.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use kubelet_runtime::cri::SecurityContext;
use kubelet_runtime::{LayerFiles, resolve_user};

use super::path_error;
use super::view::STANDARD_MOUNTS;
use crate::containers::{MountKind, Record};
use crate::error::{During, Error, Result};
use crate::query::Query;

/// One of the container's mounts.
struct Mount {
    /// With links resolved.
    path: PathBuf,
    read_only: bool,
    /// The container has its own file system there, and would not see what is written below it.
    is_hidden: bool,
}

fn mounts(record: &Record) -> Vec<Mount> {
    let mount = |path: &str, read_only, is_hidden| Mount {
        path: fs::canonicalize(path).unwrap_or_else(|_| path.into()),
        read_only,
        is_hidden,
    };
    let standard = STANDARD_MOUNTS.map(|(path, is_directory)| mount(path, false, is_directory));
    let own = record.mounts.iter().map(|own| mount(&own.destination, own.read_only, own.kind == MountKind::Tmpfs));
    standard.into_iter().chain(own).collect()
}

/// Extracts an archive into the directory `path` of the container that the client called `name`.
pub(super) fn extract(archive: impl Read, record: &Record, path: &str, name: &str, query: &Query) -> Result<()> {
    let directory = Path::new("/").join(path).canonicalize().map_err(|error| path_error(&error, path, name))?;
    if !directory.metadata().map_err(|error| path_error(&error, path, name))?.is_dir() {
        return Err(Error::invalid("extraction point is not a directory"));
    }
    let mounts = mounts(record);
    let above = mounts.iter().filter(|mount| directory.starts_with(&mount.path));
    match above.max_by_key(|mount| mount.path.as_os_str().len()) {
        Some(mount) if mount.read_only => return Err(Error::invalid("mounted volume is marked read-only")),
        Some(mount) if mount.is_hidden => {
            return Err(Error::unsupported(format!("copying into the mount at {}", mount.path.display())));
        }
        None if record.host_config.readonly_rootfs => {
            return Err(Error::invalid("container rootfs is marked read-only"));
        }
        _ => {}
    }
    let user = Some(&record.config.user).filter(|user| query.flag("copyUIDGID") && !user.is_empty());
    let owner = user.map(|user| owner(user)).transpose()?;
    let keeps_types = query.flag("noOverwriteDirNonDir");
    let remove = |path: &Path, for_directory: bool| {
        let shown = path.display();
        let refusal = match (path.symlink_metadata()?.is_dir(), for_directory) {
            (true, _) if keeps_types => format!("cannot overwrite directory \"{shown}\" with non-directory"),
            (_, true) if keeps_types => format!("cannot overwrite non-directory \"{shown}\" with directory"),
            // The kernel protects only this namespace's mount points, and would unmount the container's.
            _ if mounts.iter().any(|mount| mount.path.starts_with(path)) => {
                format!("remove the mount point {shown}: device or resource busy")
            }
            _ => return remove_tree(path),
        };
        Err(io::Error::other(refusal))
    };
    let at = builder::Extraction { directory: &directory, remove: &remove };
    builder::extract_in_root(archive, &at, owner).during(format!("copy to {path}"))
}

/// The runtime's own function needs /proc, and the standard library's recurses as deep as a container chooses.
fn remove_tree(root: &Path) -> io::Result<()> {
    let (mut remaining, mut directories) = (vec![root.to_owned()], Vec::new());
    while let Some(path) = remaining.pop() {
        if !path.symlink_metadata()?.is_dir() {
            fs::remove_file(path)?;
            continue;
        }
        remaining.extend(util::fs::list(&path)?.into_iter().map(|entry| entry.path));
        directories.push(path);
    }
    directories.iter().rev().try_for_each(fs::remove_dir)
}

/// The IDs of the container's user.
fn owner(user: &str) -> Result<(u32, u32)> {
    let files = LayerFiles { layers: &[PathBuf::from("/")] };
    let read = |name| files.read("etc", name).map_err(|error| Error::failed(format!("read /etc/{name}: {error}")));
    let (passwd, group) = (read("passwd")?, read("group")?);
    let identity = resolve_user(&SecurityContext::default(), user, &passwd, &group).map_err(Error::invalid)?;
    Ok((identity.uid, identity.gid))
}
