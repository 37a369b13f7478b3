//! The task that keeps table, caches and statuses in step with the definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::custom::status;
use api::{Object, Reason, Status, object};
use client::Backoff;
use futures::StreamExt as _;
use http::HeaderMap;

use super::known::{Change, Known, exchanged};
use super::{cleanup, gvr};
use crate::bootstrap;
use crate::cache::feed::FeedError;
use crate::cache::{Forms, ResourceCache};
use crate::kept::api_services;
use crate::pipeline::{Call, managed, pace, prepare, update};
use crate::rows::Row;
use crate::server::Shared;

/// How many statuses are written at a time: they share the store's syncs.
const TOGETHER: usize = 32;

/// Follows the definitions until the server stops.
pub async fn follow(server: Arc<Shared>, mut known: Known) {
    let mut backoff = Backoff::default();
    loop {
        tokio::select! {
            () = server.definitions.wake.notified() => {}
            () = server.stopping.cancelled() => return,
        }
        let (names, count) = server.definitions.take();
        let is_long = names.iter().any(|name| is_long(&server, name));
        let step = step(&server, &mut known, names);
        let failed =
            if is_long { server.beside.run(apiserver_auth::user::USER_APISERVER, step).await } else { step.await };
        server.definitions.done.send_replace(count);
        if failed.is_empty() {
            backoff = Backoff::default();
            continue;
        }
        tokio::select! {
            () = tokio::time::sleep(backoff.wait()) => {}
            () = server.stopping.cancelled() => return,
        }
        failed.iter().for_each(|name| server.definitions.tell(name));
    }
}

/// Whether a definition is more than is read, compiled and written in a moment.
fn is_long(server: &Shared, name: &str) -> bool {
    let rows = server.rows.load();
    let definition = rows.by_gvr(&gvr()).and_then(|row| row.cache.get(name));
    definition.is_some_and(|definition| pace::is_long(pace::weight(&definition.wire.to_bytes())))
}

/// What a look at some definitions found to be done.
#[derive(Default)]
struct Work {
    changes: Vec<(String, Change)>,
    /// Definitions with the status that is to be written.
    settled: BTreeMap<String, Object>,
    /// Definitions whose instances are to be deleted.
    going: BTreeSet<String>,
}

/// Looks at some definitions; returns those that must be looked at again.
async fn step(server: &Arc<Shared>, known: &mut Known, names: BTreeSet<String>) -> Vec<String> {
    // Definitions were told of before the caches had them.
    if let Err(error) = server.fresh().await {
        tracing::warn!(%error, "failed to watch CustomResourceDefinitions");
        return names.into_iter().collect();
    }
    let Some(row) = server.rows.load().by_gvr(&gvr()).cloned() else { return Vec::new() };
    let mut work = look(server, &row, known, names);
    let changed = !work.changes.is_empty();
    let failed = serve(server, work.changes).await;
    for name in &failed {
        known.stale(name);
        work.settled.remove(name);
    }
    let untold = tell(server, &row, work.settled).await;
    work.going.iter().for_each(|name| cleanup::start(server, name));
    if changed && let Err((what, status)) = api_services::settle(server, false).await {
        // Nothing depends on them: the next change brings the next attempt.
        tracing::warn!(what, %status, "failed to reconcile the APIServices of custom resources");
    }
    failed.into_iter().chain(untold).collect()
}

/// Decides about definitions, and about others of their groups when names became free.
fn look(server: &Shared, row: &Row, known: &mut Known, names: BTreeSet<String>) -> Work {
    let (mut work, mut released) = (Work::default(), BTreeSet::new());
    let mut present = Vec::new();
    for name in names {
        match row.cache.get(&name) {
            Some(cached) => present.push((cached.revision, name)),
            None => {
                if let Some((group, change)) = known.remove(&name) {
                    released.insert(group);
                    work.changes.push((name, change));
                }
            }
        }
    }
    // Who was written first has the first choice of names, on every server.
    present.sort();
    let mut open: Vec<String> = present.into_iter().map(|(_, name)| name).collect();
    // Names that another server accepted are taken, though who has them was written later by that.
    for name in open.iter().filter(|_| open.len() > 1) {
        let Some(definition) = current(row, name).filter(status::has_names) else { continue };
        if known.name(name, &definition) {
            released.insert(object::str_at(&definition, &["spec", "group"]).to_owned());
        }
    }
    while !open.is_empty() || !released.is_empty() {
        for group in std::mem::take(&mut released) {
            open.extend(known.refused(&group));
        }
        for name in std::mem::take(&mut open) {
            let Some(definition) = current(row, &name) else { continue };
            let group = object::str_at(&definition, &["spec", "group"]).to_owned();
            let new = status::settle(&definition, known.taken(&group, &name), prepare::now());
            let definition = new.as_ref().unwrap_or(&definition);
            if known.name(&name, definition) {
                released.insert(group);
            }
            if let Some(change) = known.serve(&name, definition, &selectable(server, definition)) {
                work.changes.push((name.clone(), change));
            }
            if status::needs_cleanup(definition) {
                work.going.insert(name.clone());
            }
            if let Some(new) = new {
                work.settled.insert(name, new);
            }
        }
    }
    work
}

