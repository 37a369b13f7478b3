//! The host's side of a container's mounts.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kubelet_runtime::files;
use kubelet_runtime::syscall::fs::open_in_root;

use super::plan::runtime::subpath_target;
use super::{MountKind, MountPoint, Record};
use crate::engine::{Engine, blocking};
use crate::error::{During, Error, Result};

const DOCKER_SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// The path to mount. It is created if it is missing and the mount allows that.
///
/// # Errors
/// The source of a bind mount is missing.
pub(crate) fn mount_source(engine: &Engine, mount: &MountPoint) -> Result<PathBuf> {
    let source = Path::new(&mount.source);
    if mount.kind != MountKind::Bind || util::fs::exists(source).during("invalid mount config for type \"bind\"")? {
        return Ok(source.to_owned());
    }
    // Such a container wants the engine that runs it. A directory at that path would keep a real Docker from starting.
    if DOCKER_SOCKETS.contains(&mount.source.as_str()) {
        return Ok(engine.settings.socket.clone());
    }
    if !mount.create_source {
        return Err(Error::invalid(format!(
            "invalid mount config for type \"bind\": bind source path does not exist: {}",
            mount.source
        )));
    }
    util::fs::create_dir_all(source).during(format!("error while creating mount source path '{}'", mount.source))?;
    Ok(source.to_owned())
}

/// Whether [`mount_source`] leads to the engine's socket.
pub(super) fn is_engine_socket(engine: &Engine, mount: &MountPoint) -> bool {
    mount.kind == MountKind::Bind
        && match std::fs::canonicalize(&mount.source) {
            Ok(source) => engine.settings.socket.canonicalize().is_ok_and(|socket| socket == source),
            Err(_) => DOCKER_SOCKETS.contains(&mount.source.as_str()),
        }
}

/// Mounts the file systems of a starting container's volumes, such as a tmpfs.
pub(super) async fn mount_volumes(engine: &Arc<Engine>, record: &Record) -> Result<()> {
    let volumes = engine.volumes.with_file_systems(record.volumes());
    if volumes.is_empty() {
        return Ok(());
    }
    let (engine, id) = (Arc::clone(engine), record.id.clone());
    blocking(move || engine.volumes.mounts.acquire(&volumes, &id)).await
}

/// Undoes [`mount_volumes`], also after its failure.
pub(super) async fn unmount_volumes(engine: &Arc<Engine>, record: &Record) {
    let volumes = engine.volumes.with_file_systems(record.volumes());
    if !volumes.is_empty() {
        let (engine, id) = (Arc::clone(engine), record.id.clone());
        drop(task::spawn_blocking(move || engine.volumes.mounts.release(&volumes, &id)).await);
    }
}

/// The record with the sources that this start mounts, which all exist afterwards. `directory` is the container's.
pub(super) fn prepare(engine: &Engine, directory: &Path, record: &Record) -> Result<Record> {
    let mut record = record.clone();
    for (index, mount) in record.mounts.iter_mut().enumerate() {
        mount.source = mount_source(engine, mount)?.to_string_lossy().into_owned();
        if !mount.subpath.is_empty() {
            prepare_subpath(mount, &subpath_target(directory, index))?;
        }
    }
    Ok(record)
}

fn prepare_subpath(mount: &MountPoint, target: &Path) -> Result<()> {
    let (path, volume) = (&mount.subpath, &mount.name);
    let is_directory = File::open(&mount.source)
        .and_then(|root| File::from(open_in_root(&root, Path::new(path), libc::O_PATH, 0)?).metadata())
        .map_err(|error| Error::invalid(format!("cannot access path {path} in volume {volume}: {error}")))?
        .is_dir();
    let create = || if is_directory { files::private_directory(target) } else { files::private(target, b"") };
    files::remove(target).and_then(|()| create()).during(format!("prepare the subpath {path} of volume {volume}"))
}
