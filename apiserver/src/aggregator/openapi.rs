//! Downloads the OpenAPI documents of extension servers, and offers their parts to this server's documents.

use std::sync::Arc;
use std::time::Duration;

use client::Backoff;
use http::{HeaderValue, StatusCode, header};
use json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::backend::Backend;
use super::{Aggregator, Route};
use crate::server::Shared;

/// Time between downloads, and the timeout of one, as upstream.
const INTERVAL: Duration = Duration::from_secs(60);
/// Bounds the growth of a document whose shared parameters are inlined.
const MAX_INLINED_BYTES: usize = 16 << 20;

/// The paths of one group version in an OpenAPI v2 document, with the definitions that they use.
pub struct V2Part {
    /// `{"paths": …, "definitions": …}`, as text because that is several times smaller.
    pub json: Vec<u8>,
    pub digest: [u8; 32],
    etag: Option<HeaderValue>,
}

/// The extension servers' parts of OpenAPI v2. The last part of a server that is down stays.
pub fn v2_parts(aggregator: &Aggregator) -> Vec<Arc<V2Part>> {
    aggregator.routes.load().iter().filter_map(|route| route.backend.openapi_v2.load_full()).collect()
}

/// Adds the extension servers to the paths and hashes of the OpenAPI v3 index. Those that are down are left out.
pub fn extend_v3_index(aggregator: &Aggregator, documents: &mut Vec<(String, String)>) {
    for Route { backend, .. } in aggregator.routes.load().iter() {
        let path = backend.destination.path();
        documents.retain(|(local, _)| *local != path);
        let hash = backend.openapi_v3.load_full().filter(|_| backend.is_healthy());
        documents.extend(hash.map(|hash| (path, hash.to_string())));
    }
}

/// Keeps the backend's documents current while it is healthy. It never returns.
pub(super) async fn download_periodically(server: &Arc<Shared>, backend: &Backend) {
    let mut health = backend.health.subscribe();
    let (mut backoff, mut last_error) = (Backoff::default(), None);
    loop {
        let is_healthy = health.borrow_and_update().as_ref().is_some_and(|condition| condition.is_available);
        let mut delay = INTERVAL;
        if is_healthy {
            let (v3, v2) = tokio::join!(download_v3_hash(server, backend), download_v2(server, backend));
            let error = v3.and(v2).err();
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!(name = backend.name, error, "failed to download an extension server's OpenAPI document");
            }
            match &error {
                None => backoff = Backoff::default(),
                // A server may install these handlers just after it has become ready.
                Some(_) if backoff.failures() < 5 => delay = backoff.wait(),
                Some(_) => {}
            }
            last_error = error;
        }
        drop(tokio::time::timeout(delay, health.changed()).await);
    }
}

views::view! {
    struct V3Index<'a> {
        paths: views::Map<'a, V3Entry<'a>>,
    }

    struct V3Entry<'a> {
        server_relative_url: Option<&'a str> = "serverRelativeURL",
    }

    struct V2Document<'a> {
        paths: views::Map<'a, &'a Value>,
        definitions: views::Map<'a, &'a Value>,
    }
}

async fn download_v3_hash(server: &Arc<Shared>, backend: &Backend) -> Result<(), String> {
    let response = backend.get(server, "/openapi/v3", None, INTERVAL).await?;
    let hash = match response.status() {
        StatusCode::OK => v3_hash(response.body(), &backend.destination.path())?,
        StatusCode::NOT_FOUND => None,
        other => return Err(format!("/openapi/v3 returned {other}")),
    };
    if backend.openapi_v3.load().as_deref() != hash.as_ref() {
        backend.openapi_v3.store(hash.map(Arc::new));
        server.aggregator.invalidate_documents();
    }
    Ok(())
}

/// A hash that changes with the document's URL in an OpenAPI v3 index, or `None` if the index lacks the document.
///
/// # Errors
/// The index is not JSON.
pub fn v3_hash(index: &[u8], path: &str) -> Result<Option<String>, String> {
    let index: Value = json::from_slice(index).map_err(|error| format!("parse /openapi/v3: {error}"))?;
    let url = V3Index::of(&index).paths().get(path).and_then(V3Entry::server_relative_url);
    Ok(url.map(|url| api::openapi::tag(url, std::iter::empty())))
}

