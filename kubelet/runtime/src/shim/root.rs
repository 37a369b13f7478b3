//! A container's root file system, made in the mount namespace that the container will have: layers, volumes, the
//! kernel's file systems and devices; then what may not be seen or written there.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use libcontainer::oci_spec::runtime::{LinuxNamespaceType, Mount, Spec};
use libcontainer::rootfs::RootFS;
use libcontainer::syscall::syscall::create_syscall;
use nix::sched::{CloneFlags, unshare};
use util::error::chain;

use super::binds;
use super::dev;
use super::entry;
use super::image_volumes;
use super::launch::Given;
use super::mount_points;
use super::protocol::StartSpec;
use super::users;
use crate::cri::{Subpath, UserNamespace};
use crate::syscall::{detached, fs as files, mount};

/// Mounts everything and makes it this process's root.
pub fn make(start: &StartSpec, spec: &Spec, given: &Given<'_>) -> Result<(), String> {
    let linux = spec.linux().as_ref().ok_or("the container has no Linux configuration")?;
    let rootfs = mount_sources(start, given)?;
    mount_points::create_link_targets(spec, &rootfs);
    let namespaces = linux.namespaces().iter().flatten();
    let own_groups = namespaces.into_iter().any(|namespace| namespace.typ() == LinuxNamespaceType::Cgroup);
    if own_groups {
        unshare(CloneFlags::CLONE_NEWCGROUP).map_err(|error| format!("make cgroup namespace: {error}"))?;
    }
    // Nobody may make devices in a user namespace: there they are bind mounts.
    let bind_devices = libcontainer::utils::is_in_new_userns().map_err(|error| format!("read uid_map: {error}"))?;
    let root = RootFS::new();
    let (first, binds) = binds::split(spec.mounts().as_deref().unwrap_or_default());
    let mut with_first = spec.clone();
    with_first.set_mounts(Some(first.to_vec()));
    root.mount_to_rootfs(linux, &with_first, &rootfs, own_groups).map_err(|error| chain(&error))?;
    binds::mount_all(&binds, &rootfs)?;
    dev::populate(spec, &rootfs, bind_devices)?;
    link_joined_controllers(spec, &rootfs)?;
    // If the directory cannot be created, entering it fails later and reports the path.
    drop(make_working_directory(spec, &rootfs));
    let hooks = super::launch::hooks(start);
    hooks.await_core()?;
    hooks.run(crate::cdi::hooks::CREATE_CONTAINER, std::process::id().cast_signed())?;
    create_syscall().pivot_rootfs(&rootfs).map_err(|error| format!("change root: {}", chain(&error)))?;
    root.adjust_root_mount_propagation(linux).map_err(|error| chain(&error))?;
    stop_propagation(spec)
}

/// libcontainer reads no mount's propagation: all would receive what the node mounts later, writable even below one
/// that is read-only with all below it.
fn stop_propagation(spec: &Spec) -> Result<(), String> {
    let has = |mount: &Mount, option: &str| mount.options().iter().flatten().any(|own| own == option);
    let all = || spec.mounts().iter().flatten();
    let open: Vec<_> = all().filter(|mount| has(mount, "rslave") || has(mount, "rshared")).collect();
    let stop = |path: &Path, below| {
        mount::make_private(path, below).map_err(|error| format!("set propagation of {}: {error}", path.display()))
    };
    if open.is_empty() {
        return stop("/".as_ref(), true);
    }
    let mut closed = all().filter(|mount| has(mount, "rprivate")).map(Mount::destination);
    closed.try_for_each(|path| stop(path, !open.iter().any(|inner| inner.destination().starts_with(path))))
}

/// Mounts what the specification names as root and as sources of volumes; where the root is.
pub fn mount_sources(start: &StartSpec, given: &Given<'_>) -> Result<PathBuf, String> {
    let rootfs = start.bundle.join("rootfs").canonicalize().map_err(|error| format!("find the root: {error}"))?;
    match start.users.as_ref().zip(given.users) {
        Some((ids, users)) => {
            translated(start, &rootfs, ids, users)?;
            image_volumes::show(&start.images, Some(users))?;
            users::own_files(ids)?;
        }
        None => {
            layers(start, &start.lower, &rootfs)?;
            image_volumes::show(&start.images, None)?;
        }
    }
    for (tree, target) in given.trees.iter().zip(&start.trees) {
        mount::attach_tree(tree, target).map_err(|error| format!("mount {}: {error}", target.display()))?;
    }
    for Subpath { root, path, target } in &start.subpaths {
        let mounted = detached::subpath(root, path).and_then(|tree| Ok(mount::attach_tree(&tree, target)?));
        mounted.map_err(|error| format!("mount {} of {}: {error}", path.display(), root.display()))?;
    }
    Ok(rootfs)
}

fn layers(start: &StartSpec, lower: &[PathBuf], rootfs: &Path) -> Result<(), String> {
    if let Some(directory) = &start.writable {
        let mounted = detached::overlay_at(lower, directory, start.durable_root, rootfs);
        return mounted.map_err(|error| format!("mount root file system {}: {error}", directory.display()));
    }
    let (upper, work) = (start.bundle.join("upper"), start.bundle.join("work"));
    mount::overlay(&mount::Overlay { lower, upper: &upper, work: &work }, rootfs)
        .map_err(|error| format!("mount root file system {}: {error}", rootfs.display()))
}

