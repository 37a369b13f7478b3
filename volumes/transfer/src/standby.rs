//! What commands and controllers need of standby copies: a volume's annotations, and requests to the nodes.

use std::time::Duration;

use anyhow::{Context as _, Result};
use client::objects::{Body, Method, Objects, optional};
use extension::Query;
use views::core::v1::{Node, PersistentVolume};
use volume_api::standby::{
    ANNOTATION, DEFAULT_INTERVAL_SECONDS, INTERVAL_ANNOTATION, Mode, Report, STATE_ANNOTATION, State,
};

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// A lease lasts this long from the time when its holder asked for it.
pub const LEASE_DURATION: Duration = Duration::from_secs(15);
/// How long a failover waits after nobody renews the lease any more. The rest is for the holder to stop its Pods.
pub const FENCING_TIME: Duration = Duration::from_secs(17);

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

/// Whether an administrator has declared that the node's machine is off. As upstream, that needs it to be not Ready.
pub fn is_out_of_service(node: Node<'_>) -> bool {
    !node.is_ready() && node.spec().taints().iter().any(|taint| taint.key() == OUT_OF_SERVICE)
}

/// Whether the servers have declared the node down, because nothing reaches its machine.
pub fn is_down(node: Node<'_>) -> bool {
    client::FromJson::from_json(&node.json().to_string()).is_ok_and(|node| client::reachability::is_down(&node))
}

/// The parameters that name these volumes.
pub fn naming(volumes: &[&str]) -> Query {
    let (first, others) = volumes.split_first().unwrap_or((&"", &[]));
    Query::default().with("volume", first).with("with", &others.join(","))
}

/// Sends `PUT /localVolumes/standby/OPERATION` to a node. `volumes/storage` describes the operations.
pub async fn ask(api: &Objects, node: &str, operation: &str, query: &Query) -> Result<Report> {
    let path = format!("/api/v1/nodes/{}/proxy/localVolumes/standby/{operation}?{query}", util::percent::encode(node));
    let request = async {
        let response = optional(api.bytes(Method::PUT, &path, Body::Empty).await)?;
        anyhow::Ok(json::from_slice(&response.context("it runs an older version of cox; upgrade it")?)?)
    };
    request.await.with_context(|| format!("node {node}"))
}
