//! subPath: a file or directory inside a volume, found without following links out of it, and held by a bind mount so
//! that nobody can swap it between the check and the container's start (CVE-2017-1002101).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::VolumeMount;
use kubelet_runtime::cri::Propagation;
use kubelet_runtime::syscall::{detached, mount};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{Mode, fstatat, mkdirat};

use super::teardown;
use crate::expand::expand;

/// A mount's `subPath`, or its expanded `subPathExpr`, cleaned. It is empty for the whole volume.
///
/// # Errors
/// A variable is unset or empty, which would expose more of the volume, or the path leads out of the volume.
pub fn of(mount: &VolumeMount, envs: &[(String, String)]) -> Result<String, String> {
    let missing = RefCell::new(BTreeSet::new());
    let lookup = |name: &str| {
        let found = envs.iter().find(|(known, value)| known == name && !value.is_empty());
        if found.is_none() {
            missing.borrow_mut().insert(name.to_owned());
        }
        found.map(|(_, value)| value.as_str())
    };
    let sub = match mount.sub_path_expr.as_deref() {
        None | Some("") => mount.sub_path.clone().unwrap_or_default(),
        Some(expression) => expand(expression, lookup),
    };
    let missing = Vec::from_iter(missing.into_inner());
    if !missing.is_empty() {
        return Err(format!("missing value for {}", missing.join(", ")));
    }
    check(&sub)?;
    Ok(super::clean(&sub))
}

fn check(sub: &str) -> Result<(), String> {
    if sub.starts_with('/') {
        return Err(format!("error SubPath `{sub}` must not be an absolute path"));
    }
    if sub.split('/').any(|part| part == "..") {
        return Err(format!("unable to provision SubPath `{sub}`: must not contain '..'"));
    }
    Ok(())
}

/// Makes `target` show `sub` of the volume; a directory is made where nothing is.
///
/// # Errors
/// The path leaves the volume, or cannot be made or mounted.
pub fn bind(volume: &Path, sub: &str, target: &Path, propagation: Propagation) -> Result<PathBuf, String> {
    let failed = |what: &str, e: &dyn std::fmt::Display| format!("failed to prepare subPath {sub:?}: {what}: {e}");
    let sub_path = Path::new(sub);
    if sub_path.components().any(|c| !matches!(c, Component::Normal(_) | Component::CurDir)) {
        return Err(failed("checking", &"must be a relative path without '..'"));
    }
    let root = open_root(volume).map_err(|e| failed("opening the volume", &e))?;
    let mode = fs::metadata(volume).map_err(|e| failed("reading the volume", &e))?.permissions();
    let opened = match open_or_make(&root, sub_path, &mode) {
        Err(Errno::EXDEV) => {
            resolve_links(volume, sub_path).map_or(Err(Errno::EXDEV), |path| open_or_make(&root, &path, &mode))
        }
        opened => opened,
    };
    let opened = opened.map_err(|e| failed("opening", &e))?;
    let stat = fstatat(&opened, "", AtFlags::AT_EMPTY_PATH).map_err(|e| failed("reading", &e))?;
    let is_dir = stat.st_mode & libc::S_IFMT == libc::S_IFDIR;
    if nix::sys::stat::lstat(target).is_ok_and(|shown| (shown.st_dev, shown.st_ino) == (stat.st_dev, stat.st_ino)) {
        return Ok(target.to_owned());
    }
    // What the container's last run had may be gone since, as a ConfigMap's file is after each change.
    teardown::remove(target)?;
    if let Some(parent) = target.parent() {
        util::fs::create_dir_all(parent).map_err(|e| failed("making the mount point", &e))?;
    }
    let made = if is_dir { util::fs::create_dir_all(target) } else { fs::File::create(target).map(drop) };
    made.map_err(|e| failed("making the mount point", &e))?;
    attach(&opened, target, propagation).map_err(|e| failed("mounting", &e))?;
    kubelet_runtime::faults::here("subPath mounted");
    Ok(target.to_owned())
}

/// Unmounting the copy of a mount would also unmount the node's original, if their parents were peers. So the copy only
/// receives; or, if it must be a peer, it has none of the mounts below the source.
fn attach(source: &OwnedFd, target: &Path, propagation: Propagation) -> nix::Result<()> {
    if propagation == Propagation::Bidirectional {
        return mount::attach_tree(&mount::clone_file(source)?, target);
    }
    let tree = mount::clone_tree(format!("/proc/self/fd/{}", source.as_raw_fd()).as_ref())?;
    detached::receive_only(&tree)?;
    mount::attach_tree(&tree, target)
}

/// Resolves absolute links that end in the volume, which `RESOLVE_BENEATH` refuses. The result is as untrusted as the
/// input.
fn resolve_links(volume: &Path, sub: &Path) -> Option<PathBuf> {
    let (existing, resolved) = sub.ancestors().find_map(|part| Some((part, volume.join(part).canonicalize().ok()?)))?;
    let inside = resolved.strip_prefix(volume.canonicalize().ok()?).ok()?;
    Some(Path::new(".").iter().chain(inside).chain(sub.strip_prefix(existing).ok()?).collect())
}

