//! Drains a node by the rules of `cox drain`. The page reads the plan, cordons the node, and then repeats the evictions
//! until the Pods are gone, so that closing the dialog stops the drain.

use axum::extract::State;
use bytes::Bytes;
use client::objects::{self, Objects, with_query};
use ctl::drain::{self, Exemption, LookupFailure, LookupFailures, Options, Refusal, Verdict};
use futures::{FutureExt as _, StreamExt as _};
use http::{StatusCode, Uri};
use json::{Value, json};
use views::core::v1::{Node, Pod};
use views::{Field as _, List};

use crate::error::{Error, Json, Result};
use crate::request::{Params, parse_body, segment};
use crate::routes::Shared;

const MAX_CONCURRENT: usize = 16;

/// `GET /api/drain`: what a drain of the node `name` would do with each Pod, given `force` and `deleteLocalData`.
pub async fn plan(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    let (params, objects) = (Params::of(&uri), &dashboard.objects());
    let pods = pods_on(objects, params.get("name")).await?;
    let mut failures = LookupFailures::new();
    for path in pods.iter().map(Pod::of).filter_map(drain::daemon_set_path) {
        if let Err(Error { status, message }) = objects.get(&path).await.map_err(Error::from) {
            failures.insert(path, LookupFailure { is_not_found: status == StatusCode::NOT_FOUND, message });
        }
    }
    let (force, delete_emptydir_data) = (params.flag("force"), params.flag("deleteLocalData"));
    let options = Options { ignore_daemon_sets: true, delete_emptydir_data, force };
    let entries = pods.iter().map(Pod::of).map(|pod| match drain::verdict(pod, options, &failures) {
        Verdict::Evict => entry(pod, "evict", ""),
        Verdict::Leave(Exemption::StaticPod) => entry(pod, "stay", "static Pod"),
        Verdict::Leave(Exemption::DaemonSet) => entry(pod, "stay", "managed by a DaemonSet"),
        Verdict::Refuse(Refusal::LocalStorage) => entry(pod, "refuse", "its emptyDir data would be lost"),
        Verdict::Refuse(Refusal::NoController) => entry(pod, "refuse", "no controller would recreate it"),
        Verdict::Refuse(reason) => entry(pod, "refuse", reason.message()),
    });
    Ok(Json(json!({"pods": entries.collect::<Value>()})))
}

/// `POST /api/drain`: tries once to evict the Pods whose UIDs the body lists, and returns those that are still there.
pub async fn evict(State(dashboard): Shared, uri: Uri, body: Bytes) -> Result<Json> {
    let (params, objects, uids) = (Params::of(&uri), &dashboard.objects(), parse_body(&body)?);
    let name = params.get("name");
    let node = objects.get(&format!("/api/v1/nodes/{}", segment("name", name)?)).await?;
    if Node::of(&node).spec().unschedulable() != Some(true) {
        return Err(Error::new(StatusCode::CONFLICT, format!("the drain stopped, because {name} is not cordoned")));
    }
    let pods = pods_on(objects, name).await?;
    let uids = List::<&str>::read(&uids);
    let chosen = pods.iter().map(Pod::of).filter(|pod| uids.contains(pod.metadata().uid()));
    let evictions: Vec<_> = chosen.map(|pod| evict_one(objects, pod).boxed()).collect();
    let entries: Vec<Value> = futures::stream::iter(evictions).buffered(MAX_CONCURRENT).collect().await;
    Ok(Json(json!({"pods": entries})))
}

async fn pods_on(objects: &Objects, node: &str) -> Result<Vec<Value>> {
    // An empty name would select the unscheduled Pods, and a comma would add a term.
    if !api::names::dns1123_subdomain(node).is_empty() {
        return Err(Error::bad_request(format!("invalid node name {node:?}")));
    }
    Ok(objects.list(&with_query("/api/v1/pods", "fieldSelector", &format!("spec.nodeName={node}"))).await?)
}

async fn evict_one(objects: &Objects, pod: Pod<'_>) -> Value {
    let metadata = pod.metadata();
    if metadata.is_terminating() {
        return entry(pod, "terminating", "");
    }
    let (namespace, name) = (metadata.namespace(), metadata.name());
    let path = objects::path("v1", Some(namespace), "pods", name) + "/eviction";
    let eviction = drain::eviction(namespace, name, &json!({"preconditions": {"uid": metadata.uid()}}));
    match objects.create(&path, &eviction).await.map_err(Error::from) {
        Ok(_) => entry(pod, "terminating", ""),
        Err(error) => match error.status {
            StatusCode::NOT_FOUND => entry(pod, "terminating", ""),
            StatusCode::TOO_MANY_REQUESTS | StatusCode::CONFLICT => entry(pod, "wait", &error.message),
            _ => entry(pod, "refuse", &error.message),
        },
    }
}

fn entry(pod: Pod<'_>, state: &str, reason: &str) -> Value {
    let metadata = pod.metadata();
    let name = format!("{}/{}", metadata.namespace(), metadata.name());
    json!({"uid": metadata.uid(), "name": name, "state": state, "reason": reason})
}
