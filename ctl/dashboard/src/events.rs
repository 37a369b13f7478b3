//! The events of a namespace or of one object. The engine's copy lacks the routine ones, so they are listed here.

use std::cmp::Reverse;
use std::collections::HashSet;

use axum::extract::State;
use diagnose::{Engine, Key, World, kind_name};
use http::Uri;
use json::{Value, json};
use util::percent::encode;
use util::sort::Sort;
use views::ObjectList;
use views::core::v1::Event;

use crate::error::{Json, Result};
use crate::now;
use crate::request::{Params, segment};
use crate::routes::Shared;
use crate::rows::id;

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
        let page = dashboard.objects().get(&next).await?;
        let page = ObjectList::of(&page);
        let is_wanted = |event: &Event<'_>| subjects.as_ref().is_none_or(|all| all.contains(&subject(*event)));
        let wanted = page.items().as_slice().iter().map(Event::of).filter(is_wanted);
        events.extend(wanted.map(|event| (last_seen(event), summary(event))));
        match page.metadata().continue_() {
            "" => break,
            token => next = format!("{path}&continue={}", encode(token)),
        }
    }
    events.order_by_key(|(time, _)| Reverse(*time));
    let total = events.len();
    let events: Value = events.into_iter().take(MAX_EVENTS).map(|(_, summary)| summary).collect();
    Ok(Json(json!({"total": total, "events": events})))
}

fn subjects(world: &World, key: Key) -> HashSet<Key> {
    let engine = Engine::new(world, now());
    let pods = if key.kind == "Node" { Vec::new() } else { engine.pods_of(&key) };
    let revisions = engine.revisions(&key).into_iter().map(|revision| revision.source);
    let jobs = if key.kind == "CronJob" { engine.links(&key) } else { Vec::new() };
    pods.into_iter().map(|pod| pod.key.clone()).chain(revisions).chain(jobs).chain([key]).collect()
}

fn subject(event: Event<'_>) -> Key {
    let object = event.involved_object();
    let kind = kind_name(object.api_version(), object.kind());
    Key::new(&kind, object.namespace(), object.name())
}

/// In seconds since 1970.
fn last_seen(event: Event<'_>) -> Option<i64> {
    let (series, metadata) = (event.series(), event.metadata());
    let times =
        [series.last_observed_time(), event.last_timestamp(), event.event_time(), metadata.creation_timestamp()];
    times.into_iter().find_map(|time| time.parse().ok()).map(jiff::Timestamp::as_second)
}

fn summary(event: Event<'_>) -> Value {
    json!({
        "id": event.metadata().uid(),
        "object": id(&subject(event)),
        "type": event.type_(),
        "reason": event.reason(),
        "message": event.message(),
        "count": event.series().count().or(event.count()).unwrap_or(1),
        "time": last_seen(event),
    })
}
