//! Keeps the Pods' volumes out of the data directory, so that the node's mount table lists each once, at upstream's
//! path.
//!
//! Monitoring agents such as node-exporter skip the mounts below /var/lib/kubelet/pods, and report any other that they
//! cannot read. So the public directory's mount does not propagate to the data directory, and the kubelet works
//! through it. Running Pods could not follow into its new peer group, so a node enters this state only while none runs.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use kubelet_runtime::syscall::{detached, mount, process};
use nix::mount::{MsFlags, mount as mount_at};

use super::{RECORD, identity, is_same, link_target};
use crate::logs::var_log::mount_table::{self, Location};

/// The tmpfs for Secrets, in the public directory. kube-prometheus skips only what is below `pods`.
pub(crate) const SECRETS: &str = "pods/.secrets";

/// The path of the kubelet's directory `root` below which the volumes are mounted.
///
/// # Errors
/// The directory or its public mount cannot be inspected.
pub fn working_dir(root: &Path) -> io::Result<PathBuf> {
    Ok(exclusive_mount(root)?.unwrap_or_else(|| root.to_owned()))
}

fn exclusive_mount(root: &Path) -> io::Result<Option<PathBuf>> {
    let Some(public) = link_target(&root.join(RECORD))? else { return Ok(None) };
    if !is_same(&public, root)? {
        return Ok(None);
    }
    let secrets = identity(&public.join(SECRETS))?.zip(identity(&root.join(SECRETS))?);
    Ok(secrets.is_some_and(|(one, other)| one != other).then_some(public))
}

/// Mounts `root` on `public`, and moves the volumes of stopped Pods there. Both paths must be canonical.
pub(super) fn enter(root: &Path, public: &Path) -> io::Result<()> {
    // Other commands take `secrets` as the sign that a kubelet has run here.
    [SECRETS, "secrets"].iter().try_for_each(|name| util::fs::create_dir_all(root.join(name)))?;
    let tree = mount::clone_tree(root)?;
    detached::isolate(&tree)?;
    mount::attach_tree(&tree, public)?;
    mount_at(None::<&str>, public, None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>)?;
    if super::top_mount(&public.join(SECRETS))?.is_none() {
        mount::unswappable_tmpfs(&public.join(SECRETS), "mode=0755")?;
    }
    while is_bound_to_itself(root)? {
        nix::mount::umount2(root, nix::mount::MntFlags::MNT_DETACH)?;
    }
    let is_volume = |point: &Path| {
        let above = point.parent().unwrap_or(point);
        above.starts_with(root.join("pods")) || above.starts_with(root.join("plugins"))
    };
    let table = mount_table::read("thread-self")?;
    let mut volumes = table.iter().rev().filter(|mount| is_volume(&mount.point));
    Ok(volumes.try_for_each(|volume| mount::detach(&volume.point))?)
}

/// Whether the top mount at `root` shows the directory that it covers, as opposed to a disk of the user's.
fn is_bound_to_itself(root: &Path) -> io::Result<bool> {
    let mut table = mount_table::read("thread-self")?;
    let Some(top) = table.iter().rposition(|mount| mount.point == root) else { return Ok(false) };
    let shown = Location::of(root, &table);
    table.remove(top);
    Ok(shown == Location::of(root, &table))
}

/// Undoes [`enter`], if that was called. The caller then unmounts the public directory.
pub(super) fn leave(root: &Path) -> io::Result<()> {
    let Some(public) = exclusive_mount(root)? else { return Ok(()) };
    bind(&public.join(SECRETS), &public.join("secrets"))?;
    // First, so that the volumes are in the data directory even if the rest is interrupted.
    bind(&public, root)?;
    Ok([public.as_path(), root].iter().try_for_each(|path| mount::detach(&path.join(SECRETS)))?)
}

/// Prepares the running Pods for [`leave`]. Unless `/` is a shared mount, they would not receive the mount on `root`,
/// and their next containers would get empty directories for volumes.
pub(super) fn leave_in_shims(root: &Path, cluster_id: &str) -> io::Result<()> {
    let Some(public) = exclusive_mount(root)? else { return Ok(()) };
    let (shims, own) = (format!("{cluster_id}/shims"), fs::read_link("/proc/thread-self/ns/mnt")?);
    for process in super::entries(Path::new("/proc"))? {
        let namespace = process.join("ns/mnt");
        let is_shim = match fs::read(process.join("cgroup")) {
            Err(error)
                if matches!(
                    error.raw_os_error(),
                    Some(libc::ENOENT | libc::ENOTDIR | libc::ESRCH | libc::EPERM | libc::EACCES)
                ) =>
            {
                false
            }
            groups => String::from_utf8_lossy(&groups?).contains(&shims),
        };
        if !is_shim || util::fs::optional(fs::read_link(&namespace))?.is_none_or(|other| other == own) {
            continue;
        }
        let mounted = detached::on_own_thread(|| {
            process::join_one(&File::open(&namespace)?.into(), libc::CLONE_NEWNS)?;
            bind(&public, root)
        });
        match mounted {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(shim = %process.display(), %error, "a Pod must be recreated to keep its volumes");
            }
            _ => {}
        }
    }
    Ok(())
}

fn bind(source: &Path, target: &Path) -> io::Result<()> {
    Ok(mount_at(Some(source), target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?)
}
