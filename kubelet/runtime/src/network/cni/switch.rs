//! What the runtime does when it opens with another Pod network than before, or for the first time.
//!
//! Uninstalling a plugin leaves its configuration behind, so the built-in network records the files that it finds when
//! it takes over, and ignores them. Pods cannot move between networks, so those of the former one are retired.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::directory;
use crate::config::{Config, NetworkRole};
use crate::files;
use crate::state::{self, SandboxState};

/// In the runtime's directory. A node that has nothing to record has none.
const FILE: &str = "cni-switch.json";

/// Identifies one version of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    digest: String,
    /// Since the Unix epoch. File systems differ in precision, and a copy of the disk keeps at least this.
    modified_seconds: u64,
}

impl Stamp {
    pub fn new(text: &[u8], modified: SystemTime) -> Self {
        let modified_seconds = modified.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        Self { digest: distribution::digest_of(text), modified_seconds }
    }

    pub fn has_text_of(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// Whether a plugin has replaced the built-in network.
    is_replaced: bool,
    pub leftovers: BTreeMap<PathBuf, Stamp>,
}

impl Record {
    /// The record of the runtime in `root`. A missing or damaged one is empty.
    pub fn load(root: &Path) -> io::Result<Self> {
        Ok(files::read_json(&root.join(FILE))?.unwrap_or_default())
    }
}

/// Call it with the runtime's lock, before its sandboxes are loaded. It can be repeated after a crash.
pub(crate) fn apply(config: &Config) -> io::Result<()> {
    match record(config) {
        // A node must start on a full disk. The next start does what is left.
        Err(error) if files::is_full(&error) => {
            tracing::error!(%error, "failed to record the switch of the Pod network; free some space and restart cox");
            Ok(())
        }
        other => other,
    }
}

fn record(config: &Config) -> io::Result<()> {
    let Some(conf_dir) = &config.cni_conf_dir else { return Ok(()) };
    let old = Record::load(&config.root)?;
    // Every version writes this file when it opens. A node of an earlier one may be using what it has found.
    let is_new_node = !util::fs::exists(config.root.join("ipam.json"))?;
    let new = match config.network_role {
        NetworkRole::Replaced => {
            retire(config, |sandbox| sandbox.network.is_some())?;
            Record { is_replaced: true, leftovers: BTreeMap::new() }
        }
        NetworkRole::Fallback => Record { is_replaced: old.is_replaced, leftovers: BTreeMap::new() },
        NetworkRole::Primary { ignores_leftovers } if old.is_replaced || (is_new_node && ignores_leftovers) => {
            retire(config, |sandbox| !sandbox.plugged_ips.is_empty())?;
            // An oversized file is reported for each Pod, and must not keep the node from starting.
            let is_oversized = |error: &io::Error| error.kind() == io::ErrorKind::FileTooLarge;
            let found = directory::entries(conf_dir)?.filter(|entry| !entry.as_ref().is_err_and(is_oversized));
            let found = found.collect::<io::Result<Vec<_>>>()?.into_iter().filter(|entry| !entry.is_ours());
            Record { is_replaced: false, leftovers: found.map(|entry| (entry.path, entry.stamp)).collect() }
        }
        NetworkRole::Primary { .. } => return Ok(()),
    };
    if new == old {
        return Ok(());
    }
    files::replace_durably(&config.root.join(FILE), &serde_json::to_vec(&new)?)
}

fn retire(config: &Config, is_on_former_network: impl Fn(&SandboxState) -> bool) -> io::Result<()> {
    for entry in util::fs::list(config.root.join("sandboxes"))? {
        let directory = entry.path;
        let sandbox: Option<SandboxState> = state::load(&directory)?;
        if let Some(sandbox) = sandbox.filter(|sandbox| !sandbox.is_retired && is_on_former_network(sandbox)) {
            state::save(&directory, &SandboxState { is_retired: true, ..sandbox })?;
        }
    }
    Ok(())
}
