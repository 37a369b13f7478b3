//! Volumes that are directories of the node: emptyDir and hostPath with its types.

use std::fs;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, HostPathVolumeSource, Pod};
use kubelet_runtime::syscall::mount::unswappable_tmpfs_with;
use nix::mount::MsFlags;

use crate::agent::Agent;
use crate::config::Config;
use crate::{qos, quantity};

use super::{blocking, huge_pages};

/// Creates the root directory of a volume, which has its mode and group from the moment when it is there. What is
/// created in it inherits the group.
pub(super) fn make_root(path: &Path, mode: u32, group: Option<u32>) -> Result<(), String> {
    if util::fs::is_dir(path).map_err(|e| e.to_string())? {
        // A container may have changed its mode.
        return Ok(());
    }
    let failed = |e: std::io::Error| format!("making directory {}: {e}", path.display());
    // No volume's name has such an ending.
    let fresh = path.with_extension("new~");
    util::fs::create_dir_all(&fresh).map_err(failed)?;
    if group.is_some() {
        chown(&fresh, None, group).map_err(failed)?;
    }
    set_mode(&fresh, if group.is_some() { mode | libc::S_ISGID } else { mode })?;
    fs::rename(&fresh, path).map_err(failed)
}

fn set_mode(path: &Path, mode: u32) -> Result<(), String> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
        .map_err(|e| format!("setting mode of {}: {e}", path.display()))
}

pub(super) async fn empty_dir(
    agent: &Agent,
    pod: &Pod,
    path: PathBuf,
    source: &EmptyDirVolumeSource,
    group: Option<u32>,
) -> Result<(), String> {
    let medium = source.medium.clone().unwrap_or_default();
    if let Some(page_size) = huge_pages::page_size(pod, &medium)? {
        return blocking(move || huge_pages::set_up(&path, page_size, group)).await;
    }
    let limit = source.size_limit.as_ref().and_then(|q| quantity::value(&q.0)).unwrap_or(0);
    let limits = [limit, qos::pod_resources(pod).memory_limit_bytes, agent.allocatable().memory_bytes];
    let size = limits.into_iter().filter(|bytes| *bytes > 0).min().unwrap_or(0);
    blocking(move || match medium.as_str() {
        "" => make_root(&path, 0o777, group),
        "Memory" => tmpfs(&path, size, group),
        other => Err(format!("unknown storage medium {other:?}")),
    })
    .await
}

fn tmpfs(path: &Path, size: i64, group: Option<u32>) -> Result<(), String> {
    if super::teardown::is_mount(path)? {
        return Ok(());
    }
    util::fs::create_dir_all(path).map_err(|e| format!("making directory {}: {e}", path.display()))?;
    let mut options = group.map_or("mode=01777".to_owned(), |group| format!("mode=03777,gid={group}"));
    if size > 0 {
        options.push_str(&format!(",size={size}"));
    }
    // Set-user-ID programs and devices work, as in an emptyDir on disk.
    let mounted = unswappable_tmpfs_with(path, MsFlags::empty(), &options);
    mounted.map_err(|e| format!("mounting tmpfs at {}: {e}", path.display()))
}

pub(super) async fn host_path(config: &Config, source: &HostPathVolumeSource) -> Result<PathBuf, String> {
    let path = PathBuf::from(&source.path);
    let kind = source.type_.clone().unwrap_or_default();
    if path.components().any(|c| c == std::path::Component::ParentDir) {
        return Err(format!("invalid HostPath `{}`: must not contain '..'", source.path));
    }
    let mut path = config.plugin_root().resolve(&path);
    if let Some(stored) = config.mounted_from.clone() {
        // The data directory has no volumes mounted, so a backup agent would find them empty there.
        path = kubelet_csi::RootDir { real: config.root_dir.clone(), public: stored }.resolve(&path);
    }
    blocking(move || check_type(&path, &kind).map(|()| path)).await
}

/// Upstream's check of `hostPath.type`; the OrCreate types make what is missing.
fn check_type(path: &Path, kind: &str) -> Result<(), String> {
    let meta = if kind.is_empty() { None } else { util::fs::metadata(path).map_err(|e| e.to_string())? };
    let shown = path.display();
    let is = |ok: bool, what: &str| {
        if ok { Ok(()) } else { Err(format!("hostPath type check failed: {shown} is not {what}")) }
    };
    let test = |f: fn(&fs::FileType) -> bool| meta.as_ref().is_some_and(|m| f(&m.file_type()));
    match kind {
        "" => Ok(()),
        "DirectoryOrCreate" if meta.is_none() => {
            util::fs::create_dir_all(path).map_err(|e| format!("making directory {shown}: {e}"))?;
            set_mode(path, 0o755)
        }
        "DirectoryOrCreate" | "Directory" => is(test(fs::FileType::is_dir), "a directory"),
        "FileOrCreate" if meta.is_none() => {
            // Not exclusive: the path may be a dangling link, or another Pod may be creating it.
            let created = fs::File::options().append(true).create(true).mode(0o644).open(path);
            created.map(drop).map_err(|e| format!("making file {shown}: {e}"))
        }
        "FileOrCreate" | "File" => is(test(fs::FileType::is_file), "a file"),
        "Socket" => is(test(FileTypeExt::is_socket), "a socket file"),
        "CharDevice" => is(test(FileTypeExt::is_char_device), "a character device"),
        "BlockDevice" => is(test(FileTypeExt::is_block_device), "a block device"),
        _ => Err(format!("{kind} is an invalid volume type")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn host_path_types() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        assert!(check_type(&at("none"), "").is_ok());
        let got = check_type(&at("none"), "Directory").unwrap_err();
        assert_eq!(got, format!("hostPath type check failed: {} is not a directory", at("none").display()));
        assert!(check_type(&at("d"), "DirectoryOrCreate").is_ok() && at("d").is_dir());
        assert!(check_type(&at("f"), "FileOrCreate").is_ok() && at("f").is_file());
        assert!(check_type(&at("f"), "DirectoryOrCreate").is_err());
        assert!(check_type(Path::new("/dev/null"), "CharDevice").is_ok());
        assert!(check_type(&at("d"), "Nonsense").is_err());
        std::os::unix::fs::symlink("target", at("link")).unwrap();
        assert!(check_type(&at("link"), "FileOrCreate").is_ok() && at("target").is_file());
    }

    #[test]
    #[ignore = "needs root"]
    fn a_memory_volume_below_a_link_is_mounted_once() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(".", dir.path().join("link")).unwrap();
        let path = dir.path().join("link/volume");
        kubelet_runtime::syscall::detached::in_private_namespace(|| {
            tmpfs(&path, 1 << 20, None).unwrap();
            fs::write(path.join("file"), "")?;
            tmpfs(&path, 1 << 20, None).unwrap();
            assert!(path.join("file").exists(), "a second mount hides the first");
            assert!(!nix::sys::statvfs::statvfs(&path)?.flags().contains(nix::sys::statvfs::FsFlags::ST_NOSUID));
            Ok(())
        })
        .unwrap();
    }
}
