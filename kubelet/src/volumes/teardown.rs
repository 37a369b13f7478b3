//! Taking a Pod's directory away: first its mounts, then its files; and what Pods long gone have left.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kubelet_runtime::syscall::mount;
use nix::mount::{MntFlags, umount2};
use util::sort::Sort;

use crate::config::Config;

use super::blocking;

/// Mount points at or below a directory, the deepest first.
fn mounts_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let table = fs::read("/proc/thread-self/mountinfo")?;
    let table = String::from_utf8_lossy(&table);
    let mut found: Vec<PathBuf> =
        table.lines().filter_map(mount_point).filter(|point| point.starts_with(dir)).collect();
    found.order_by_key(|point| std::cmp::Reverse(point.components().count()));
    Ok(found)
}

/// The fifth field of a line of mountinfo, its octal escapes resolved.
pub fn mount_point(line: &str) -> Option<PathBuf> {
    unescape(line.split(' ').nth(4)?)
}

/// Resolves the octal escapes of a path in mountinfo.
pub fn unescape(field: &str) -> Option<PathBuf> {
    let mut out = String::with_capacity(field.len());
    let mut rest = field;
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        let code = rest.get(at + 1..at + 4).and_then(|d| u8::from_str_radix(d, 8).ok())?;
        out.push(char::from(code));
        rest = &rest[at + 4..];
    }
    out.push_str(rest);
    Some(PathBuf::from(out))
}

/// A path with the links above it resolved, as when the data directory is a link to another disk. The path itself is
/// not examined, because a mount there may hang.
pub(super) fn as_in_mount_table(path: &Path) -> io::Result<PathBuf> {
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(path.to_owned()) };
    Ok(util::fs::optional(parent.canonicalize())?.map_or_else(|| path.to_owned(), |parent| parent.join(name)))
}

/// Whether something is mounted exactly there.
pub(super) fn is_mount(path: &Path) -> Result<bool, String> {
    let found = as_in_mount_table(path).and_then(|path| Ok(mounts_below(&path)?.contains(&path)));
    found.map_err(|e| format!("reading mounts at {}: {e}", path.display()))
}

/// Takes away every mount at or below a path.
pub(super) fn unmount(dir: &Path) -> Result<(), String> {
    let read = || {
        let found = as_in_mount_table(dir).and_then(|dir| mounts_below(&dir));
        found.map_err(|e| format!("reading mounts below {}: {e}", dir.display()))
    };
    let mut mounts = read()?;
    loop {
        let mut failure = None;
        for point in &mounts {
            match umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
                Ok(()) => kubelet_runtime::faults::here("volume unmounted"),
                Err(e) => failure = failure.or(Some(format!("unmounting {}: {e}", point.display()))),
            }
        }
        let Some(failure) = failure else { return Ok(()) };
        // A mount that another one covered can be reached now, and an unmount may have propagated to others.
        let left = read()?;
        if left.len() >= mounts.len() {
            return Err(failure);
        }
        mounts = left;
    }
}

/// Detaches the subPaths below `dir` that contain mounts. A `Bidirectional` one is a peer of its volume, so unmounting
/// what it contains would also unmount the node's originals.
fn detach_sub_paths(dir: &Path) -> io::Result<()> {
    let table = mounts_below(Path::new("/"))?;
    for point in table.iter().filter(|point| point.starts_with(dir)) {
        // UID/volume-subpaths/VOLUME/CONTAINER/INDEX
        let is_sub_path = point.ancestors().nth(3).is_some_and(|above| above.ends_with("volume-subpaths"));
        if !is_sub_path || !table.iter().any(|inner| inner != point && inner.starts_with(point)) {
            continue;
        }
        let Some(tail) = point.ancestors().nth(5).and_then(|pods| point.strip_prefix(pods).ok()) else { continue };
        // The kubelet's directory may be mounted twice.
        let copies = || table.iter().filter(|copy| copy.ends_with(tail));
        copies().try_for_each(|copy| mount::make_private(copy, true))?;
        copies().try_for_each(|copy| mount::detach(copy))?;
    }
    Ok(())
}

/// Removes a directory with all that is in it, but nothing of what is mounted there.
pub(super) fn remove(dir: &Path) -> Result<(), String> {
    let failed = |e: io::Error| format!("removing {}: {e}", dir.display());
    // The kernel's table has no links in its paths: a mount that is not found there would be emptied.
    let dir = match dir.canonicalize() {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other.map_err(failed)?,
    };
    let is_sub_path = dir.iter().any(|part| part == "volume-subpaths");
    if is_sub_path || util::fs::exists(dir.join("volume-subpaths")).map_err(failed)? {
        detach_sub_paths(&dir).map_err(failed)?;
    }
    unmount(&dir)?;
    if let Some(left) = mounts_below(&dir).map_err(failed)?.first() {
        return Err(format!("removing {}: {} is still mounted", dir.display(), left.display()));
    }
    // Should one come this very moment, this fails and leaves what is mounted as it is.
    kubelet_runtime::remove_tree(&dir).map_err(|e| e.to_string())
}

/// Unmounts and removes the volumes of a Pod; with `all` its whole directory. Done twice, the second does nothing.
///
/// # Errors
/// A mount or file could not be removed; what is left is tried again by the next call.
pub async fn tear_down(config: &Config, uid: &str, all: bool) -> Result<(), String> {
    let (dir, secrets) = (config.pod_dir(uid), config.secrets_dir().join(uid));
    blocking(move || {
        kubelet_runtime::remove_tree(&secrets).map_err(|e| e.to_string())?;
        if all {
            return remove(&dir);
        }
        remove(&dir.join("volume-subpaths"))?;
        remove(&dir.join(super::local::DEVICE_LINKS))?;
        remove(&dir.join("volumes"))
    })
    .await
}

/// Pods whose directories lie on the node though they are none of these.
///
/// # Errors
/// The directory of Pods cannot be read.
pub fn orphans(config: &Config, known: &BTreeSet<String>) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(config.pods_dir()) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !known.contains(&name) && !Path::new(crate::public_dir::SECRETS).ends_with(&name) {
            found.push(name);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mountinfo_escapes() {
        let line = "36 35 98:0 / /mnt/a\\040b rw,noatime shared:1 - ext3 /dev/root rw";
        assert_eq!(mount_point(line), Some(PathBuf::from("/mnt/a b")));
    }

    #[test]
    fn a_path_that_cannot_be_resolved_may_be_a_mount() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        std::os::unix::fs::symlink("loop", dir.path().join("loop"))?;
        assert!(is_mount(&dir.path().join("loop/volume")).is_err());
        assert_eq!(is_mount(&dir.path().join("absent/volume")), Ok(false));
        Ok(())
    }
}
