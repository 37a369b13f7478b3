//! Drains a node by the rules of `cox drain`. The page reads the plan, cordons the node, has the claims moved, and then
//! repeats the evictions until the Pods are gone, so that closing the dialog stops the drain.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use bytes::Bytes;
use client::objects::{self, Objects, with_query};
use ctl::drain::{self, Exemption, LookupFailure, LookupFailures, Options, Refusal, Verdict};
use ctl::drain_preview::{self, Move, Preview, Turn, Workload};
use ctl::forward::Connection;
use futures::{FutureExt as _, StreamExt as _};
use http::{StatusCode, Uri};
use json::{Value, json};
use views::core::v1::{Node, Pod};
use views::{Field as _, List};

use crate::Dashboard;
use crate::error::{Error, Json, Result};
use crate::request::{Params, parse_body, segment};
use crate::routes::Shared;

const MAX_CONCURRENT: usize = 16;
/// Nodes scan the volumes that move.
const PREDICTION_TIMEOUT: Duration = Duration::from_secs(180);

/// `GET /api/drain`: what a drain of the node `name` would do with each Pod and claim, given `force`,
/// `deleteLocalData` and `withVolumes`.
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
    let (mut leaving, mut others) = (Vec::new(), Vec::new());
    for pod in pods.iter().map(Pod::of) {
        match drain::verdict(pod, options, &failures) {
            Verdict::Evict => leaving.push(pod.json().clone()),
            Verdict::Leave(Exemption::StaticPod) => others.push(entry(pod, "stay", "static Pod")),
            Verdict::Leave(Exemption::DaemonSet) => others.push(entry(pod, "stay", "managed by a DaemonSet")),
            Verdict::Refuse(reason) => others.push(entry(pod, "refuse", refusal(reason))),
        }
    }
    let (node, with_volumes) = (params.get("name").to_owned(), params.flag("withVolumes"));
    let predict = async move |connection: Connection| {
        let preview = drain_preview::of(&connection, &node, &leaving, with_volumes).await?;
        others.extend(entries(&leaving, &preview));
        let workload = |it: &Workload| json!({"namespace": it.namespace, "kind": it.kind, "name": it.name});
        Ok(json!({
            "pods": others,
            "moves": preview.moves.iter().map(encode_move).collect::<Value>(),
            "serving": preview.serving.iter().map(workload).collect::<Value>(),
            "warnings": preview.warnings,
        }))
    };
    on_a_thread(&dashboard, "predict the drain", predict).await
}

fn refusal(reason: Refusal<'_>) -> &str {
    match reason {
        Refusal::LocalStorage => "its emptyDir data would be lost",
        Refusal::NoController => "no controller would recreate it",
        Refusal::DaemonSet | Refusal::Lookup(_) => reason.message(),
    }
}

/// An entry for each leaving Pod, and one without a UID for each move and outage that concerns none of them.
fn entries(leaving: &[Value], preview: &Preview) -> Vec<Value> {
    let mut notes: HashMap<&str, (&str, Vec<String>)> =
        leaving.iter().map(|pod| (Pod::of(pod).metadata().uid(), ("evict", Vec::new()))).collect();
    let mut entries = Vec::new();
    let mut note = |pods: &[String], subject: String, state: Option<&'static str>, text: String| {
        if !pods.iter().any(|uid| notes.contains_key(uid.as_str())) {
            entries.push(json!({"uid": "", "name": subject, "state": state.unwrap_or("affected"), "reason": text}));
        }
        for uid in pods {
            if let Some((own, texts)) = notes.get_mut(uid.as_str()) {
                *own = state.unwrap_or(own);
                texts.push(text.clone());
            }
        }
    };
    for Move { namespace, claims, node, pods, .. } in &preview.moves {
        let claims = claims.join(", ");
        note(pods, format!("{namespace}/{claims}"), Some("move"), format!("the data of {claims} goes to {node}"));
    }
    for outage in &preview.outages {
        note(&outage.pods, outage.workload.to_string(), outage.blocks.then_some("down"), outage.text.clone());
    }
    let describe = |pod: Pod<'_>| notes.get(pod.metadata().uid()).map(|(state, it)| entry(pod, state, &it.join(". ")));
    leaving.iter().map(Pod::of).filter_map(describe).chain(entries).collect()
}

