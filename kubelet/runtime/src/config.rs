//! What the runtime core is told when it opens.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use crate::images::{Mirror, RegistrySettings};

/// The part that the built-in Pod network plays on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkRole {
    /// It is the node's network, and CNI plugins may chain or delegate to it.
    Primary {
        /// Whether a new node ignores the configurations that it finds, because other software may have left them.
        ignores_leftovers: bool,
    },
    /// The user expects a plugin, so every configuration counts. The node keeps its Pod gateway address.
    Fallback,
    /// A plugin has taken its place. No Pod stays on it, and the node has no address in its Pod CIDR.
    Replaced,
}

#[derive(Clone, Debug)]
pub struct Config {
    /// Where background work reports its failures.
    pub failures: util::failures::Failures,
    /// DIR/runtime: images, sandboxes and containers.
    pub root: PathBuf,
    /// The directory of the image store, if the core shares another core's instead of having one in `root`.
    pub image_root: Option<PathBuf>,
    /// The core's sandboxes end with its process, and it has no Pod network. It opens and resets faster.
    pub transient: bool,
    /// DIR/run: the shims' sockets.
    pub run_directory: PathBuf,
    /// The cluster's short id, 8 hexadecimal digits: begins the names of links.
    pub cluster_id: String,
    /// The control group that everything of this cluster is below, `cox-ID`.
    pub cgroup_root: String,
    pub mirrors: Vec<Mirror>,
    pub registries: RegistrySettings,
    /// Program and first arguments that run [`crate::shim::main`]: this binary itself.
    pub shim: Vec<OsString>,
    /// Of the Pods' links.
    pub mtu: u32,
    /// Nameservers and search domains for Pods whose sandbox has none of its own.
    pub resolv_conf: PathBuf,
    /// OCI runtimes' programs, by the handlers that RuntimeClasses name.
    pub handlers: BTreeMap<String, PathBuf>,
    /// Whether well-known OCI runtimes that are installed become handlers too.
    pub detects_handlers: bool,
    /// While a network configuration lies here, new Pods are connected by CNI plugins.
    pub cni_conf_dir: Option<PathBuf>,
    /// Where those are looked for.
    pub cni_bin_dirs: Vec<PathBuf>,
    /// Without a network configuration the network is not ready, and the built-in one is not used.
    pub requires_cni: bool,
    /// How the built-in network relates to the configurations in `cni_conf_dir`.
    pub network_role: NetworkRole,
    /// How long a shim, a plugin or an OCI runtime may take for one request.
    pub patience: Duration,
}

impl Config {
    /// The usual places below a cluster's data directory.
    pub fn new(data_directory: &std::path::Path, cluster_id: &str) -> Config {
        Config {
            failures: util::failures::Failures::default(),
            root: data_directory.join("runtime"),
            image_root: None,
            transient: false,
            run_directory: data_directory.join("run"),
            cluster_id: cluster_id.to_owned(),
            cgroup_root: format!("cox-{cluster_id}"),
            mirrors: Vec::new(),
            registries: RegistrySettings::default(),
            shim: vec!["/proc/self/exe".into(), "shim".into()],
            mtu: 1500,
            resolv_conf: "/etc/resolv.conf".into(),
            handlers: BTreeMap::new(),
            detects_handlers: false,
            cni_conf_dir: None,
            cni_bin_dirs: Vec::new(),
            requires_cni: false,
            network_role: NetworkRole::Fallback,
            patience: Duration::from_secs(120),
        }
    }

    pub(crate) fn image_directory(&self) -> &std::path::Path {
        self.image_root.as_ref().unwrap_or(&self.root)
    }

    pub(crate) fn socket_directory(&self) -> PathBuf {
        self.run_directory.join("shim")
    }

    pub(crate) fn sandbox_directory(&self, id: &str) -> PathBuf {
        self.root.join("sandboxes").join(id)
    }

    pub(crate) fn container_directory(&self, id: &str) -> PathBuf {
        self.root.join("containers").join(id)
    }
}
