//! Shares the tags of built and loaded images with the cluster's other nodes.
//!
//! A command records the tag beside the image store, and tells the running node. A server then writes the SharedImage:
//! at once, or when it next runs and the cluster has a second node. The kubelet's part is `kubelet::sharing`.

mod apps;
mod eligibility;
mod install;
mod plan;
mod reconcile;
pub mod service;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use client::error::message;
use datadir::layout::Layout;
pub use docker::Provenance;
use kube::config::KubeConfigOptions;
use kubelet::sharing::local::{LocalTag, LocalTags, Scope};
use kubelet::sharing::object::whole_tag;
pub use kubelet::sharing::object::{FEATURE, Spec};
use kubelet_runtime::images::{Reference, Store, architecture};

pub use self::apps::{name_app_image, publish_app_image, share_app_image};
use self::plan::Rights;
use self::reconcile::Reconciler;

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
pub async fn publish(layout: &Layout, store: &Store, tags: &[String], how: Provenance) -> Result<Outcome> {
    let local_tags = LocalTags::new(&layout.runtime());
    let (mut recorded, mut notes) = (Vec::new(), Vec::new());
    for tag in whole_tags(tags) {
        let failed = || format!("record the tag {} for other nodes", familiar(&tag));
        let Some(examined) = eligibility::examine(layout, store, &tag, how).with_context(failed)? else { continue };
        local_tags.put(&examined.record).with_context(failed)?;
        notes.extend(examined.note);
        recorded.push(tag);
    }
    notes.extend(announce(layout, store, &recorded).await);
    // This only decides a note.
    let scope = |tag: &str| Some(local_tags.get(tag).ok()??.scope);
    let is_unshared = |tag: &&String| matches!(scope(tag), Some(Scope::Pending | Scope::Node));
    let unshared: Vec<String> = recorded.iter().filter(is_unshared).map(|tag| familiar(tag)).collect();
    if !unshared.is_empty() && matches!(layout.is_agent(), Ok(true)) {
        notes.push(format!(
            "note: {} is local to this node only; to share an image, build or load it on a server, or set KUBECONFIG \
             to an administrator's kubeconfig",
            unshared.join(", ")
        ));
    }
    Ok(Outcome { notes })
}

/// Records that `name` was pulled or pushed. If it is shared and still names the shared image, Pods with the pull
/// policy `Always` pull it from now on. If it names another image now, its origin stops sharing it.
///
/// # Errors
/// The store cannot be read, or the tag's record cannot be written.
pub async fn transferred(layout: &Layout, store: &Store, name: &str) -> Result<Outcome> {
    let Some(tag) = whole_tag(name) else { return Ok(Outcome::default()) };
    let failed = || format!("record that a registry has the tag {}", familiar(&tag));
    let Some((image_id, image)) = store.find(&tag).with_context(failed)? else { return Ok(Outcome::default()) };
    let local_tags = LocalTags::new(&layout.runtime());
    match local_tags.get(&tag).with_context(failed)?.filter(|record| record.spec.image_id == image_id) {
        Some(old) => {
            let scope = if old.scope == Scope::Shared { Scope::Pushed } else { old.scope };
            let new = LocalTag { spec: Spec { pull_first: true, ..old.spec.clone() }, scope, ..old.clone() };
            local_tags.swap(&old, Some(&new)).with_context(failed)?;
        }
        None if image.fetched => {
            let architecture = architecture().to_owned();
            let spec = Spec { tag: tag.clone(), image_id, architecture, pull_first: true, ..Spec::default() };
            local_tags.put(&LocalTag { spec, scope: Scope::Pushed, replaces: None }).with_context(failed)?;
        }
        None => {}
    }
    Ok(Outcome { notes: announce(layout, store, std::slice::from_ref(&tag)).await })
}

/// Stops sharing `tags`, which were removed from `store`, and every other tag of this node whose image is gone.
/// What cannot be withdrawn, or not yet, only gets a note.
pub async fn withdraw(layout: &Layout, store: &Store, tags: &[String]) -> Result<Outcome> {
    let mut gone = whole_tags(tags);
    let local_tags = LocalTags::new(&layout.runtime());
    for record in local_tags.all().context("read the shared tags")? {
        let tag = &record.spec.tag;
        if gone.contains(tag) && store.find(tag)?.is_none() {
            let removed = LocalTag { scope: Scope::Removed, ..record.clone() };
            // On a full disk, the running node must still be told.
            drop(local_tags.swap(&record, Some(&removed)));
        } else if matches!(is_removed(store, &record), Ok(true)) {
            // An unreadable image must not hold up the other tags. The running node reports and retries it.
            gone.insert(record.spec.tag);
        }
    }
    Ok(Outcome { notes: announce(layout, store, &Vec::from_iter(gone)).await })
}

