//! Namespaces that are being deleted: removes what is in them, then the `kubernetes` finalizer. Says in conditions what
//! still stands in the way, as upstream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::NamespacedName;
use client::informer::{Change, key_of};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{DeleteParams, DynamicObject, ListParams, PostParams};
use kube::core::discovery::verbs;
use kube::{Api, Client, ResourceExt};
use tokio::time::Instant;

use crate::context::{Context, gone_is_fine, is_code};
use crate::discovery::{Discovered, Served};
use crate::namespace_grace::Grace;
use crate::pacing::Pacing;

const NAME: &str = "namespace-controller";
const FINALIZER: &str = "kubernetes";
/// How long Pods that end gracefully are waited for before looking again.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// That delay grows to this while a namespace stays, since each attempt lists every kind. Upstream waits as long.
const LONGEST_DELAY: Duration = Duration::from_secs(8);
/// The delay instead, while only an API that cannot be discovered is in the way.
const DISCOVERY_RETRY: Duration = Duration::from_secs(5);
const PAGE: u32 = 500;

pub fn start(context: &Arc<Context>) {
    let queue = context.queue();
    let changed = queue.clone();
    let grace = Arc::new(Grace::default());
    let seen = Arc::clone(&grace);
    context.namespaces.on_change(move |change| {
        if let Change::Updated { old, new } = change
            && old.metadata.uid != new.metadata.uid
        {
            seen.forget(old);
        }
        if matches!(change, Change::Deleted(_)) {
            seen.forget(change.object());
        } else if change.object().metadata.deletion_timestamp.is_some() {
            seen.begin(change.object());
            changed.add(key_of(&**change.object()));
        }
    });
    let namespaces = context.namespaces.clone();
    let ready = async move { namespaces.synced().await };
    let (client, again) = (context.client(NAME), queue.clone());
    let namespaces = context.namespaces.clone();
    let pacing = Arc::new(Pacing::default());
    context.spawn(NAME, queue, 4, ready, move |key: NamespacedName| {
        let (client, again, namespaces) = (client.clone(), again.clone(), namespaces.clone());
        let (grace, pacing) = (Arc::clone(&grace), Arc::clone(&pacing));
        async move {
            let Some(namespace) = namespaces.get("", &key.name) else { return Ok(()) };
            // Each attempt deletes all that remains again, and its write of the conditions queues the next.
            if let Some(left) = pacing.remaining(&key, Instant::now()) {
                again.add_after(key, left);
                return Ok(());
            }
            if let Progress::Waiting { delay, objects } = sync(&client, &grace, &namespace).await? {
                pacing.record(&key, objects, Instant::now());
                again.add_after(NamespacedName::new("", &key.name), delay);
            }
            Ok(())
        }
    });
}

enum Progress {
    Done,
    Waiting { delay: Duration, objects: usize },
}

/// What is left in a namespace, after everything in it was told to go.
#[derive(Default)]
struct Remaining {
    /// Resource (`pods.` in the core group, `deployments.apps`) and how many.
    resources: BTreeMap<String, usize>,
    finalizers: BTreeMap<String, usize>,
    discovery_error: Option<String>,
    deletion_errors: Vec<String>,
}

fn must_be_emptied(namespace: &Namespace) -> bool {
    let finalizers = namespace.spec.as_ref().and_then(|spec| spec.finalizers.as_ref());
    namespace.metadata.deletion_timestamp.is_some() && finalizers.is_some_and(|f| f.iter().any(|f| f == FINALIZER))
}

/// The namespace as the API has it now, or `None` if it is gone or has been replaced.
async fn read_again(client: &Client, namespace: &Namespace) -> anyhow::Result<Option<Namespace>> {
    let (api, name) = (Api::<Namespace>::all(client.clone()), namespace.name_any());
    let current = api.get_opt(&name).await.with_context(|| format!("read Namespace {name}"))?;
    Ok(current.filter(|current| current.metadata.uid == namespace.metadata.uid))
}

