//! Annotations for the behavior of Docker that a Pod or a Service cannot express. The conversion of a Compose file
//! writes them, and the kubelet and cluster DNS follow them. Anyone who can create a Pod can set them, so they allow
//! nothing that Pod Security restricts.

use serde::{Deserialize, Serialize};

/// On a Pod: [`PodOptions`] as JSON. Such a Pod also reaches its name server at 127.0.0.11.
pub const POD_ANNOTATION: &str = "coxswain/compose";
/// On a headless Service: [`Names`] as JSON.
pub const NAMES_ANNOTATION: &str = "coxswain/compose-names";
/// The node writes only where a container's mounts allow it. A mount below this path allows that to the node alone,
/// because the container does not get it.
pub const NODE_MOUNTS: &str = "/.cox-node-writes/";
/// Ends the name of the claim for an App's bind mounts. The node keeps its own records in the root of such a claim.
pub const BIND_MOUNTS_SUFFIX: &str = "-bind-mounts";
/// The resource limits that a Pod may set. The others, such as `rtprio`, let a process escape its cgroup's limits.
pub const ULIMITS: [&str; 11] =
    ["as", "core", "cpu", "data", "fsize", "locks", "memlock", "nofile", "nproc", "rss", "stack"];

/// How the container of a Compose service differs from its spec.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodOptions {
    /// The name of the container. Others, such as injected sidecars, are not affected.
    pub container: String,
    /// `USER[:GROUP]`, with at least one name. It replaces the image's user, and `runAsUser` wins over it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// A host name that is not a DNS label. See [`is_hostname`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ulimits: Vec<Ulimit>,
    /// Names that resolve to the Pod's node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub node_aliases: Vec<String>,
    /// The paths of the mounts whose volumes get the image's files and owner while they are empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filled: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub synced: Vec<SyncedPath>,
}

/// A resource limit. A negative value is unlimited.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Ulimit {
    /// One of [`ULIMITS`].
    pub name: String,
    pub soft: i64,
    pub hard: i64,
}

/// A file or directory in a claim that gets a release's files before the container starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SyncedPath {
    /// The Pod's volume of the claim.
    pub volume: String,
    /// Relative to the claim's root. It becomes a directory unless a source has a file of this path.
    pub path: String,
    /// The Pod's volume with the committed files, under their paths in the claim. A file that leaves it is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub committed: Option<String>,
    /// The same for files that Git ignores. They are never deleted, because the next checkout may not have them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignored: Option<String>,
}

/// Who can resolve the name of a Compose service, and under which other spellings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Names {
    pub project: String,
    /// Services of the same project resolve the name only if they are on one of these.
    pub networks: Vec<String>,
    /// In lower case. [`service_name`] turns each into the Service's name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spellings: Vec<String>,
}

/// The words of a name such as `my_db` or `db.internal`, joined with hyphens.
pub fn service_name(spelling: &str) -> String {
    let words = spelling.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-")
}

/// Whether the text can be a Pod's host name, and an entry of its `/etc/hosts`.
pub fn is_hostname(text: &str) -> bool {
    const MAX_BYTES: usize = 63;
    (1..=MAX_BYTES).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-.".contains(&it))
}
