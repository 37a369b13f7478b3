//! Tells the App images of a namespace from those of a deleted namespace that had the same name.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use client::Objects;
use client::objects::with_query;
use distribution::app_image;
use jiff::Timestamp;
use kubelet_runtime::images::architecture;
use serde_json::Value;
use views::core::v1::Namespace;

use super::has_image;
use crate::agent::Agent;
use crate::sharing::Source;
use crate::sharing::object::{self, PROMOTED_ANNOTATION, object_name};
use crate::spec;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the stored image `id`, which has the App's name `tag`, was built for the namespace that is now called
/// `name`, or promoted to it.
///
/// # Errors
/// The API server or the image store cannot be read.
pub(super) async fn is_built_for(agent: &Agent, name: &str, id: &str, tag: &str) -> Result<bool> {
    tokio::time::timeout(TIMEOUT, check(agent, name, id, tag)).await.context("the API server did not respond")?
}

async fn check(agent: &Agent, name: &str, id: &str, tag: &str) -> Result<bool> {
    // Nodes may list namespaces, but not get them.
    let path = with_query("/api/v1/namespaces", "fieldSelector", &format!("metadata.name={name}"));
    let found = Objects::new(agent.client.clone()).list(&path).await.context("read the Namespace")?;
    let Some(namespace) = found.first().map(|found| Namespace::of(found).metadata()) else { return Ok(false) };
    let config = image_config(agent, id).await.context("read the image's config")?;
    if let Some(uid) = config["config"]["Labels"][app_image::LABEL].as_str().and_then(app_image::namespace_uid) {
        return Ok(uid == namespace.uid() || is_promoted_to(agent, namespace.uid(), id, tag).await?);
    }
    // An earlier release built it, and recorded the UID only as the owner of its SharedImage. That object is gone once
    // the image is released, though a workload may still use the image.
    let created: Timestamp = namespace.creation_timestamp().parse()?;
    let built = config["created"].as_str().and_then(|time| time.parse::<Timestamp>().ok());
    if built.is_some_and(|built| built.as_second() > created.as_second()) || is_in_use(agent, name, created, id).await {
        return Ok(true);
    }
    if let Some(sharing) = &agent.sharing
        && let Source::Local(local) = sharing.source(&*agent.runtime, tag, None).await?
    {
        // `cox deploy` on an agent may have had no right to create that object.
        return Ok(local.shared_at.parse::<Timestamp>()? >= created);
    }
    let shared = object::get(&agent.client, &object_name(tag, architecture())).await.context("read the SharedImage")?;
    let owners = shared.and_then(|shared| shared.metadata.owner_references).unwrap_or_default();
    Ok(owners.iter().any(|owner| owner.uid == namespace.uid()))
}

/// A promoted image has the label of the namespace that built it, so only its SharedImage shows who else may use it.
async fn is_promoted_to(agent: &Agent, namespace_uid: &str, id: &str, tag: &str) -> Result<bool> {
    let shared = object::get(&agent.client, &object_name(tag, architecture())).await.context("read the SharedImage")?;
    let annotations = shared.filter(|shared| shared.spec.image_id == id).and_then(|shared| shared.metadata.annotations);
    Ok(annotations.is_some_and(|all| all.get(PROMOTED_ANNOTATION).is_some_and(|uid| uid == namespace_uid)))
}

/// Whether a Pod of the namespace that was `created` at this time has run the image on this node. An image without a
/// layer of its own has the build time of its base, so that time is not always proof enough.
async fn is_in_use(agent: &Agent, namespace: &str, created: Timestamp, id: &str) -> bool {
    let snapshots = agent.pods.snapshots(&|pod| pod.namespace == namespace);
    for snapshot in snapshots {
        let pod = Arc::clone(&snapshot.pod);
        // A Pod that was deleted by force can outlive its namespace on the node.
        let is_current = pod.metadata.creation_timestamp.as_ref().is_some_and(|time| time.0 >= created);
        if is_current
            && !spec::is_static(&pod)
            && spec::namespace(&pod) == namespace
            && has_image(agent, &snapshot, id).await
        {
            return true;
        }
    }
    false
}

/// The image's OCI configuration. It is null with an external runtime, whose configurations cannot be read.
async fn image_config(agent: &Agent, id: &str) -> Result<Value> {
    let Some(sharing) = agent.sharing.as_ref().filter(|sharing| sharing.can_fetch()) else { return Ok(Value::Null) };
    let (store, id) = (Arc::clone(sharing.store().await?), id.to_owned());
    Ok(serde_json::from_slice(&task::spawn_blocking(move || store.raw_config(&id)).await??)?)
}
