//! Reads objects of any kind for the page: discovery, tables, YAML and logs.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use http::{Uri, header};
use json::{Value, json};
use util::percent::encode;
use views::List;
use views::apidiscovery::{GroupList, Scope};
use views::meta::v1::{ListMeta, ObjectMeta};

use crate::Dashboard;
use crate::error::{Error, Json, Result};
use crate::request::{Params, segment, within};
use crate::routes::Shared;

const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1,application/json";
const MAX_ROWS: usize = 10_000;
const LOG_LINES: usize = 2000;
const LOG_TIMEOUT: Duration = Duration::from_secs(30);
pub const HIDDEN: &str = "(hidden)";

views::view! {
    /// A Table, or from a server without Tables a list with `items`.
    struct Table<'a> {
        metadata: ListMeta<'a>,
        column_definitions: List<'a, Column<'a>> = "columnDefinitions",
        rows: List<'a, Row<'a>>,
        items: List<'a, views::Object<'a>>,
    }

    struct Column<'a> {
        name: &'a str,
        type_: &'a str = "type",
        priority: Option<i64>,
    }

    struct Row<'a> {
        cells: List<'a, &'a Value>,
        object: views::Object<'a>,
    }
}

/// Reads the representation of `path` that `accept` names.
async fn get_as(dashboard: &Dashboard, path: &str, accept: &str) -> Result<Value> {
    let body = dashboard.objects().get_as(path, accept).await?;
    json::from_slice(&body).map_err(|error| Error::bad_gateway(format!("read the API server's response: {error}")))
}

/// `GET /api/kinds`: every kind that can be listed, in its preferred version.
pub async fn kinds(State(dashboard): Shared) -> Result<Json> {
    let (core, others) =
        tokio::try_join!(get_as(&dashboard, "/api", DISCOVERY), get_as(&dashboard, "/apis", DISCOVERY))?;
    let (core, others) = (GroupList::of(&core), GroupList::of(&others));
    if !core.items().json().is_array() {
        return Err(Error::bad_gateway(
            "the API server has no aggregated discovery: it needs Kubernetes 1.30 or newer",
        ));
    }
    let mut kinds: Vec<Value> = Vec::new();
    for group in core.items().iter().chain(others.items()) {
        let mut seen = Vec::new();
        for version in group.versions() {
            let api = format!("{}/{}", group.metadata().name(), version.version());
            let api = api.trim_start_matches('/');
            for resource in version.resources() {
                let has_list = resource.verbs().contains("list");
                if !has_list || seen.contains(&resource.resource()) {
                    continue;
                }
                seen.push(resource.resource());
                kinds.push(json!({
                    "kind": diagnose::kind_name(api, resource.response_kind().kind()),
                    "api": api,
                    "resource": resource.resource(),
                    "isNamespaced": resource.scope() == Some(Scope::Namespaced),
                    "canDelete": resource.verbs().contains("delete"),
                    "canScale": resource.subresources().iter().any(|it| it.subresource() == "scale"),
                }));
            }
        }
    }
    Ok(Json(json!({"kinds": kinds})))
}

/// `GET /api/table`: a collection with the server's columns.
pub async fn table(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    let path = format!("{}?limit={MAX_ROWS}", Params::of(&uri).collection()?);
    Ok(Json(reduce_table(&get_as(&dashboard, &path, TABLE).await?)))
}

/// Leaves out the rows' annotations, which can hold a Secret's values. A server without Tables gets no columns.
fn reduce_table(table: &Value) -> Value {
    let table = Table::of(table);
    let row = |metadata: ObjectMeta<'_>, cells: &[Value]| {
        json!({
            "namespace": metadata.namespace(),
            "name": metadata.name(),
            "created": api::time::parse_rfc3339(metadata.creation_timestamp()).ok(),
            "cells": cells,
        })
    };
    let rows = table.rows().iter().map(|it| row(it.object().metadata(), it.cells().as_slice()));
    let plain = table.items().iter().map(|item| row(item.metadata(), &[]));
    let column = |it: Column<'_>| json!({"name": it.name(), "type": it.type_(), "priority": it.priority()});
    json!({
        "columns": table.column_definitions().iter().map(column).collect::<Value>(),
        "rows": rows.chain(plain).collect::<Value>(),
        "isTruncated": !table.metadata().continue_().is_empty(),
    })
}

/// `GET /api/object`: an object, also as YAML. A Secret has its values only with `reveal`.
pub async fn object(State(dashboard): Shared, uri: Uri) -> Result<Json> {
    let params = Params::of(&uri);
    let mut object = dashboard.objects().get(&params.object()?).await?;
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    let is_hidden = params.get("resource") == "secrets" && !params.flag("reveal");
    if is_hidden {
        hide_values(&mut object);
    }
    Ok(Json(json!({"yaml": api::yaml::to_string(&object), "object": object, "isHidden": is_hidden})))
}

/// Hides every annotation too, because kubectl and other tools copy the data into theirs.
fn hide_values(secret: &mut Value) {
    for path in ["/data", "/stringData", "/metadata/annotations"] {
        if let Some(values) = secret.pointer_mut(path).and_then(Value::as_object_mut) {
            values.values_mut().for_each(|value| *value = HIDDEN.into());
        }
    }
}

/// `GET /api/logs`: follows a container's log from `since`, or else from its last lines. Lines start with their time.
pub async fn logs(State(dashboard): Shared, uri: Uri) -> Result<Response> {
    let params = Params::of(&uri);
    let (namespace, name) = (segment("namespace", params.get("namespace"))?, segment("name", params.get("name"))?);
    let mut path = format!("/api/v1/namespaces/{namespace}/pods/{name}/log?timestamps=true&tailLines={LOG_LINES}");
    path.push_str(if params.flag("previous") { "&previous=true" } else { "&follow=true" });
    for (own, theirs) in [("container", "container"), ("since", "sinceTime")] {
        if let Some(value) = params.optional(own) {
            path.push_str(&format!("&{theirs}={}", encode(value)));
        }
    }
    let request = http::Request::get(path).body(Vec::new()).map_err(kube::core::request::Error::BuildRequest);
    let body = within(LOG_TIMEOUT, client::request::body(dashboard.client().clone(), request)).await?;
    Ok(([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], Body::new(body)).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret() -> Value {
        let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": "{\"password\":\"hunter2\"}"});
        json!({"metadata": {"name": "db", "annotations": annotations}, "data": {"password": "hunter2"}})
    }

    #[test]
    fn a_hidden_secret_has_keys_but_no_values() {
        let mut secret = secret();
        hide_values(&mut secret);
        assert_eq!(secret["data"], json!({"password": HIDDEN}));
        assert!(!secret.to_string().contains("hunter2"), "{secret}");
    }

    #[test]
    fn a_table_of_secrets_has_no_values() {
        for list in [json!({"rows": [{"cells": ["db"], "object": secret()}]}), json!({"items": [secret()]})] {
            let table = reduce_table(&list);
            assert_eq!(table["rows"][0]["name"].as_str().unwrap_or_default(), "db");
            assert!(!table.to_string().contains("hunter2"), "{table}");
        }
    }
}