fn current(row: &Row, name: &str) -> Option<Object> {
    match row.cache.get(name)?.decode() {
        Ok(definition) => Some(definition),
        Err(error) => {
            tracing::error!(name, %error, "cannot decode a CustomResourceDefinition");
            None
        }
    }
}

/// The prefix under which a definition's objects are stored.
pub fn prefix(definition: &Object) -> String {
    let text = |path: &[&str]| object::str_at(definition, path).to_owned();
    format!("{}/{}", text(&["spec", "group"]), text(&["spec", "names", "plural"]))
}

/// The selectable fields that the cache of a definition's objects has.
fn selectable(server: &Shared, definition: &Object) -> Vec<String> {
    server.caches.get(&prefix(definition)).map(|cache| cache.resource().selectable.clone()).unwrap_or_default()
}

/// Makes caches ready and exchanges the table; returns the definitions for which it cannot be done.
async fn serve(server: &Arc<Shared>, changes: Vec<(String, Change)>) -> Vec<String> {
    if changes.is_empty() {
        return Vec::new();
    }
    let (mut failed, mut turned, mut closed) = (Vec::new(), Vec::new(), Vec::new());
    let mut ready = Vec::with_capacity(changes.len());
    for (name, mut change) in changes {
        if let Some(prefix) = &change.drop
            && let Some(cache) = server.caches.get(prefix)
        {
            server.caches.remove(prefix).await;
            closed.push(cache);
        }
        if let Some(serving) = &change.serve {
            match install(server, serving.forms.clone(), change.turns).await {
                Ok(Some(cache)) if change.turns => turned.push(cache),
                Ok(Some(_)) => {}
                // A built-in resource is stored there.
                Ok(None) => change.serve = None,
                Err(error) => {
                    tracing::warn!(name, %error, "a custom resource cannot be served yet");
                    change.serve = None;
                    failed.push(name);
                }
            }
        }
        ready.push(change);
    }
    server.rows.rcu(|rows| rows.next(exchanged(&rows.table, &ready), &server.caches));
    turned.iter().for_each(|cache| cache.wake_watchers());
    closed.iter().for_each(|cache| cache.close());
    failed
}

/// The cache of a resource, whose objects are read by its new forms; `None` when the place is a built-in resource's.
async fn install(server: &Shared, forms: Forms, turns: bool) -> Result<Option<Arc<ResourceCache>>, FeedError> {
    let held = server.caches.get(&forms.storage.storage_prefix);
    if held.is_some_and(|cache| cache.resource().custom.is_none()) {
        return Ok(None);
    }
    let cache = server.caches.add(forms).await?;
    if turns {
        server.caches.reread(&cache).await?;
        cache.turn();
    }
    Ok(Some(cache))
}

/// Writes statuses; returns the definitions whose status could not be written.
async fn tell(server: &Arc<Shared>, row: &Arc<Row>, settled: BTreeMap<String, Object>) -> Vec<String> {
    let one = |(name, definition): (String, Object)| async move {
        match write(server, row, &name, &definition).await {
            Ok(_) => None,
            Err(status) if status.is(Reason::NotFound) => None,
            Err(status) => {
                tracing::warn!(name, %status, "failed to write the status of a CustomResourceDefinition");
                Some(name)
            }
        }
    };
    futures::stream::iter(settled).map(one).buffer_unordered(TOGETHER).filter_map(std::future::ready).collect().await
}

/// Writes status and finalizers of a definition. `false` when it has changed since it was read: then it comes up again.
pub async fn write(server: &Arc<Shared>, row: &Arc<Row>, name: &str, definition: &Object) -> Result<bool, Status> {
    let (user, headers, written) = (bootstrap::identity(), HeaderMap::new(), AtomicBool::new(false));
    let call = bootstrap::call(server, row, &user, &headers, "update", ("", name));
    let call = Call { subresource: "status", ..call };
    let change = |old: &Object| {
        let unchanged = object::resource_version(old) == object::resource_version(definition);
        written.store(unchanged, Ordering::Relaxed);
        if !unchanged {
            return Ok(old.clone());
        }
        let mut new = definition.clone();
        managed::note(&call, &mut new, Some(old));
        Ok(new)
    };
    update::apply_change(&call, "", &change, "UpdateOptions").await?;
    Ok(written.into_inner())
}
