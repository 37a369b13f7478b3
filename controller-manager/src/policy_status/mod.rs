//! Type-checks ValidatingAdmissionPolicies and reports the result in `status.typeChecking`.
//!
//! It has no informer. The garbage collector watches every kind anyway and reports when a policy exists or changes,
//! so a cluster without policies pays nothing.

mod plan;
mod schemas;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context as _;
use api::{Gvk, meta};
use client::objects::{Body, Method, Objects};
use json::{Value, json};
use views::ObjectList;
use views::admissionregistration::v1::ValidatingAdmissionPolicy;
use views::meta::v1::APIResourceList;

use crate::context::{Context, is_code};
use crate::kinds::Event;
use plan::Typed;

pub const NAME: &str = "validatingadmissionpolicy-status-controller";
const PLURAL: &str = "validatingadmissionpolicies";
const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
const FIELD_MANAGER: &str = "validatingadmissionpolicy-status";
/// How many kinds one policy is checked against.
const MAX_KINDS: usize = 10;

pub fn start(context: &Arc<Context>) {
    // One key for all policies, so that those applied together share the OpenAPI documents.
    let queue = context.queue();
    let keys = queue.clone();
    context.kinds.on_event(move |event| {
        if matches!(event, Event::Written(resource) | Event::Listed(resource) if resource.api.plural == PLURAL) {
            keys.add(PLURAL);
        }
    });
    let client = Objects::new(context.client(NAME));
    context.spawn(NAME, queue, 1, async {}, move |_| sync(client.clone()));
}

async fn sync(client: Objects) -> anyhow::Result<()> {
    let mut documents = Documents { client: client.clone(), by_path: BTreeMap::new() };
    let Some(list) = documents.get(POLICIES).await? else { return Ok(()) };
    let mut outcome = Ok(());
    for policy in ObjectList::of(&list).items().as_slice() {
        let policy = ValidatingAdmissionPolicy::of(policy);
        if !plan::is_outdated(policy) {
            continue;
        }
        let name = policy.metadata().name();
        let checked = check(&client, &mut documents, policy).await;
        outcome = outcome.and(checked.with_context(|| format!("type-check ValidatingAdmissionPolicy {name}")));
    }
    outcome
}

async fn check(
    client: &Objects,
    documents: &mut Documents,
    policy: ValidatingAdmissionPolicy<'_>,
) -> anyhow::Result<()> {
    let mut kinds = Vec::new();
    for gvr in plan::resources(policy) {
        let discovery = documents.get(&group_path(&gvr.group, &gvr.version)).await?;
        if let Some(gvk) = discovery.and_then(|discovery| plan::kind_of(APIResourceList::of(&discovery), &gvr)) {
            kinds.extend(documents.typed(gvk).await?);
        }
        if kinds.len() == MAX_KINDS {
            break;
        }
    }
    let params = match meta::split_api_version(policy.spec().param_kind().api_version()) {
        Some((group, version)) => documents.typed(Gvk::new(group, version, policy.spec().param_kind().kind())).await?,
        None => None,
    };
    let checked = policy.json().clone();
    let warnings =
        task::spawn_blocking(move || plan::warnings(ValidatingAdmissionPolicy::of(&checked), kinds, params.as_ref()))
            .await?;
    let name = policy.metadata().name();
    let type_checking = if warnings.is_empty() { json!({}) } else { json!({"expressionWarnings": warnings}) };
    let status = json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingAdmissionPolicy",
        // The UID keeps the result from a new policy of the same name.
        "metadata": {"name": name, "uid": policy.metadata().uid()},
        "status": {"observedGeneration": policy.metadata().generation(), "typeChecking": type_checking},
    });
    let written = client.apply(&format!("{POLICIES}/{name}/status"), FIELD_MANAGER, &status).await;
    crate::context::gone_is_fine(written).context("write its status")
}

fn group_path(group: &str, version: &str) -> String {
    if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") }
}

/// The documents that one sync has read.
struct Documents {
    client: Objects,
    by_path: BTreeMap<String, Option<Arc<Value>>>,
}

impl Documents {
    /// `None` if the API does not exist, or its extension server is unavailable. Its kinds are then not checked.
    async fn get(&mut self, path: &str) -> anyhow::Result<Option<Arc<Value>>> {
        if let Some(known) = self.by_path.get(path) {
            return Ok(known.clone());
        }
        // A rule may name any string as its group or version.
        let is_plain = path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/.-".contains(&byte));
        if !is_plain || path.contains("..") {
            return Ok(None);
        }
        let document = match self.client.bytes(Method::GET, path, Body::Empty).await {
            Ok(text) => {
                let parsed = task::spawn_blocking(move || json::from_slice::<Value>(&text)).await?;
                Some(Arc::new(parsed.with_context(|| format!("parse {path}"))?))
            }
            Err(error) if is_code(&error, 404) || (is_code(&error, 503) && path != POLICIES) => None,
            Err(error) => return Err(error).with_context(|| format!("get {path}")),
        };
        self.by_path.insert(path.to_owned(), document.clone());
        Ok(document)
    }

    async fn typed(&mut self, gvk: Gvk) -> anyhow::Result<Option<Typed>> {
        let document = self.get(&format!("/openapi/v3{}", group_path(&gvk.group, &gvk.version))).await?;
        Ok(document.and_then(|document| schemas::resolve(&document, &gvk)).map(|schema| Typed { gvk, schema }))
    }
}
