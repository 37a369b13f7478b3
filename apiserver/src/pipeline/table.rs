//! Objects as rows of a `meta.k8s.io` Table, which is what kubectl prints.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::table::Column;
use api::{FieldError, Object, Path, Status};
use json::{Value, json};

use super::prepare;
use crate::cache::Cached;
use crate::rows::Row;

/// What each row carries besides its cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Include {
    None,
    Metadata,
    Object,
}

/// The form of a Table for one row of the resource table.
pub struct Tabular {
    row: Arc<Row>,
    pub version: &'static str,
    include: Include,
    columns: Vec<u8>,
    /// Whether a watcher was told the columns: once is enough.
    told: AtomicBool,
}

/// Upstream's `ValidateTableOptions`.
pub fn check_include(include: &str) -> Result<(), Status> {
    if matches!(include, "" | "Metadata" | "Object" | "None") {
        return Ok(());
    }
    let why = "must be 'Metadata', 'Object', 'None', or empty";
    let error = FieldError::invalid(&Path::new("includeObject"), include, why);
    Err(Status::bad_request(format!("Unable to convert to Table as requested: {error}")))
}

/// `columnDefinitions` of a Table.
pub fn definitions(columns: &[Column]) -> Vec<Value> {
    let definition = |c: &Column| {
        let Column { name, ty, format, description, priority, .. } = c;
        json!({"name": name, "type": ty, "format": format, "description": description, "priority": priority})
    };
    columns.iter().map(definition).collect()
}

impl Tabular {
    pub fn new(row: &Arc<Row>, version: &'static str, include: &str) -> Self {
        let include = match include {
            "None" => Include::None,
            "Object" => Include::Object,
            _ => Include::Metadata,
        };
        let definitions = definitions(api::printer::columns(&row.resource));
        let columns = json::to_vec(&definitions).unwrap_or_else(|_| unreachable!("columns are text"));
        Self { row: row.clone(), version, include, columns, told: AtomicBool::new(false) }
    }

    /// The columns for the next event of a watch: they come with the first only.
    pub fn columns_once(&self) -> &[u8] {
        if self.told.swap(true, Ordering::Relaxed) { b"null" } else { &self.columns }
    }

    pub fn columns(&self) -> &[u8] {
        &self.columns
    }

    /// Appends the Table up to its first row; `more` is the rest of the list's metadata. What comes from no store has
    /// revision `0`, which is not said.
    pub fn put_head(&self, out: &mut Vec<u8>, revision: &str, more: &str, columns: &[u8]) {
        out.extend_from_slice(b"{\"kind\":\"Table\",\"apiVersion\":\"");
        out.extend_from_slice(self.version.as_bytes());
        out.extend_from_slice(b"\",\"metadata\":{");
        if revision != "0" {
            out.extend_from_slice(b"\"resourceVersion\":\"");
            out.extend_from_slice(revision.as_bytes());
            out.push(b'"');
        }
        out.extend_from_slice(more.as_bytes());
        out.extend_from_slice(b"},\"columnDefinitions\":");
        out.extend_from_slice(columns);
        out.extend_from_slice(b",\"rows\":[");
    }

    /// Appends a bookmark event: a Table whose row is of an object that has a resource version and nothing else.
    pub fn put_bookmark(&self, out: &mut Vec<u8>, revision: i64, initial_end: bool) {
        let mut metadata = json!({"resourceVersion": revision.to_string()});
        if initial_end {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let cells = api::printer::cells(&self.row.resource, &Object::new(), prepare::now());
        let object = json!({"kind": "PartialObjectMetadata", "apiVersion": self.version, "metadata": metadata});
        out.extend_from_slice(b"{\"type\":\"BOOKMARK\",\"object\":");
        self.put_head(out, &revision.to_string(), "", self.columns_once());
        out.extend_from_slice(json!({"cells": cells, "object": object}).to_string().as_bytes());
        out.extend_from_slice(b"]}}\n");
    }

    /// A list's objects in the order of their rows.
    pub fn order(&self, objects: &mut [Arc<Cached>]) {
        if let Some(rank) = self.row.resource.hooks.rank {
            objects.sort_by_cached_key(|object| object.decode().map_or(i64::MAX, |object| rank(&object)));
        }
    }

    /// Appends one row, as it is at a time in Unix seconds. An object that cannot be read has no cells.
    pub fn put_row(&self, out: &mut Vec<u8>, object: &Cached, now: i64) {
        out.push(b'{');
        match object.printed(&self.row.resource) {
            Ok(row) => row.write(now, out),
            Err(_) => out.extend_from_slice(b"\"cells\":[]"),
        }
        match self.include {
            Include::None => {}
            Include::Object => {
                out.extend_from_slice(b",\"object\":");
                out.extend_from_slice(&super::render::wire_of(&self.row, object));
            }
            Include::Metadata => {
                out.extend_from_slice(b",\"object\":{\"kind\":\"PartialObjectMetadata\",\"apiVersion\":\"");
                out.extend_from_slice(self.version.as_bytes());
                out.extend_from_slice(b"\",\"metadata\":");
                object.append_metadata(out, false);
                out.push(b'}');
            }
        }
        out.push(b'}');
    }
}
