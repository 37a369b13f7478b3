//! The route that erases deleted volumes at once. It never touches a volume that a claim or its policy keeps.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use api::local_path::{ERASE, UNDO_DELETION};
use client::objects::optional;
use extension::Error;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use http::Method;
use kube::ResourceExt as _;
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep, timeout_at};
use volume_api::{Erased, State, Unused};

use super::Session;
use super::survey::{CONCURRENT_REQUESTS, Survey};
use crate::deleted::{kubelet, plan};

/// The API server gives a route 60 s.
const TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Session<'_> {
    /// Erases the deleted volumes of the claim `name`, or the volume `name`, or all if that is empty.
    pub(super) async fn erase(&self, name: &str) -> Result<Erased, Error> {
        let scope = self.authorize(self.on_claims("delete"), self.on_claims("delete")).await?;
        let Survey { listing, nodes, storage } = self.survey().await?;
        let responds = |name: &String| storage.contains_key(name) || nodes.iter().all(|node| node.name_any() != *name);
        let mut chosen = listing.volumes;
        chosen.retain(|Unused { state, record, .. }| {
            // An undo is given up only by name.
            (matches!(state, State::Deleted | State::Deleting) || (*state == State::Restoring && !name.is_empty()))
                && (self.namespace.is_empty() || record.namespace == self.namespace)
                && (name.is_empty() || record.claim == name || record.volume == name)
                && scope.contains(record)
        });
        let deadline = Instant::now() + TIMEOUT;
        let mut requests: Vec<BoxFuture<'_, Result<()>>> = Vec::new();
        for unused in &chosen {
            let erase = timeout_at(deadline, self.erase_one(unused, responds(&unused.node)));
            requests.push(Box::pin(async { erase.await.ok().context("it is not done yet; run the command again")? }));
        }
        let all: BoxFuture<'_, Vec<Result<()>>> =
            stream::iter(requests).buffered(CONCURRENT_REQUESTS).collect().boxed();
        let results = all.await;
        let mut outcome = Erased { unreachable: listing.unreachable, ..Erased::default() };
        for (unused, result) in chosen.into_iter().zip(results) {
            match result.map_err(|error| client::error::message(&*error)) {
                Ok(()) => outcome.erased.push(unused),
                Err(why) => outcome.failures.push(format!("volume {}: {why}", unused.record.volume)),
            }
        }
        Ok(outcome)
    }

    async fn erase_one(&self, unused: &Unused, is_reachable: bool) -> Result<()> {
        let name = &unused.record.volume;
        // While the PersistentVolume exists, the provisioner decides about its files.
        while let Some(volume) = optional(self.volumes().get(name).await)? {
            if unused.state == State::Deleted {
                // After an undo or a restore of the cluster, the files are about to be put back.
                let is_needed = self.has_claim(&volume) || plan::Undo::pending(&volume).is_some();
                ensure!(!is_needed, "a claim is getting it back");
                break;
            }
            let uid = &unused.record.origin.claim_uid;
            ensure!(plan::record(&volume).origin.claim_uid == *uid, "it has a new claim");
            let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
            ensure!(policy == Some("Delete"), "its reclaim policy is not Delete");
            if !plan::is_to_be_erased(&volume) {
                self.annotate(&volume, json::json!({ERASE: uid.as_str(), UNDO_DELETION: null})).await?;
            } else if !is_reachable {
                bail!("it will be erased when node {} returns", unused.node);
            } else if self.has_claim(&volume) {
                bail!("it will be erased when the Pods that use its claim have ended");
            }
            sleep(POLL_INTERVAL).await;
        }
        kubelet::ask::<IgnoredAny>(self.client, Method::DELETE, &unused.node, &format!("deleted/{name}")).await?;
        Ok(())
    }
}
