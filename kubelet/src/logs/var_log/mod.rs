//! Publishes the node's container logs at /var/log/pods and /var/log/containers, where log collectors expect them.
//!
//! The files stay in the data directory, on the file system that eviction watches, and running containers keep their
//! paths. /var/log/pods is a bind mount of their directory, because a symbolic link would not resolve in a Pod that
//! mounts only /var/log. It is read-only, because a read-only hostPath volume is not recursively so. The mount also
//! shows which node has the paths. /var/log/containers is a plain directory, so that inotify watches that were set
//! before the node started keep working.

pub(crate) mod mount_table;
pub(crate) mod running;

use std::ffi::OsStr;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result, bail};
use kubelet_runtime::syscall::{detached, mount};
use nix::mount::{MntFlags, umount2};
use nix::unistd::{AccessFlags, access};

use self::mount_table::Mount;
use super::links;

const ROOT: &str = "/var/log";
/// Beside the Pod log directory: the names of the directories that this node created in /var/log.
const CREATED: &str = "created-in-var-log";

/// One node's use of /var/log. All methods block.
#[derive(Clone, Debug)]
pub struct VarLog {
    root: PathBuf,
    /// The node's own Pod log directory. Its links are in `containers` beside it.
    source: PathBuf,
}

impl VarLog {
    /// For the node that keeps its logs in `pod_log_dir`.
    pub fn new(pod_log_dir: &Path) -> Self {
        Self { root: ROOT.into(), source: pod_log_dir.to_owned() }
    }

    fn pods(&self) -> PathBuf {
        self.root.join("pods")
    }

    pub(super) fn containers(&self) -> PathBuf {
        self.root.join("containers")
    }

    fn own_links(&self) -> PathBuf {
        self.source.with_file_name("containers")
    }

    fn is_mounted(&self) -> io::Result<bool> {
        is_same_directory(&self.pods(), &self.source)
    }

    /// Mounts the logs unless they are mounted, and links those of existing containers. Running Pods whose cgroup has
    /// `cluster_id` in its path get the mount too. Call it before the kubelet starts.
    ///
    /// # Errors
    /// Another kubelet or cluster has the paths, which are then left as they are, or /var/log cannot be written.
    pub fn publish(&self, cluster_id: &str) -> Result<()> {
        if self.is_mounted()? {
            self.create_directories()?;
            self.remove_dangling_links()?;
        } else {
            self.detach_deleted_source()?;
            self.require_unused()?;
            self.create_directories()?;
            // Before the mount, so that all links are created again, which is how inotify learns of their files.
            self.remove_dangling_links()?;
            self.mount(cluster_id)?;
        }
        for link in entries(&self.own_links())? {
            if let (Some(name), Some(log)) = (link.file_name(), link_target(&link)?)
                && util::fs::exists(&log)?
            {
                self.link(name, &log).with_context(|| format!("create a link in {}", self.containers().display()))?;
            }
        }
        Ok(())
    }

