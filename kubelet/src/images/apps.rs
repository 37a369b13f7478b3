//! The images that Apps build. Only Pods of the App's namespace may use them, and they come only from other nodes.

use kubelet_runtime::cri::Image;
use phrases::CANNOT_USE_IMAGE;

use super::shared::{Outcome, Request};
use super::{Failure, RETRY, Ready, has_run};
use crate::events::Type;
use crate::{spec, time};

/// Finds or fetches an image whose name [`app_image::is_reserved`], whatever the pull policy.
pub(super) async fn ensure(request: &Request<'_>) -> Result<Ready, Failure> {
    let owner = app_image::owner(request.image);
    if let Some(owner) = owner.filter(|owner| owner.namespace != spec::namespace(request.pod)) {
        return Err(denied(request, owner.namespace));
    }
    if owner.is_some() {
        // The name never moves to another image, so a local copy needs no request to the API server.
        let outcome = match request.find(request.image).await? {
            Some(found) => request.present(found),
            None => request.resolve("Never").await?,
        };
        if let Outcome::Ready(ready) = outcome
            && app_image::is_name_of(request.image, &ready.id)
        {
            return Ok(ready);
        }
    }
    Err(failed(request, "no App provides it to this node; if it was released or lost, deploy the App again"))
}

/// Whether the Pod may use an image that the node has under an ordinary name. An App of another namespace may have
/// pushed it to a registry, and then the Pod must pull it with its own credentials.
///
/// # Errors
/// The image belongs to another namespace, and cannot be pulled.
pub(super) async fn may_use_cached(request: &Request<'_>, found: &Image, policy: &str) -> Result<bool, Failure> {
    let Some(owner) = app_image::foreign_owner(spec::namespace(request.pod), &found.repo_tags) else { return Ok(true) };
    if has_run(request.agent, request.pod, &found.id).await {
        return Ok(true);
    }
    if policy == "Never" || request.image == found.id { Err(denied(request, owner.namespace)) } else { Ok(false) }
}

fn denied(request: &Request<'_>, namespace: &str) -> Failure {
    failed(
        request,
        &format!("it belongs to an App of namespace {namespace}, and only Pods of that namespace may use it"),
    )
}

fn failed(request: &Request<'_>, why: &str) -> Failure {
    let message = format!("{CANNOT_USE_IMAGE}{:?}: {why}", request.requested);
    request.event(Type::Warning, "Failed", &message);
    Failure { reason: "ErrImagePull", message, retry_at: time::now() + RETRY }
}
