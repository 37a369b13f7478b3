//! The legacy token cleaner: invalidates an auto-generated token that was unused for the clean-up period, and deletes
//! it a period later. A token counts as auto-generated if its ServiceAccount lists its Secret.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::NamespacedName;
use client::informer::key_of;
use client::objects::{self, Objects};
use client::{Api, WorkQueue};
use credentials::legacy::{self, INVALID_SINCE, TRACKING_CONFIG_MAP, TRACKING_KEY, TRACKING_NAMESPACE};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use semantics::references::any_secret;

use super::plan::{self, Cleanup};
use crate::context::{Context, is_code, synced};

const NAME: &str = "legacy-service-account-token-cleaner";
/// The time between sweeps is the clean-up period, within these limits.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_hours(24);
/// Pods are read in pages of this size.
const PAGE: u32 = 500;

/// Starts the cleaner. It sweeps at the start, and after that only while there are auto-generated tokens.
pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    // A change never causes a sweep at once: a user who removes the label must have time to use the token.
    let (later, delay) = (queue.clone(), interval(context));
    context.account_tokens.on_change(move |_| later.add_after(sweep_key(), delay));
    let later = queue.clone();
    context.service_accounts.on_change(move |change| {
        if change.object().secrets.is_some() {
            later.add_after(sweep_key(), delay);
        }
    });
    queue.add(sweep_key());
    let ready = synced!(context.account_tokens, context.service_accounts);
    let (shared, again) = (Arc::clone(context), queue.clone());
    context.spawn(NAME, queue, 1, ready, move |_| {
        let (context, again) = (Arc::clone(&shared), again.clone());
        async move { sweep(&context, &again).await }
    });
}

fn interval(context: &Context) -> Duration {
    context.config.tokens.clean_up_period.clamp(MIN_INTERVAL, MAX_INTERVAL)
}

/// The queue's only key.
fn sweep_key() -> NamespacedName {
    NamespacedName::new("", "all")
}

async fn sweep(context: &Context, queue: &WorkQueue<NamespacedName>) -> anyhow::Result<()> {
    let mut secrets = context.account_tokens.list();
    secrets.retain(|secret| is_auto_generated(context, secret));
    if secrets.is_empty() {
        return Ok(());
    }
    queue.add_after(sweep_key(), interval(context));
    let (client, now) = (context.client(NAME), Timestamp::now());
    let cutoff = now.checked_sub(context.config.tokens.clean_up_period).context("apply the clean-up period")?;
    if !was_tracked_before(&client, cutoff).await? {
        return Ok(());
    }
    // One Secret's failure does not hold back the others.
    let mut result = Ok(());
    for secret in secrets {
        if let Some(cleanup) = plan::cleanup(&secret, cutoff) {
            result = result.and(clean(context, &client, &secret, cleanup, now).await);
        }
    }
    result
}

fn is_auto_generated(context: &Context, secret: &Secret) -> bool {
    let (namespace, name) = (secret.namespace().unwrap_or_default(), plan::account_name(secret).unwrap_or_default());
    let account = context.service_accounts.get(&namespace, name);
    account.is_some_and(|account| plan::belongs_to(secret, &account) && plan::is_listed(secret, &account))
}

/// Whether the API servers have recorded every use since `cutoff`. If not, a missing label proves nothing.
async fn was_tracked_before(client: &Client, cutoff: Timestamp) -> anyhow::Result<bool> {
    let api: Api<ConfigMap> = Api::namespaced(client.clone(), TRACKING_NAMESPACE);
    let found = api.get_opt(TRACKING_CONFIG_MAP).await;
    let found = found.with_context(|| format!("read ConfigMap {TRACKING_CONFIG_MAP}"))?;
    let since = found.and_then(|map| legacy::parse_date(map.data?.get(TRACKING_KEY)?));
    Ok(since.is_some_and(|since| since < legacy::utc_date(cutoff)))
}

async fn clean(
    context: &Context,
    client: &Client,
    secret: &Secret,
    cleanup: Cleanup,
    now: Timestamp,
) -> anyhow::Result<()> {
    let key = key_of(secret);
    if is_used_by_pod(context, &key).await.with_context(|| format!("look for Pods that use Secret {key}"))? {
        return Ok(());
    }
    tracing::info!(secret = %key, action = ?cleanup, "cleaning up an unused auto-generated service account token");
    if cleanup == Cleanup::Delete {
        return super::delete(client, secret).await;
    }
    let labels = serde_json::json!({INVALID_SINCE: legacy::utc_date(now).to_string()});
    let patch = serde_json::json!({"metadata": {"resourceVersion": secret.resource_version(), "labels": labels}});
    let api: Api<Secret> = Api::namespaced(client.clone(), &key.namespace);
    match api.patch(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await {
        // The token may just have been used.
        Err(error) if is_code(&error, 404) || is_code(&error, 409) => Ok(()),
        result => result.with_context(|| format!("invalidate the token in Secret {key}")),
    }
}

/// Asks the API server, because the cached Pods have no references to Secrets.
async fn is_used_by_pod(context: &Context, secret: &NamespacedName) -> anyhow::Result<bool> {
    let (pods, mut is_used) = (objects::collection("v1", Some(&secret.namespace), "pods"), false);
    let mut visit = |pod: &json::Value| {
        is_used |= pod.as_object().is_some_and(|pod| any_secret(pod, |name| name == secret.name));
    };
    Objects::new(context.reader()).for_each(&pods, PAGE, &mut visit).await?;
    Ok(is_used)
}