fn open_root(volume: &Path) -> nix::Result<OwnedFd> {
    nix::fcntl::open(volume, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
}

fn beneath(root: &OwnedFd, path: &Path) -> nix::Result<OwnedFd> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    openat2(root, path, how)
}

/// Opens the path, making the directories that are missing, each below one that was opened inside the volume, with the
/// volume's mode.
fn open_or_make(root: &OwnedFd, path: &Path, mode: &fs::Permissions) -> nix::Result<OwnedFd> {
    match beneath(root, path) {
        Err(Errno::ENOENT) => {}
        opened => return opened,
    }
    let mut here = beneath(root, Path::new("."))?;
    let mut walked = PathBuf::new();
    for component in path.components().filter(|c| matches!(c, Component::Normal(_))) {
        walked.push(component);
        here = match beneath(root, &walked) {
            Err(Errno::ENOENT) => {
                let made = match mkdirat(&here, Path::new(component.as_os_str()), Mode::from_bits_truncate(0o750)) {
                    Err(Errno::EEXIST) => false,
                    made => made.map(|()| true)?,
                };
                let inner = beneath(root, &walked)?;
                if made {
                    let own = format!("/proc/self/fd/{}", inner.as_raw_fd());
                    fs::set_permissions(own, mode.clone())
                        .map_err(|e| Errno::from_raw(e.raw_os_error().unwrap_or(libc::EIO)))?;
                }
                inner
            }
            opened => opened?,
        };
    }
    Ok(here)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn links_out_of_the_volume_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/etc", dir.path().join("out")).unwrap();
        let root = open_root(dir.path()).unwrap();
        let mode = fs::metadata(dir.path()).unwrap().permissions();
        assert_eq!(open_or_make(&root, Path::new("out/passwd"), &mode).unwrap_err(), Errno::EXDEV);
        assert!(open_or_make(&root, Path::new("a/b"), &mode).is_ok());
        assert!(dir.path().join("a/b").is_dir());
        for sub in ["../x", "out/passwd", "out/new"] {
            assert!(bind(dir.path(), sub, &dir.path().join("t"), Propagation::Private).is_err(), "{sub}");
        }
    }

    #[test]
    fn expressions_are_expanded_checked_and_cleaned() {
        let envs = [("A", "a"), ("EMPTY", ""), ("UP", "..")].map(|(name, value)| (name.into(), value.into()));
        for (expression, expected) in [
            ("./$(A)//file/", Ok("a/file")),
            ("$$(EMPTY)", Ok("$(EMPTY)")),
            (".", Ok("")),
            ("$(UNSET)/$(EMPTY)/$(UNSET)", Err("missing value for EMPTY, UNSET")),
            ("$(UP)/x", Err("unable to provision SubPath `../x`: must not contain '..'")),
        ] {
            let mount = VolumeMount { sub_path_expr: Some(expression.into()), ..VolumeMount::default() };
            assert_eq!(of(&mount, &envs), expected.map(str::to_owned).map_err(str::to_owned));
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn an_absolute_link_may_point_into_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, target) = (dir.path().join("volume"), dir.path().join("target"));
        fs::create_dir_all(volume.join("real")).unwrap();
        fs::write(volume.join("real/file"), "text").unwrap();
        std::os::unix::fs::symlink(volume.join("real"), volume.join("link")).unwrap();
        detached::in_private_namespace(|| {
            bind(&volume, "link/file", &target, Propagation::Private).unwrap();
            assert_eq!(fs::read_to_string(&target)?, "text");
            bind(&volume, "link/new", &target, Propagation::Private).unwrap();
            assert!(volume.join("real/new").is_dir() && target.is_dir());
            Ok(())
        })
        .unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn removing_a_sub_path_leaves_the_nodes_mounts_below_it() {
        let dir = tempfile::tempdir().unwrap();
        let [volume, pods, public] = ["volume", "pods", "public"].map(|name| dir.path().join(name));
        let (disk, later, target) = (volume.join("sub/disk"), volume.join("sub/later"), pods.join("target"));
        [&disk, &later, &pods, &public].iter().for_each(|path| fs::create_dir_all(path).unwrap());
        let bind_shared = |source: &Path, target: &Path| {
            let none = None::<&str>;
            nix::mount::mount(Some(source), target, none, nix::mount::MsFlags::MS_BIND, none)?;
            nix::mount::mount(none, target, none, nix::mount::MsFlags::MS_SHARED, none)
        };
        detached::in_private_namespace(|| {
            bind_shared(dir.path(), dir.path())?;
            bind_shared(&pods, &public)?;
            mount::unswappable_tmpfs(&disk, "size=1m")?;
            for propagation in [Propagation::Bidirectional, Propagation::HostToContainer] {
                bind(&volume, "sub", &target, propagation).unwrap();
                if propagation == Propagation::HostToContainer {
                    mount::unswappable_tmpfs(&later, "size=1m")?;
                    assert!(["disk", "later"].iter().all(|name| teardown::is_mount(&target.join(name)).unwrap()));
                }
                teardown::remove(&target).unwrap();
                assert!(teardown::is_mount(&disk).unwrap() && !public.join("target").exists(), "{propagation:?}");
            }
            assert!(teardown::is_mount(&later).unwrap());
            Ok(())
        })
        .unwrap();
    }
}