async fn download_v2(server: &Arc<Shared>, backend: &Backend) -> Result<(), String> {
    let etag = backend.openapi_v2.load().as_ref().and_then(|part| part.etag.clone());
    let (head, body) = backend.get(server, "/openapi/v2", etag.as_ref(), INTERVAL).await?.into_parts();
    let part = match head.status {
        StatusCode::NOT_MODIFIED => return Ok(()),
        StatusCode::NOT_FOUND => None,
        StatusCode::OK => {
            let path = backend.destination.path();
            let extracted = task::spawn_blocking(move || extract_v2(&body, &path)).await;
            let json =
                extracted.map_err(|error| error.to_string())?.map_err(|error| format!("/openapi/v2: {error}"))?;
            let (digest, etag) = (Sha256::digest(&json).into(), head.headers.get(header::ETAG).cloned());
            Some(Arc::new(V2Part { json, digest, etag }))
        }
        other => return Err(format!("/openapi/v2 returned {other}")),
    };
    backend.openapi_v2.store(part);
    Ok(())
}

/// Extracts [`V2Part::json`] for `apis/GROUP/VERSION`. Shared parameters and responses are inlined, so that their names
/// cannot collide with those of other servers.
///
/// # Errors
/// The document is not JSON, or has a dangling reference, for which kubectl would reject the merged document.
pub fn extract_v2(document: &[u8], group_version: &str) -> Result<Vec<u8>, String> {
    let document: Value = json::from_slice(document).map_err(|error| error.to_string())?;
    let prefix = format!("/{group_version}/");
    let own = V2Document::of(&document).paths().iter().filter(|(path, _)| path.starts_with(&prefix));
    let mut paths = Value::Object(own.map(|(path, item)| (path, item.clone())).collect());
    let mut budget = MAX_INLINED_BYTES;
    inline(&mut paths, &document, &mut budget)?;
    let (mut pending, mut definitions) = (Vec::new(), std::collections::BTreeMap::new());
    references(&paths, &mut pending);
    while let Some(reference) = pending.pop() {
        let name = reference.strip_prefix("#/definitions/").unwrap_or_default();
        let definition = V2Document::of(&document).definitions().get(name).filter(|definition| definition.is_object());
        let definition = definition.ok_or_else(|| format!("the reference {reference:?} has no definition"))?;
        if definitions.insert(name, definition).is_none() {
            references(definition, &mut pending);
        }
    }
    let definitions: Map = definitions.into_iter().map(|(name, schema)| (name.to_owned(), schema.clone())).collect();
    Ok(json!({"paths": paths, "definitions": definitions}).to_string().into_bytes())
}

fn inline(value: &mut Value, document: &Value, budget: &mut usize) -> Result<(), String> {
    let is_shared = |reference: &&str| reference.starts_with("#/parameters/") || reference.starts_with("#/responses/");
    if let Some(shared) =
        value.get("$ref").and_then(Value::as_str).filter(is_shared).and_then(|it| document.pointer(&it[1..]))
    {
        *budget = budget.checked_sub(shared.to_string().len()).ok_or("its shared parameters are too large")?;
        *value = shared.clone();
        return Ok(());
    }
    match value {
        Value::Object(members) => members.values_mut().try_for_each(|member| inline(member, document, budget)),
        Value::Array(items) => items.iter_mut().try_for_each(|item| inline(item, document, budget)),
        _ => Ok(()),
    }
}

fn references<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
    match value {
        Value::Object(members) => {
            found.extend(members.get("$ref").and_then(Value::as_str));
            members.values().for_each(|member| references(member, found));
        }
        Value::Array(items) => items.iter().for_each(|item| references(item, found)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn extract(document: &Value) -> Result<Value, String> {
        extract_v2(document.to_string().as_bytes(), "apis/g/v1").map(|json| json::from_slice(&json).unwrap())
    }

    #[test]
    fn a_part_has_its_own_paths_and_only_what_they_use() {
        let body = json!({"in": "body", "schema": {"$ref": "#/definitions/A"}});
        let a = json!({"properties": {"next": {"$ref": "#/definitions/A"}, "b": {"$ref": "#/definitions/B"}}});
        let mut document = json!({
            "paths": {
                "/apis/g/v1/things": {"parameters": [{"$ref": "#/parameters/body"}]},
                "/apis/g/v1beta1/things": {}, "/api/v1/pods": {},
            },
            "parameters": {"body": body},
            "definitions": {"A": a, "B": {"type": "string"}, "Unused": {}},
        });
        let expected = json!({"paths": {"/apis/g/v1/things": {"parameters": [body]}},
            "definitions": {"A": a, "B": {"type": "string"}}});
        assert_eq!(extract(&document).unwrap(), expected);
        document["definitions"].as_object_mut().unwrap().remove("B");
        assert_eq!(extract(&document).unwrap_err(), "the reference \"#/definitions/B\" has no definition");
    }
}
