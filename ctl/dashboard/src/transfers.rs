//! Requests a claim's move in a drain, or its failover, and reports how far it is. The servers perform it.

use axum::extract::State;
use bytes::Bytes;
use client::local_volumes::node_of;
use client::objects::Objects;
use ctl::drain_preview::Turn;
use ctl::transfers::{self, Progress};
use http::{StatusCode, Uri};
use json::{Value, json};
use views::core::v1::PersistentVolume;
use volume_api::transfer::{Goal, Location, Note};

use crate::error::{Error, Json, Result};
use crate::request::{Params, parse_body, segment};
use crate::routes::Shared;

/// `POST /api/transfer`: with `goal=drain`, moves `claim` to `node` after the turns in the body. With `goal=failover`,
/// declares its `node` lost.
///
/// Returns the `volume` and the `id` of the request, or what a move is `waiting` for, or neither if it is on `node`.
pub async fn request(State(dashboard): Shared, uri: Uri, body: Bytes) -> Result<Json> {
    let (params, api) = (Params::of(&uri), &dashboard.objects());
    let (namespace, claim) = (segment("namespace", params.get("namespace"))?, segment("claim", params.get("claim"))?);
    let (stored, nodes) = (transfers::volume_of(api, &namespace, &claim).await?, api.list("/api/v1/nodes").await?);
    let (volume, node) = (PersistentVolume::of(&stored), params.get("node"));
    let home = node_of(volume, &nodes);
    let conflict = |cause: &str| Error::new(StatusCode::CONFLICT, format!("cannot fail over claim {claim}: {cause}"));
    let (goal, to) = match params.get("goal") {
        "drain" if home == node => return Ok(Json(json!({}))),
        "drain" => (Goal::Drain, node),
        "failover" if home == node => (Goal::Failover, ""),
        // The user has confirmed the loss of one node, and not of the one that has taken over since.
        "failover" => return Err(conflict(&format!("it is now on node {home}"))),
        other => return Err(Error::bad_request(format!("invalid goal {other:?}"))),
    };
    if goal == Goal::Drain
        && let Some(member) = awaited_member(api, &namespace, &parse_body(&body)?).await?
    {
        return Ok(Json(json!({"waiting": format!("Pod {member} is not ready yet")})));
    }
    let (name, id) = (volume.metadata().name(), transfers::new_id());
    match transfers::request(api, name, &id, goal, to).await? {
        true => Ok(Json(json!({"volume": name, "id": id}))),
        false if goal == Goal::Drain => Ok(Json(json!({"waiting": "another transfer is under way"}))),
        false => Err(conflict("a failover or another transfer is under way")),
    }
}

/// The StatefulSet member that must be ready before the move stops the next one.
async fn awaited_member(api: &Objects, namespace: &str, turns: &Value) -> Result<Option<String>> {
    for turn in turns.as_array().into_iter().flatten() {
        let [last, next] = ["last", "next"].map(|key| turn[key].as_str().unwrap_or_default());
        let path = |name| segment("name", name).map(|name| format!("/api/v1/namespaces/{namespace}/pods/{name}"));
        let pods = (api.get_opt(&path(last)?).await?, api.get_opt(&path(next)?).await?);
        if Turn::must_wait(pods.0.as_ref(), pods.1.as_ref()) {
            return Ok(Some(last.to_owned()));
        }
    }
    Ok(None)
}

/// `GET /api/transfer`: how far the request `id` of `volume` is.
pub async fn progress(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    let params = Params::of(&uri);
    let path = format!("/api/v1/persistentvolumes/{}", segment("volume", params.get("volume"))?);
    let stored = dashboard.objects().get(&path).await?;
    Ok(Json(encode(transfers::progress(PersistentVolume::of(&stored), params.get("id")))))
}

/// `POST /api/cancel-transfer`: has the request `id` of `volume` undone, unless it has ended.
pub async fn cancel(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    let params = Params::of(&uri);
    segment("volume", params.get("volume"))?;
    transfers::cancel(&dashboard.objects(), params.get("volume"), params.get("id")).await?;
    Ok(Json(json!({})))
}

fn encode(progress: Progress) -> Value {
    match progress {
        Progress::Running(it) if it.location == Location::Requested && it.driver.is_empty() => {
            json!({"state": "requested"})
        }
        Progress::Running(it) => {
            let note = it.notes.last().map_or("", |(Note::Info(text) | Note::Warning(text))| text);
            json!({"state": "running", "note": note, "received": it.received, "total": it.plan.bytes})
        }
        Progress::Ended(outcome) => match outcome.error {
            Some(error) => json!({"state": "failed", "error": error}),
            None => {
                let warning = |note: Note| if let Note::Warning(text) = note { Some(text) } else { None };
                let warnings = Vec::from_iter(outcome.notes.into_iter().filter_map(warning));
                json!({"state": "done", "warnings": warnings, "strays": outcome.plan.strays})
            }
        },
        Progress::Unknown => json!({"state": "failed", "error": "its outcome is unknown; see `cox volume list`"}),
    }
}
