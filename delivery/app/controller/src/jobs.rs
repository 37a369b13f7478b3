//! The work for an App besides its runs: polls, upkeep and removal.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use app::{Log, Revision, Step};
use app_rollout::Context;
use client::{EventType, Objects};
use json::json;
use kube::Client;
use tokio_util::sync::CancellationToken;
use views::Object;

use crate::object::{self, App, FINALIZER, Leftover};
use crate::shared::{Shared, describe};
use crate::{account, install, promotion};

const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// Finds the source's newest revision.
pub async fn poll(shared: Arc<Shared>, app: Arc<App>, is_failing: bool) -> Result<Revision> {
    let _permit = shared.slot(if is_failing { &shared.slots.failing_polls } else { &shared.slots.polls }, &app).await;
    app_source::poll(&shared.input(&app).await?).await.map_err(|failure| anyhow!(failure.message))
}

/// What an upkeep does besides correcting drift.
#[derive(Clone, Copy, Debug, Default)]
pub struct Chores {
    /// Undo what a canceled run has left, and release the images that are no longer needed.
    pub clean_up: bool,
    pub check_images: bool,
}

/// What an upkeep found.
#[derive(Default)]
pub struct Findings {
    pub has_drifted: bool,
    /// The live revision, if one of its images is lost.
    pub lost: Option<Revision>,
    /// Why a part of it failed. The other parts were still done.
    pub problems: Vec<String>,
}

struct NoLog;

impl Log for NoLog {
    fn step(&self, _: Step) {}
    fn write(&self, _: &str) {}
}

/// Keeps the live version as it was deployed. It can be dropped at any point.
pub async fn upkeep(shared: Arc<Shared>, app: Arc<App>, chores: Chores) -> Result<Findings> {
    let client = account::client(&shared, &app).await?;
    let mut findings = Findings::default();
    // First, because nothing below can succeed without the images.
    if chores.check_images {
        match lost_revision(&shared, &client, &app).await {
            Ok(None) => {}
            Ok(lost) => return Ok(Findings { lost, ..findings }),
            Err(error) => findings.problems.push(describe(&error)),
        }
    }
    if chores.clean_up {
        findings.problems.extend(clean_up(&shared, &client, &app).await.err().as_ref().map(describe));
    }
    if app.spec.suspend {
        shared.drift.lock().forget(&app.id);
        return Ok(findings);
    }
    let _permit = shared.slot(&shared.slots.upkeeps, &app).await;
    let corrected = app_rollout::correct_drift(&client, &app.id, &app.spec).await?;
    shared.drift.lock().set(&app.id, corrected.kinds);
    if !corrected.restored.is_empty() {
        findings.has_drifted = true;
        shared.event(&app, EventType::Normal, "DriftCorrected", &format!("restored {}", corrected.restored.join(", ")));
    }
    findings.problems.extend(corrected.problems);
    Ok(findings)
}

async fn clean_up(shared: &Shared, client: &Client, app: &App) -> Result<()> {
    let context = Context { client, id: &app.id, spec: &app.spec, log: &NoLog, cancel: &CancellationToken::new() };
    let recovery = shared.slot(&shared.slots.recoveries, app).await;
    if app_rollout::restore(context).await.map_err(|failure| anyhow!(failure.message))? {
        shared.event(app, EventType::Normal, "Restored", "applied the last good version again after an unfinished run");
    }
    drop(recovery);
    let _permit = shared.slot(&shared.slots.upkeeps, app).await;
    let mut images = app_rollout::images_in_use(client, &app.id).await?;
    images.extend(promotion::kept_images(app));
    app_retention::keep(&shared.client, &app.id, &images).await
}

async fn lost_revision(shared: &Shared, client: &Client, app: &App) -> Result<Option<Revision>> {
    let _permit = shared.slot(&shared.slots.upkeeps, app).await;
    // A version from `cox deploy` has no source to rebuild it from.
    let live = app_rollout::history(client, &app.id).await?.into_iter().next();
    let Some(live) = live.filter(|live| !live.revision.reference.is_empty()) else { return Ok(None) };
    for image in &live.images {
        if !app_retention::is_available(&shared.client, image).await? {
            return Ok(Some(live.revision));
        }
    }
    Ok(None)
}

/// Removes what a deleted App leaves behind, and then its finalizer.
///
/// If its objects cannot be removed, that is an error unless `may_give_up` is set or the namespace is being deleted.
pub async fn remove(shared: Arc<Shared>, app: Arc<App>, may_give_up: bool) -> Result<()> {
    let (client, id) = (&shared.objects, &app.id);
    shared.drift.lock().forget(id);
    let namespace = client.get_opt(&format!("/api/v1/namespaces/{}", id.namespace)).await?;
    let is_namespace_deleted = namespace.is_none_or(|found| Object::of(&found).metadata().is_terminating());
    // Deleting the CRD deletes every App, and must not take their workloads down.
    let keeps = app.keeps_objects() || shared.config.is_disabled || install::definition(client).await?.is_none();
    let mut is_removed = is_namespace_deleted;
    if !keeps {
        let removal = async { app_rollout::remove(&account::client(&shared, &app).await?, id).await };
        match tokio::time::timeout(REMOVAL_TIMEOUT, removal).await.unwrap_or_else(|_| Err(anyhow!("timed out"))) {
            Ok(kept) => {
                is_removed = true;
                if !kept.is_empty() {
                    shared.event(
                        &app,
                        EventType::Normal,
                        Leftover::Kept.as_str(),
                        &format!("kept {}", kept.join(", ")),
                    );
                }
            }
            Err(_) if is_namespace_deleted => {}
            Err(error) if may_give_up => {
                let message = format!("the App is deleted, but objects of it remain: {}", describe(&error));
                shared.event(&app, EventType::Warning, Leftover::Abandoned.as_str(), &message);
            }
            Err(error) => return Err(error.context("remove the App's objects")),
        }
    }
    let release = async {
        install::revoke_grants(client, id, None).await?;
        account::remove(client, id).await?;
        if is_removed { app_retention::keep(&shared.client, id, &[]).await } else { Ok(()) }
    };
    match release.await {
        Err(error) if may_give_up => {
            shared.event(&app, EventType::Warning, Leftover::Abandoned.as_str(), &describe(&error))
        }
        result => result?,
    }
    set_finalizer(client, &app, false).await
}

/// Adds or removes the App's finalizer. Does nothing if the App is gone.
pub async fn set_finalizer(client: &Objects, app: &App, is_wanted: bool) -> Result<()> {
    let path = object::path(&app.id);
    let found = client.get_opt(&path).await.context("read the App")?;
    let metadata = found.as_ref().map(|object| Object::of(object).metadata());
    let Some(metadata) = metadata.filter(|metadata| metadata.uid() == app.uid) else { return Ok(()) };
    let others = metadata.finalizers().iter().filter(|name| *name != FINALIZER);
    let finalizers: Vec<&str> = others.chain(is_wanted.then_some(FINALIZER)).collect();
    let patch = json!({"metadata": {"resourceVersion": metadata.resource_version(), "finalizers": finalizers}});
    client.merge_patch(&path, &patch).await.map(drop).context("update the App's finalizers")
}
