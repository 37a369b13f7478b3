//! Fills a new volume with a copy of another claim at one instant, for a claim that names it as its `dataSource`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use api::NamespacedName;
use api::local_path::TRANSFER;
use client::informer::key_of;
use client::{EventType, volumes};
use extension::Query;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use volume_api::operation::INSPECT;
use volume_transfer::between::Route;
use volume_transfer::messages::Inspected;
use volume_transfer::remote::Kubelets;

use crate::{Controller, Key, plan};

/// A clone takes a worker for as long as it copies, so most workers are kept for other claims.
const MAX_CLONES: usize = 3;
/// How often a claim is looked at while its source is not ready, or other clones are running.
const POLL: Duration = Duration::from_secs(2);
/// The wait after a failed copy is this many times as long as the copy took, which may have paused the source's Pods.
const BACKOFF_FACTOR: u32 = 10;
const MIN_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(30 * 60);

/// The clones of one term.
pub(crate) struct Clones {
    slots: Semaphore,
    /// By the UID of a claim whose last attempt failed.
    not_before: Mutex<HashMap<String, Instant>>,
}

impl Default for Clones {
    fn default() -> Self {
        Self { slots: Semaphore::new(MAX_CLONES), not_before: Mutex::default() }
    }
}

/// Fails with the reason unless `claim` can be filled from `source`, whose volume is `volume`.
fn check<'a>(
    claim: &PersistentVolumeClaim,
    source: Option<&PersistentVolumeClaim>,
    volume: Option<&'a PersistentVolume>,
) -> Result<&'a PersistentVolume> {
    let source = source.context("it does not exist")?;
    ensure!(source.metadata.deletion_timestamp.is_none(), "it is being deleted");
    let volume = volume.filter(|volume| volumes::is_bound(source) && volumes::is_of(volume, source));
    let volume = volume.context("it has no volume yet")?;
    ensure!(volumes::is_local_path(volume), "it is not a local-path volume; use its own StorageClass");
    ensure!(!volume.annotations().contains_key(TRANSFER), "it is being moved or restored");
    let size = volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get("storage"));
    if let (Some(size), Some(requested)) = (size, volumes::asked_text(claim))
        && crate::bytes(&requested)? < crate::bytes(size)?
    {
        bail!("it has {}, and a clone must request at least that, not {}", size.0, requested.0);
    }
    Ok(volume)
}

impl Controller {
    /// Copies the claim `source` to `node`, and creates the volume. An obstacle becomes an event, and is retried.
    pub(crate) async fn provision_clone(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
        node: &Node,
        source: &str,
    ) -> Result<()> {
        let (key, uid) = (key_of(claim), claim.uid().unwrap_or_default());
        if self.context.volumes.get("", &plan::volume_name(claim)).is_some() {
            return Ok(());
        }
        let retry = |delay: Duration| self.queue.add_after(Key::Claim(key.clone()), delay);
        let not_before = {
            let mut all = self.clones.not_before.lock();
            all.retain(|_, time| *time > Instant::now());
            all.get(&uid).copied()
        };
        let (None, Ok(_slot)) = (not_before, self.clones.slots.try_acquire()) else {
            retry(not_before.map_or(POLL, |time| time.saturating_duration_since(Instant::now())));
            return Ok(());
        };
        let started = Instant::now();
        match self.copy(claim, node, &NamespacedName::new(&key.namespace, source)).await {
            Ok(path) => self.create_volume(claim, class, node, &path).await,
            Err(error) => {
                self.failed(claim, &format!("cannot clone claim {source:?}: {}", client::error::message(&*error)));
                let backoff = (started.elapsed() * BACKOFF_FACTOR).clamp(MIN_BACKOFF, MAX_BACKOFF);
                self.clones.not_before.lock().insert(uid, Instant::now() + backoff);
                retry(backoff);
                Ok(())
            }
        }
    }

