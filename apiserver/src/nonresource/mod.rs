//! Paths that are no resources: health, version, metrics, discovery, OpenAPI.

mod discovery;
mod health;
mod library;
mod metrics;
mod openapi;

use std::collections::BTreeSet;
use std::sync::Arc;

use api::Status;
use apiserver_auth::UserInfo;
use apiserver_auth::token::oidc;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, header};

use crate::http::{Response, response};
use crate::metrics::{Stored, View};
use crate::server::Shared;

pub use discovery::Documents;
pub use library::Library;

/// Answers a request for a path.
pub async fn handle(server: &Arc<Shared>, parts: &Parts, _user: &UserInfo) -> Result<Response, Status> {
    let path = parts.uri.path();
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        let query = parts.uri.query().unwrap_or("");
        return health::handle(server, path, query).await.map_or_else(|| other_method(path), Ok);
    }
    match path.trim_end_matches('/') {
        "/version" => Ok(response::full(StatusCode::OK, "application/json", version())),
        oidc::CONFIGURATION_PATH => {
            let tokens = server.access.authenticator.tokens();
            let address = server.settings.advertise.to_string();
            let document = oidc::configuration(tokens.issuer(), &address, tokens.keys());
            Ok(public(document.to_string(), "application/json"))
        }
        oidc::KEY_SET_PATH => {
            let keys = oidc::key_set(server.access.authenticator.tokens().keys());
            Ok(public(keys.to_string(), oidc::KEY_SET_MEDIA_TYPE))
        }
        "" => Ok(response::full(StatusCode::OK, "application/json", index(server))),
        "/metrics" => {
            let document = metrics::document(server, parts.uri.query().unwrap_or(""))?;
            Ok(response::full(StatusCode::OK, PROMETHEUS, document))
        }
        crate::audit::AUDIT_STATUS_PATH => {
            let problems = server.auditor.iter().flat_map(|auditor| auditor.problems());
            Ok(response::full(StatusCode::OK, PLAIN, problems.map(|line| line + "\n").collect::<String>()))
        }
        path if path.starts_with(FAIRNESS_DUMPS) => {
            let mut query = crate::http::params::pairs(parts.uri.query().unwrap_or(""));
            let has_details = query.any(|(key, value)| key == "includeRequestDetails" && !value.is_empty());
            let dump = server.fairness.0.dump(&path[FAIRNESS_DUMPS.len()..], has_details);
            Ok(dump.map_or_else(response::page_not_found, |dump| response::full(StatusCode::OK, PLAIN, dump)))
        }
        "/metrics/slis" => Ok(response::full(StatusCode::OK, PROMETHEUS, health::indicators(server).await)),
        _ => {
            if let Some(answer) = health::handle(server, path, parts.uri.query().unwrap_or("")).await {
                return Ok(answer);
            }
            if let Some(answer) = openapi::handle(server, parts).await {
                return answer;
            }
            if path.starts_with("/apis") {
                crate::custom::catch_up(server).await;
            }
            discovery::handle(server, parts).unwrap_or_else(|| Ok(response::page_not_found()))
        }
    }
}

/// Documents can only be read; what else there is answers any method.
fn other_method(path: &str) -> Result<Response, Status> {
    match path.trim_start_matches('/').split('/').next() {
        Some("api" | "apis" | "version" | "openapi") => Err(Status::no_such_method()),
        _ => Ok(response::page_not_found()),
    }
}

/// A document that anyone may keep for a while.
fn public(body: String, content_type: &'static str) -> Response {
    let mut response = response::full(StatusCode::OK, content_type, body);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static(oidc::CACHE_CONTROL));
    response
}

