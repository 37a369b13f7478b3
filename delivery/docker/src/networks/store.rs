//! The files of networks and sandboxes: one JSON document each.

use std::path::{Path, PathBuf};

use kubelet_runtime::files;
use serde::de::DeserializeOwned;

use super::record::Network;
use super::state::Sandbox;
use crate::error::{During, Result};

pub(super) struct Store {
    networks: PathBuf,
    sandboxes: PathBuf,
}

impl Store {
    pub fn open(directory: &Path) -> Result<Self> {
        let store = Self { networks: directory.to_owned(), sandboxes: directory.join("sandboxes") };
        files::private_directory(&store.sandboxes).during("open the networks")?;
        Ok(store)
    }

    pub fn networks(&self) -> Result<Vec<Network>> {
        read_all(&self.networks)
    }

    pub fn save_network(&self, network: &Network) -> Result<()> {
        let operation = format!("save network {}", network.name);
        let content = serde_json::to_vec(network).during(&operation)?;
        files::replace_durably(&file(&self.networks, &network.id), &content).during(operation)
    }

    pub fn remove_network(&self, network: &Network) -> Result<()> {
        files::remove(&file(&self.networks, &network.id)).during(format_args!("remove network {}", network.name))
    }

    pub fn sandboxes(&self) -> Result<Vec<Sandbox>> {
        read_all(&self.sandboxes)
    }

    /// Not synced, because a power cut ends the container too.
    pub fn save_sandbox(&self, sandbox: &Sandbox) -> Result<()> {
        let operation = "save the container's network state";
        let content = serde_json::to_vec(sandbox).during(operation)?;
        files::replace(&file(&self.sandboxes, &sandbox.request.container_id), &content).during(operation)
    }

    pub fn remove_sandbox(&self, container: &str) -> Result<()> {
        files::remove(&file(&self.sandboxes, container)).during("remove the container's network state")
    }
}

fn file(directory: &Path, id: &str) -> PathBuf {
    directory.join(format!("{id}.json"))
}

/// A damaged file is skipped, so that it cannot keep the engine from starting. An empty one is what a power cut leaves.
fn read_all<T: DeserializeOwned>(directory: &Path) -> Result<Vec<T>> {
    let mut all = Vec::new();
    for util::fs::Entry { path, .. } in util::fs::list(directory).during("read the networks")? {
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let content = std::fs::read(&path).during(format_args!("read {}", path.display()))?;
        match serde_json::from_slice(&content) {
            Ok(value) => all.push(value),
            Err(_) if content.iter().all(|byte| *byte == 0) => _ = files::remove(&path),
            Err(error) => tracing::warn!(path = %path.display(), %error, "skipping a damaged network record"),
        }
    }
    Ok(all)
}
