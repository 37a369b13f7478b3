//! Asynchronous, fallible conversion between the versions of a resource.
//!
//! The watch cache holds objects as they are stored and never calls a webhook. A request converts the entries that it
//! needs with [`entry`], [`entries`] or [`select`], and renders the results like any other entry. Built-in kinds and
//! the `None` strategy pass through these unchanged: [`crate::convert`] converts them while they are rendered.

mod built_in;
mod memo;
pub mod ownership;
pub mod review;
mod waiters;
mod webhook;

use std::sync::Arc;

use api::{Object, Resource, Status};

pub use built_in::BuiltInVersions;
pub use memo::{BATCH_OBJECTS, Memo};
pub use webhook::Webhook;

use crate::cache::{Cached, View};
use crate::convert;
use crate::pipeline::Call;
use crate::pipeline::pace::Slices;
use crate::rows::Row;
use crate::server::Shared;

/// Converts an object between two served versions of one resource. A custom resource is converted from the version
/// that its `apiVersion` names.
pub async fn to_version(server: &Shared, from: &Row, to: &Row, object: Object) -> Result<Object, Status> {
    match &to.webhook {
        Some(webhook) => Box::pin(webhook.convert_one(server, object, &to.resource)).await,
        None if to.resource.custom.is_some() => Ok(convert::object_from_storage(to, object)),
        None => Ok(convert::object_from_storage(to, convert::object_to_storage(from, object))),
    }
}

/// Converts an object to the storage version, if that takes a webhook.
pub async fn to_storage(call: &Call<'_>, object: Object) -> Result<Object, Status> {
    match &call.row.webhook {
        Some(webhook) => Box::pin(webhook.convert_one(call.server, object, &call.row.storage)).await,
        None => Ok(object),
    }
}

/// Whether an entry must go through a webhook before the row can serve it.
pub fn is_needed(row: &Row, entry: &Cached) -> bool {
    row.webhook.is_some() && !has_version(entry, &row.resource)
}

fn has_version(entry: &Cached, resource: &Resource) -> bool {
    let parts = ["{\"apiVersion\":\"", &resource.group, "/", &resource.version, "\""];
    entry.wire.starts_with(parts.concat().as_bytes())
}

/// Replaces cache entries with entries that the row can serve.
pub async fn entries(server: &Arc<Shared>, row: &Arc<Row>, entries: &mut [Arc<Cached>]) -> Result<(), Status> {
    if row.webhook.is_none() {
        return Ok(());
    }
    Box::pin(memo::convert(server, row, entries)).await
}

/// As [`entries`], for one.
pub async fn entry(call: &Call<'_>, mut entry: Arc<Cached>) -> Result<Arc<Cached>, Status> {
    entries(call.server, call.row, std::slice::from_mut(&mut entry)).await?;
    Ok(entry)
}

/// As [`entry`], for the result of a write. An error says that the write took effect.
pub async fn written(call: &Call<'_>, stored: Arc<Cached>) -> Result<Arc<Cached>, Status> {
    entry(call, stored).await.map_err(|mut status| {
        if !call.params.dry_run {
            status.message.push_str(" (the write was stored, but the response could not be converted)");
        }
        status
    })
}

/// Converts candidates until `limit` of them match the view, and leaves the rest in the iterator. Selectors apply to
/// the converted objects, because fields and labels can differ between versions.
pub async fn select<'a>(
    call: &Call<'_>,
    view: &View,
    candidates: &mut impl Iterator<Item = &'a Arc<Cached>>,
    limit: usize,
) -> Result<Vec<Arc<Cached>>, Status> {
    let (mut selected, mut slices) = (Vec::new(), Slices::default());
    loop {
        let (wanted, mut batch) = (BATCH_OBJECTS.min(limit - selected.len()), Vec::new());
        while batch.len() < wanted
            && let Some(candidate) = candidates.next()
        {
            if view.matches_key(candidate) {
                batch.push(candidate.clone());
            }
            slices.step(view.cost()).await;
        }
        if batch.is_empty() {
            return Ok(selected);
        }
        entries(call.server, call.row, &mut batch).await?;
        selected.extend(batch.into_iter().filter(|entry| view.matches(entry)));
    }
}
