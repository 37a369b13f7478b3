//! Secrets and tokens never touch the node's disk. Upstream mounts a tmpfs for each such volume; here all share one,
//! for each mount is copied into every Pod's namespace. A link leads there from where upstream has the volume.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Pod, Volume};
use kubelet_runtime::syscall::mount::{detach, unswappable_tmpfs};

use super::teardown::is_mount;
use crate::config::Config;
use crate::spec;

/// Mounts the tmpfs, unless an earlier kubelet has. `cox reset` takes it away.
///
/// # Errors
/// It cannot be made, or may not be mounted.
pub fn mount_secrets(config: &Config) -> io::Result<()> {
    util::fs::create_dir_all(config.secrets_dir())?;
    let dir = config.secrets_dir().canonicalize()?;
    if is_mount(&dir).map_err(io::Error::other)? {
        return Ok(());
    }
    Ok(unswappable_tmpfs(&dir, "mode=0755")?)
}

/// Unmounts the tmpfs in the kubelet's directory `root`, once no Pod runs. The next start then finds the directory
/// unused, as after a reboot.
///
/// # Errors
/// The kernel refuses.
pub fn unmount_secrets(root: &Path) -> io::Result<()> {
    Ok(detach(&root.join("secrets"))?)
}

/// Where in memory a volume lies; `None` for one that has nothing to hide.
pub(super) fn place(config: &Config, pod: &Pod, volume: &Volume) -> Option<PathBuf> {
    // Before Linux 6.3 a tmpfs cannot be shown to a Pod with users of its own.
    let can = spec::spec(pod).host_users != Some(false) || kubelet_runtime::kernel_is_at_least((6, 3));
    let is_secret = volume.secret.is_some() || volume.projected.is_some() || volume.downward_api.is_some();
    (can && is_secret).then(|| config.secrets_dir().join(spec::uid(pod)).join(&volume.name))
}

/// Lets `usual` lead to the place in memory, if there is one; where the files are to be.
pub(super) fn lead(usual: PathBuf, in_memory: Option<PathBuf>) -> Result<PathBuf, String> {
    let Some(place) = in_memory else { return Ok(usual) };
    match util::fs::symlink_metadata(&usual).map_err(|error| error.to_string())? {
        // An earlier version's, which containers have mounted.
        Some(found) if found.is_dir() => return Ok(usual),
        Some(_) if fs::read_link(&usual).is_ok_and(|target| target == place) => {}
        _ => link(&usual, &place).map_err(|error| format!("making the link {}: {error}", usual.display()))?,
    }
    Ok(place)
}

fn link(usual: &Path, place: &Path) -> io::Result<()> {
    usual.parent().map_or(Ok(()), util::fs::create_dir_all)?;
    // It leads to where the tmpfs was mounted before.
    drop(fs::remove_file(usual));
    std::os::unix::fs::symlink(place, usual)
}
