//! Checks an image against the image policies before a container is created from its ID.

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use kubelet_runtime::cri::{Auth, Error};
use kubelet_runtime::images::keyring::NodeCredentials;
use signatures::gate::{Policies, Subject, Violation};
use signatures::policy::Mode;

use super::last_run::ImageUse;
use super::{Failure, RETRY, Ready, credentials, ensure_one};
use crate::agent::Agent;
use crate::events::Type;
use crate::image_plugins::Selection;
use crate::{spec, time};

/// The reason of the waiting state and of the event, as upstream's kubelet has it for CRI-O's refusals.
pub const REFUSED: &str = "SignatureValidationFailed";
const WARNED: &str = "ImagePolicyWarning";

/// Finds or pulls an image, and then checks it.
pub(super) async fn ensure(usage: ImageUse<'_>, policy: &str) -> Result<Ready, Failure> {
    let (ImageUse { agent, pod, requested, .. }, name) = (usage, usage.event_subject());
    let ready = ensure_one(usage, policy).await?;
    let warn = |reason, message: &str| agent.recorder.container(pod, name, Type::Warning, reason, message);
    let unchecked = |error: String, delay| {
        let message = format!("Cannot check image {requested:?} against the image policies: {error}");
        warn("InspectFailed", &message);
        Failure { reason: "ImageInspectError", message, retry_at: time::now() + delay }
    };
    let policies = agent.image_policies.in_force(agent, pod).await;
    let policies = policies.map_err(|error| unchecked(client::error::message(&*error), time::SECOND))?;
    if policies.all.is_empty() {
        return Ok(ready);
    }
    let found = violations(agent, &policies, pod, requested, &ready.id).await;
    let key = (spec::uid(pod).to_owned(), format!("{REFUSED} {requested}"));
    for violation in found.map_err(|error| unchecked(error.to_string(), RETRY))? {
        let message = violation.message(requested);
        if violation.mode == Mode::Enforce {
            warn(REFUSED, &message);
            let retry_at = agent.images.failed(key, message.clone(), time::now());
            return Err(Failure { reason: REFUSED, message, retry_at });
        }
        warn(WARNED, &message);
    }
    agent.images.failed.lock().remove(&key);
    Ok(ready)
}

/// The policies that the image `id` fails, as the Pod's image `requested`.
pub(super) fn violations<'a>(
    agent: &'a Agent,
    policies: &'a Policies,
    pod: &'a Pod,
    requested: &'a str,
    id: &'a str,
) -> BoxFuture<'a, Result<Vec<Violation>, Error>> {
    Box::pin(async move {
        let image = agent.runtime.image_status(id).await?.ok_or_else(|| Error::NotFound(format!("image {id}")))?;
        // `apps::ensure` gives a Pod only the image that the App built under such a name.
        let app_namespace = distribution::app_image::owner(requested).map(|owner| owner.namespace);
        let subject = Subject { requested, image: &image, app_namespace, pod_namespace: spec::namespace(pod) };
        let credentials = |name: String| -> BoxFuture<'a, Vec<Auth>> { Box::pin(all_credentials(agent, pod, name)) };
        Ok(agent.image_policies.gate.check(policies, subject, &credentials).await)
    })
}

/// Those that a pull would try, in its order.
async fn all_credentials(agent: &Agent, pod: &Pod, image: String) -> Vec<Auth> {
    let mut auths: Vec<Auth> = credentials(agent, pod, &image).await.0.into_iter().map(|(auth, _)| auth).collect();
    auths.extend(NodeCredentials::read(&agent.config.root_dir, &image).auths);
    let provided = agent.images.plugins.credentials(agent, pod, &image, Selection::All).await;
    auths.extend(provided.into_iter().map(|it| it.auth));
    auths
}
