//! What is kept on disk of sandboxes and containers, for a core that comes after this one.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::core::image_volumes::ImageVolume;
use crate::cri::{ContainerConfig, PodSandboxConfig, User};
use crate::files;
use crate::shim::protocol::{Exit, Network};

pub const FILE: &str = "state.json";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SandboxState {
    pub id: String,
    pub config: PodSandboxConfig,
    /// Unix nanoseconds.
    pub created_at: i64,
    /// Its place in our own network.
    pub network: Option<Network>,
    /// The addresses that CNI plugins gave it instead.
    #[serde(default)]
    pub plugged_ips: Vec<String>,
    /// Written once it is whole; a sandbox without it was half-made and is removed.
    pub ready: bool,
    /// The Pod's control group was made here, so it is removed here.
    pub made_cgroup: bool,
    /// The node has switched to another Pod network. It is reported as not ready, so that the kubelet replaces it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retired: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ContainerRecord {
    pub id: String,
    pub sandbox_id: String,
    pub config: ContainerConfig,
    /// Unix nanoseconds.
    pub created_at: i64,
    pub image_id: String,
    /// `name@sha256:…`, or the image's id where it has no such name.
    pub image_ref: String,
    /// Chain ids; images keep what is named here.
    pub layers: Vec<String>,
    #[serde(default)]
    pub image_volumes: Vec<ImageVolume>,
    /// Absolute.
    pub log_path: String,
    pub cgroup: String,
    pub own_pid_namespace: bool,
    /// Signal number that asks it to end.
    pub stop_signal: i32,
    /// Who its first process is; `None` in what an earlier version left.
    #[serde(default)]
    pub user: Option<User>,
    /// The OCI runtime that runs it; `None` when its shim does.
    #[serde(default)]
    pub oci: Option<PathBuf>,
    /// Only in records of earlier releases, whose shims created the image's `VOLUME` paths.
    #[serde(default)]
    pub volume_paths: Vec<String>,
}

impl ContainerRecord {
    /// Whether the container's start and exit are synced to disk.
    pub fn is_durable(&self) -> bool {
        self.config.annotations.contains_key(crate::cri::DURABLE_STATE_ANNOTATION)
    }

    /// Replaces the saved record. One that may have been synced is never replaced by an unsynced one.
    pub fn update(&self, directory: &Path) -> std::io::Result<()> {
        let replace = if self.is_durable() { files::replace_durably } else { files::replace };
        replace(&directory.join(FILE), &serde_json::to_vec(self)?)
    }
}

/// What must be synced for the state in `directory` to survive a power cut.
pub fn paths_to_sync(directory: &Path) -> [PathBuf; 3] {
    [directory.join(FILE), directory.to_owned(), directory.join("..")]
}

pub fn save<T: Serialize>(directory: &Path, state: &T) -> std::io::Result<()> {
    files::replace(&directory.join(FILE), &serde_json::to_vec(state)?)
}

/// `None` when it is not there or not whole.
pub fn load<T: for<'a> Deserialize<'a>>(directory: &Path) -> std::io::Result<Option<T>> {
    files::read_json(&directory.join(FILE))
}

/// How the container ended, as its shim, or the core itself, left it.
pub fn load_exit(directory: &Path) -> std::io::Result<Option<Exit>> {
    files::read_json(&directory.join(crate::shim::EXIT_FILE))
}

pub fn save_exit(directory: &Path, exit: &Exit) -> std::io::Result<()> {
    files::replace(&directory.join(crate::shim::EXIT_FILE), &serde_json::to_vec(exit)?)
}
