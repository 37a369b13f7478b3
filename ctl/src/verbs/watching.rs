//! Watches and polls for the commands that wait. A wait outlasts broken connections and restarts of the API server.
//!
//! Nothing here has a deadline of its own: callers apply their command's timeout, as kubectl's do.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use client::Backoff;
use json::Value;
use tokio::time::{sleep, timeout};

use super::pods::{Lines, items, text};
use crate::error::{ApiError, Result, has_reason};
use crate::session::{JSON, Query, Session};
use crate::target::{Target, with_type};

/// Pause between reads of an object that cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The server is asked to end a wait's watch after this many seconds.
const WATCH_SECONDS: &str = "40";
/// A request that lasts longer is abandoned. A server that lost power never closes its connections.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);
/// How many 401 and 403 responses are retried after an outage. A starting server may not have loaded its policy yet.
const MAX_REFUSALS: u32 = 5;

/// One event of a watch.
pub(super) struct Event {
    /// `ADDED`, `MODIFIED` or `DELETED`.
    pub kind: String,
    pub object: Value,
}

/// The events of one watch request.
pub(super) struct Watch(Lines);

impl Watch {
    /// Watches the collection at `path` for changes after the resource version `version`.
    pub(super) async fn open(session: &Session, path: &str, query: Query, version: &str, accept: &str) -> Result<Self> {
        let uri = query.with("watch", "true").with("resourceVersion", version).on(path);
        Ok(Self(Lines::of(session.send(http::Method::GET, &uri, accept, None).await?.into_body())))
    }

    /// The next event, or `None` when the server ends the watch. An `ERROR` event is returned as an [`ApiError`].
    async fn next(&mut self) -> Result<Option<Event>> {
        while let Some(line) = self.0.next().await? {
            let mut event: Value = json::from_slice(&line).context("read a watch event")?;
            let object = event.get_mut("object").map(Value::take).unwrap_or_default();
            match text(&event, "/type") {
                "ERROR" => return Err(ApiError::of(500, object.to_string().as_bytes()).into()),
                kind @ ("ADDED" | "MODIFIED" | "DELETED") => return Ok(Some(Event { kind: kind.to_owned(), object })),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Passes each event to `print`, for `--watch`. As in kubectl, a broken connection ends that without a failure.
    pub(super) async fn print_each(mut self, mut print: impl FnMut(Event) -> Result<()>) -> Result<()> {
        loop {
            match self.next().await {
                Ok(Some(event)) => print(event)?,
                Ok(None) => return Ok(()),
                Err(error) if error.is::<ApiError>() => return Err(error),
                Err(error) => {
                    eprintln!("Warning: the watch has ended: {}", error.root_cause());
                    return Ok(());
                }
            }
        }
    }
}

/// Whether a read that failed with `error` may succeed later: the connection failed, or the server is not ready.
pub(super) fn is_transient(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ApiError>().is_none_or(|api| api.code == 429 || api.code >= 500)
}

/// Repeats `read` with backoff while it fails with a transient error, and warns when the error changes.
pub(super) async fn retrying<T>(read: impl AsyncFn() -> Result<T>) -> Result<T> {
    let (mut backoff, mut refusals, mut last_warning) = (Backoff::default(), 0, String::new());
    loop {
        let error = match timeout(REQUEST_TIMEOUT, read()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => error,
            Err(_) => anyhow!("no response from the server in {} s", REQUEST_TIMEOUT.as_secs()),
        };
        let is_refusal = has_reason(&error, "Unauthorized") || has_reason(&error, "Forbidden");
        if is_refusal && backoff.failures() > 0 && refusals < MAX_REFUSALS {
            refusals += 1;
        } else if !is_transient(&error) {
            return Err(error);
        }
        let warning = util::redact::api_error(&format!("{error:#}"));
        if warning != last_warning {
            eprintln!("Warning: retrying after an error: {warning}");
            last_warning = warning;
        }
        sleep(backoff.wait()).await;
    }
}

/// Follows an object until `holds` accepts it or its absence, and returns that state.
///
/// However a watch ends, the object is read again, so an expired resource version needs no handling of its own.
pub(super) async fn until(
    session: &Session,
    target: &Target,
    mut holds: impl FnMut(Option<&Value>) -> bool,
) -> Result<Option<Value>> {
    let mut backoff = Backoff::default();
    loop {
        let State { object, version } = retrying(async || read(session, target).await).await?;
        if holds(object.as_ref()) {
            return Ok(object);
        }
        let Some(version) = version else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        match timeout(REQUEST_TIMEOUT, follow(session, target, &version, &mut holds)).await {
            Ok(Ok(Followed::Held(object))) => return Ok(object),
            // If the cause lasts, the next read reports it.
            _ => sleep(backoff.wait()).await,
        }
    }
}

/// An object as it was read.
struct State {
    object: Option<Value>,
    /// The resource version to watch from. `None` if the object can only be polled.
    version: Option<String>,
}

fn by_name(target: &Target) -> Query {
    Query::new().with("fieldSelector", format!("metadata.name={}", target.name))
}

async fn read(session: &Session, target: &Target) -> Result<State> {
    match session.get(&by_name(target).on(&target.resource.path(&target.namespace))).await {
        Ok(list) => Ok(State {
            object: items(&list, "/items").next().map(|item| with_type(&target.resource, item.clone())),
            version: Some(text(&list, "/metadata/resourceVersion").to_owned()),
        }),
        // The user may get this object but not list, or its CustomResourceDefinition is gone.
        Err(error) if has_reason(&error, "Forbidden") || has_reason(&error, "NotFound") => {
            Ok(State { object: target.get_if_exists(session).await?, version: None })
        }
        Err(error) => Err(error),
    }
}

enum Followed {
    /// The condition held for this object, or for its absence.
    Held(Option<Value>),
    Ended,
}

async fn follow(
    session: &Session,
    target: &Target,
    version: &str,
    holds: &mut impl FnMut(Option<&Value>) -> bool,
) -> Result<Followed> {
    let query = by_name(target).with("timeoutSeconds", WATCH_SECONDS);
    let mut watch = Watch::open(session, &target.resource.path(&target.namespace), query, version, JSON).await?;
    while let Some(Event { kind, object }) = watch.next().await? {
        let object = (kind != "DELETED").then_some(object);
        if holds(object.as_ref()) {
            return Ok(Followed::Held(object));
        }
    }
    Ok(Followed::Ended)
}

#[cfg(test)]
mod tests;
