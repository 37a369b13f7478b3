//! Mounts the kubelet's directory at /var/lib/kubelet, or at `root-dir`, where plugins and their manifests expect it.
//!
//! The files stay in the data directory. Volumes are mounted only below the public path (`exclusive`), unless Pods
//! already run with the data directory's. The mount is then a recursive bind of a shared mount: what a driver mounts
//! below either path appears below both.

mod adopt;
mod exclusive;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use kubelet_csi::RootDir;
use kubelet_runtime::syscall::mount;
use nix::mount::{MsFlags, mount as mount_at};

pub(crate) use self::exclusive::SECRETS;
pub use self::exclusive::working_dir;
use crate::logs::var_log::{entries, link_target, mount_table};

/// Upstream's default for `root-dir`.
pub const DEFAULT_PUBLIC_DIR: &str = "/var/lib/kubelet";
/// In the kubelet's directory: a link to where it was last mounted.
const RECORD: &str = "mounted-at";
/// In the kubelet's directory, if this node created the mount point.
const CREATED: &str = "created-mount-point";

/// Mounts `root` on `public` unless it is there. An earlier mount elsewhere is removed. Running drivers whose cgroup
/// has `cluster_id` in its path get the mount too. The kubelet must then use [`working_dir`]. Blocks.
///
/// # Errors
/// Something else uses `public`, which is then left as it is, or the kernel refuses.
pub fn mount_public_dir(root: &Path, public: &Path, cluster_id: &str) -> Result<()> {
    let root = root.canonicalize().with_context(|| format!("open {}", root.display()))?;
    let previous = link_target(&root.join(RECORD))?;
    let resolved = util::fs::optional(public.canonicalize()).with_context(|| format!("open {}", public.display()))?;
    if previous.is_some() && previous != resolved {
        remove_public_dir(&root, cluster_id)?;
    }
    if working_dir(&root)? != root || resolved.as_ref() == Some(&root) {
        return Ok(());
    }
    // A kubelet mounts this before it starts a Pod, and has made `root` a shared mount.
    let has_pods = top_mount(&root.join("secrets"))?.is_some();
    if !has_pods {
        unmount_public_dir(&root)?;
    }
    // A bind mount that was made before `root` was shared does not show the mounts below it.
    if has_pods && is_same(public, &root)? && identity(&public.join("secrets"))? == identity(&root.join("secrets"))? {
        return Ok(());
    }
    if public.starts_with(&root) || root.starts_with(public) {
        bail!("{} and {} contain each other", public.display(), root.display());
    }
    let is_new = !util::fs::exists(public)?;
    util::fs::create_dir_all(public).with_context(|| format!("create {}", public.display()))?;
    let public = public.canonicalize().with_context(|| format!("open {}", public.display()))?;
    // Two clusters may start at once.
    let lock = File::open(public.parent().unwrap_or(&public)).and_then(|parent| parent.lock().map(|()| parent));
    let _lock = lock.with_context(|| format!("lock the parent of {}", public.display()))?;
    if top_mount(&public)?.is_some_and(|mount| mount.root.ends_with("kubelet/deleted")) {
        // Its data directory was deleted without a reset.
        detach(&public)?;
    }
    if !is_same(&public, &root)?
        && let Some(entry) = foreign_entry(&public)?
    {
        bail!("{} belongs to another kubelet or cluster", entry.display());
    }
    let drivers = (has_pods && previous.is_none()).then(|| adopt::Drivers::take_sockets(&public, &root)).transpose()?;
    if is_new {
        // On a full disk, a reset leaves the empty directory.
        drop(File::create(root.join(CREATED)));
    }
    if link_target(&root.join(RECORD))?.is_none() {
        let record = std::os::unix::fs::symlink(&public, root.join(RECORD));
        record.with_context(|| format!("create {}", root.join(RECORD).display()))?;
    }
    if !has_pods {
        let mounted = exclusive::enter(&root, &public);
        return mounted.with_context(|| format!("mount {} on {}", root.display(), public.display()));
    }
    mount_at(Some(&root), &public, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
        .with_context(|| format!("mount {} on {}", root.display(), public.display()))?;
    drivers.iter().for_each(|drivers| drivers.give_mount(cluster_id));
    Ok(())
}

/// Unmounts the public directory if it is this node's. The volumes stay mounted, below `root`. Blocks.
///
/// # Errors
/// The kernel refuses.
pub fn unmount_public_dir(root: &Path) -> Result<()> {
    match link_target(&root.join(RECORD))? {
        Some(public) if is_same(&public, root)? && top_mount(&public)?.is_some() => {
            let moved = exclusive::leave(root);
            moved.with_context(|| format!("move the volumes from {} to {}", public.display(), root.display()))?;
            detach(&public)
        }
        _ => Ok(()),
    }
}

/// Like [`unmount_public_dir`], and removes the mount point if this node created it and it is empty. Running Pods whose
/// cgroup has `cluster_id` in its path keep their volumes.
///
/// # Errors
/// The kernel refuses.
pub fn remove_public_dir(root: &Path, cluster_id: &str) -> Result<()> {
    exclusive::leave_in_shims(root, cluster_id).context("keep the volumes of running Pods")?;
    unmount_public_dir(root)?;
    let Some(public) = link_target(&root.join(RECORD))? else { return Ok(()) };
    if fs::remove_file(root.join(CREATED)).is_ok() {
        // Fails if something else has taken it since.
        drop(fs::remove_dir(public));
    }
    fs::remove_file(root.join(RECORD)).with_context(|| format!("remove {}", root.join(RECORD).display()))
}

fn detach(public: &Path) -> Result<()> {
    // Otherwise the unmounts would propagate, and take the volumes of running Pods away.
    let detached = mount::make_private(public, true).and_then(|()| mount::detach(public));
    detached.with_context(|| format!("unmount {}", public.display()))
}

/// An entry that shows that the directory is in use. Plugins that ran without a kubelet there leave only directories
/// and their own sockets.
fn foreign_entry(public: &Path) -> io::Result<Option<PathBuf>> {
    let is_for_plugins = |path: &Path| RootDir::PLUGIN_ENTRIES.iter().any(|name| path.ends_with(name));
    let mut level = entries(public)?;
    level.retain(|path| !path.ends_with("lost+found"));
    if let Some(entry) = level.iter().find(|path| !is_for_plugins(path)) {
        return Ok(Some(entry.clone()));
    }
    if let Some(pod) = entries(&public.join("pods"))?.pop() {
        return Ok(Some(pod));
    }
    for _ in 0..2 {
        level = level.iter().map(|directory| entries(directory)).collect::<io::Result<Vec<_>>>()?.concat();
        for path in &level {
            if path.ends_with("kubelet.sock") || path.ends_with("kubernetes.io") || util::fs::is_file(path)? {
                return Ok(Some(path.clone()));
            }
        }
    }
    Ok(None)
}

fn identity(path: &Path) -> io::Result<Option<(u64, u64)>> {
    Ok(util::fs::metadata(path)?.map(|file| (file.dev(), file.ino())))
}

fn is_same(one: &Path, other: &Path) -> io::Result<bool> {
    let one = identity(one)?;
    Ok(one.is_some() && one == identity(other)?)
}

fn top_mount(point: &Path) -> io::Result<Option<mount_table::Mount>> {
    Ok(mount_table::read("thread-self")?.into_iter().rfind(|mount| mount.point == point))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn what_plugins_leave_does_not_count_as_use() {
        let foreign = |extra: &str| {
            let public = tempfile::tempdir().unwrap();
            for name in ["pods", "plugins/nfs", "plugins_registry", "device-plugins", "lost+found"] {
                fs::create_dir_all(public.path().join(name)).unwrap();
            }
            let _socket = std::os::unix::net::UnixListener::bind(public.path().join("plugins/nfs/csi.sock")).unwrap();
            match extra.strip_suffix('/') {
                Some(directory) => fs::create_dir_all(public.path().join(directory)).unwrap(),
                None => fs::write(public.path().join(extra), "").unwrap(),
            }
            foreign_entry(public.path()).unwrap().map(|entry| entry.strip_prefix(public.path()).unwrap().to_owned())
        };
        assert_eq!(foreign("pod-resources/"), None);
        for extra in ["config.yaml", "pki/", "pods/uid/", "plugins/kubernetes.io/", "plugins/nfs/state"] {
            assert_eq!(foreign(extra), Some(extra.into()));
        }
    }
}
