//! What the `diagnose` engine says about an object: its causes, its app's map and its revisions.

use std::time::Duration;

use axum::extract::State;
use diagnose::{Cause, Engine, Key, Style, World};
use diagnose_fetch::{Question, Verdict, Verdicts};
use http::{StatusCode, Uri};
use json::{Value, json};

use crate::error::{Error, Json, Result};
use crate::live::Status;
use crate::request::Params;
use crate::routes::Shared;
use crate::rows::{KINDS, autoscaler_cells, id};
use crate::{Dashboard, now};

/// The page lists this many problems, and counts the rest.
const MAX_CHAINS: usize = 200;
/// The causes below one cause that the page lists. It counts the rest.
const MAX_BRANCHES: usize = 8;
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until the cluster's objects have been listed.
pub async fn loaded(dashboard: &Dashboard) -> Result<Status> {
    let mut status = dashboard.live.status.subscribe();
    if tokio::time::timeout(LOAD_TIMEOUT, status.wait_for(|status| status.is_loaded)).await.is_err() {
        return Err(Error::bad_gateway("the cluster's objects have not been listed yet"));
    }
    Ok(status.borrow().clone())
}

/// `GET /api/causes`: the chain of one object, or without `name` the problems in `namespace`. With `quick`, the
/// problems lack log lines and revision differences, which take further requests, and come with `counts`.
pub async fn causes(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    // Before the objects are listed, the result would be "no problems".
    let status = loaded(&dashboard).await?;
    let params = Params::of(&uri);
    let namespace = params.optional("namespace").map(str::to_owned).or(status.namespace);
    let config = &dashboard.config;
    let style = Style {
        // The page shows the namespace of each chain beside it.
        namespace: namespace.clone(),
        default_namespace: (!config.is_one_namespace).then(|| config.connection.namespace.clone()),
        flags: config.flags.clone(),
    };
    let mut world = dashboard.live.world();
    let question = match params.optional("name") {
        Some(_) => Question::Verdicts(vec![params.key()]),
        None => Question::Problems(namespace.clone()),
    };
    if params.flag("quick") && matches!(question, Question::Problems(_)) {
        let overview = task::spawn_blocking(move || overview(&world, &style, namespace.as_deref())).await;
        let failed = |error| Error::new(StatusCode::INTERNAL_SERVER_ERROR, format!("find the problems: {error}"));
        return overview.map(Json).map_err(failed);
    }
    let chains = diagnose_fetch::explain(dashboard.client(), &mut world, &question, &style, now()).await;
    dashboard.live.adopt_reports(&world);
    Ok(Json(encode_chains(&chains)))
}

/// All that the first page needs, so that it does not wait for the rows: the problems, and the objects of each kind
/// counted by health. One engine serves both, because it caches its verdicts.
fn overview(world: &World, style: &Style, namespace: Option<&str>) -> Value {
    let verdicts = Verdicts::new(world, now()).with_style(style);
    let mut overview = encode_chains(&verdicts.engine().problems(namespace));
    let listed = KINDS.into_iter().map(|(_, kind)| kind).filter(|kind| !world.listed(kind).is_empty());
    let counts = listed.map(|kind| {
        let mut counts: Vec<(Verdict, usize)> = Vec::new();
        for object in world.list(kind, namespace.filter(|_| kind != "Node")) {
            let health = verdicts.verdict(&object.key);
            match counts.iter_mut().find(|(own, _)| *own == health) {
                Some((_, count)) => *count += 1,
                None => counts.push((health, 1)),
            }
        }
        (kind, counts.iter().map(|(health, count)| json!([health, count])).collect::<Value>())
    });
    overview["counts"] = counts.collect();
    overview
}

fn encode_chains(chains: &[Cause]) -> Value {
    let shown = chains.iter().take(MAX_CHAINS).map(|it| json!({"cause": encode_cause(it), "steps": it.next_steps()}));
    json!({"total": chains.len(), "chains": shown.collect::<Value>()})
}

/// Only what the page shows. The Pods behind one Service can have thousands of causes.
fn encode_cause(cause: &Cause) -> Value {
    let Cause { object, health, text, details, causes, .. } = cause;
    let more = causes.len().saturating_sub(MAX_BRANCHES);
    let mut encoded = json!({"object": object, "health": health, "text": text, "details": details, "more": more});
    encoded["causes"] = causes.iter().take(MAX_BRANCHES).map(encode_cause).collect();
    encoded
}

/// `GET /api/map`: the app around an object, the object's own Pods, and the autoscalers of the object and of the
/// sleeping workloads in its app.
pub async fn map(State(dashboard): Shared, uri: Uri) -> Json {
    let (world, key) = (dashboard.live.world(), Params::of(&uri).key());
    let verdicts = Verdicts::new(&world, now());
    let engine = verdicts.engine();
    let graph = engine.graph(&key);
    let node = |key: &Key| json!({"id": id(key), "health": verdicts.verdict(key)});
    let nodes: Value = graph.nodes.iter().map(|it| node(&it.key)).collect();
    let pods: Vec<String> = engine.pods_of(&key).iter().map(|pod| id(&pod.key)).collect();
    let scaled = graph.nodes.iter().map(|it| &it.key).filter(|it| **it == key || engine.is_asleep(it));
    let autoscaler = |workload: &Key| {
        let object = engine.autoscaler_of(workload)?;
        let scaled = views::autoscaling::v2::HorizontalPodAutoscaler::of(object).status().last_scale_time();
        Some(json!({
            "id": id(&object.key),
            "health": verdicts.verdict(&object.key),
            "workload": id(workload),
            "isAsleep": engine.is_asleep(workload),
            "lastScaled": api::time::parse_rfc3339(scaled).ok(),
            "cells": Value::Object(autoscaler_cells(object)),
        }))
    };
    let autoscalers: Value = scaled.filter_map(autoscaler).take(MAX_BRANCHES).collect();
    Json(json!({"nodes": nodes, "edges": graph.edges, "pods": pods, "autoscalers": autoscalers}))
}

/// `GET /api/history`: the revisions of a workload, oldest first.
pub async fn history(State(dashboard): Shared, uri: Uri) -> Json {
    Json(json!({"revisions": revisions(&dashboard.live.world(), &Params::of(&uri).key())}))
}

fn revisions(world: &World, workload: &Key) -> Value {
    let (mut previous, mut revisions) = (None::<Value>, Vec::new());
    for revision in Engine::new(world, now()).revisions(workload) {
        let mut template = revision.template.clone();
        if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
            labels.remove("pod-template-hash");
        }
        if let Some(fields) = template.as_object_mut() {
            fields.remove("$patch");
        }
        let source = world.get(&revision.source).map(|source| views::Object::of(source).metadata());
        let changes = previous.as_ref().map(|old| diagnose::template_changes(old, &template)).unwrap_or_default();
        revisions.push(json!({
            "number": revision.number,
            "created": revision.created,
            "cause": source.and_then(|it| it.annotations().get("kubernetes.io/change-cause")),
            "changes": changes,
            "yaml": api::yaml::to_string(&template),
        }));
        previous = Some(template);
    }
    revisions.into()
}
