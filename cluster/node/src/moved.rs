//! Takes over a data directory that was moved or copied to another path.
//!
//! Running containers hold the old path, and the names of their cgroups, links and rules derive from it. So they are
//! stopped, as by a reboot, and their records are rewritten so that their logs and exit codes stay available. Each step
//! can be repeated, and the new path is saved last.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use config::args::node::{CoreArgs, NodeArgs};
use datadir::layout::{Layout, write_private};
use host::identity::{Identity, path_in_sandboxes, remembered_name};
use host::progress::Progress;
use host::{block, mounts, netif};
use serde_json::Value;

use crate::components;

/// The longest grace period that a container gets.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Adapts the directory to its path if that has changed. The caller holds its lock.
///
/// # Errors
/// The directory is a copy of one that is in use on this machine.
pub fn follow(layout: &Layout, progress: &Progress) -> Result<()> {
    let Some(old) = old_path(layout)? else { return Ok(()) };
    let (from, to) = (old.display(), layout.dir().display());
    let occupant = Occupant::of(layout, &old).with_context(|| format!("inspect the former data directory {from}"))?;
    if let Occupant::Original(original) = &occupant
        && original.is_taken()?
    {
        bail!(
            "cannot start: {to} is a copy of {from}, which is in use\nhint: stop that one with `cox down --pods \
             --data-dir {from}` and copy it again"
        );
    }
    progress.reached(&format!("the data directory moved from {from}; restarting its Pods"));
    let former = layout.with_id_of(&old);
    let runs_pods = match &occupant {
        Occupant::Nothing => Some(&former),
        // A copy has no working sockets.
        Occupant::Original(original) => Some(original),
        Occupant::OtherNode => None,
    };
    if let Some(runs_pods) = runs_pods {
        // What does not stop here is killed next.
        if let Err(error) = components::stop_pods(runs_pods, STOP_TIMEOUT) {
            let error = client::error::message(&*error);
            progress.reached(&format!("killing the Pods instead of stopping them: {error}"));
        }
        remove_kernel_state(&former).with_context(|| format!("remove the containers and network rules of {from}"))?;
    }
    let change = Change { from: &old, to: layout.dir(), old_id: former.cluster_id(), new_id: layout.cluster_id() };
    change.apply(layout).with_context(|| format!("update the paths in {to}"))?;
    match Identity::load(layout)? {
        Some(identity) => Identity { data_dir: layout.dir().to_owned(), ..identity }.save(layout),
        None => Ok(()),
    }
}

/// For `cox reset`: removes what a directory that was moved, not copied, left in the kernel under its old path.
pub fn clean_up(layout: &Layout) -> Result<()> {
    // A damaged identity must not prevent a reset.
    match old_path(layout).ok().flatten().filter(|old| matches!(Occupant::of(layout, old), Ok(Occupant::Nothing))) {
        Some(old) => remove_kernel_state(&layout.with_id_of(&old)),
        None => Ok(()),
    }
}

fn old_path(layout: &Layout) -> Result<Option<PathBuf>> {
    let last = match Identity::load(layout)? {
        Some(identity) => Some(identity.data_dir),
        None => path_in_sandboxes(layout)?,
    };
    Ok(last.filter(|last| last != layout.dir()))
}

/// What is at the directory's old path now.
enum Occupant {
    /// No data directory, or this one through a symbolic link or a bind mount.
    Nothing,
    /// The directory that this one was copied from.
    Original(Layout),
    /// A directory that was created there since. The containers and network rules of that path are its own.
    OtherNode,
}

impl Occupant {
    fn of(layout: &Layout, old: &Path) -> Result<Self> {
        let inode = |dir: &Path| util::fs::metadata(dir).map(|found| found.map(|meta| (meta.dev(), meta.ino())));
        let found = inode(old)?;
        if found.is_none() || found == inode(layout.dir())? {
            return Ok(Self::Nothing);
        }
        let other = Layout::at(old)?;
        if !other.is_ours()? {
            return Ok(Self::Nothing);
        }
        let key = |layout: &Layout| Identity::load(layout).map(|found| found.map(|identity| identity.machine_key));
        // A directory of an earlier version has no machine key.
        let ca = |layout: &Layout| util::fs::read_to_string(layout.pki().join("ca.crt"));
        Ok(match key(layout)?.zip(key(&other)?).or(ca(layout)?.zip(ca(&other)?)) {
            Some((ours, theirs)) if ours != theirs => Self::OtherNode,
            _ => Self::Original(other),
        })
    }
}

/// The entries of these directories. A file among them has none.
fn entries(directories: impl IntoIterator<Item = PathBuf>) -> Result<Vec<util::fs::Entry>> {
    let mut all = Vec::new();
    for directory in directories {
        match util::fs::list(directory) {
            Err(error) if error.kind() == ErrorKind::NotADirectory => {}
            listed => all.extend(listed?),
        }
    }
    Ok(all)
}

fn remove_kernel_state(former: &Layout) -> Result<()> {
    // With a root that does not exist, images and records are kept.
    let config = components::runtime_config(former, &CoreArgs::default());
    kubelet_runtime::reset(&kubelet_runtime::Config { root: config.root.join("none"), ..config })?;
    docker_engine::lifecycle::remove_kernel_state(former)?;
    kubelet::remove_slices(&format!("/cox-{}", former.cluster_id()))?;
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the async runtime")?;
    block::on(&runtime, Box::pin(kube_proxy::cleanup(&former.cluster_id())))?;
    kubelet::unmount_public_dir(&former.kubelet())?;
    mounts::detach_mounts(&former.kubelet().join("pods"))
}

