//! The network namespace that a cluster lives in: commands about it must see its links and reach its API, wherever they
//! are typed.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use datadir::layout::{Layout, write_or_keep};
use nix::sched::{CloneFlags, setns};

/// Where `ip netns` keeps namespaces that have names.
const NAMED: &str = "/run/netns";

/// Identity of a namespace: its inode.
fn inode(path: &Path) -> io::Result<Option<u64>> {
    Ok(unless_denied(util::fs::metadata(path))?.map(|meta| meta.ino()))
}

/// What a user may not see is of a namespace that the user could not enter either.
fn unless_denied<T>(found: io::Result<Option<T>>) -> io::Result<Option<T>> {
    found.or_else(|error| if error.kind() == ErrorKind::PermissionDenied { Ok(None) } else { Err(error) })
}

/// The name of the namespace that this process is in, if it has one.
fn own_name() -> io::Result<Option<PathBuf>> {
    let Some(own) = inode(Path::new("/proc/self/ns/net"))? else { return Ok(None) };
    for named in unless_denied(util::fs::list(NAMED).map(Some))?.unwrap_or_default() {
        if inode(&named.path)? == Some(own) {
            return Ok(Some(named.path));
        }
    }
    Ok(None)
}

/// Writes down where the cluster runs, so that it is found after a crash too.
pub fn remember(layout: &Layout) -> Result<()> {
    let network = own_name()?.map(|path| path.to_string_lossy().into_owned());
    let config = serde_json::json!({"networkNamespace": network});
    write_or_keep(&layout.started_as(), format!("{config:#}\n").as_bytes()).map(drop)
}

/// Goes where the cluster is. Must be called before any thread is started: it moves this thread only.
pub fn enter(layout: &Layout) -> Result<()> {
    let remembered = |bytes: Vec<u8>| -> Option<PathBuf> {
        let config: serde_json::Value = serde_json::from_slice(&bytes).ok()?;
        config["networkNamespace"].as_str().map(PathBuf::from)
    };
    let path = match layout.running()? {
        Some(pid) => Some(PathBuf::from(format!("/proc/{pid}/ns/net"))),
        None => unless_denied(util::fs::read(layout.started_as()))?.and_then(remembered),
    };
    let Some(path) = path else { return Ok(()) };
    let target = inode(&path)?;
    if target.is_none() || target == inode(Path::new("/proc/self/ns/net"))? {
        return Ok(());
    }
    let namespace = File::open(&path).with_context(|| format!("open network namespace {}", path.display()))?;
    setns(namespace, CloneFlags::CLONE_NEWNET).with_context(|| format!("enter network namespace {}", path.display()))
}
