//! Checks what kind of machine a data directory belongs to.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use datadir::layout::Layout;

/// Fails if the caller may not read the data directory, which would otherwise look empty. It need not exist.
pub fn require_access(dir: &Path, command: &str) -> Result<()> {
    // A directory that existed before the cluster, such as a mount point, may itself be readable.
    let is_denied = |path: &Path| util::fs::list(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    if is_denied(dir) || is_denied(&dir.join("pki")) {
        bail!("`cox {command}` needs root to read {}\nhint: run `sudo cox {command}`", dir.display());
    }
    Ok(())
}

/// Fails unless the caller can read the certificates of a server or agent in `layout`.
pub fn require_node(layout: &Layout, command: &str) -> Result<()> {
    require_access(layout.dir(), command)?;
    let dir = layout.dir().display();
    match std::fs::metadata(layout.pki().join("ca.crt")) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            bail!("there is no cluster in {dir}\nhint: pass --data-dir if it is in another directory")
        }
        Err(error) => Err(error).with_context(|| format!("read {dir}")),
    }
}

/// Fails unless `layout` is a server's, running or not.
pub fn require_server(layout: &Layout, command: &str) -> Result<()> {
    require_node(layout, command)?;
    if !util::fs::exists(layout.pki().join("ca.key"))? {
        bail!("cannot run `cox {command}`: this machine is an agent\nhint: run the command on a server");
    }
    Ok(())
}
