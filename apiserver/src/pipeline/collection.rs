//! DELETECOLLECTION: a list, each of whose items is deleted by the rules of a single delete.

use std::sync::OnceLock;

use api::{FieldError, Path, Reason, Status};
use bytes::Bytes;
use futures::StreamExt as _;

use super::Call;
use super::options::{self, DeleteOptions, UNSAFE_DELETION};
use super::render::Renderer;
use crate::http::Response;

/// Deletes under way at a time.
const WORKERS: usize = 8;

/// Answers a deletecollection request with the list of what it found.
pub async fn delete(call: &Call<'_>, body: &Bytes) -> Result<Response, Status> {
    let asked = DeleteOptions::read(call, body)?;
    if asked.is_unsafe() {
        let why = "is not allowed with DELETECOLLECTION, try again after removing the option";
        return Err(options::invalid("DeleteOptions", &[FieldError::invalid(&Path::new(UNSAFE_DELETION), true, why)]));
    }
    super::delete::warn(call, &asked);
    let view = call.view()?;
    let page = super::list::page(call, &view).await?;
    // After a failure no deletion starts, but none is cancelled: that could leave a Pod marked and not removed.
    let failure = OnceLock::new();
    futures::stream::iter(&page.items)
        .for_each_concurrent(WORKERS, |item| {
            let (asked, failure) = (&asked, &failure);
            async move {
                if failure.get().is_none()
                    && let Err(status) = one(call, asked, item.namespace(), item.name()).await
                {
                    failure.get_or_init(|| status);
                }
            }
        })
        .await;
    if let Some(status) = failure.into_inner() {
        return Err(status);
    }
    // No selector can be matched against an unreadable object.
    if !view.selects() {
        for object in call.row.cache.unreadable.in_namespace(call.namespace) {
            one(call, &asked, object.namespace(), object.name()).await?;
        }
    }
    Ok(Renderer::new(call).list(call, page).await)
}

async fn one(call: &Call<'_>, asked: &DeleteOptions, namespace: &str, name: &str) -> Result<(), Status> {
    let single = call.of_object(call.verb, namespace, name);
    let outcome = super::delete::run(&single, asked).await;
    call.warn(std::mem::take(&mut *single.warnings.lock()));
    match outcome {
        Ok(_) => Ok(()),
        // Someone else was faster.
        Err(status) if status.is(Reason::NotFound) => Ok(()),
        Err(status) => Err(status),
    }
}