    /// Unmounts /var/log/pods if it is this node's. The links stay, as they do at a reboot.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn unmount(&self) -> Result<()> {
        // The log directory may also be a link to /var/log/pods, which is then no mount.
        if self.is_mounted()? && mount_at(&self.pods())?.is_some() { self.detach() } else { Ok(()) }
    }

    /// Removes this node's mount and links, and the directories that it created if they are empty.
    ///
    /// # Errors
    /// The mount or a link cannot be removed.
    pub fn remove(&self) -> Result<()> {
        let was_mounted = self.is_mounted()?;
        self.unmount()?;
        let own = entries(&self.own_links())?;
        let is_own = |link: &PathBuf| own.iter().any(|own| own.file_name() == link.file_name());
        let dangling = if was_mounted || !own.is_empty() { self.dangling_links()? } else { Vec::new() };
        for link in dangling.into_iter().filter(|link| was_mounted || is_own(link)) {
            links::remove_if_present(&link).with_context(|| format!("remove {}", link.display()))?;
        }
        // Otherwise another node has taken the paths since.
        if self.require_unused().is_ok() {
            let record = self.source.with_file_name(CREATED);
            let created = util::fs::read_to_string(&record)?.unwrap_or_default();
            for name in ["pods", "containers"].into_iter().filter(|name| created.lines().any(|line| line == *name)) {
                // Fails if another program has put files there.
                drop(fs::remove_dir(self.root.join(name)));
            }
            drop(fs::remove_file(record));
        }
        Ok(())
    }

    /// Links the log of a container that is about to start.
    pub(super) fn link_new(&self, name: &OsStr, log: &Path) -> io::Result<()> {
        // A collector that uses inotify looks at a link only when it appears, so its file must exist by then.
        match fs::File::options().write(true).create_new(true).mode(0o640).open(log) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => self.link(name, log),
        }
    }

    fn link(&self, name: &OsStr, log: &Path) -> io::Result<()> {
        // Otherwise the container was created with another `podLogsDir`.
        let Ok(relative) = log.strip_prefix(&self.source) else { return Ok(()) };
        links::replace(&self.pods().join(relative), &self.containers().join(name))
    }

    /// Fails if something else uses the paths. Empty directories and dangling links are what a reboot leaves.
    fn require_unused(&self) -> Result<()> {
        let (pods, containers) = (self.pods(), self.containers());
        for path in [&pods, &containers] {
            if let Some(target) = link_target(path)? {
                bail!("{} is a symbolic link to {}", path.display(), target.display());
            }
            if util::fs::metadata(path)?.is_some_and(|found| !found.is_dir()) {
                bail!("{} is not a directory", path.display());
            }
        }
        if let Some(mount) = mount_at(&pods)? {
            bail!(
                "{} is in use by another kubelet or cluster: {} is mounted there",
                pods.display(),
                mount.root.display()
            );
        }
        if is_same_directory(&containers, &self.own_links())? {
            bail!("{} is a mount of {}", containers.display(), self.own_links().display());
        }
        let is_log = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
        let dangling = self.dangling_links()?;
        let logs = entries(&containers)?.into_iter().filter(|path| is_log(path) && !dangling.contains(path));
        match entries(&pods)?.into_iter().chain(logs).next() {
            Some(entry) => bail!("{} belongs to another kubelet or cluster", entry.display()),
            None => Ok(()),
        }
    }

    fn create_directories(&self) -> Result<()> {
        let record = self.source.with_file_name(CREATED);
        for name in ["pods", "containers"] {
            let dir = self.root.join(name);
            if !util::fs::exists(&dir)? {
                util::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
                let created = util::fs::read_to_string(&record)?.unwrap_or_default();
                if !created.lines().any(|line| line == name) {
                    // On a full disk, a reset leaves the empty directory.
                    drop(fs::write(&record, format!("{created}{name}\n")));
                }
            }
        }
        let containers = self.containers();
        let writable = access(&containers, AccessFlags::W_OK).map_err(io::Error::from);
        writable.with_context(|| format!("write to {}", containers.display()))
    }

    fn mount(&self, cluster_id: &str) -> Result<()> {
        let pods = self.pods();
        let mount = || -> io::Result<()> {
            let (covered, has_logs) = (running::Covered::at(&pods)?, !entries(&self.source)?.is_empty());
            let tree = mount::clone_tree(&self.source)?;
            // Before it is attached, so that the copies that propagate are read-only too.
            detached::restrict(&tree, true)?;
            mount::attach_tree(&tree, &pods)?;
            detached::restrict_attached(&tree, true)?;
            // Without logs there are no Pods.
            if has_logs {
                covered.mount_in_pods(cluster_id);
            }
            Ok(())
        };
        mount().with_context(|| format!("mount {} on {}", self.source.display(), pods.display()))
    }

    /// Removes the mount of a data directory that was deleted without a reset.
    fn detach_deleted_source(&self) -> Result<()> {
        let is_stale = mount_at(&self.pods())?.is_some_and(|mount| mount.root.ends_with("pods/deleted"));
        if is_stale { self.detach() } else { Ok(()) }
    }

    fn detach(&self) -> Result<()> {
        let pods = self.pods();
        umount2(&pods, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)
            .with_context(|| format!("unmount {}", pods.display()))
    }

    /// The links to files below /var/log/pods that do not exist.
    fn dangling_links(&self) -> io::Result<Vec<PathBuf>> {
        let mut dangling = Vec::new();
        for link in entries(&self.containers())? {
            if let Some(target) = link_target(&link)?.filter(|target| target.starts_with(self.pods()))
                && !util::fs::exists(target)?
            {
                dangling.push(link);
            }
        }
        Ok(dangling)
    }

    fn remove_dangling_links(&self) -> Result<()> {
        let remove =
            |link: PathBuf| links::remove_if_present(&link).with_context(|| format!("remove {}", link.display()));
        self.dangling_links()?.into_iter().try_for_each(remove)
    }
}

/// The paths in a directory. A file has none.
pub(crate) fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match util::fs::list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(Vec::new()),
        listed => Ok(listed?.into_iter().map(|entry| entry.path).collect()),
    }
}

/// `None` if no symbolic link is at `path`.
pub(crate) fn link_target(path: &Path) -> io::Result<Option<PathBuf>> {
    match path.read_link() {
        Ok(target) => Ok(Some(target)),
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::EINVAL)) => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("read the link {}: {error}", path.display()))),
    }
}

/// Whether `path` itself, not what it links to, is the directory `other`.
fn is_same_directory(path: &Path, other: &Path) -> io::Result<bool> {
    let Some(one) = util::fs::symlink_metadata(path)? else { return Ok(false) };
    Ok(util::fs::metadata(other)?.is_some_and(|other| (one.dev(), one.ino()) == (other.dev(), other.ino())))
}

/// The topmost mount on this directory.
fn mount_at(dir: &Path) -> io::Result<Option<Mount>> {
    let Some(dir) = util::fs::optional(dir.canonicalize())? else { return Ok(None) };
    Ok(mount_table::read("thread-self")?.into_iter().rfind(|mount| mount.point == dir))
}

#[cfg(test)]
mod tests;
