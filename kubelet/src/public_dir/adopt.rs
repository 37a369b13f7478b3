//! Connects plugins that were already running when the public directory was first mounted, as after an upgrade.
//!
//! Their containers have mounts of the directory that is now covered. Its socket directories are therefore mounted into
//! the kubelet's directory, until the next reboot, and the kubelet's directory is mounted over their `Bidirectional`
//! volumes.

use std::io;
use std::path::Path;

use nix::mount::{MsFlags, mount};

use super::entries;
use crate::logs::var_log::running::Covered;

/// The directories in which drivers mount volumes, before they are covered.
pub(super) struct Drivers(Vec<Covered>);

impl Drivers {
    /// Call it before `root` is mounted on `public`.
    pub fn take_sockets(public: &Path, root: &Path) -> io::Result<Self> {
        if entries(public)?.is_empty() || entries(&root.join("pods"))?.is_empty() {
            return Ok(Self(Vec::new()));
        }
        let shared = ["plugins_registry", "device-plugins", "pod-resources"].map(|name| public.join(name));
        for source in entries(&public.join("plugins"))?.into_iter().chain(shared) {
            let target = root.join(source.strip_prefix(public).unwrap_or(&source));
            let bind = || Ok(mount(Some(&source), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?);
            if util::fs::is_dir(&source)?
                && entries(&target)?.is_empty()
                && let Err(error) = util::fs::create_dir_all(&target).and_then(|()| bind())
            {
                tracing::warn!(source = %source.display(), %error, "a running plugin's Pod must be recreated");
            }
        }
        drop(util::fs::create_dir_all(root.join("plugins")));
        let covered = [public.to_owned(), public.join("pods"), public.join("plugins")];
        let found = covered.iter().filter_map(|path| util::fs::optional(Covered::at(path)).transpose());
        found.map(|covered| covered.map(Covered::only_bidirectional)).collect::<io::Result<_>>().map(Self)
    }

    /// Call it after that mount.
    pub fn give_mount(&self, cluster_id: &str) {
        self.0.iter().for_each(|covered| covered.mount_in_pods(cluster_id));
    }
}
