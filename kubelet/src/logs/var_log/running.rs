//! Adds a new mount, such as that on /var/log/pods, to Pods that were running before it was made.
//!
//! A hostPath volume receives no later mounts by default. Without this, a log collector on an upgraded node would
//! see an empty directory until it is restarted.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use kubelet_runtime::syscall::fs::open_in_root;
use kubelet_runtime::syscall::{detached, mount, process};

use super::mount_table::{self, Location};

/// A directory that is about to be covered by a mount.
pub(crate) struct Covered {
    path: PathBuf,
    location: Option<Location>,
    /// Its device and inode numbers.
    identity: (u64, u64),
    only_bidirectional: bool,
}

impl Covered {
    /// Call it before mounting.
    pub fn at(path: &Path) -> io::Result<Self> {
        let (path, metadata) = (path.canonicalize()?, fs::metadata(path)?);
        let location = Location::of(&path, &mount_table::read("thread-self")?);
        Ok(Self { path, location, identity: (metadata.dev(), metadata.ino()), only_bidirectional: false })
    }

    /// Leaves out all volumes but the `Bidirectional` ones, for a mount that other containers must not write to.
    pub fn only_bidirectional(self) -> Self {
        Self { only_bidirectional: true, ..self }
    }

    /// Repeats the mount wherever a process of the cluster's cgroups still sees the covered directory.
    pub fn mount_in_pods(&self, cluster_id: &str) {
        let entries = util::fs::list("/proc").unwrap_or_else(|error| {
            tracing::warn!(%error, "running Pods will not see {} until they are recreated", self.path.display());
            Vec::new()
        });
        let pids = entries.iter().filter_map(|entry| entry.name.to_str()?.parse::<u32>().ok());
        let mut namespaces = BTreeSet::new();
        for pid in pids {
            if fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|groups| groups.contains(cluster_id))
                && fs::read_link(format!("/proc/{pid}/ns/mnt")).is_ok_and(|namespace| namespaces.insert(namespace))
                && let Err(error) = self.mount_in_process(pid)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(pid, %error, "a running Pod will not see {} until it is recreated", self.path.display());
            }
        }
    }

    fn mount_in_process(&self, pid: u32) -> io::Result<()> {
        let mut mounts = mount_table::read(&pid.to_string())?;
        mounts.retain(|mount| mount.is_bidirectional || !self.only_bidirectional);
        for path in self.location.iter().flat_map(|location| location.paths_in(&mounts)) {
            // The container controls its paths. They are resolved within its root, and the result is verified.
            let root = File::open(format!("/proc/{pid}/root"))?;
            let Ok(target) = open_in_root(&root, &path, libc::O_PATH | libc::O_DIRECTORY, 0) else { continue };
            let metadata = File::from(target.try_clone()?).metadata()?;
            if (metadata.dev(), metadata.ino()) != self.identity {
                continue;
            }
            let (namespace, tree) = (File::open(format!("/proc/{pid}/ns/mnt"))?.into(), mount::clone_tree(&self.path)?);
            detached::on_own_thread(|| {
                process::join_one(&namespace, libc::CLONE_NEWNS)?;
                if self.only_bidirectional {
                    // Otherwise the mount would also appear on the node, below the one that covers it.
                    nix::unistd::fchdir(&target)?;
                    mount::make_private(Path::new("."), false)?;
                }
                Ok(detached::attach_at(&tree, &target)?)
            })?;
        }
        Ok(())
    }
}
