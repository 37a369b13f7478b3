//! Reads the file system and the free space of a data directory, which need not exist yet.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use datadir::layout::Layout;
use nix::sys::statvfs::{FsFlags, statvfs};

use super::plan::storage::{Facts, Space, file_system_of};

pub fn gather(layout: &Layout, kubelet: &kubelet::Settings) -> Result<Facts> {
    let mounts = std::fs::read("/proc/self/mountinfo").context("read the mounts")?;
    let mounts = String::from_utf8_lossy(&mounts);
    let data = nearest_directory(layout.dir())?;
    let stat = statvfs(&data).with_context(|| format!("examine the file system of {}", data.display()))?;
    let mut config = kubelet::Config::new("node", Ipv4Addr::LOCALHOST.into(), layout.dir());
    kubelet.apply(&mut config)?;
    let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    let bytes = |blocks: u64| signed(blocks.saturating_mul(stat.fragment_size()));
    let threshold = config.disk_eviction_threshold(bytes(stat.blocks()));
    let inodes = Space {
        free: signed(stat.files_available()),
        threshold: config.inode_eviction_threshold(signed(stat.files())),
    };
    let runtime = nearest_directory(&layout.runtime())?;
    let gets_tmpfs = container_init::is_main_program()? && container_init::needs_tmpfs(&runtime);
    Ok(Facts {
        dir: layout.dir().to_owned(),
        file_system: file_system_of(&mounts, &data),
        runtime_file_system: if gets_tmpfs { Some("tmpfs".to_owned()) } else { file_system_of(&mounts, &runtime) },
        is_read_only: stat.flags().contains(FsFlags::ST_RDONLY),
        is_noexec: stat.flags().contains(FsFlags::ST_NOEXEC),
        bytes: Space { free: bytes(stat.blocks_available()), threshold },
        inodes,
    })
}

/// The directory itself or the closest parent that exists, without symbolic links.
fn nearest_directory(path: &Path) -> Result<PathBuf> {
    for candidate in path.ancestors() {
        let Some(found) = util::fs::metadata(candidate)? else { continue };
        ensure!(found.is_dir(), "{} is not a directory", candidate.display());
        return candidate.canonicalize().with_context(|| format!("resolve {}", candidate.display()));
    }
    bail!("no parent of {} exists", path.display())
}
