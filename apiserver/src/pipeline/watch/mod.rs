//! WATCH: what is asked for, and where it begins.

mod body;
mod converted;
mod socket;
mod state;

use std::sync::Arc;
use std::time::Duration;

use api::{ErrorList, FieldError, Path, Status};
use http::request::Parts;
use http::{HeaderValue, header};
use tokio::time::Instant;

use super::registration::NodeDeleted;
use super::render::Renderer;
use super::{Call, list};
use crate::cache::audiences::Audience;
use crate::cache::{Cached, Snapshot, View};
use crate::http::negotiate::{self, Format, Shape};
use crate::http::params::{OF_LISTS, Params};
use crate::http::{Body, Response, websocket};
use body::{WatchBody, Watcher};
use state::State;

/// A watch without `timeoutSeconds` ends between this and twice as long (upstream's `--min-request-timeout`).
const MIN_TIMEOUT: u64 = 1800;

/// No watch is longer, in seconds: a year.
const MAX_TIMEOUT: u64 = 365 * 24 * 3600;

/// The only `resourceVersionMatch` that watches have.
const ANY_NEWER: &str = "NotOlderThan";

/// Where a watch begins.
enum Begin {
    /// With the current objects as ADDED events.
    Objects(Snapshot),
    /// After this revision.
    After(i64),
}

/// Answers a watch request.
pub async fn watch(call: &Call<'_>, parts: &Parts, node_deleted: Option<&NodeDeleted>) -> Result<Response, Status> {
    let view = call.view()?;
    call.params.check(OF_LISTS)?;
    check_options(&call.params)?;
    let initial = initial_events(&call.params);
    let asked = list::parse_revision(&call.params.resource_version);
    let asked = asked.map_err(|error| Status::unexpected(error.to_string()))?;
    let (state, revision) = match begin(call, asked, initial).await {
        Ok(Begin::Objects(snapshot)) => {
            let objects = selected(call, &view, &snapshot);
            (State::with(&call.row.cache, snapshot.revision, objects), snapshot.revision)
        }
        Ok(Begin::After(revision)) => (State::after(call.server, &call.row.cache, revision), revision),
        // From here on what goes wrong is told as an event.
        Err(status) => (State::Failing(status), 0),
    };
    if call.accept.format == Format::Yaml {
        return Err(negotiate::no_stream());
    }
    let renderer = Renderer::new(call);
    let content_type = HeaderValue::from_static(renderer.stream_type());
    let bookmarks = call.params.allow_bookmarks;
    let body = WatchBody::new(
        Watcher {
            server: call.server.clone(),
            cache: call.row.cache.clone(),
            waiting: call.row.cache.waiting(call.user),
            webhook_row: call.row.webhook.is_some().then(|| call.row.clone()),
            streams_list: (bookmarks && initial == Some(true)).then_some(scope(call, &view)),
            audience: audience(call, &view, &renderer),
            view,
            renderer,
            bookmarks,
            end: Instant::now() + timeout(call.params.timeout_seconds),
            era: call.row.era,
            node_deleted: node_deleted.map(|token| Box::pin(token.clone().cancelled_owned())),
            counted: call.server.metrics.of(call.row).clone(),
            _open: call.series.run(),
        },
        state,
        revision,
    );
    if websocket::is_asked_for(&parts.headers) {
        return socket::answer(parts, body, content_type);
    }
    let mut response = Response::new(Body::stream(body));
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    Ok(response)
}

/// Joins the watchers that get the same bytes. A Table's rows depend on the time and on what was sent before, and few
/// watchers have the same topic.
fn audience(call: &Call<'_>, view: &View, renderer: &Renderer) -> Option<Audience> {
    let (row, params, accept) = (call.row, &call.params, call.accept);
    let is_plain = renderer.is_whole() && !view.selects() && view.namespace.is_empty();
    if is_plain || matches!(accept.shape, Shape::Table { .. }) || view.topic(&row.cache).is_some() {
        return None;
    }
    let form = (&row.gvr, row.era, accept.format, accept.shape, call.is_lean());
    let selection = (call.namespace, call.name, &params.label_selector, &params.field_selector);
    Some(row.cache.audiences.join(format!("{form:?}{selection:?}").into()))
}

/// Objects that the view sees. With a conversion webhook, labels and fields are matched later, after conversion.
fn selected(call: &Call<'_>, view: &View, snapshot: &Snapshot) -> Vec<Arc<Cached>> {
    let matches = if call.row.webhook.is_some() { View::matches_key } else { View::matches };
    match view.exact_name() {
        Some(name) if !call.row.resource.namespaced || !view.namespace.is_empty() => {
            let key = call.row.key(&view.namespace, name);
            snapshot.objects.get(key.as_str()).filter(|o| matches(view, o)).cloned().into_iter().collect()
        }
        _ => call.row.cache.candidates(snapshot, view, "").filter(|o| matches(view, o)).cloned().collect(),
    }
}

/// What is watched, as metrics name it.
fn scope(call: &Call<'_>, view: &View) -> &'static str {
    match (view.exact_name(), call.namespace) {
        (Some(_), _) => "resource",
        (None, "") => "cluster",
        (None, _) => "namespace",
    }
}

/// Whether the objects that exist come first. Old clients do not say so, and want it where they name no version.
fn initial_events(params: &Params<'_>) -> Option<bool> {
    let names_none = matches!(&*params.resource_version, "" | "0");
    params.send_initial_events.or((names_none && params.resource_version_match.is_empty()).then_some(true))
}

async fn begin(call: &Call<'_>, asked: Option<i64>, initial: Option<bool>) -> Result<Begin, Status> {
    match (asked, initial) {
        (None, _) => call.server.fresh().await?,
        (Some(revision), Some(true)) if revision > 0 => call.server.reached(revision).await?,
        (Some(revision), _) if revision > 0 => return Ok(Begin::After(revision)),
        _ => {}
    }
    let snapshot = call.row.cache.snapshot(call.server.caches.progress.applied());
    Ok(if initial == Some(true) { Begin::Objects(snapshot) } else { Begin::After(snapshot.revision) })
}

/// Upstream's `ValidateListOptions`, for watches.
fn check_options(params: &Params<'_>) -> Result<(), Status> {
    let path = Path::new("resourceVersionMatch");
    let initial = initial_events(params).is_some();
    // What old clients mean is as if they had said it.
    let is_meant = initial && params.send_initial_events.is_none();
    let matching = if is_meant { ANY_NEWER } else { &*params.resource_version_match };
    let mut errors = ErrorList::new();
    let forbidden = |why: &str| FieldError::forbidden(&path, why);
    if initial && matching != ANY_NEWER {
        errors.push(forbidden("sendInitialEvents requires setting resourceVersionMatch to NotOlderThan"));
    }
    if !matching.is_empty() {
        if !initial {
            errors.push(forbidden("resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided"));
        }
        if matching != ANY_NEWER {
            errors.push(FieldError::not_supported(&path, matching, &[ANY_NEWER]));
        }
        if !params.continues.is_empty() {
            errors.push(forbidden("resourceVersionMatch is forbidden when continue is provided"));
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(super::options::invalid("ListOptions", &errors)) }
}

fn timeout(seconds: Option<i64>) -> Duration {
    match seconds {
        Some(seconds) if seconds != 0 => Duration::from_secs(u64::try_from(seconds).unwrap_or(0).min(MAX_TIMEOUT)),
        _ => {
            let spread = uuid::Uuid::new_v4().as_u128() as u64 % MIN_TIMEOUT;
            Duration::from_secs(MIN_TIMEOUT + spread)
        }
    }
}
