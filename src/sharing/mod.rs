//! Shares the tags of built and loaded images with the cluster's other nodes.
//!
//! A command records the tag beside the image store, and tells the running node. A server then writes the SharedImage:
//! at once, or when it next runs and the cluster has a second node. The kubelet's part is `kubelet::sharing`.

mod eligibility;
mod install;
mod plan;
mod reconcile;
pub mod service;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use client::error::message;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kubelet::sharing::local::{LocalTag, LocalTags, Scope};
use kubelet::sharing::object::whole_tag;
use kubelet_runtime::images::{Reference, Store};

use self::plan::Rights;
use self::reconcile::Reconciler;
use crate::host::identity;
use crate::host::layout::Layout;

/// What the user should know about a [`publish`] or [`withdraw`].
#[derive(Debug, Default)]
pub struct Outcome {
    /// Whole lines for standard error, such as `note: ...`. Usually there are none.
    pub notes: Vec<String>,
}

/// Makes `tags` resolve on every node to the images that they name in `store`. IDs among them are skipped.
///
/// # Errors
/// The store cannot be read, or a tag cannot be recorded. A tag that cannot be shared, or not yet, only gets a note.
pub async fn publish(layout: &Layout, store: &Store, tags: &[String]) -> Result<Outcome> {
    let local_tags = LocalTags::new(&layout.runtime());
    let (mut recorded, mut notes) = (Vec::new(), Vec::new());
    for tag in whole_tags(tags) {
        let failed = || format!("record the tag {} for other nodes", familiar(&tag));
        let Some(examined) = eligibility::examine(layout, store, &tag).with_context(failed)? else { continue };
        local_tags.put(&examined.record).with_context(failed)?;
        notes.extend(examined.note);
        recorded.push(tag);
    }
    notes.extend(announce(layout, store, &recorded).await);
    let is_unshared =
        |tag: &&String| local_tags.get(tag).is_some_and(|it| matches!(it.scope, Scope::Pending | Scope::Node));
    let unshared: Vec<String> = recorded.iter().filter(is_unshared).map(|tag| familiar(tag)).collect();
    if is_agent(layout) && !unshared.is_empty() {
        notes.push(format!(
            "note: {} is local to this node only; to share an image, build or load it on a server, or set KUBECONFIG \
             to an administrator's kubeconfig",
            unshared.join(", ")
        ));
    }
    Ok(Outcome { notes })
}

/// Stops sharing `tags`, which were removed from `store`, and every other tag of this node that `store` has lost.
/// What cannot be withdrawn, or not yet, only gets a note.
pub async fn withdraw(layout: &Layout, store: &Store, tags: &[String]) -> Result<Outcome> {
    let mut gone = whole_tags(tags);
    let records = LocalTags::new(&layout.runtime()).all().into_iter();
    gone.extend(records.filter(|record| is_removed(store, record)).map(|record| record.spec.tag));
    Ok(Outcome { notes: announce(layout, store, &Vec::from_iter(gone)).await })
}

/// Whether the store has lost the tag or its image.
fn is_removed(store: &Store, record: &LocalTag) -> bool {
    [&record.spec.tag, &record.spec.image_id].into_iter().any(|name| matches!(store.find(name), Ok(None)))
}

fn whole_tags(names: &[String]) -> BTreeSet<String> {
    names.iter().filter(|name| !name.starts_with("sha256:")).filter_map(|name| whole_tag(name)).collect()
}

fn familiar(tag: &str) -> String {
    Reference::parse(tag).map_or_else(|_| tag.to_owned(), |reference| reference.familiar())
}

/// Whether the directory is that of a node which has joined a cluster and has none of its keys.
fn is_agent(layout: &Layout) -> bool {
    layout.pki().join("kubelet-client.crt").exists() && !layout.pki().join("ca.key").exists()
}

/// Brings the cluster up to date with these tags as far as is possible now, and returns notes for the user.
async fn announce(layout: &Layout, store: &Store, tags: &[String]) -> Vec<String> {
    if tags.is_empty() {
        return Vec::new();
    }
    let mut notes = Vec::new();
    let kubeconfig = std::env::var_os("KUBECONFIG").filter(|paths| !paths.is_empty() && is_agent(layout));
    if let Some(path) = kubeconfig.and_then(|paths| std::env::split_paths(&paths).next()) {
        let shown = path.display().to_string();
        match Box::pin(as_administrator(layout, store, tags, path)).await {
            Ok(more) => notes = more,
            Err(error) => {
                notes.push(format!("note: cannot update the shared images with {shown}: {}", message(&*error)))
            }
        }
    }
    match service::call(layout, tags).await {
        Ok(more) => notes.extend(more),
        Err(error) => notes.push(format!("note: the running node did not confirm the change: {}", message(&*error))),
    }
    notes.dedup();
    notes
}

async fn as_administrator(layout: &Layout, store: &Store, tags: &[String], path: PathBuf) -> Result<Vec<String>> {
    // KUBECONFIG may be set for other work, and nothing must be written to that cluster.
    let config =
        kube::Config::from_custom_kubeconfig(Kubeconfig::read_from(&path)?, &KubeConfigOptions::default()).await?;
    let authorities = server::tls::certificates(&layout.pki().join("ca.crt"))?;
    let keys = |certificate: &[u8]| apiserver_auth::pki::public_key_hash(&certificate.into()).ok();
    let ours: Vec<String> = authorities.iter().filter_map(|certificate| keys(certificate)).collect();
    let mut theirs = config.root_cert.iter().flatten().filter_map(|certificate| keys(certificate));
    ensure!(theirs.any(|key| ours.contains(&key)), "it does not have the CA of this node's cluster");
    let node = identity::remembered_name(layout)?.context("this machine has no node name yet")?;
    let client = client::from_kubeconfig(&path).await?;
    let local_tags = LocalTags::new(&layout.runtime());
    let reconciler = Reconciler { client: &client, store, local_tags, node: &node, rights: Rights::Write };
    Ok(reconciler.run(tags, &[]).await?.notes)
}
