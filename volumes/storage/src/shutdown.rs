//! Tells the servers of an orderly shutdown, so that they hand the node's volumes over instead of failing them over.

use std::time::Duration;

use client::objects::Objects;
use kube::ResourceExt as _;
use kubelet::Inspector;
use tokio::time::{Instant, sleep};
use volume_api::transfer::SHUTDOWN_ANNOTATION;
use volume_transfer::node::standby::count_sources;

/// How long the servers have to begin the next handover.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);

async fn annotate(kubelet: &Inspector, value: Option<&str>) -> bool {
    let api = Objects::new(kubelet.client()).with_timeout(START_TIMEOUT);
    let written = volume_fence::annotate(&api, kubelet.config(), SHUTDOWN_ANNOTATION, value).await;
    written
        .inspect_err(|error| tracing::warn!(error = client::error::message(&**error), "cannot report a shutdown"))
        .is_ok()
}

/// Returns when no volume with a standby is left, or none is being handed over.
pub(crate) async fn hand_over(kubelet: Inspector) {
    let (host, mut active) = (crate::host(&kubelet), Instant::now());
    // After a restart the controller may not have assigned the standbys again yet.
    let has_volumes = util::fs::list(&host.storage)
        .is_ok_and(|all| all.iter().any(|it| it.name.as_encoded_bytes().starts_with(b"pvc-")));
    let mut is_reported = !has_volumes;
    loop {
        is_reported = is_reported || annotate(&kubelet, Some("true")).await;
        match count_sources(&host) {
            [0, 0] => return,
            [_, 0] if active.elapsed() > START_TIMEOUT => return,
            [_, 0] => {}
            _ => active = Instant::now(),
        }
        sleep(POLL).await;
    }
}

/// Removes the record of an earlier shutdown, also one that a restore of the cluster brings back.
pub(crate) async fn forget(kubelet: &Inspector) {
    let mut node = kubelet.node();
    while node
        .wait_for(|it| it.as_ref().is_some_and(|it| it.annotations().contains_key(SHUTDOWN_ANNOTATION)))
        .await
        .is_ok()
        && !kubelet.is_shutting_down()
    {
        annotate(kubelet, None).await;
        sleep(START_TIMEOUT).await;
    }
}
