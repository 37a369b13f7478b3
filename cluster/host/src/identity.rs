//! `identity.json` in the data directory: what makes this machine the same node when its host name, its address or the
//! directory's path changes.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use apiserver_auth::pki::machine_key::{MachineKey, common_name};
use datadir::layout::{Layout, is_full};
use datadir::state_file;
use serde::{Deserialize, Serialize};
use views::Value;

const FILE: &str = "identity.json";

/// This machine as a node. Not `Debug`: it holds a private key.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    pub node_name: String,
    /// The machine key, as PEM.
    pub machine_key: String,
    /// Where the data directory was when containers last ran from it.
    pub data_dir: PathBuf,
    /// The address that the cluster last accepted for this node.
    #[serde(default)]
    pub address: Option<IpAddr>,
}

impl Identity {
    /// Returns `None` until a cluster has accepted this machine, and for a directory of an earlier version.
    pub fn load(layout: &Layout) -> Result<Option<Self>> {
        state_file::read(&layout.dir().join(FILE)).map_err(|error| {
            let error = client::error::message(&*error);
            anyhow!("{error}\nhint: if the file is damaged, delete it; it is recreated from the node's certificates")
        })
    }

    /// Returns the saved identity, or a new one that is not saved yet.
    pub fn load_or_new(layout: &Layout, node_name: &str) -> Result<Self> {
        if let Some(identity) = Self::load(layout)? {
            return Ok(identity);
        }
        // An agent of an earlier version is known to the cluster only by its client certificate, so that key is kept.
        let machine_key = match read_pki(layout, "kubelet-client.key")?.filter(|key| MachineKey::from_pem(key).is_ok())
        {
            Some(key) => key,
            None => MachineKey::generate().context("generate the machine key")?,
        };
        let data_dir = path_in_sandboxes(layout)?.unwrap_or_else(|| layout.dir().to_owned());
        Ok(Self { node_name: node_name.to_owned(), machine_key, data_dir, address: None })
    }

    pub fn key(&self) -> Result<MachineKey> {
        MachineKey::from_pem(&self.machine_key).with_context(|| format!("load the machine key from {FILE}"))
    }

    /// Saves the identity. A full disk is not an error, because a cluster must start on one; the next start saves it.
    pub fn save(&self, layout: &Layout) -> Result<()> {
        match state_file::write(&layout.dir().join(FILE), self) {
            Err(error) if is_full(&error) => {
                tracing::warn!(error = client::error::message(&*error), "failed to save this machine's identity");
                Ok(())
            }
            result => result,
        }
    }

    /// Removes the saved identity, so that the machine can join under any name.
    pub fn forget(layout: &Layout) -> Result<()> {
        Ok(kubelet_runtime::remove_tree(&layout.dir().join(FILE))?)
    }
}

fn read_pki(layout: &Layout, file: &str) -> Result<Option<String>> {
    Ok(util::fs::read(layout.pki().join(file))?.and_then(|bytes| String::from_utf8(bytes).ok()))
}

/// Returns the name of the node that has run from this directory.
pub fn remembered_name(layout: &Layout) -> Result<Option<String>> {
    if let Some(identity) = Identity::load(layout)? {
        return Ok(Some(identity.node_name));
    }
    let name_in = |pem: Option<String>| Some(common_name(&pem?)?.strip_prefix("system:node:")?.to_owned());
    // The serving certificate is newer if an agent became a server. But a server writes one before it has a Node.
    let has_run_kubelet = util::fs::exists(layout.kubelet().join("secrets"))?;
    let (serving, client) = (read_pki(layout, "kubelet-server.crt")?, read_pki(layout, "kubelet-client.crt")?);
    Ok(name_in(serving).filter(|_| has_run_kubelet).or_else(|| name_in(client)))
}

views::view! {
    /// The runtime's `state.json` of a sandbox.
    struct Sandbox<'a> {
        config: SandboxConfig<'a>,
    }

    struct SandboxConfig<'a> {
        log_directory: Option<&'a str>,
    }
}

/// Returns the path that the directory had when its Pods were created, for a directory without a saved identity.
pub fn path_in_sandboxes(layout: &Layout) -> Result<Option<PathBuf>> {
    let path_in = |bytes: Vec<u8>| {
        let state: Value = serde_json::from_slice(&bytes).ok()?;
        let config = Sandbox::of(&state).config();
        let logs = Path::new(config.log_directory()?).parent()?;
        // The kubelet's configuration may put the logs anywhere, so check the path against the cgroup's name.
        let dir = logs.parent()?.parent()?;
        let cgroup = format!("cox-{}", layout.with_id_of(dir).cluster_id());
        config.json().to_string().contains(&cgroup).then(|| dir.to_owned())
    };
    for sandbox in util::fs::list(layout.runtime().join("sandboxes"))? {
        if let Some(path) = util::fs::read(sandbox.path.join("state.json"))?.and_then(path_in) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use apiserver_auth::pki::{Authority, LIFETIME, Profile};
    use jiff::Timestamp;

    use super::*;

    /// Writes a certificate as a version without `identity.json` left it, and returns its key.
    fn write_pair(layout: &Layout, file: &str, node: &str) -> String {
        let ca = Authority::generate("ca", LIFETIME, Timestamp::now()).unwrap();
        let ca = Authority::from_pem(&ca.certificate, &ca.key).unwrap();
        let pair = ca.issue(&Profile::client(&format!("system:node:{node}"), &[]), LIFETIME, Timestamp::now()).unwrap();
        std::fs::write(layout.pki().join(format!("{file}.crt")), pair.certificate).unwrap();
        std::fs::write(layout.pki().join(format!("{file}.key")), &pair.key).unwrap();
        pair.key
    }

    #[test]
    fn an_older_directory_keeps_the_name_and_key_of_its_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        let name = || remembered_name(&layout).unwrap();
        write_pair(&layout, "kubelet-server", "server");
        assert_eq!(name(), None, "no kubelet has run");
        let key = write_pair(&layout, "kubelet-client", "agent");
        assert_eq!(name().as_deref(), Some("agent"));
        std::fs::create_dir(layout.kubelet().join("secrets")).unwrap();
        assert_eq!(name().as_deref(), Some("server"));

        Identity::load_or_new(&layout, "saved").unwrap().save(&layout).unwrap();
        write_pair(&layout, "kubelet-client", "renewed");
        let identity = Identity::load_or_new(&layout, "other").unwrap();
        assert_eq!(name().as_deref(), Some("saved"));
        assert_eq!(identity.key().unwrap().id(), MachineKey::from_pem(&key).unwrap().id());
    }

    #[test]
    fn an_unreadable_certificate_or_key_gives_no_new_name_or_key() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        for file in ["kubelet-client.crt", "kubelet-client.key"] {
            std::fs::create_dir(layout.pki().join(file)).unwrap();
        }
        assert!(remembered_name(&layout).is_err() && Identity::load_or_new(&layout, "node").is_err());
    }

    #[test]
    fn a_damaged_file_is_an_error_with_a_hint() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        let error = remembered_name(&layout).unwrap_err().to_string();
        assert!(error.contains(FILE) && error.contains("\nhint: "), "{error}");
    }
}
