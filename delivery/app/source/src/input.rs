//! What a caller passes to a poll or a run.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use app::{Id, Revision, Settings, Spec, Surroundings};
use app_compose::Pulled;
use serde::{Deserialize, Serialize};

use crate::artifacts::Artifact;

/// A Secret's decoded `data`.
pub type SecretData = BTreeMap<String, Vec<u8>>;

/// The Secrets that the spec names. One that it does not name is empty.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Secrets {
    /// Of `spec.secretRef`.
    pub source: SecretData,
    pub decryption: SecretData,
    pub push: SecretData,
    /// Of `spec.chart.secretRef`.
    pub chart: SecretData,
    pub variables: SecretData,
    pub build: SecretData,
    pub pull: SecretData,
}

/// An App, and its surroundings.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Input {
    pub id: Id,
    pub spec: Spec,
    pub secrets: Secrets,
    pub settings: Settings,
    /// This node's data directory, which needs root. Without it, programs run as the user, and a server builds.
    pub data_dir: Option<PathBuf>,
    pub cluster: Cluster,
    /// Whether a good release exists. It is Helm's `.Release.IsUpgrade`.
    pub upgrade: bool,
    /// Helm's `.Release.Revision` in an upgrade, where it is at least 2.
    #[serde(default)]
    pub helm_revision: u32,
    /// See [`crate::had_manifests`].
    pub had_manifests: bool,
    /// Whether the live release was generated for a lone Dockerfile.
    #[serde(default)]
    pub had_only_dockerfile: bool,
    /// See [`crate::service_hosts`].
    pub hosts: Vec<(String, IpAddr)>,
    /// Empty in a poll, and in the request of an earlier release's leader.
    #[serde(default)]
    pub owner: Owner,
    /// The claims that earlier releases use. A Compose file must not lose one by accident.
    #[serde(default)]
    pub claims: Vec<String>,
    #[serde(default)]
    pub surroundings: Surroundings,
    /// The name that the Compose project of `cox deploy` gives itself.
    #[serde(default)]
    pub compose_project: Option<String>,
    /// The values of an adopted Helm release, for a chart that the spec gives no values.
    #[serde(default)]
    pub inherited_values: Option<json::plain::Value>,
    /// Empty in a poll, and on a machine that is no node.
    #[serde(default)]
    pub guards: crate::guards::Guards,
    /// If set, nothing is tested or built.
    #[serde(default)]
    pub promoted: Option<crate::Promoted>,
}

impl Input {
    /// Only runs with the same value share cached commits, build steps and cache mounts.
    pub fn cache_scope(&self) -> String {
        format!("{}/{}/{}", self.id, self.owner.namespace_uid, self.owner.app_uid)
    }
}

/// Tells an App and its namespace from deleted ones that had the same names.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Owner {
    pub namespace_uid: String,
    /// Empty for `cox deploy`.
    pub app_uid: String,
    /// The App images that a Dockerfile may use. If `None`, all that have the namespace's name.
    pub images: Option<Vec<String>>,
}

/// What the steps know of the cluster.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Cluster {
    /// Such as `v1.36.0`.
    pub version: String,
    /// Helm's capabilities, such as `apps/v1` and `apps/v1/Deployment`.
    pub api_versions: Vec<String>,
    /// What a chart can look up.
    #[serde(default)]
    pub resources: Vec<Resource>,
    /// The addresses and CIDRs of nodes, Pods and Services, which steps must not reach.
    pub addresses: Vec<String>,
    /// Whether an Ingress can get a certificate by ACME.
    #[serde(default)]
    pub acme: bool,
    /// The user of `cox deploy` may not read whether it is.
    #[serde(default)]
    pub is_acme_unknown: bool,
    /// What the nodes that take Pods grant them. Equal limits are listed once.
    #[serde(default)]
    pub nodes: Vec<app_compose::NodeLimits>,
}

/// A kind that the cluster serves, in one version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Resource {
    pub api_version: String,
    pub kind: String,
    pub plural: String,
    pub is_namespaced: bool,
}

/// What to make a release of.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Source {
    /// A commit of `spec.url`, or a version of `spec.chart`.
    Revision(Revision),
    /// The same, but it stops after the fetch if there are images to build.
    RevisionWithoutBuild(Revision),
    /// A working directory. It is only read.
    Directory(PathBuf),
    /// The same, but nothing is tested or built. Images keep their names, and the release has none.
    DirectoryPreview(PathBuf),
    /// Only the images of a commit, for a leader of another architecture. The release is empty.
    Images(Revision),
    /// Nothing: these are pushed to the registry of `spec.push`. The release is empty.
    Indexes(Vec<Index>),
    /// Only these images of a directory that a client has uploaded, and the configuration of these pulled ones. The
    /// release is empty.
    Upload(PathBuf, Vec<Artifact>, Vec<Pulled>),
}

/// The build of one image for one architecture.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Variant {
    pub reference: String,
    /// The digest of its config.
    pub id: String,
    /// As its config has it, which need not be the architecture of the node that built it.
    pub architecture: String,
    /// In bytes, unpacked.
    pub size: u64,
}

/// The builds of one image for several architectures, and their common name.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Index {
    pub reference: String,
    pub variants: Vec<Variant>,
}

/// A one-line entry of a Secret, without the line break that `echo` or an editor adds. `None` if absent or empty.
pub fn entry(secret: &SecretData, name: &str) -> Option<String> {
    Some(String::from_utf8_lossy(secret.get(name)?).trim().to_owned()).filter(|text| !text.is_empty())
}