    /// Returns the path of the copy.
    async fn copy(&self, claim: &PersistentVolumeClaim, node: &Node, source: &NamespacedName) -> Result<String> {
        let (kubelets, target) = (&Kubelets(self.client.clone()), &node.name_any());
        let own = Query::default().with("volume", &plan::volume_name(claim));
        let found: Inspected = kubelets.call(target, INSPECT, &own).await?;
        // The directory gets its name when it is complete, so an earlier attempt has done the work.
        if found.exists {
            return Ok(found.path);
        }
        let source = self.context.claims.get(&source.namespace, &source.name);
        let volume = source.as_ref().and_then(|source| self.context.volumes.get("", volumes::volume_name(source)));
        let volume = check(claim, source.as_deref(), volume.as_deref())?;
        let home = self.context.nodes.filter(|node| plan::is_on(volume, node)).pop();
        let home = home.filter(|node| plan::is_ready(node)).context("its node is down or gone")?;
        let original = Query::default().with("volume", &volume.name_any());
        let measured: Inspected =
            kubelets.call(&home.name_any(), INSPECT, &original.clone().with("measure", &true)).await?;
        for (node, inspected) in [(target, &found), (&home.name_any(), &measured)] {
            ensure!(inspected.clones, "node {node} runs an older version of cox; upgrade it");
        }
        let [needed, free] = [measured.bytes, found.free].map(util::size::display);
        ensure!(measured.bytes <= found.free, "it holds {needed}, and node {target} has room for {free}");

        let message = format!("Copying {needed} of volume {} from node {}", volume.name_any(), home.name_any());
        self.recorder.about(claim, EventType::Normal, "Provisioning", message);
        let home: json::Value = json::from_str(&json::to_string(&*home)?)?;
        let write = &own.with("clone", &volume.name_any()).with("id", &uuid::Uuid::new_v4());
        let (source, read) = (views::core::v1::Node::of(&home), &original.with("instant", &"required"));
        Route { kubelets, source, read, target, write, progress: &|_| () }.copy().await?;
        Ok(found.path)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use api::local_path::PROVISIONER;
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn only_a_settled_local_path_claim_that_fits_is_cloned() {
        let claim: PersistentVolumeClaim =
            from_value(json!({"spec": {"resources": {"requests": {"storage": "1Gi"}}}})).unwrap();
        let objects = json!({
            "source": {"metadata": {"name": "db", "namespace": "ns", "uid": "u",
                "annotations": {volumes::BIND_COMPLETED: "yes"}}, "spec": {"volumeName": "pvc-u"}},
            "volume": {"metadata": {"name": "pvc-u", "annotations": {volumes::PROVISIONED_BY: PROVISIONER}},
                "spec": {"capacity": {"storage": "1Gi"}, "claimRef": {"name": "db", "namespace": "ns", "uid": "u"}}},
        });
        let obstacle = |pointer: &str, value: Value| {
            let mut objects = objects.clone();
            *objects.pointer_mut(pointer).unwrap() = value;
            let source: Option<PersistentVolumeClaim> = from_value(objects["source"].take()).unwrap();
            let volume: Option<PersistentVolume> = from_value(objects["volume"].take()).unwrap();
            check(&claim, source.as_ref(), volume.as_ref()).err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(obstacle("/volume/spec/capacity/storage", json!("1000Mi")), "");
        for (pointer, value, expected) in [
            ("/source", Value::Null, "does not exist"),
            ("/volume", Value::Null, "no volume yet"),
            // A claim cannot reach another's data by naming its volume.
            ("/volume/spec/claimRef/namespace", json!("other"), "no volume yet"),
            ("/volume/spec/claimRef/uid", json!("earlier"), "no volume yet"),
            ("/volume/metadata/annotations", json!({}), "not a local-path volume"),
            ("/volume/metadata/annotations", json!({volumes::PROVISIONED_BY: PROVISIONER, TRANSFER: "{}"}), "moved"),
            ("/volume/spec/capacity/storage", json!("2Gi"), "at least that, not 1Gi"),
        ] {
            let found = obstacle(pointer, value);
            assert!(found.contains(expected), "{pointer}: {found}");
        }
    }
}