/// Whether a command removed the tag, or the store has lost its image. A missing tag alone does not count: the kubelet
/// moves it when it pulls for a Pod, and may collect the pulled image later.
fn is_removed(store: &Store, record: &LocalTag) -> Result<bool> {
    Ok(record.scope == Scope::Removed || store.find(&record.spec.image_id)?.is_none())
}

fn whole_tags(names: &[String]) -> BTreeSet<String> {
    names.iter().filter(|name| !name.starts_with("sha256:")).filter_map(|name| whole_tag(name)).collect()
}

fn familiar(tag: &str) -> String {
    Reference::parse(tag).map_or_else(|_| tag.to_owned(), |reference| reference.familiar())
}

/// The node name in an agent's client certificate.
fn agent_name(layout: &Layout) -> Option<String> {
    let certificate = std::fs::read_to_string(layout.pki().join("kubelet-client.crt")).ok()?;
    Some(apiserver_auth::pki::machine_key::common_name(&certificate)?.strip_prefix("system:node:")?.to_owned())
}

/// Brings the cluster up to date with these tags as far as is possible now, and returns notes for the user.
async fn announce(layout: &Layout, store: &Store, tags: &[String]) -> Vec<String> {
    if tags.is_empty() {
        return Vec::new();
    }
    let mut notes = Vec::new();
    // If the role is unknown, the attempt below reports that.
    let may_be_agent = || !matches!(layout.is_agent(), Ok(false));
    let kubeconfig = std::env::var_os("KUBECONFIG").filter(|paths| !paths.is_empty() && may_be_agent());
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
    if !layout.is_agent()? {
        return Ok(Vec::new());
    }
    // KUBECONFIG may be set for other work, and nothing must be written to that cluster.
    let config = client::kubeconfig::resolve(client::kubeconfig::read(&path)?, &KubeConfigOptions::default()).await?;
    let authorities = server::tls::certificates(&layout.pki().join("ca.crt"))?;
    let keys = |certificate: &[u8]| apiserver_auth::pki::public_key_hash(&certificate.into()).ok();
    let ours: Vec<String> = authorities.iter().filter_map(|certificate| keys(certificate)).collect();
    let mut theirs = config.root_cert.iter().flatten().filter_map(|certificate| keys(certificate));
    ensure!(theirs.any(|key| ours.contains(&key)), "it does not have the CA of this node's cluster");
    let node = agent_name(layout).context("this machine has no node name yet")?;
    let client = client::from_kubeconfig(&path).await?;
    let local_tags = LocalTags::new(&layout.runtime());
    let reconciler = Reconciler { client: &client, store, local_tags, node: &node, rights: Rights::Write };
    let mut report = reconciler.run(tags, &[]).await?;
    report.failures.pop().map_or(Ok(report.notes), |failure| Err(failure.error))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use kubelet_runtime::images::Origin;

    use super::*;

    #[tokio::test]
    async fn only_commands_withdraw_a_tag_whose_image_remains() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::create(&directory.path().join("data")).unwrap();
        let store = Store::open(&layout.runtime(), Vec::new()).unwrap();
        let tags = ["docker.io/library/app:1".to_owned()];
        let config = br#"{"os": "linux", "rootfs": {"type": "layers", "diff_ids": []}}"#;
        store.add_image(config, &tags, Origin::Cox).unwrap();
        publish(&layout, &store, &tags, Provenance::Loaded).await.unwrap();
        let is_overdue =
            || is_removed(&store, &LocalTags::new(&layout.runtime()).get(&tags[0]).unwrap().unwrap()).unwrap();

        store.untag(&tags[0]).unwrap();
        withdraw(&layout, &store, &[]).await.unwrap();
        assert!(!is_overdue());
        withdraw(&layout, &store, &tags).await.unwrap();
        assert!(is_overdue());
    }
}
