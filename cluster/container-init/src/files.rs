//! Prepares the mounts and files that a machine has after its boot, and a container lacks.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use datadir::layout::Layout;
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{FUSE_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC, statfs};

const MACHINE_ID: &str = "/etc/machine-id";

/// `memory_bytes` is the container's limit.
pub fn prepare(data_dir: &Path, memory_bytes: Option<i64>) -> Result<()> {
    // Engines make a container's mounts private, but Pods' `mountPropagation` needs shared ones.
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_SHARED | MsFlags::MS_REC, none).context("share the container's mounts")?;
    if util::fs::read(MACHINE_ID).is_ok_and(|id| id.is_none_or(|id| id.is_empty())) {
        // The ID is only reported, so a read-only root file system is no reason to fail.
        drop(fs::write(MACHINE_ID, format!("{}\n", uuid::Uuid::new_v4().simple())));
    }
    provide_runtime_storage(data_dir, memory_bytes)
}

/// Whether the directory is on a container's own file system or on a shared folder, which cannot hold overlays.
pub fn needs_tmpfs(dir: &Path) -> bool {
    statfs(dir).is_ok_and(|stat| [OVERLAYFS_SUPER_MAGIC, FUSE_SUPER_MAGIC].contains(&stat.filesystem_type()))
}

/// Keeps images and containers in memory if the data directory cannot hold overlays. The start's checks warn of that.
fn provide_runtime_storage(data_dir: &Path, memory_bytes: Option<i64>) -> Result<()> {
    let runtime = Layout::create(data_dir)?.runtime();
    if !needs_tmpfs(&runtime) {
        return Ok(());
    }
    let size = memory_bytes.map_or_else(|| "50%".to_owned(), |bytes| (bytes / 2).to_string());
    mount(Some("tmpfs"), &runtime, Some("tmpfs"), MsFlags::empty(), Some(format!("mode=700,size={size}").as_str()))
        .with_context(|| format!("mount a tmpfs on {}", runtime.display()))
}
