//! What the servers need of standby copies: a volume's annotations, and requests to the nodes.

use anyhow::{Context as _, Result};
use client::objects::{Body, Method, Objects, optional};
use extension::Query;
use views::core::v1::PersistentVolume;
use volume_api::operation::standby_path;
use volume_api::standby::{
    ANNOTATION, DEFAULT_INTERVAL_SECONDS, INTERVAL_ANNOTATION, Mode, Report, STATE_ANNOTATION, State,
};

/// `None` if the volume is not to have a standby.
pub fn mode_of(volume: PersistentVolume<'_>) -> Option<Mode> {
    Mode::of(volume.metadata().annotations().get(ANNOTATION)?)
}

/// The time between two updates of the volume's standby, in seconds.
pub fn interval_of(volume: PersistentVolume<'_>) -> u64 {
    let seconds = volume.metadata().annotations().get(INTERVAL_ANNOTATION).and_then(|it| it.strip_suffix('s'));
    seconds.and_then(|seconds| seconds.parse().ok()).unwrap_or(DEFAULT_INTERVAL_SECONDS)
}

pub fn state_of(volume: PersistentVolume<'_>) -> Option<State> {
    json::from_str(volume.metadata().annotations().get(STATE_ANNOTATION)?).ok()
}

/// False only if the volume is known to have no lease, so not if its state does not parse.
pub fn may_have_lease(volume: PersistentVolume<'_>) -> bool {
    volume.metadata().annotations().get(STATE_ANNOTATION).is_some()
        && state_of(volume).is_none_or(|state| state.lease.is_some())
}

/// The parameters that name these volumes.
pub fn naming(volumes: &[&str]) -> Query {
    let (first, others) = volumes.split_first().unwrap_or((&"", &[]));
    Query::default().with("volume", first).with("with", &others.join(","))
}

/// Sends `PUT /localVolumes/standby/OPERATION` to a node. `volumes/storage` describes the operations.
pub async fn ask(api: &Objects, node: &str, operation: &str, query: &Query) -> Result<Report> {
    let path = format!("{}?{query}", standby_path(&util::percent::encode(node), operation));
    let request = async {
        let response = optional(api.bytes(Method::PUT, &path, Body::Empty).await)?;
        anyhow::Ok(json::from_slice(&response.context("it runs an older version of cox; upgrade it")?)?)
    };
    request.await.with_context(|| format!("node {node}"))
}
