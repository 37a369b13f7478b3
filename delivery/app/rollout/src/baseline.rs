//! What a run starts from, and whether its result is one that the App has had already.

use app::{Failure, Id, Release, Spec, Step, Surroundings};
use client::Objects;
use kube::Client;

use crate::run::short;
use crate::storage::{LastResult, Storage, Stored};
use crate::{Context, helm, surroundings};

/// What the render needs to know of earlier runs.
pub struct Baseline {
    /// The last good release.
    pub live: Option<Stored>,
    /// Whether the App has a good release, or adopts one of Helm's.
    pub is_upgrade: bool,
    /// A chart's `.Release.Revision`.
    pub helm_revision: u32,
    /// The names of the claims that the App has applied, and has not left since.
    pub claims: Vec<String>,
    pub surroundings: Surroundings,
    /// The ports of the last good release's LoadBalancer Services.
    pub published_ports: Vec<i64>,
    /// The values of an adopted Helm release. As `helm upgrade` does, the App reuses them until it gets its own.
    pub inherited_values: Option<json::plain::Value>,
}

/// Reads an App's baseline.
///
/// # Errors
/// Its state, or the Helm release that it adopts, cannot be read.
pub async fn baseline(client: &Client, id: &Id, spec: &Spec) -> anyhow::Result<Baseline> {
    let storage = Storage::load(client, id).await?;
    let release = match storage.state.good.first() {
        Some(good) => storage.read(good).await?,
        None => None,
    };
    let surroundings = surroundings::read(&Objects::new(client.clone()), id, &storage.state, release.as_ref()).await?;
    let mut state = storage.state;
    if state.is_blank() {
        let helm = if spec.adopt { helm::find(&Objects::new(client.clone()), id).await? } else { None };
        state.continue_from(helm.as_ref());
    }
    let claims = state.inventory.iter().filter(|entry| entry.key.kind == "PersistentVolumeClaim");
    Ok(Baseline {
        claims: claims.map(|entry| entry.key.name.clone()).collect(),
        surroundings,
        published_ports: release.as_ref().map(published_ports).unwrap_or_default(),
        is_upgrade: !state.good.is_empty() || state.is_continued,
        helm_revision: state.helm_revision.saturating_add(1),
        live: state.good.first().cloned(),
        inherited_values: state.inherited_values.filter(|_| !has_values(spec)),
    })
}

fn published_ports(release: &Release) -> Vec<i64> {
    let services = release.objects.iter().filter(|object| object["spec"]["type"].as_str() == Some("LoadBalancer"));
    let ports = services.filter_map(|service| service["spec"]["ports"].as_array()).flatten();
    ports.filter_map(|port| port["port"].as_i64()).collect()
}

/// Whether the spec gives a chart values.
pub fn has_values(spec: &Spec) -> bool {
    spec.values.is_some() || !spec.values_files.is_empty()
}

/// What became of a release that has the same objects as an earlier one, or the same chart and values.
#[derive(Debug, PartialEq, Eq)]
pub enum Repeat {
    /// They are live, and now count as the new revision's.
    Live,
    /// They passed, and then a user rolled back.
    Held,
    /// They failed in a hook or after they were applied.
    Failed(Failure),
}

/// Finds out whether deploying `release` would repeat the last run. If so, nothing needs to be applied.
///
/// # Errors
/// The state cannot be read or written.
pub async fn repeat(cx: Context<'_>, release: &Release) -> Result<Option<Repeat>, Failure> {
    let mut storage = Storage::load(cx.client, cx.id).await.map_err(|error| error.at(Step::Apply))?;
    let (state, mut release) = (&mut storage.state, release.clone());
    state.add_config_hashes(cx, &mut release.objects);
    let Some(live) = state.good.first_mut().filter(|_| !state.is_dirty) else { return Ok(None) };
    if live.is_same(&release) {
        cx.line(&format!("nothing to do: nothing has changed for this App since {}", short(&live.revision.id)));
        live.rename(&release);
        state.last_result = Some(LastResult { release: live.clone(), failure: None });
        state.mark_migrated();
        storage.save().await.map_err(|error| error.at(Step::Apply))?;
        return Ok(Some(Repeat::Live));
    }
    // Version 0.2 stored no result, but the release that a rollback has replaced is the second good one.
    let replaced = state.good.get(1).filter(|_| state.attempt.as_ref().is_some_and(|it| it.is_manual_rollback));
    let replaced = replaced.map(|release| LastResult { release: release.clone(), failure: None });
    let Some(last) = state.last_result.take().or(replaced).filter(|last| last.release.is_same(&release)) else {
        return Ok(None);
    };
    let same = format!("nothing has changed for this App since {}", short(&last.release.revision.id));
    let Some(failure) = last.failure else {
        cx.line(&format!("nothing to do: {same}, which was rolled back on request; `cox app retry` deploys it"));
        return Ok(Some(Repeat::Held));
    };
    let message = format!("{same}, so only `cox app retry` tries it again: {}", failure.message);
    Ok(Some(Repeat::Failed(Failure { message, ..failure })))
}