/// The paths that there are, as upstream's root lists them.
fn index(server: &Shared) -> Vec<u8> {
    let rows = server.rows.load();
    let mut paths: BTreeSet<String> = [
        "/api",
        "/apis",
        "/healthz",
        "/livez",
        "/metrics",
        "/metrics/slis",
        "/openapi/v2",
        "/openapi/v3",
        "/readyz",
        "/version",
    ]
    .iter()
    .map(|path| (*path).to_owned())
    .collect();
    paths.extend([oidc::CONFIGURATION_PATH.to_owned(), oidc::KEY_SET_PATH.to_owned()]);
    for row in rows.all() {
        match row.gvr.group.as_str() {
            "" => drop(paths.insert(format!("/api/{}", row.gvr.version))),
            group => paths.extend([format!("/apis/{group}"), format!("/apis/{group}/{}", row.gvr.version)]),
        }
    }
    paths.extend(server.aggregator.paths());
    format!("{:#}", json::json!({ "paths": paths })).into_bytes()
}

const FAIRNESS_DUMPS: &str = "/debug/api_priority_and_fairness/";
const PLAIN: &str = "text/plain; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// What `/version` and the metrics say of the program; clients read `major`, `minor` and `gitVersion`.
const BUILD: [(&str, &str); 9] = [
    ("major", "1"),
    ("minor", api::version::MINOR_TEXT),
    ("gitVersion", api::version::GIT_VERSION),
    ("gitCommit", ""),
    ("gitTreeState", "clean"),
    ("buildDate", "1970-01-01T00:00:00Z"),
    ("goVersion", ""),
    ("compiler", "rustc"),
    ("platform", if cfg!(target_arch = "aarch64") { "linux/arm64" } else { "linux/amd64" }),
];

/// Whose behaviour is shown, and with which versions it goes together: what `/version` says beside [`BUILD`].
const LIKE: [(&str, &str); 4] = [
    ("emulationMajor", "1"),
    ("emulationMinor", api::version::MINOR_TEXT),
    ("minCompatibilityMajor", "1"),
    ("minCompatibilityMinor", api::version::PREVIOUS_MINOR_TEXT),
];

/// `/version`, in upstream's order, for people look at it.
fn version() -> Vec<u8> {
    let (number, rest) = BUILD.split_at(2);
    let lines = number.iter().chain(&LIKE).chain(rest).map(|(key, value)| format!("  {key:?}: {value:?}"));
    format!("{{\n{}\n}}", lines.collect::<Vec<_>>().join(",\n")).into_bytes()
}

/// The program's description as Prometheus labels, in their order: `build_date`, `compiler`, …
fn build_labels() -> String {
    let mut labels: Vec<String> = Vec::with_capacity(BUILD.len());
    for (key, value) in BUILD {
        let mut name = String::with_capacity(key.len() + 1);
        for c in key.chars() {
            name.extend(c.is_ascii_uppercase().then_some('_'));
            name.push(c.to_ascii_lowercase());
        }
        labels.push(format!("{name}={value:?}"));
    }
    labels.sort();
    labels.join(",")
}

/// The API server's own metrics.
fn metrics(server: &Shared) -> String {
    let rows = server.rows.load();
    let mut stored: Vec<Stored> = rows
        .all()
        .filter(|row| row.gvr.version == row.storage.version && row.gvr.group == row.storage.group)
        .map(|row| Stored {
            group: row.gvr.group.clone(),
            resource: row.gvr.resource.clone(),
            objects: row.cache.len(),
            received: row.cache.received(),
        })
        .collect();
    stored.sort_by(|a, b| (&a.group, &a.resource).cmp(&(&b.group, &b.resource)));
    let deprecated = rows.all().filter(|row| crate::quirks::deprecation(row).is_some());
    let deprecated = deprecated.map(|row| row.gvr.clone()).collect();
    let view = View {
        stored,
        store: server.kv.figures(),
        is_writable: server.writes.refused().is_none(),
        certificate_lifetimes: server.access.authenticator.certificates().lifetimes(),
        build: build_labels(),
        deprecated,
        cbor: server.settings.cbor,
    };
    let audit = server.auditor.as_ref().map(|auditor| auditor.metrics()).unwrap_or_default();
    server.metrics.render(&view)
        + &audit
        + &server.fairness.0.metrics()
        + &server.aggregator.metrics()
        + &server.legacy_tokens.metrics()
        + &server.admission.policies.metrics()
        + &server.admission.manifests.metrics(server)
}
