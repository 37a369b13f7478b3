//! Volumes on their way into a container. Bidirectional ones are mounted by their shim from a copy of the node's own
//! mount tree, as the shim's mount namespace otherwise only receives.

use std::io;
use std::path::{Path, PathBuf};

use crate::cri::{ContainerConfig, Mount, Propagation};
use crate::syscall::socket::MAX_FDS;

pub fn bidirectional(config: &ContainerConfig) -> impl Iterator<Item = &Mount> {
    config.mounts.iter().filter(|mount| mount.propagation == Propagation::Bidirectional)
}

/// Where the shim attaches the trees, in the order of [`bidirectional`].
pub fn targets(directory: &Path, config: &ContainerConfig) -> Vec<PathBuf> {
    bidirectional(config).enumerate().map(|(number, _)| target(directory, number)).collect()
}

fn target(directory: &Path, number: usize) -> PathBuf {
    directory.join("volumes").join(number.to_string())
}

/// Volumes of a Pod with own users, and where its shim attaches them with translated owners. Those that lead out of the
/// container stay the node's, and images are shown by their own way.
pub fn translated(directory: &Path, config: &ContainerConfig) -> Vec<(PathBuf, PathBuf)> {
    let own = config.mounts.iter().filter(|mount| is_translated(mount));
    own.enumerate().map(|(number, mount)| (mount.host_path.clone().into(), translation(directory, number))).collect()
}

fn is_translated(mount: &Mount) -> bool {
    mount.propagation != Propagation::Bidirectional && mount.image.is_empty()
}

fn translation(directory: &Path, number: usize) -> PathBuf {
    directory.join("volumes").join(format!("t{number}"))
}

/// The configuration with sources as the shim sees them.
pub fn inside(directory: &Path, config: &ContainerConfig, has_users: bool) -> ContainerConfig {
    let mut config = config.clone();
    let shared = config.mounts.iter_mut().filter(|mount| mount.propagation == Propagation::Bidirectional);
    for (number, mount) in shared.enumerate() {
        mount.host_path = target(directory, number).to_string_lossy().into_owned();
    }
    let own = config.mounts.iter_mut().filter(|mount| has_users && is_translated(mount));
    for (number, mount) in own.enumerate() {
        mount.host_path = translation(directory, number).to_string_lossy().into_owned();
    }
    config
}

/// Makes what is to be mounted where it is missing, as containerd does, and the places where the shim attaches it.
pub fn prepare(directory: &Path, config: &ContainerConfig, has_users: bool) -> io::Result<()> {
    for mount in &config.mounts {
        let source = Path::new(&mount.host_path);
        if !util::fs::exists(source)? {
            make(source)?;
        }
    }
    if bidirectional(config).count() > MAX_FDS {
        return Err(io::Error::other(format!("a container may have {MAX_FDS} bidirectional mounts at most")));
    }
    for (mount, target) in bidirectional(config).zip(targets(directory, config)) {
        place(Path::new(&mount.host_path), &target)?;
    }
    if has_users {
        translated(directory, config).iter().try_for_each(|(source, target)| place(source, target))?;
    }
    Ok(())
}

/// A directory or file to mount another one on.
fn place(source: &Path, target: &Path) -> io::Result<()> {
    if std::fs::metadata(source)?.is_dir() {
        return make(target);
    }
    if let Some(parent) = target.parent() {
        make(parent)?;
    }
    std::fs::write(target, "")
}

fn make(path: &Path) -> io::Result<()> {
    util::fs::create_dir_all(path)
        .map_err(|error| io::Error::new(error.kind(), format!("make mount source {}: {error}", path.display())))
}
