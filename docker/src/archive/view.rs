//! Mounts a container's file system for the engine, whether or not the container runs.

use std::io;
use std::path::{Path, PathBuf};

use kubelet_runtime::images::Scratch;
use kubelet_runtime::rootfs::{Bind, MountPoint, View, create_mount_points};

use crate::containers::{Container, MountKind};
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
}

/// Blocks.
pub(super) fn open(engine: &Engine, container: &Container, purpose: Purpose) -> Result<Files> {
    let open = || -> io::Result<Files> {
        let binds = if purpose == Purpose::Export { Vec::new() } else { binds(engine, container)? };
        let pid = container.current().run.and_then(|run| engine.core.container_pid(&run.cri_id));
        let (view, scratch) = match pid.map(View::of_process) {
            Some(Ok(view)) => (view, None),
            Some(Err(error)) if error.raw_os_error() != Some(libc::ESRCH) => return Err(error),
            _ => mount_layers(engine, container, &binds, purpose)?,
        };
        let read_only = purpose != Purpose::Write || container.record().host_config.readonly_rootfs;
        Ok(Files { view: view.with_binds(&binds, read_only)?, _mount_points: scratch })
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
    let own = binds.iter().map(|bind| MountPoint { path: bind.target.clone(), is_directory: bind.source.is_dir() });
    let points: Vec<_> = own.chain(standard).collect();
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

/// The container's volumes and bind mounts, and the files in /etc that the engine provides.
fn binds(engine: &Engine, container: &Container) -> io::Result<Vec<Bind>> {
    let record = container.record();
    let mut binds = Vec::new();
    for mount in record.mounts.iter().filter(|mount| mount.kind != MountKind::Tmpfs) {
        let source = PathBuf::from(&mount.source);
        if mount.create_source && !source.exists() {
            std::fs::create_dir_all(&source)?;
        }
        binds.push(Bind { source, target: mount.destination.clone().into(), read_only: mount.read_only });
    }
    let owner = record.network_container().and_then(|id| engine.containers.find(id).ok());
    let network_files = owner.as_ref().map_or(&container.directory, |owner| &owner.directory);
    let hostname = container.current().run.map(|run| engine.core.hostname_file(&run.sandbox_id));
    for source in [network_files.join("hosts"), network_files.join("resolv.conf")].into_iter().chain(hostname) {
        let target = Path::new("/etc").join(source.file_name().unwrap_or_default());
        if source.exists() && !binds.iter().any(|bind| target.starts_with(&bind.target)) {
            binds.push(Bind { source, target, read_only: record.host_config.readonly_rootfs });
        }
    }
    Ok(binds)
}