/// The layers and volumes of a Pod with own users: what is root's on disk belongs to its root.
fn translated(start: &StartSpec, rootfs: &Path, ids: &UserNamespace, users: &OwnedFd) -> Result<(), String> {
    let lower = users::layers(&start.lower, &start.bundle.join("layers"), users)?;
    if let Some(directory) = &start.writable {
        // The caller's layer is ID-mapped too, so the owners on disk are those that the container sees.
        let mapped = start.bundle.join("writable");
        util::fs::create_dir_all(&mapped).map_err(|error| format!("create {}: {error}", mapped.display()))?;
        users::attach(directory, &mapped, users)?;
        // An overlay creates its own files as the user that mounted it, who must be in the mapping.
        users::as_owner(ids.host_id, || detached::overlay_at(&lower, &mapped, start.durable_root, rootfs))?
            .map_err(|error| format!("mount root file system {}: {error}", directory.display()))?;
        mount::detach(&mapped).map_err(|error| format!("unmount {}: {error}", mapped.display()))?;
    } else {
        std::os::unix::fs::chown(start.bundle.join("upper"), Some(ids.host_id), Some(ids.host_id))
            .map_err(|error| format!("change the owner of the root to the Pod's user: {error}"))?;
        layers(start, &lower, rootfs)?;
    }
    for layer in &lower {
        // The root file system holds what it needs of them.
        mount::detach(layer).map_err(|error| format!("unmount {}: {error}", layer.display()))?;
    }
    start.translated.iter().try_for_each(|(source, target)| users::attach(source, target, users))
}

/// Creates the working directory if it is missing, also inside a volume, as runc does.
fn make_working_directory(spec: &Spec, rootfs: &Path) -> std::io::Result<()> {
    let Some(process) = spec.process() else { return Ok(()) };
    let path = mount_points::resolve(rootfs, process.cwd())?;
    files::make_directories(&fs::File::open(rootfs)?, &path, 0o755).map(drop)
}

/// On cgroup v1, links `cpu` and `cpuacct` to a hierarchy named `cpu,cpuacct`. Programs read their limits there.
fn link_joined_controllers(spec: &Spec, rootfs: &Path) -> Result<(), String> {
    let mounts = || spec.mounts().iter().flatten();
    let directory = Path::new("/sys/fs/cgroup");
    // A volume at /sys or /sys/fs covers the container's own directory, and has the node's links.
    let covering = mounts().rfind(|mount| directory.starts_with(mount.destination()));
    if covering.is_none_or(|mount| mount.typ().as_deref() != Some("tmpfs")) {
        return Ok(());
    }
    let hierarchies = mounts().filter_map(|mount| mount.destination().strip_prefix(directory).ok()?.to_str());
    for hierarchy in hierarchies.filter(|name| name.contains(',') && !name.contains('/')) {
        for controller in hierarchy.split(',') {
            let link = mount_points::resolve(rootfs, directory).map(|path| rootfs.join(path).join(controller));
            match link.and_then(|link| std::os::unix::fs::symlink(hierarchy, link)) {
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
                other => other.map_err(|error| format!("create /sys/fs/cgroup/{controller}: {error}"))?,
            }
        }
    }
    Ok(())
}

/// Takes away what the container may not see or write. Its root is this process's.
pub fn restrict(spec: &Spec) -> Result<(), String> {
    let linux = spec.linux().as_ref().ok_or("the container has no Linux configuration")?;
    if spec.root().as_ref().is_some_and(|root| root.readonly().unwrap_or(false)) {
        mount::remount_read_only("/").map_err(|error| format!("make the root read-only: {error}"))?;
    }
    // libcontainer ignores the option for this path.
    if dev::volume(spec).is_some_and(|volume| volume.options().iter().flatten().any(|option| option == "ro")) {
        mount::remount_read_only("/dev").map_err(|error| format!("make /dev read-only: {error}"))?;
    }
    for path in linux.readonly_paths().iter().flatten() {
        mount::read_only(path.as_ref()).map_err(|error| format!("make {path} read-only: {error}"))?;
    }
    let null = entry::open_null()?;
    for path in linux.masked_paths().iter().flatten() {
        let masked = match fs::metadata(path) {
            Ok(metadata) if metadata.is_dir() => mount::hide_directory(path.as_ref()),
            Ok(_) => mount::clone_file(&null).and_then(|tree| mount::attach_tree(&tree, path.as_ref())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => return Err(format!("mask {path}: {error}")),
        };
        masked.map_err(|error| format!("mask {path}: {error}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    #[test]
    fn joined_controllers_get_a_link_each() {
        let rootfs = tempfile::tempdir().unwrap();
        let directory = rootfs.path().join("sys/fs/cgroup");
        fs::create_dir_all(&directory).unwrap();
        let mounts = json!([
            {"destination": "/sys/fs/cgroup", "type": "tmpfs"},
            {"destination": "/sys/fs/cgroup/cpu,cpuacct", "type": "bind"},
            {"destination": "/sys/fs/cgroup/memory", "type": "bind"},
        ]);
        let spec = serde_json::from_value(json!({"ociVersion": "1.0.2", "mounts": mounts})).unwrap();
        link_joined_controllers(&spec, rootfs.path()).unwrap();
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
        for name in ["cpu", "cpuacct"] {
            assert_eq!(fs::read_link(directory.join(name)).unwrap(), Path::new("cpu,cpuacct"));
        }
    }
}
