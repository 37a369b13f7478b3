//! Makes a container's ordinary bind mounts: its volumes, the Pod's files and cgroup v1's hierarchies.
//!
//! They are most of its mounts. libcontainer reopens each mount point through /proc, which takes several times as long
//! as the mount. Another container may be writing to a volume, so the kernel resolves every path inside the root, and
//! the mount is attached to that descriptor.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use libcontainer::oci_spec::runtime::Mount;
use nix::sys::stat::fstat;

use crate::syscall::detached;
use crate::syscall::fs::{make_directories, open_in_root};

/// A bind mount with only the options that this module knows.
#[derive(Debug, PartialEq, Eq)]
pub struct Bind<'a> {
    source: &'a Path,
    destination: &'a Path,
    is_recursive: bool,
    is_private: bool,
    /// `MOUNT_ATTR_*` of the top mount.
    attributes: u64,
}

/// Splits `mounts` into the first ones, which libcontainer must make, and the ordinary bind mounts that follow them.
pub fn split(mounts: &[Mount]) -> (&[Mount], Vec<Bind<'_>>) {
    let mut binds: Vec<_> = mounts.iter().rev().map_while(ordinary).collect();
    binds.reverse();
    (&mounts[..mounts.len() - binds.len()], binds)
}

fn ordinary(mount: &Mount) -> Option<Bind<'_>> {
    let destination = mount.destination().as_path();
    // /dev must stay writable until it is filled.
    if mount.typ().as_deref() != Some("bind") || destination == Path::new("/dev") {
        return None;
    }
    let source = mount.source().as_deref()?;
    let mut bind = Bind { source, destination, is_recursive: false, is_private: false, attributes: 0 };
    for option in mount.options().iter().flatten() {
        match option.as_str() {
            "rbind" => bind.is_recursive = true,
            "ro" => bind.attributes |= libc::MOUNT_ATTR_RDONLY,
            "rw" => bind.attributes &= !libc::MOUNT_ATTR_RDONLY,
            "nosuid" => bind.attributes |= libc::MOUNT_ATTR_NOSUID,
            "nodev" => bind.attributes |= libc::MOUNT_ATTR_NODEV,
            "noexec" => bind.attributes |= libc::MOUNT_ATTR_NOEXEC,
            "rprivate" => bind.is_private = true,
            // Propagation is set after the change of root.
            "bind" | "rslave" | "rshared" => {}
            _ => return None,
        }
    }
    Some(bind)
}

/// Mounts `binds` below `rootfs` in their order, and creates missing mount points.
pub fn mount_all(binds: &[Bind<'_>], rootfs: &Path) -> Result<(), String> {
    binds.iter().try_for_each(|bind| {
        mount(bind, rootfs)
            .map_err(|error| format!("mount {} at {}: {error}", bind.source.display(), bind.destination.display()))
    })
}

fn mount(bind: &Bind<'_>, rootfs: &Path) -> io::Result<()> {
    let tree = detached::bind(bind.source, bind.is_recursive, bind.attributes)?;
    if bind.is_private {
        // Later, the mounts below its source could not be told from the volumes inside it.
        detached::isolate(&tree)?;
    }
    // An earlier mount may have covered the root.
    let root = File::open(rootfs)?;
    let target = if fstat(&tree)?.st_mode & libc::S_IFMT == libc::S_IFDIR {
        make_directories(&root, bind.destination, 0o755)?
    } else {
        file_mount_point(&root, bind.destination)?
    };
    Ok(detached::attach_at(&tree, &target)?)
}

fn file_mount_point(root: &File, path: &Path) -> io::Result<OwnedFd> {
    match open_in_root(root, path, libc::O_PATH, 0) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other,
    }
    make_directories(root, path.parent().unwrap_or(path), 0o755)?;
    match open_in_root(root, path, libc::O_CREAT | libc::O_EXCL | libc::O_RDONLY, 0o644) {
        // Another container has just created it in a volume that they share.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => open_in_root(root, path, libc::O_PATH, 0),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use serde_json::{Value, json};

    use super::*;

    fn bind(destination: &str, options: &[&str]) -> Value {
        json!({"destination": destination, "type": "bind", "source": "/s", "options": options})
    }

    #[test]
    fn only_the_ordinary_binds_at_the_end_are_taken() {
        let tmpfs = json!({"destination": "/t", "type": "tmpfs", "source": "tmpfs"});
        for other in [tmpfs, bind("/r", &["rbind", "rro"]), bind("/dev", &["rbind"])] {
            let all = json!([bind("/first", &[]), other, bind("/a", &["rbind", "ro"]), bind("/b", &["bind", "nodev"])]);
            let mounts: Vec<Mount> = serde_json::from_value(all).unwrap();
            let (first, binds) = split(&mounts);
            assert_eq!(first, &mounts[..2]);
            let found: Vec<_> = binds.iter().map(|bind| (bind.is_recursive, bind.attributes)).collect();
            assert_eq!(found, [(true, libc::MOUNT_ATTR_RDONLY), (false, libc::MOUNT_ATTR_NODEV)]);
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn links_do_not_lead_out_of_the_root() {
        let directory = tempfile::tempdir().unwrap();
        let [rootfs, outside, source] = ["rootfs", "outside", "source"].map(|name| directory.path().join(name));
        let inside = rootfs.join(outside.strip_prefix("/").unwrap());
        [&outside, &inside, &rootfs.join("outside")].iter().for_each(|path| std::fs::create_dir_all(path).unwrap());
        std::fs::write(&source, "volume").unwrap();
        std::os::unix::fs::symlink(&outside, rootfs.join("absolute")).unwrap();
        std::os::unix::fs::symlink("../outside", rootfs.join("relative")).unwrap();
        let binds = ["/absolute/new/file", "/relative/file", "/a/../../b/file"].map(|destination| Bind {
            source: &source,
            destination: Path::new(destination),
            is_recursive: true,
            is_private: true,
            attributes: libc::MOUNT_ATTR_RDONLY,
        });
        detached::in_private_namespace(|| {
            mount_all(&binds, &rootfs).unwrap();
            for file in [inside.join("new/file"), rootfs.join("outside/file"), rootfs.join("b/file")] {
                assert_eq!(std::fs::read_to_string(&file)?, "volume");
                assert_eq!(std::fs::write(&file, "x").unwrap_err().kind(), io::ErrorKind::ReadOnlyFilesystem);
            }
            Ok(())
        })
        .unwrap();
        assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 0);
    }
}