fn encode_move(Move { namespace, claims, node, unmanaged, turns, .. }: &Move) -> Value {
    let turns: Value = turns.iter().map(|Turn { last, next }| json!({"last": last, "next": next})).collect();
    json!({"namespace": namespace, "claims": claims, "node": node, "unmanaged": unmanaged, "turns": turns})
}

/// `POST /api/outages`: the names of those workloads in the body that have no ready Pod now.
pub async fn outages(State(dashboard): Shared, body: Bytes) -> Result<Json> {
    let mut workloads = Vec::new();
    for listed in parse_body(&body)?.as_array().into_iter().flatten() {
        let [namespace, kind, name] = ["namespace", "kind", "name"].map(|key| listed[key].as_str().unwrap_or_default());
        let namespace = segment("namespace", namespace)?.into_owned();
        workloads.push(Workload { namespace, kind: kind.to_owned(), name: name.to_owned() });
    }
    let check = async move |connection: Connection| {
        let down = drain_preview::down(&connection, workloads).await?;
        Ok(json!({"down": Vec::from_iter(down.iter().map(ToString::to_string))}))
    };
    on_a_thread(&dashboard, "check the apps", check).await
}

/// Runs the command's code, whose futures cannot move between threads. `what` names it in an error.
async fn on_a_thread(
    dashboard: &Dashboard,
    what: &str,
    work: impl AsyncFnOnce(Connection) -> anyhow::Result<Value> + Send + 'static,
) -> Result<Json> {
    let failed = |cause: &dyn std::fmt::Display| Error::bad_gateway(format!("cannot {what}: {cause}"));
    let permit = Arc::clone(&dashboard.predictions).acquire_owned().await.map_err(|error| failed(&error))?;
    let (runtime, connection) = (tokio::runtime::Handle::current(), dashboard.config.connection.clone());
    let done = task::spawn_blocking(move || {
        let _permit = permit;
        runtime.block_on(async { tokio::time::timeout(PREDICTION_TIMEOUT, Box::pin(work(connection))).await })
    });
    let late = format!("no result within {} s", PREDICTION_TIMEOUT.as_secs());
    Ok(Json(done.await.map_err(|error| failed(&error))?.map_err(|_| failed(&late))??))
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

#[cfg(test)]
mod tests {
    use ctl::drain_preview::Outage;

    use super::*;

    #[test]
    fn each_move_and_outage_is_shown_with_its_pods_or_alone() {
        let names = |names: &[&str]| Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        let relocation = |claim: &str, pods: &[&str]| Move {
            namespace: "n".into(),
            claims: names(&[claim]),
            node: "m2".into(),
            pods: names(pods),
            unmanaged: Vec::new(),
            turns: Vec::new(),
        };
        let outage = |name: &str, blocks, pods: &[&str]| {
            let workload = Workload { namespace: "n".into(), kind: "Deployment".into(), name: name.into() };
            Outage { workload, text: format!("{name} is down"), blocks, pods: names(pods) }
        };
        let preview = Preview {
            moves: vec![relocation("data", &["db"]), relocation("unused", &[])],
            outages: vec![outage("db", false, &["db"]), outage("wiki", true, &["wiki"]), outage("asleep", true, &[])],
            serving: Vec::new(),
            warnings: Vec::new(),
        };
        let pods = ["db", "wiki", "web"].map(|name| json!({"metadata": {"namespace": "n", "name": name, "uid": name}}));
        let line = |it: &Value| ["name", "state", "reason"].map(|key| it[key].as_str().unwrap_or_default()).join("|");
        let expected = [
            "n/db|move|the data of data goes to m2. db is down",
            "n/wiki|down|wiki is down",
            "n/web|evict|",
            "n/unused|move|the data of unused goes to m2",
            "Deployment n/asleep|down|asleep is down",
        ];
        assert_eq!(Vec::from_iter(entries(&pods, &preview).iter().map(line)), expected);
    }
}
