//! A node's file tree: the host's, except for the places where a cluster keeps its state and settings.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use kubelet_runtime::syscall::mount;
use namespaces::isolation::{LAB_BIN as BIN, PULL_NETWORK};
use nix::mount::MsFlags;
use nix::sched::{CloneFlags, unshare};
use util::fs::{create_dir_all, is_dir, list};

use crate::cgroups::Hierarchy;

/// In a node: the host's folder with that program, whose own path may be hidden.
const PROGRAM_FOLDER: &str = "/run/cox-lab/program";
const ETC_LAYER: &str = "/run/cox-lab/etc";
const OPT_LAYER: &str = "/run/cox-lab/opt";
const CGROUPS: &str = "/sys/fs/cgroup";
/// The folders of which a node has its own, below its directory. Outside /etc and /opt, one that the host lacks is left
/// out, since its mount point would stay behind.
const OWN: [&str; 5] = ["var/lib", "var/log", "opt/cni", "etc/cox", "etc/cni"];
/// What a node needs of the host's hidden folders.
const SHARED: [&str; 2] = ["/var/lib/ca-certificates", "/sys/kernel/security"];

/// What differs between nodes. All paths are the host's.
pub struct Tree {
    pub node_dir: PathBuf,
    /// It has the same path in the node.
    pub data_dir: PathBuf,
    /// The host's data directories.
    pub hidden: Vec<PathBuf>,
    /// Names and contents of files in /etc.
    pub etc: Vec<(&'static str, String)>,
    pub cgroups: Vec<Hierarchy>,
    pub has_pull_network: bool,
}

/// A bind mount that is taken before its source is hidden.
struct Bind {
    tree: OwnedFd,
    target: PathBuf,
}

impl Bind {
    fn new(source: &Path, target: impl Into<PathBuf>) -> Result<Self> {
        let tree = mount::clone_tree(source).with_context(|| format!("open {}", source.display()))?;
        Ok(Self { tree, target: target.into() })
    }

    fn attach(self) -> Result<()> {
        let attached = create_dir_all(&self.target)
            .and_then(|()| Ok(mount::attach_tree(&self.tree, &self.target.canonicalize()?)?));
        attached.with_context(|| format!("mount {}", self.target.display()))
    }
}

impl Tree {
    /// Moves the calling thread into new mount, network, UTS and IPC namespaces for good, and builds the tree there.
    pub fn enter(&self) -> Result<()> {
        let program = std::env::current_exe().context("find the cox executable")?;
        let (folder, file) = program.parent().zip(program.file_name()).context("find the cox executable")?;
        let kinds =
            CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC;
        unshare(kinds).context("create namespaces")?;
        // The host's unmounts still arrive, so a node keeps none of its file systems busy.
        mount::receive_only().context("separate the mounts from the host's")?;
        kubelet_runtime::set_default_umask();

        let own = self.own_folders()?;
        let mut last = vec![Bind::new(&self.data_dir, &self.data_dir)?, Bind::new(folder, PROGRAM_FOLDER)?];
        for path in SHARED.iter().map(Path::new) {
            if is_dir(path)? {
                last.push(Bind::new(path, path)?);
            }
        }
        for hierarchy in self.cgroups.iter().filter(|hierarchy| hierarchy.mount_point.starts_with(CGROUPS)) {
            last.push(Bind::new(&hierarchy.directory, &hierarchy.mount_point)?);
        }

        for path in self.hidden.iter().map(PathBuf::as_path).chain(["/run", "/dev/shm"].map(Path::new)) {
            if is_dir(path)? && path.parent().is_some() {
                replace(path, "tmpfs", if path == Path::new("/dev/shm") { "mode=1777" } else { "mode=755" })?;
            }
        }
        replace_sys()?;
        self.overlay_etc()?;
        overlay_opt()?;
        for bind in own {
            detach(&bind.target)?;
            bind.attach()?;
        }
        last.into_iter().try_for_each(Bind::attach)?;
        let linked = create_dir_all(BIN)
            .and_then(|()| symlink(Path::new(PROGRAM_FOLDER).join(file), Path::new(BIN).join("cox")));
        linked.with_context(|| format!("create {BIN}/cox"))?;
        if self.has_pull_network {
            fs::write(PULL_NETWORK, "").with_context(|| format!("create {PULL_NETWORK}"))?;
            // This is the main thread's namespace.
            nix::mount::mount(Some("/proc/self/ns/net"), PULL_NETWORK, None::<&str>, MsFlags::MS_BIND, None::<&str>)
                .with_context(|| format!("mount {PULL_NETWORK}"))?;
        }
        Ok(())
    }

