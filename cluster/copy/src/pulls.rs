//! Gives a copy's nodes the host's registries file and logins, which a backup does not hold.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use config::registries::Registries;
use lab::Node;

use crate::data::write_file;

/// A node has its own folder here, and sees the host's other files.
const CONFIG_DIR: &str = "/etc/cox";
/// In a data directory.
const LOGINS: &str = "kubelet/config.json";

/// The variables by which a kubelet finds Docker's logins.
pub fn variables() -> BTreeMap<String, String> {
    let path = |name| Some(std::path::absolute(std::env::var_os(name)?).ok()?.to_str()?.to_owned());
    ["HOME", "DOCKER_CONFIG"].into_iter().filter_map(|name| Some((name.to_owned(), path(name)?))).collect()
}

/// The host's registries file and the certificates that it names.
pub fn registry_files() -> Result<Vec<PathBuf>> {
    Registries::default().settings().files().map_err(|error| anyhow!(error))
}

/// Copies the files that are hidden from the node. `data_dir` is the host's.
pub fn configure(node: &Node<'_>, data_dir: &Path, registry_files: &[PathBuf]) -> Result<()> {
    let copy = |from: &Path, to: PathBuf| {
        write_file(&to, &fs::read(from).with_context(|| format!("read {}", from.display()))?)
    };
    for path in registry_files {
        if let Some(name) = path.strip_prefix(CONFIG_DIR).ok().filter(|name| volume_transfer::archive::is_plain(name)) {
            copy(path, node.config_dir().join(name))?;
        }
    }
    let logins = data_dir.join(LOGINS);
    if util::fs::exists(&logins)? { copy(&logins, node.data_dir().join(LOGINS)) } else { Ok(()) }
}
