//! Lists and describes images.

use std::collections::BTreeMap;

use axum::response::Response;
use jiff::Timestamp;
use kubelet_runtime::images::document::Document;
use kubelet_runtime::images::{Record, Reference};
use serde_json::{Value, json};
use util::sort::Sort;

use super::{check_platform, familiar, resolve};
use crate::engine::Engine;
use crate::error::{During, Error, Result};
use crate::filters::Filters;
use crate::query::{self, Query};
use crate::server::ApiVersion;

pub(super) fn list(engine: &Engine, query: &Query, version: ApiVersion) -> Result<Response> {
    let mut filters = Filters::parse(query, &["before", "dangling", "label", "reference", "since", "until"])?;
    if let Some(pattern) = query.get("filter").filter(|_| !version.at_least(1, 41)) {
        filters.add("reference", pattern);
    }
    Ok(query::ok(&summaries(engine, &filters, version)?))
}

/// The images that match, newest first. Blocks on the file system.
pub(crate) fn summaries(engine: &Engine, filters: &Filters, version: ApiVersion) -> Result<Vec<Value>> {
    let times = |filter: &str| -> Result<Vec<Timestamp>> {
        filters.values(filter).iter().map(|name| Ok(created(&document(engine, &resolve(engine, name)?.0)))).collect()
    };
    let before = times("before")?.into_iter().chain(filters.until()?).min();
    let since = times("since")?.into_iter().max();
    let dangling = filters.boolean("dangling")?;
    let all = engine.images.all().during("list images")?;
    let mut layer_uses: BTreeMap<&String, usize> = BTreeMap::new();
    all.by_id.values().flat_map(|record| &record.layers).for_each(|layer| *layer_uses.entry(layer).or_default() += 1);
    let containers: Vec<_> = engine.containers.all().iter().map(|container| container.record()).collect();
    let mut rows = Vec::new();
    for (id, record) in &all.by_id {
        let document = document(engine, id);
        let time = created(&document);
        let (tags, digests) = (matching(&record.tags, filters)?, matching(&record.digests, filters)?);
        let is_selected = dangling.is_none_or(|dangling| dangling == record.tags.is_empty())
            && before.is_none_or(|before| time < before)
            && since.is_none_or(|since| time > since)
            && filters.matches_labels(&document.config.labels)
            && (!filters.has("reference") || tags.len() + digests.len() > 0);
        if !is_selected {
            continue;
        }
        let shared = record.layers.iter().filter(|layer| layer_uses.get(layer).is_some_and(|uses| *uses > 1));
        let mut row = json!({
            "Id": id,
            "ParentId": "",
            "RepoTags": tags,
            "RepoDigests": digests,
            "Created": time.as_second(),
            "Size": record.size,
            "SharedSize": shared.map(|layer| engine.images.layer_size(layer)).sum::<u64>(),
            "Labels": (!document.config.labels.is_empty()).then_some(&document.config.labels),
            "Containers": containers.iter().filter(|container| container.image_id == *id).count(),
        });
        add_legacy_fields(&mut row, record, version);
        rows.push((time, row));
    }
    rows.order_by_key(|(time, _)| std::cmp::Reverse(*time));
    Ok(rows.into_iter().map(|(_, row)| row).collect())
}

fn add_legacy_fields(row: &mut Value, record: &Record, version: ApiVersion) {
    if !version.at_least(1, 44) {
        row["VirtualSize"] = json!(record.size);
    }
    if !version.at_least(1, 43) && record.tags.is_empty() && record.digests.is_empty() {
        row["RepoTags"] = json!(["<none>:<none>"]);
        row["RepoDigests"] = json!(["<none>@<none>"]);
    }
}

/// The names that the `reference` filter selects, as Docker prints them.
fn matching(names: &[String], filters: &Filters) -> Result<Vec<String>> {
    let mut selected = Vec::new();
    for reference in names.iter().filter_map(|name| Reference::parse(name).ok()) {
        let mut is_selected = !filters.has("reference");
        for pattern in filters.values("reference") {
            for name in [reference.familiar(), reference.familiar_name()] {
                let invalid = |reason| Error::invalid(format!("invalid filter 'reference={pattern}': {reason}"));
                is_selected |= dockerfile::glob::matches(pattern, &name).map_err(invalid)?;
            }
        }
        selected.extend(is_selected.then(|| reference.familiar()));
    }
    Ok(selected)
}

/// An image's config. It is empty if it cannot be read, so that a damaged image can still be listed and removed.
pub(super) fn document(engine: &Engine, id: &str) -> Document {
    engine.images.document(id).unwrap_or_default()
}

pub(super) fn created(document: &Document) -> Timestamp {
    parse_created(document.created.as_deref())
}

fn parse_created(text: Option<&str>) -> Timestamp {
    text.and_then(|text| text.parse().ok()).unwrap_or_default()
}

pub(super) fn inspect(engine: &Engine, name: &str, query: &Query) -> Result<Response> {
    check_platform(query)?;
    let (id, record) = resolve(engine, name)?;
    let mut description = engine.images.inspect(&id).during(format!("inspect image {name}"))?;
    description["Parent"] = json!(parent(engine, &id, &record).unwrap_or_default());
    Ok(query::ok(&description))
}

/// The stored image that lacks only the last step of this one, such as the image that it was committed from.
fn parent(engine: &Engine, id: &str, record: &Record) -> Option<String> {
    let history = document(engine, id).history;
    let (last, earlier) = history.split_last()?;
    let layers = if last.empty_layer { &record.layers[..] } else { record.layers.split_last()?.1 };
    let all = engine.images.all().ok()?;
    let mut candidates = all.by_id.iter().filter(|(_, other)| other.layers == layers).map(|(id, _)| id);
    candidates.find(|other| document(engine, other).history == earlier).cloned()
}

pub(super) fn history(engine: &Engine, name: &str, query: &Query) -> Result<Response> {
    check_platform(query)?;
    let (id, record) = resolve(engine, name)?;
    let tags: Vec<String> = record.tags.iter().map(|tag| familiar(tag)).collect();
    let mut rows = Vec::new();
    for (step, size) in engine.images.history(&id).during(format!("read the history of image {name}"))? {
        // There are no intermediate images, so only the newest step has an ID.
        let is_newest = rows.is_empty();
        rows.push(json!({
            "Id": if is_newest { id.as_str() } else { "<missing>" },
            "Tags": (is_newest && !tags.is_empty()).then_some(&tags),
            "Created": parse_created(step.created.as_deref()).as_second(),
            "CreatedBy": step.created_by,
            "Comment": step.comment,
            "Size": size,
        }));
    }
    Ok(query::ok(&rows))
}