    fn own_folders(&self) -> Result<Vec<Bind>> {
        let (has_opt, mut binds) = (is_dir("/opt")?, Vec::new());
        for name in OWN {
            let (source, target) = (self.node_dir.join(name), Path::new("/").join(name));
            let is_overlaid = name.starts_with("etc/") || (name.starts_with("opt/") && has_opt);
            if is_overlaid || is_dir(&target)? {
                create_dir_all(&source).with_context(|| format!("create {}", source.display()))?;
                binds.push(Bind::new(&source, target)?);
            }
        }
        Ok(binds)
    }

    fn overlay_etc(&self) -> Result<()> {
        let [upper, work] = ["upper", "work"].map(|name| format!("{ETC_LAYER}/{name}"));
        // In the upper layer, these replace the host's entries even if those are links.
        for folder in [&format!("{upper}/cox"), &format!("{upper}/cni"), &work] {
            create_dir_all(folder).with_context(|| format!("create {folder}"))?;
        }
        for (name, text) in &self.etc {
            fs::write(format!("{upper}/{name}"), text).with_context(|| format!("write the node's /etc/{name}"))?;
        }
        mount_new(Path::new("/etc"), "overlay", &format!("lowerdir=/etc,upperdir={upper},workdir={work}"))
    }
}

/// Gives the node a mount point for its /opt/cni if the host has none. The folders in /opt stay the host's.
fn overlay_opt() -> Result<()> {
    let opt = Path::new("/opt");
    if !is_dir(opt)? || is_dir(opt.join("cni"))? {
        return Ok(());
    }
    let folders = list(opt)?.into_iter().filter(|entry| entry.kind.is_dir()).map(|entry| entry.path);
    let folders: Vec<Bind> = folders.map(|path| Bind::new(&path, &path)).collect::<Result<_>>()?;
    let [upper, work] = ["upper", "work"].map(|name| format!("{OPT_LAYER}/{name}"));
    for folder in [&format!("{upper}/cni"), &work] {
        create_dir_all(folder).with_context(|| format!("create {folder}"))?;
    }
    mount_new(opt, "overlay", &format!("lowerdir=/opt,upperdir={upper},workdir={work}"))?;
    folders.into_iter().try_for_each(Bind::attach)
}

/// Mounts a sysfs that shows the node's links, with an empty folder for its cgroups.
fn replace_sys() -> Result<()> {
    // With cgroup v1, such as `cpu` for `cpu,cpuacct`.
    let links = list(CGROUPS)?.into_iter().filter(|entry| entry.kind.is_symlink());
    let links = links.map(|entry| Ok((entry.path.read_link()?, entry.path))).collect::<Result<Vec<_>>>()?;
    replace(Path::new("/sys"), "sysfs", "")?;
    mount_new(Path::new(CGROUPS), "tmpfs", "mode=755")?;
    links.iter().try_for_each(|(to, path)| symlink(to, path).with_context(|| format!("create {}", path.display())))
}

/// A covered mount would stay in the node's mount table, and mislead its kubelet.
fn detach(path: &Path) -> Result<()> {
    mount::detach_below(path).with_context(|| format!("unmount {} in the node", path.display()))
}

fn replace(path: &Path, kind: &str, options: &str) -> Result<()> {
    detach(path)?;
    mount_new(path, kind, options)
}

fn mount_new(path: &Path, kind: &str, options: &str) -> Result<()> {
    nix::mount::mount(Some(kind), path, Some(kind), MsFlags::empty(), Some(options))
        .with_context(|| format!("mount {kind} on {}", path.display()))
}
