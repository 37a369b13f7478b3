//! Tells the App images of a namespace from those of a deleted namespace that had the same name.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use client::Objects;
use client::objects::with_query;
use jiff::Timestamp;
use kubelet_runtime::images::architecture;
use views::core::v1::Namespace;

use crate::agent::Agent;
use crate::sharing::Source;
use crate::sharing::object::{self, object_name};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the stored image `id`, which has the App's name `tag`, belongs to the namespace that is now called `name`.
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
    if let Some(uid) = labeled_uid(agent, id).await.context("read the image's config")? {
        return Ok(uid == namespace.uid());
    }
    // An earlier release built it, and recorded the UID only as the owner of its SharedImage.
    if let Some(sharing) = &agent.sharing
        && let Source::Local(local) = sharing.source(&*agent.runtime, tag).await?
    {
        // `cox deploy` on an agent may have had no right to create that object.
        return Ok(local.shared_at.parse::<Timestamp>()? >= namespace.creation_timestamp().parse::<Timestamp>()?);
    }
    let shared = object::get(&agent.client, &object_name(tag, architecture())).await.context("read the SharedImage")?;
    let owners = shared.and_then(|shared| shared.metadata.owner_references).unwrap_or_default();
    Ok(owners.iter().any(|owner| owner.uid == namespace.uid()))
}

/// The namespace's UID in the image's label. `None` also with an external runtime, whose configs cannot be read.
async fn labeled_uid(agent: &Agent, id: &str) -> Result<Option<String>> {
    let Some(sharing) = agent.sharing.as_ref().filter(|sharing| sharing.can_fetch()) else { return Ok(None) };
    let (store, id) = (Arc::clone(sharing.store().await?), id.to_owned());
    let config = task::spawn_blocking(move || store.raw_config(&id)).await??;
    let config: serde_json::Value = serde_json::from_slice(&config)?;
    Ok(config["config"]["Labels"][app_image::LABEL].as_str().and_then(app_image::namespace_uid).map(str::to_owned))
}
