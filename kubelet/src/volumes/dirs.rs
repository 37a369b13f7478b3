//! Volumes that are directories of the node: emptyDir and hostPath with its types.

use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, HostPathVolumeSource};
use kubelet_runtime::syscall::mount::unswappable_tmpfs;

use crate::config::Config;
use crate::quantity;

use super::blocking;

/// The root directory of a volume that the kubelet fills.
pub(super) fn make_root(path: &Path) -> Result<(), String> {
    if path.is_dir() {
        // Its mode may since have been changed for a group, or by a container.
        return Ok(());
    }
    fs::create_dir_all(path).map_err(|e| format!("making directory {}: {e}", path.display()))?;
    set_mode(path, 0o777)
}

fn set_mode(path: &Path, mode: u32) -> Result<(), String> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
        .map_err(|e| format!("setting mode of {}: {e}", path.display()))
}

/// `most` is the memory that the Pod can have at all, in bytes.
pub(super) async fn empty_dir(
    path: PathBuf,
    source: &EmptyDirVolumeSource,
    most: i64,
    group: Option<i64>,
) -> Result<(), String> {
    let medium = source.medium.clone().unwrap_or_default();
    let limit = source.size_limit.as_ref().and_then(|q| quantity::value(&q.0)).filter(|v| *v > 0);
    let group = group.map(u32::try_from).transpose().map_err(|_| "fsGroup is not a valid group ID".to_owned())?;
    blocking(move || match medium.as_str() {
        "" => on_disk(&path, group),
        "Memory" => tmpfs(&path, limit.map_or(most, |limit| limit.min(most)), group),
        other => Err(format!("unknown storage medium {other:?}")),
    })
    .await
}

/// A directory that is the group's from the moment when it is there.
fn on_disk(path: &Path, group: Option<u32>) -> Result<(), String> {
    let Some(group) = group else { return make_root(path) };
    if path.is_dir() {
        return Ok(());
    }
    let failed = |e: std::io::Error| format!("making directory {}: {e}", path.display());
    // No volume's name has such an ending.
    let fresh = path.with_extension("new~");
    fs::create_dir_all(&fresh).map_err(failed)?;
    chown(&fresh, None, Some(group)).map_err(failed)?;
    set_mode(&fresh, 0o2777)?;
    fs::rename(&fresh, path).map_err(failed)
}

fn tmpfs(path: &Path, size: i64, group: Option<u32>) -> Result<(), String> {
    if super::teardown::is_mount(path) {
        return Ok(());
    }
    fs::create_dir_all(path).map_err(|e| format!("making directory {}: {e}", path.display()))?;
    let mut options = group.map_or("mode=01777".to_owned(), |group| format!("mode=03777,gid={group}"));
    if size > 0 {
        options.push_str(&format!(",size={size}"));
    }
    unswappable_tmpfs(path, &options).map_err(|e| format!("mounting tmpfs at {}: {e}", path.display()))
}

pub(super) async fn host_path(config: &Config, source: &HostPathVolumeSource) -> Result<PathBuf, String> {
    let path = PathBuf::from(&source.path);
    let kind = source.type_.clone().unwrap_or_default();
    if path.components().any(|c| c == std::path::Component::ParentDir) {
        return Err(format!("invalid HostPath `{}`: must not contain '..'", source.path));
    }
    let path = config.plugin_root().resolve(&path);
    blocking(move || check_type(&path, &kind).map(|()| path)).await
}

/// Upstream's check of `hostPath.type`; the OrCreate types make what is missing.
fn check_type(path: &Path, kind: &str) -> Result<(), String> {
    let meta = fs::metadata(path).ok();
    let shown = path.display();
    let is = |ok: bool, what: &str| {
        if ok { Ok(()) } else { Err(format!("hostPath type check failed: {shown} is not {what}")) }
    };
    let test = |f: fn(&fs::FileType) -> bool| meta.as_ref().is_some_and(|m| f(&m.file_type()));
    match kind {
        "" => Ok(()),
        "DirectoryOrCreate" if meta.is_none() => {
            fs::create_dir_all(path).map_err(|e| format!("making directory {shown}: {e}"))?;
            set_mode(path, 0o755)
        }
        "DirectoryOrCreate" | "Directory" => is(test(fs::FileType::is_dir), "a directory"),
        "FileOrCreate" if meta.is_none() => {
            fs::File::create_new(path).map_err(|e| format!("making file {shown}: {e}"))?;
            set_mode(path, 0o644)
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
    }
}
