//! Reads and writes Secrets. Every write fails if the Secret has changed since it was read.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use api::NamespacedName;
use client::Api;
use client::objects::{self, Objects};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::Client;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use serde_json::json;

/// The namespace of the configuration and the ledger, which nodes and tenants cannot read.
pub(crate) const SYSTEM: &str = "kube-system";

/// The value of a key. Empty if the Secret lacks it.
pub(crate) fn value<'a>(secret: &'a Secret, key: &str) -> &'a [u8] {
    secret.data.as_ref().and_then(|data| data.get(key)).map_or(&[], |value| &value.0)
}

/// The `data` of a Secret with these keys.
pub(crate) fn data(entries: &[(&str, &[u8])]) -> Option<BTreeMap<String, ByteString>> {
    Some(entries.iter().map(|(key, value)| ((*key).to_owned(), ByteString(value.to_vec()))).collect())
}

pub(crate) async fn read(client: &Client, key: &NamespacedName) -> Result<Option<Secret>> {
    // The leader's role has `list`, but not `get`.
    let only = ListParams::default().fields(&format!("metadata.name={}", key.name));
    let found = Api::<Secret>::namespaced(client.clone(), &key.namespace).list(&only).await;
    Ok(found.with_context(|| format!("read Secret {key}"))?.pop())
}

/// Creates the Secret, or with the `version` that was read, sets its keys and annotations. Returns the new version.
pub(crate) async fn write(
    client: &Client,
    key: &NamespacedName,
    version: Option<&str>,
    mut secret: Secret,
) -> Result<Option<String>> {
    let api = Api::<Secret>::namespaced(client.clone(), &key.namespace);
    let written = match version {
        Some(version) => {
            let metadata = json!({"resourceVersion": version, "annotations": secret.metadata.annotations});
            let patch = Patch::Merge(json!({"metadata": metadata, "data": secret.data}));
            api.patch_and_read(&key.name, &PatchParams::default(), &patch).await
        }
        None => {
            secret.metadata.name = Some(key.name.clone());
            api.create(&PostParams::default(), &secret).await
        }
    };
    Ok(written.with_context(|| format!("write Secret {key}"))?.metadata.resource_version)
}

views::view! {
    /// A Certificate of cert-manager.
    struct Certificate<'a> { spec: CertificateSpec<'a> }
    struct CertificateSpec<'a> { secret_name: &'a str = "secretName" }
}

/// What cert-manager has to do with a Secret.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum CertManager {
    Absent,
    Installed,
    /// A Certificate names the Secret, which need not exist yet. Its annotations prove nothing: they outlast that.
    Manages,
}

pub(crate) async fn cert_manager(client: &Client, key: &NamespacedName) -> Result<CertManager> {
    let path = objects::collection("cert-manager.io/v1", Some(&key.namespace), "certificates");
    let listed = objects::optional(Objects::new(client.clone()).list(&path).await);
    let Some(certificates) = listed.context("list cert-manager's Certificates")? else {
        return Ok(CertManager::Absent);
    };
    let is_named = certificates.iter().any(|it| Certificate::of(it).spec().secret_name() == key.name);
    Ok(if is_named { CertManager::Manages } else { CertManager::Installed })
}
