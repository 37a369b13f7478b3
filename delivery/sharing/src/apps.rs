//! Publishes the images of Apps. They are not pinned: their SharedImages keep them, on every node that has a copy.

use anyhow::{Context as _, Result};
use client::Api;
use client::objects::{self, Objects};
use datadir::layout::Layout;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Client;
use kube::api::PostParams;
use kubelet::sharing::object::{self, PROMOTED_ANNOTATION, SharedImage, Spec};
use kubelet_runtime::images::{Origin, Store};
use views::core::v1::Namespace;

use crate::{Outcome, Provenance, publish};

/// Gives a built image its name from `app_image::reference`, and shares it until its SharedImage is deleted.
///
/// # Errors
/// The store cannot be read or written.
pub async fn publish_app_image(layout: &Layout, store: &Store, reference: &str, image_id: &str) -> Result<Outcome> {
    name_app_image(store, reference, image_id)?;
    publish(layout, store, &[reference.to_owned()], Provenance::Built).await
}

/// Gives a built image its name without sharing it. The node collects it unless [`share_app_image`] follows.
///
/// # Errors
/// The store cannot be read or written.
pub fn name_app_image(store: &Store, reference: &str, image_id: &str) -> Result<()> {
    let failed = || format!("tag the image {reference}");
    store.tag(image_id, reference, Origin::Shared).with_context(failed)?;
    if store.find(image_id).with_context(failed)?.is_some_and(|(_, record)| record.loaded && record.tags.len() == 1) {
        // An image that was built as by `cox build` is pinned until it loses its last tag.
        store.untag(reference).and_then(|_| store.tag(image_id, reference, Origin::Shared)).with_context(failed)?;
    }
    Ok(())
}

/// Shares the image that `spec.node` has built. An earlier [`publish_app_image`] must have installed the CRD.
///
/// # Errors
/// The SharedImage cannot be written. The call can be repeated.
pub async fn share_app_image(client: &Client, spec: Spec) -> Result<()> {
    let (api, params, name) = (Api::<SharedImage>::all(client.clone()), PostParams::default(), spec.name());
    let spec = Spec { shared_at: Timestamp::now().to_string(), ..spec };
    let failed = || format!("write SharedImage {name}");
    match object::get(client, &name).await.with_context(failed)? {
        Some(existing) => api.replace(&name, &params, &SharedImage { spec, ..existing }).await.with_context(failed)?,
        None => {
            let mut shared = SharedImage::new(spec);
            shared.metadata.owner_references = owners(client, &shared.spec.tag).await?;
            api.create(&params, &shared).await.with_context(failed)?
        }
    };
    Ok(())
}

/// Shares another App's image under `spec.tag`, and lets the Pods of that tag's namespace use it. The caller must have
/// checked that they may.
///
/// # Errors
/// The namespace does not exist, or the SharedImage cannot be written. The call can be repeated.
pub async fn share_promoted_image(client: &Client, spec: Spec) -> Result<()> {
    let (api, params, name) = (Api::<SharedImage>::all(client.clone()), PostParams::default(), spec.name());
    let failed = || format!("write SharedImage {name}");
    let mut shared = SharedImage::new(Spec { shared_at: Timestamp::now().to_string(), ..spec });
    shared.metadata.owner_references = owners(client, &shared.spec.tag).await?;
    let owner = shared.metadata.owner_references.iter().flatten().next();
    let uid = owner.context("its namespace does not exist").with_context(failed)?.uid.clone();
    shared.metadata.annotations = Some([(PROMOTED_ANNOTATION.to_owned(), uid)].into());
    match object::get(client, &name).await.with_context(failed)? {
        // A deleted namespace of the same name has left it.
        Some(existing) => {
            shared.metadata.resource_version = existing.metadata.resource_version;
            api.replace(&name, &params, &shared).await.with_context(failed)?
        }
        None => api.create(&params, &shared).await.with_context(failed)?,
    };
    Ok(())
}

/// The owners of a tag's SharedImage. That of an App goes with its namespace, also if no controller releases it.
pub(super) async fn owners(client: &Client, tag: &str) -> Result<Option<Vec<OwnerReference>>> {
    let Some(owner) = distribution::app_image::owner(tag) else { return Ok(None) };
    let found = Objects::new(client.clone()).get_opt(&objects::path("v1", None, "namespaces", owner.namespace)).await;
    let Some(namespace) = found.with_context(|| format!("read Namespace {}", owner.namespace))? else {
        return Ok(None);
    };
    Ok(Some(vec![OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Namespace".to_owned(),
        name: owner.namespace.to_owned(),
        uid: Namespace::of(&namespace).metadata().uid().to_owned(),
        ..OwnerReference::default()
    }]))
}