async fn sync(client: &Client, grace: &Grace, namespace: &Namespace) -> anyhow::Result<Progress> {
    // The cache may still hold a namespace that is gone, whose name a new one has. Content is deleted by that name.
    let current = if must_be_emptied(namespace) { read_again(client, namespace).await? } else { None };
    let Some(namespace) = &current.filter(must_be_emptied) else { return Ok(Progress::Done) };
    if let Some(delay) = grace.delay(client, namespace).await {
        return Ok(Progress::Waiting { delay, objects: 0 });
    }
    let name = namespace.name_any();
    let remaining = empty(client, &name).await;
    write_conditions(client, namespace, &remaining).await?;
    if remaining.resources.is_empty() && remaining.discovery_error.is_none() && remaining.deletion_errors.is_empty() {
        finalize(client, namespace).await?;
        return Ok(Progress::Done);
    }
    let needs_discovery = remaining.resources.is_empty() && remaining.discovery_error.is_some();
    let delay = (grace.elapsed(namespace) / 20).clamp(LOOK_AGAIN, LONGEST_DELAY);
    let objects: usize = remaining.resources.values().sum();
    Ok(Progress::Waiting { delay: if needs_discovery { DISCOVERY_RETRY } else { delay }, objects })
}

/// Deletes all objects of all namespaced kinds, and counts what remains.
async fn empty(client: &Client, namespace: &str) -> Remaining {
    let mut remaining = Remaining::default();
    let discovered = match Discovered::fetch(client).await {
        Ok(discovered) => discovered,
        Err(error) => {
            remaining.discovery_error = Some(client::error::message(&error));
            return remaining;
        }
    };
    // The other APIs are emptied all the same.
    remaining.discovery_error = discovered.failure();
    let all = discovered.resources.iter().filter(|it| it.namespaced && it.supports(&[verbs::LIST, verbs::DELETE]));
    let (pods, others): (Vec<_>, Vec<_>) = all.partition(|it| it.api.group.is_empty() && it.api.plural == "pods");
    empty_these(client, namespace, &pods, &mut remaining).await;
    // What Pods are held to, like a NetworkPolicy, stays until they are gone (KEP-5080).
    if remaining.resources.is_empty() && remaining.deletion_errors.is_empty() {
        empty_these(client, namespace, &others, &mut remaining).await;
    }
    remaining
}

async fn empty_these(client: &Client, namespace: &str, resources: &[&Served], remaining: &mut Remaining) {
    for served in resources {
        if let Err(error) = empty_one(client, namespace, served, remaining).await {
            remaining.deletion_errors.push(format!("{}: {error}", served.api.plural));
        }
    }
}

/// `None` if the server does not serve a request that its discovery offers, as some extension servers do.
fn if_served<T>(result: kube::Result<T>) -> kube::Result<Option<T>> {
    match result {
        Err(error) if is_code(&error, 404) || is_code(&error, 405) => Ok(None),
        result => result.map(Some),
    }
}

/// Deletes a collection. The response has all its objects, and is not decoded.
async fn delete_all(client: &Client, path: &str) -> kube::Result<()> {
    let request = kube::core::Request::new(path).delete_collection(&DeleteParams::background(), &ListParams::default());
    client.request_text(request.map_err(kube::Error::BuildRequest)?).await.map(drop)
}

async fn empty_one(
    client: &Client,
    namespace: &str,
    served: &Served,
    remaining: &mut Remaining,
) -> Result<(), client::Error> {
    let resource = &served.api;
    let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, resource);
    let Some(there) = if_served(api.list_metadata(&ListParams::default().limit(1)).await)? else { return Ok(()) };
    // A list leaves out Secrets that cannot be decrypted, but deleting the collection removes them.
    let is_empty = there.items.is_empty() && !(resource.group.is_empty() && resource.plural == "secrets");
    if is_empty {
        return Ok(());
    }
    let is_deleted =
        served.supports(&["deletecollection"]) && if_served(delete_all(client, api.resource_url()).await)?.is_some();
    if !is_deleted {
        for object in api.list_metadata(&ListParams::default().limit(PAGE)).await?.items {
            gone_is_fine(api.delete(&object.name_any(), &DeleteParams::background()).await)?;
        }
    }
    let left = api.list_metadata(&ListParams::default().limit(PAGE)).await?;
    if left.items.is_empty() {
        return Ok(());
    }
    let what = format!("{}.{}", resource.plural, resource.group);
    let unlisted = left.metadata.remaining_item_count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
    remaining.resources.insert(what, left.items.len() + unlisted);
    for finalizer in left.items.iter().flat_map(|object| object.finalizers()) {
        *remaining.finalizers.entry(finalizer.clone()).or_default() += 1;
    }
    Ok(())
}