/// What is replaced in the directory's records.
struct Change<'a> {
    from: &'a Path,
    to: &'a Path,
    old_id: String,
    new_id: String,
}

impl Change<'_> {
    fn apply(&self, layout: &Layout) -> Result<()> {
        let pods = entries([layout.kubelet().join("pods")])?;
        let plugins = entries(pods.into_iter().map(|pod| pod.path.join("volumes")))?;
        let found = entries(plugins.into_iter().map(|it| it.path).chain([layout.dir().join("log/containers")]))?;
        for link in found.into_iter().filter(|it| it.kind.is_symlink()).map(|it| it.path) {
            let target = fs::read_link(&link).with_context(|| format!("read the link {}", link.display()))?;
            if let Some(target) = self.path(&target) {
                let relink = fs::remove_file(&link).and_then(|()| std::os::unix::fs::symlink(target, &link));
                relink.with_context(|| format!("replace the link {}", link.display()))?;
            }
        }
        for directory in entries(["containers", "sandboxes"].map(|kind| layout.runtime().join(kind)))? {
            let file = directory.path.join("state.json");
            // The runtime removes what has no complete record.
            let Some(mut state) = util::fs::read(&file)?.and_then(|text| serde_json::from_slice(&text).ok()) else {
                continue;
            };
            self.rewrite(&mut state);
            write_private(&file, state.to_string().as_bytes())?;
        }
        Ok(())
    }

    /// Returns the new location of a path that is below the old directory.
    fn path(&self, path: &Path) -> Option<PathBuf> {
        let is_rewritten = self.to.starts_with(self.from) && path.starts_with(self.to);
        path.strip_prefix(self.from).ok().filter(|_| !is_rewritten).map(|rest| self.to.join(rest))
    }

    fn rewrite(&self, value: &mut Value) {
        match value {
            Value::String(text) => {
                *text = match self.path(Path::new(text)) {
                    Some(path) => path.to_string_lossy().into_owned(),
                    None => text.replace(&format!("cox-{}", self.old_id), &format!("cox-{}", self.new_id)),
                }
            }
            Value::Array(items) => items.iter_mut().for_each(|item| self.rewrite(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.rewrite(field)),
            _ => {}
        }
    }
}

/// Adapts the data directory to what changed since the last start, and reports it. The caller holds its lock and has
/// not entered an async runtime.
pub fn adapt(layout: &Layout, args: &NodeArgs, progress: &Progress) -> Result<()> {
    if let Some(name) = remembered_name(layout)?.filter(|_| args.node_name.is_none())
        && let Ok(host) = netif::host_name()
        && host != name
    {
        progress.reached(&format!("keeping the node name {name}; the host name is {host}"));
    }
    follow(layout, progress)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_copy_of_this_directory_is_its_original() {
        let dir = tempfile::tempdir().unwrap();
        let [layout, other] = ["new", "old"].map(|name| Layout::create(&dir.path().join(name)).unwrap());
        let occupant = |name: &str| Occupant::of(&layout, &dir.path().join(name)).unwrap();
        std::os::unix::fs::symlink("new", dir.path().join("link")).unwrap();
        assert!(matches!(occupant("missing"), Occupant::Nothing));
        assert!(matches!(occupant("link"), Occupant::Nothing));
        std::os::unix::fs::symlink("loop", dir.path().join("loop")).unwrap();
        assert!(Occupant::of(&layout, &dir.path().join("loop")).is_err());

        fs::write(layout.pki().join("ca.crt"), "ours").unwrap();
        fs::write(other.pki().join("ca.crt"), "theirs").unwrap();
        assert!(matches!(occupant("old"), Occupant::OtherNode));
        fs::write(other.pki().join("ca.crt"), "ours").unwrap();
        assert!(matches!(occupant("old"), Occupant::Original(_)));

        let identity = Identity::load_or_new(&layout, "n1").unwrap();
        identity.save(&layout).unwrap();
        Identity::load_or_new(&other, "n1").unwrap().save(&other).unwrap();
        assert!(matches!(occupant("old"), Occupant::OtherNode));
        identity.save(&other).unwrap();
        assert!(matches!(occupant("old"), Occupant::Original(_)));
    }

    #[test]
    fn paths_and_cgroups_are_rewritten_once() {
        for to in ["/srv/cox", "/var/lib/cox/data", "/var/lib"] {
            let (old_id, new_id) = ("0123abcd".to_owned(), "4567cdef".to_owned());
            let change = Change { from: Path::new("/var/lib/cox"), to: Path::new(to), old_id, new_id };
            let mut state = json!({"log": "/var/lib/cox/log/0.log", "other": ["/var/lib/cox2", "/cox-0123abcd/pod"]});
            let expected = json!({"log": format!("{to}/log/0.log"), "other": ["/var/lib/cox2", "/cox-4567cdef/pod"]});
            for _ in 0..2 {
                change.rewrite(&mut state);
                assert_eq!(state, expected, "{to}");
            }
        }
    }
}
