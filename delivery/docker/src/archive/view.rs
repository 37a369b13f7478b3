//! Mounts a container's file system for the engine, whether or not the container runs.

use std::io;
use std::path::{Path, PathBuf};

use kubelet_runtime::images::Scratch;
use kubelet_runtime::rootfs::{Bind, MountPoint, View, create_mount_points};

use crate::containers::{Container, HOSTNAME_FILE, MountKind};
use crate::engine::Engine;
use crate::error::{During, Result};

/// What every container has a mount on, with whether it is a directory.
pub(super) const STANDARD_MOUNTS: [(&str, bool); 6] = [
    ("/dev", true),
    ("/proc", true),
    ("/sys", true),
    ("/etc/hostname", false),
    ("/etc/hosts", false),
    ("/etc/resolv.conf", false),
];

/// What the file system is needed for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Reading the root alone.
    Export,
    /// Reading, also in volumes.
    Read,
    /// Writing, also in volumes. The caller holds the container's operation lock.
    Write,
}

/// A container's files. As in Docker, the contents of /proc, /sys, /dev and tmpfs mounts are not among them.
pub(super) struct Files {
    pub view: View,
    _mount_points: Option<Scratch>,
    _placeholders: Option<Scratch>,
}

/// Blocks.
pub(super) fn open(engine: &Engine, container: &Container, purpose: Purpose) -> Result<Files> {
    // The view keeps its own references to the file systems.
    let record = container.record();
    let volumes = record.volumes().filter(|_| purpose != Purpose::Export);
    let _mounted = engine.volumes.mounts.hold(engine.volumes.with_file_systems(volumes))?;
    let open = || -> io::Result<Files> {
        let (mut binds, placeholders) = placeholders(engine, container, purpose)?;
        if purpose != Purpose::Export {
            binds.extend(self::binds(engine, container)?);
        }
        let pid = container.current().run.and_then(|run| engine.core.container_pid(&run.cri_id));
        let (view, scratch) = match pid.map(View::of_process) {
            Some(Ok(view)) => (view, None),
            Some(Err(error)) if error.raw_os_error() != Some(libc::ESRCH) => return Err(error),
            _ => mount_layers(engine, container, &binds, purpose)?,
        };
        let read_only = purpose != Purpose::Write || container.record().host_config.readonly_rootfs;
        Ok(Files { view: view.with_binds(&binds, read_only)?, _mount_points: scratch, _placeholders: placeholders })
    };
    open().during(format!("open the file system of container {}", container.record().name))
}

fn mount_layers(
    engine: &Engine,
    container: &Container,
    binds: &[Bind],
    purpose: Purpose,
) -> io::Result<(View, Option<Scratch>)> {
    let mut layers = engine.images.directories(&container.record().layers);
    let (scratch, upper) = (engine.images.scratch()?, container.directory.join("upper"));
    let standard = STANDARD_MOUNTS.map(|(path, is_directory)| MountPoint { path: path.into(), is_directory });
    let own = binds.iter().map(|bind| {
        let is_directory = util::fs::is_dir(bind.source.join(bind.subpath.as_deref().unwrap_or(Path::new(""))))?;
        Ok(MountPoint { path: bind.target.clone(), is_directory })
    });
    let points = own.chain(standard.map(Ok)).collect::<io::Result<Vec<_>>>()?;
    let (layer, topmost_first) = (scratch.path().join("mount-points"), Vec::from_iter(layers.iter().rev().cloned()));
    create_mount_points(&layer, &upper, &topmost_first, &points)?;
    layers.push(layer);
    if purpose == Purpose::Write {
        return Ok((View::open(&layers, Some(&container.directory))?, Some(scratch)));
    }
    // With the writable layer as a lower one, a slow reader does not keep the container from starting.
    layers.push(upper);
    Ok((View::open(&layers, None)?, Some(scratch)))
}

/// Empty directories in place of /dev, /proc, /sys and tmpfs mounts. The mount point of a volume below one of those,
/// such as /dev/shm, is not in the root file system and has to be created somewhere else.
fn placeholders(engine: &Engine, container: &Container, purpose: Purpose) -> io::Result<(Vec<Bind>, Option<Scratch>)> {
    let record = container.record();
    let (tmpfs, volumes): (Vec<_>, Vec<_>) = record.mounts.iter().partition(|mount| mount.kind == MountKind::Tmpfs);
    if purpose == Purpose::Export || volumes.is_empty() {
        return Ok((Vec::new(), None));
    }
    let standard = STANDARD_MOUNTS.into_iter().filter_map(|(path, is_directory)| is_directory.then_some(path));
    let (scratch, mut binds) = (engine.images.scratch()?, Vec::new());
    for target in standard.chain(tmpfs.iter().map(|mount| mount.destination.as_str())) {
        let source = scratch.path().join(binds.len().to_string());
        std::fs::create_dir(&source)?;
        binds.push(Bind { source, subpath: None, target: target.into(), read_only: false });
    }
    Ok((binds, Some(scratch)))
}

/// The container's volumes and bind mounts, and the files in /etc that the engine provides.
fn binds(engine: &Engine, container: &Container) -> io::Result<Vec<Bind>> {
    let record = container.record();
    let mut binds = Vec::new();
    for mount in record.mounts.iter().filter(|mount| mount.kind != MountKind::Tmpfs) {
        let subpath = (!mount.subpath.is_empty()).then(|| PathBuf::from(&mount.subpath));
        let source = crate::containers::mount_source(engine, mount).map_err(io::Error::other)?;
        binds.push(Bind { source, subpath, target: mount.destination.clone().into(), read_only: mount.read_only });
    }
    let owner = record.network_container().and_then(|id| engine.containers.find(id).ok());
    let network_files = owner.as_ref().map_or(&container.directory, |owner| &owner.directory);
    // A container that an earlier version started has the sandbox's file.
    let hostname = container.directory.join(HOSTNAME_FILE);
    let hostname = util::fs::exists(&hostname)?.then_some(hostname);
    let hostname = hostname.or_else(|| container.current().run.map(|run| engine.core.hostname_file(&run.sandbox_id)));
    for source in [network_files.join("hosts"), network_files.join("resolv.conf")].into_iter().chain(hostname) {
        let target = Path::new("/etc").join(source.file_name().unwrap_or_default());
        if util::fs::exists(&source)? && !binds.iter().any(|bind| target.starts_with(&bind.target)) {
            binds.push(Bind { source, subpath: None, target, read_only: record.host_config.readonly_rootfs });
        }
    }
    Ok(binds)
}