/// One condition of a terminating namespace: type, reason and message when it holds, the same when it doesn't.
type Told = (&'static str, Option<(&'static str, String)>, (&'static str, &'static str));

fn conditions(remaining: &Remaining) -> [Told; 5] {
    let listed = |what: &BTreeMap<String, usize>, noun: &str| {
        let each: Vec<_> =
            what.iter().map(|(name, count)| format!("{name} {noun} {count} resource instances")).collect();
        each.join(", ")
    };
    let content = (!remaining.resources.is_empty()).then(|| {
        let what = listed(&remaining.resources, "has");
        ("SomeResourcesRemain", format!("Some resources are remaining: {what}"))
    });
    let finalizers = (!remaining.finalizers.is_empty()).then(|| {
        let what = listed(&remaining.finalizers, "in");
        ("SomeFinalizersRemain", format!("Some content in the namespace has finalizers remaining: {what}"))
    });
    let discovery = remaining.discovery_error.clone().map(|error| ("DiscoveryFailed", error));
    let errors = &remaining.deletion_errors;
    let deletion = (!errors.is_empty()).then(|| {
        let message = format!("Failed to delete all resource types, {} remaining: {}", errors.len(), errors.join(", "));
        ("ContentDeletionFailed", message)
    });
    [
        (
            "NamespaceDeletionDiscoveryFailure",
            discovery,
            ("ResourcesDiscovered", "All resources successfully discovered"),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            None,
            ("ParsedGroupVersions", "All legacy kube types successfully parsed"),
        ),
        (
            "NamespaceDeletionContentFailure",
            deletion,
            ("ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
        ),
        ("NamespaceContentRemaining", content, ("ContentRemoved", "All content successfully removed")),
        (
            "NamespaceFinalizersRemaining",
            finalizers,
            ("ContentHasNoFinalizers", "All content-preserving finalizers finished"),
        ),
    ]
}

async fn write_conditions(client: &Client, namespace: &Namespace, remaining: &Remaining) -> anyhow::Result<()> {
    let mut fresh = namespace.clone();
    let status = fresh.status.get_or_insert_default();
    let old = status.conditions.take().unwrap_or_default();
    let now = Timestamp::now();
    let new = conditions(remaining).map(|(kind, holds, otherwise)| {
        let status = if holds.is_some() { "True" } else { "False" };
        let (reason, message) = holds.unwrap_or((otherwise.0, otherwise.1.to_owned()));
        let before = old.iter().find(|condition| condition.type_ == kind && condition.status == status);
        NamespaceCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: before.and_then(|b| b.last_transition_time.clone()).or(Some(Time(now))),
        }
    });
    if new.iter().all(|condition| old.contains(condition)) {
        return Ok(());
    }
    let others = old.iter().filter(|other| new.iter().all(|own| own.type_ != other.type_));
    status.conditions = Some(others.chain(&new).cloned().collect());
    let api: Api<Namespace> = Api::all(client.clone());
    let name = namespace.name_any();
    match api.replace_status(&name, &PostParams::default(), &fresh).await {
        Err(error) if is_code(&error, 404) || is_code(&error, 409) => Ok(()),
        result => result.map(drop).with_context(|| format!("write the status of Namespace {name}")),
    }
}

/// Takes our finalizer off, so that the namespace goes.
async fn finalize(client: &Client, namespace: &Namespace) -> anyhow::Result<()> {
    let Some(mut namespace) = read_again(client, namespace).await? else { return Ok(()) };
    let name = namespace.name_any();
    let spec = namespace.spec.get_or_insert_default();
    spec.finalizers.get_or_insert_default().retain(|finalizer| finalizer != FINALIZER);
    let body = serde_json::to_vec(&namespace).context("encode a Namespace")?;
    let request = http::Request::put(format!("/api/v1/namespaces/{name}/finalize"))
        .header("content-type", "application/json")
        .body(body)
        .context("build the finalize request")?;
    match client.request_text(request).await {
        Err(error) if is_code(&error, 404) => Ok(()),
        result => result.map(drop).with_context(|| format!("finalize Namespace {name}")),
    }
}

#[cfg(test)]
#[path = "namespace_tests.rs"]
mod tests;
