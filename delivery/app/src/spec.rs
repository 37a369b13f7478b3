//! An App's `spec`. Fields have Flux's names where it has one. Durations are in Go's notation, such as `1m30s`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::checks::Checks;
use crate::promotion::Promotion;

/// `url` or `chart` is set. With both, the repository only supplies the chart's `values_files`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Spec {
    /// The Git repository.
    pub url: Option<String>,
    /// The repository's default branch if absent.
    #[serde(rename = "ref")]
    pub reference: Option<Reference>,
    /// Credentials for `url` or `chart`: `username` and `password`, `bearerToken`, or `identity` and `known_hosts`;
    /// and `ca.crt`.
    pub secret_ref: Option<SecretRef>,
    /// The directory of the manifests, in the repository.
    pub path: Option<String>,
    /// A chart from a Helm repository or an OCI registry.
    pub chart: Option<Chart>,
    /// Values for a Helm chart.
    pub values: Option<serde_json::Value>,
    /// More values files for a chart in the repository, relative to its root. Later ones win, and `values` last.
    pub values_files: Vec<String>,
    /// The time between polls.
    pub interval: Option<String>,
    /// How long the rollout, and each hook, may take.
    pub timeout: Option<String>,
    /// How long a finished rollout must be free of problems.
    pub settle: Option<String>,
    pub suspend: bool,
    /// Whether objects that left the manifests are deleted. True if absent.
    pub prune: Option<bool>,
    /// What deleting the App does to its objects: `Delete`, `Orphan`, or, if absent, `MirrorPrune`.
    pub deletion_policy: Option<String>,
    /// Whether a failed rollout is undone. True if absent.
    pub rollback: Option<bool>,
    /// Whether existing objects that no other App owns are taken over.
    pub adopt: bool,
    /// If absent, the controller creates one and binds it to `role` in the App's namespace.
    pub service_account_name: Option<String>,
    /// The ClusterRole of the default ServiceAccount: `edit` if absent, or `admin`.
    pub role: Option<String>,
    /// The images to build. If empty, those of `skaffold.yaml`, or else the root Dockerfile.
    pub artifacts: Vec<Artifact>,
    /// Whether images are tested and built. True if absent.
    pub build: Option<bool>,
    pub push: Option<Push>,
    /// The Ingress host of an App without manifests.
    pub host: Option<String>,
    pub decryption: Option<Decryption>,
    pub webhook: Option<Webhook>,
    pub commit_status: Option<CommitStatus>,
    pub checks: Checks,
    // The fields below are left out while unset, so that the hash of an older App's spec stays the same.
    /// The environment of an App without manifests. For a Compose file, it is what the shell is to `docker compose`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<String, String>,
    /// Each entry is a further variable, and wins over one in `variables`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_variables: Option<SecretSource>,
    /// By Compose service. An App without manifests has one service, with the App's name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub replicas: BTreeMap<String, u32>,
    /// Ingress hosts in addition to `host`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<Host>,
    /// Values for `ARG`, in every image.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub build_args: BTreeMap<String, String>,
    /// Each entry is a secret for `RUN --mount=type=secret`, with the entry's name as its ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub build_secrets: Option<SecretSource>,
    /// Logins for base images and chart dependencies, of the type `kubernetes.io/dockerconfigjson`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pull: Option<SecretSource>,
    /// The source is not polled and nothing is built, so only a promotion or a rollback changes the revision.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub promote_only: bool,
    /// The release that `cox app promote` gave the App last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion>,
}

/// A field whose content is in a Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SecretSource {
    pub secret_ref: SecretRef,
}

/// A host name that the Ingress routes to an App without manifests, or to a Compose service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Host {
    pub name: String,
    /// May be absent if only one service publishes a port.
    pub service: Option<String>,
    /// The container's port. May be absent if the service has only one.
    pub port: Option<u16>,
}

/// Names a Secret in the App's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct SecretRef {
    pub name: String,
}

/// What to follow. At most one is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Reference {
    pub branch: Option<String>,
    /// A tag, or a pattern with `*` of which the highest version is taken.
    pub tag: Option<String>,
    /// A range of versions, such as `>=1.2 <2`.
    pub semver: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Chart {
    /// `https://…` or `oci://…`.
    pub url: String,
    pub name: String,
    /// A version or a range. The newest if absent.
    pub version: Option<String>,
    /// The OCI registry has no TLS.
    pub insecure: bool,
    /// The chart's credentials, where the App's own `secretRef` belongs to `url`.
    #[serde(rename = "secretRef", skip_serializing_if = "Option::is_none")]
    pub secret_ref: Option<SecretRef>,
}

/// An image to build, as in Skaffold's `build.artifacts`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Artifact {
    /// The name that the manifests use.
    pub image: String,
    pub context: Option<String>,
    /// Relative to `context`.
    pub dockerfile: Option<String>,
}

/// A registry that also gets the built images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Push {
    /// Such as `registry.example/team`. The image's name is appended.
    pub repository: String,
    /// A Secret of the type `kubernetes.io/dockerconfigjson`.
    pub secret_ref: Option<SecretRef>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Decryption {
    /// Always `sops`.
    pub provider: String,
    /// Its entries that end in `.agekey` are age identities.
    pub secret_ref: SecretRef,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Webhook {
    /// Its entry `token` is the secret that the forge signs with, or sends.
    pub secret_ref: SecretRef,
}

/// Where the result of a run is reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CommitStatus {
    /// `github`, `gitlab` or `gitea`.
    #[serde(rename = "type")]
    pub forge: String,
    /// The repository's web address, if it does not follow from the App's `url`.
    pub address: Option<String>,
    /// Its entry `token` is an API token.
    pub secret_ref: SecretRef,
}
