//! Shares the tags of built and loaded images with the cluster's other nodes.
//!
//! A command records the tag beside the image store, and tells the running node. A server then writes the SharedImage:
//! at once, or when it next runs. On a single node, a loaded tag waits until the cluster needs to know of it. The
//! kubelet's part is `kubelet::sharing`.

mod apps;
mod eligibility;
mod install;
mod plan;
mod queries;
mod reconcile;
mod revisions;
pub mod service;
mod upgrade;
mod workloads;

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
use kubelet_runtime::images::{Record, Reference, Store, architecture};

pub use self::apps::{name_app_image, publish_app_image, share_app_image, share_promoted_image};
use self::plan::Rights;
pub use self::queries::{needed, origin};
use self::reconcile::{Reconciler, Run};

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
            "note: {} is local to this node only, so other nodes pull that name; to share an image, build or load it on a server, or set KUBECONFIG \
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
            let spec = Spec { pull_first: true, ..old.spec.clone() };
            let new = LocalTag { spec, scope, loaded: Some(!old.is_built()), ..old.clone() };
            local_tags.swap(&old, Some(&new)).with_context(failed)?;
        }
        None if image.fetched => {
            let architecture = architecture().to_owned();
            let spec = Spec { tag: tag.clone(), image_id, architecture, pull_first: true, ..Spec::default() };
            local_tags.put(&LocalTag { spec, scope: Scope::Pushed, ..LocalTag::default() }).with_context(failed)?;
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

/// Has a running server release the earlier builds that no revision needs any more, so that they can be pruned.
///
/// # Errors
/// The running node does not respond.
pub async fn release_earlier_builds(layout: &Layout) -> Result<()> {
    service::call(layout, &[]).await.map(drop)
}

/// Has a running server record its loaded tags in the cluster, even without a second node. Those names are then not
/// pulled after a forced removal, or after the restore of a backup that lacks their images.
///
/// # Errors
/// The running node does not respond.
pub async fn record_loaded_tags(layout: &Layout) -> Result<()> {
    service::share_all(layout).await
}

/// Makes the server share this node's tags again at its next start, because a restored cluster may not know them.
///
/// # Errors
/// The records cannot be read or written.
pub fn share_again(layout: &Layout) -> Result<()> {
    let local_tags = LocalTags::new(&layout.runtime());
    for old in local_tags.all().context("read the shared tags")? {
        // A pushed copy of another node's image has no time.
        let is_ours = !old.spec.shared_at.is_empty() && !distribution::app_image::is_reserved(&old.spec.tag);
        if is_ours && matches!(old.scope, Scope::Shared | Scope::Pushed) {
            let new = LocalTag { scope: Scope::Pending, replaces: None, ..old.clone() };
            local_tags.swap(&old, Some(&new)).with_context(|| format!("record the tag {}", old.spec.tag))?;
        }
    }
    Ok(())
}

/// The IDs in this node's records. One whose tag has just moved is among them until [`publish`] has given it another.
///
/// # Errors
/// The records cannot be read.
pub fn recorded_images(layout: &Layout) -> std::io::Result<Vec<String>> {
    let records = if has_cluster(layout) { LocalTags::new(&layout.runtime()).all()? } else { Vec::new() };
    Ok(records.into_iter().map(|record| record.spec.image_id).collect())
}

/// Whether this machine has been a node, so that workloads may name its images. True if that is unknown.
fn has_cluster(layout: &Layout) -> bool {
    !matches!(util::fs::exists(layout.pki().join("ca.crt")), Ok(false))
}

/// Whether the image was pulled from the repository of the whole tag `tag`, or pushed to it.
fn is_in_registry(image: &Record, tag: &str) -> bool {
    let repository = tag.rsplit_once(':').map(|(repository, _)| repository);
    image.digests.iter().any(|digest| digest.split_once('@').map(|(repository, _)| repository) == repository)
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
    let mut report = reconciler.run(Run { fresh: tags, earlier: &[], shares_all: false }).await?;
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
