//! What a render must know of the App's namespace and of its live release.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The default is an App without a release, in a namespace of which nothing is known.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Surroundings {
    /// The claims that have the App's labels. They include those that a release or a deletion has left behind.
    pub own_claims: Vec<String>,
    /// All claims of the namespace. `None` if they may not be listed.
    pub all_claims: Option<Vec<String>>,
    /// The node of each claim whose volume is a directory of that node.
    pub claim_nodes: BTreeMap<String, String>,
    /// The namespace's name.
    pub namespace: String,
    /// Whether a `hostPort` is left out, because Pod Security would refuse it.
    pub forbids_host_ports: bool,
    /// The Compose services of the live release.
    pub workloads: Vec<ComposeWorkload>,
    /// The names that the manifests of the live release have for its built images.
    pub built_images: Vec<String>,
    /// The live release's objects as `KIND NAME`, if it is so old that some may come from example manifests.
    pub unmigrated_objects: Vec<String>,
}

/// The Deployment or Job of a Compose service.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ComposeWorkload {
    pub name: String,
    pub image: String,
    /// The value of [`crate::COMPOSE_ANNOTATION`], which a release of version 0.3 lacks.
    pub record: Option<String>,
    /// Only for a workload as version 0.3 converted it: the paths of its mounts, each with its claim if it has one.
    pub unmigrated_mounts: Option<BTreeMap<String, Option<String>>>,
}
