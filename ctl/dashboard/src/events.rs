//! The events of a namespace or of one object. The engine's copy lacks the routine ones, so they are listed here.

use std::cmp::Reverse;
use std::collections::HashSet;

use axum::extract::State;
use diagnose::{Engine, Key, World, kind_name};
use http::Uri;
use json::{Value, json};
use util::percent::encode;
use util::sort::Sort;

use crate::error::{Json, Result};
use crate::request::{JSON, Params, get, segment};
use crate::routes::Shared;
use crate::rows::id;
use crate::{items, now, text};

const PAGE_SIZE: usize = 5000;
const MAX_PAGES: usize = 10;
const MAX_EVENTS: usize = 1000;

/// `GET /api/events`: the newest events in `namespace`, or with `name` those of an object and its Pods.
pub async fn list(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    let params = Params::of(&uri);
    let subjects = params.optional("name").map(|_| subjects(&dashboard.live.world(), params.key()));
    let mut path = match params.optional("namespace") {
        Some(namespace) => format!("/api/v1/namespaces/{}/events?limit={PAGE_SIZE}", segment("namespace", namespace)?),
        None => format!("/api/v1/events?limit={PAGE_SIZE}"),
    };
    if subjects.as_ref().is_some_and(|subjects| subjects.len() == 1) {
        let name = params.get("name").replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
        path.push_str(&format!("&fieldSelector={}", encode(&format!("involvedObject.name={name}"))));
    }
    let (mut events, mut next) = (Vec::new(), path.clone());
    for _ in 0..MAX_PAGES {
        let page = get(dashboard.client(), &next, JSON).await?;
        let is_wanted = |event: &&Value| subjects.as_ref().is_none_or(|subjects| subjects.contains(&subject(event)));
        events.extend(items(&page["items"]).iter().filter(is_wanted).map(summary));
        match text(&page["metadata"]["continue"]) {
            "" => break,
            token => next = format!("{path}&continue={}", encode(token)),
        }
    }
    events.order_by_key(|event| Reverse(event["time"].as_i64()));
    let total = events.len();
    events.truncate(MAX_EVENTS);
    Ok(Json(json!({"total": total, "events": events})))
}

fn subjects(world: &World, key: Key) -> HashSet<Key> {
    let engine = Engine::new(world, now());
    let pods = if key.kind == "Node" { Vec::new() } else { engine.pods_of(&key) };
    let revisions = engine.revisions(&key).into_iter().map(|revision| revision.source);
    let jobs = if key.kind == "CronJob" { engine.links(&key) } else { Vec::new() };
    pods.into_iter().map(|pod| pod.key.clone()).chain(revisions).chain(jobs).chain([key]).collect()
}

fn subject(event: &Value) -> Key {
    let object = &event["involvedObject"];
    let kind = kind_name(text(&object["apiVersion"]), text(&object["kind"]));
    Key::new(&kind, text(&object["namespace"]), text(&object["name"]))
}

fn summary(event: &Value) -> Value {
    let (series, metadata) = (&event["series"], &event["metadata"]);
    let times =
        [&series["lastObservedTime"], &event["lastTimestamp"], &event["eventTime"], &metadata["creationTimestamp"]];
    let time = times.into_iter().find_map(|time| text(time).parse::<jiff::Timestamp>().ok());
    json!({
        "id": metadata["uid"],
        "object": id(&subject(event)),
        "type": text(&event["type"]),
        "reason": text(&event["reason"]),
        "message": text(&event["message"]),
        "count": series["count"].as_i64().or(event["count"].as_i64()).unwrap_or(1),
        "time": time.map(jiff::Timestamp::as_second),
    })
}
