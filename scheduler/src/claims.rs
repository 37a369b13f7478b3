//! Claims that waited for their Pod, once its node is known: their volumes are promised to them, or asked for, and the
//! Pod is bound when the claims are.

use std::time::Duration;

use anyhow::{Context as _, bail};
use client::volumes::{self, BOUND_BY_CONTROLLER, SELECTED_NODE};
use client::{Api, Informer};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::PostParams;
use kube::{Client, Resource, ResourceExt};
use tokio::sync::watch;

use crate::model::{NodeInfo, PodInfo};
use crate::plugins::topology::reaches;
use crate::plugins::volumes::{Choice, PodVolumes};
use crate::reservations::Reservations;

/// Claims must be bound by then, or the Pod is scheduled anew (upstream's `bindTimeoutSeconds`).
const PATIENCE: Duration = Duration::from_secs(600);

/// Everything about storage that the scheduler looks at.
#[derive(Clone)]
pub struct Storage {
    pub claims: Informer<PersistentVolumeClaim>,
    pub volumes: Informer<PersistentVolume>,
    pub classes: Informer<StorageClass>,
    /// Moves on with each change of a claim or volume.
    changed: watch::Sender<()>,
    pub reservations: Reservations,
}

impl Storage {
    pub fn new(
        claims: Informer<PersistentVolumeClaim>,
        volumes: Informer<PersistentVolume>,
        classes: Informer<StorageClass>,
    ) -> Self {
        let changed = watch::Sender::new(());
        let moved = changed.clone();
        claims.on_change(move |_| moved.send_replace(()));
        let moved = changed.clone();
        volumes.on_change(move |_| moved.send_replace(()));
        Self { claims, volumes, classes, changed, reservations: Reservations::default() }
    }

    /// Makes each [`Self::bind`] check again that its node exists.
    pub fn node_deleted(&self) {
        self.changed.send_replace(());
    }

    pub async fn synced(&self) {
        self.claims.synced().await;
        self.volumes.synced().await;
        self.classes.synced().await;
    }

    /// What a Pod's claims ask of nodes.
    ///
    /// # Errors
    /// Why the Pod can go nowhere.
    pub fn of(&self, pod: &PodInfo) -> Result<PodVolumes, String> {
        let reserved = (!pod.claims.is_empty()).then(|| self.reservations.snapshot());
        let mut found = PodVolumes::of(
            &pod.claims,
            |name| self.claims.get(&pod.namespace, name),
            |name| self.volumes.get("", name),
            |name| self.classes.get("", name),
            || self.volumes.list(),
        )?;
        found.apply_reservations(&reserved.unwrap_or_default());
        let own = pod.claims.iter().filter(|claim| claim.is_own);
        for claim in own.filter_map(|claim| self.claims.get(&pod.namespace, &claim.name)) {
            volumes::is_of_pod(&claim, &pod.namespace, &pod.name, &pod.uid)?;
        }
        Ok(found)
    }

    /// Gives the claims what was chosen for them and returns when they are bound.
    ///
    /// # Errors
    /// A volume was taken by somebody else meanwhile, a provisioner gave up, or the claims were not bound in time.
    /// Or a claim got a volume that the node cannot reach.
    pub async fn bind(
        &self,
        client: &Client,
        choices: &[Choice],
        node: &str,
        nodes: &Informer<NodeInfo>,
    ) -> anyhow::Result<()> {
        if choices.is_empty() {
            return Ok(());
        }
        let mut changed = self.changed.subscribe();
        let mut given = Vec::with_capacity(choices.len());
        for choice in choices {
            given.push((choice, self.give(client, choice, node).await?));
        }
        let all_bound = async {
            loop {
                changed.mark_unchanged();
                let current = nodes.get("", node).with_context(|| format!("binding volumes: node {node} not found"))?;
                if self.are_bound(&given, &current)? || changed.changed().await.is_err() {
                    return anyhow::Ok(());
                }
            }
        };
        match tokio::time::timeout(PATIENCE, all_bound).await {
            Ok(ended) => ended,
            Err(_) => bail!("binding volumes: context deadline exceeded"),
        }
    }

    fn are_bound(&self, given: &[(&Choice, Option<u64>)], node: &NodeInfo) -> anyhow::Result<bool> {
        for (Choice { claim, volume: chosen }, written) in given {
            let now = self.claims.get(&claim.namespace().unwrap_or_default(), &claim.name_any());
            let volume = now.as_ref().and_then(|now| self.volumes.get("", volumes::volume_name(now)));
            if !is_bound(claim, now.as_deref(), written.filter(|_| chosen.is_none()), &node.name)? {
                if let Some(chosen) = chosen {
                    check_reserved(chosen, self.volumes.get("", &chosen.name_any()).as_deref(), *written, claim)?;
                }
                return Ok(false);
            }
            if !is_reachable(volume.as_deref(), node)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the version of the object that shows the choice: the chosen volume, or the claim if one is to be made.
    async fn give(&self, client: &Client, choice: &Choice, node: &str) -> anyhow::Result<Option<u64>> {
        let claim = &choice.claim;
        let Some(volume) = &choice.volume else {
            if claim.annotations().get(SELECTED_NODE).is_some_and(|selected| selected == node) {
                return Ok(version(&**claim));
            }
            let mut fresh = (**claim).clone();
            fresh.annotations_mut().insert(SELECTED_NODE.to_owned(), node.to_owned());
            let api: Api<PersistentVolumeClaim> =
                Api::namespaced(client.clone(), &claim.namespace().unwrap_or_default());
            let written = api.replace(&claim.name_any(), &PostParams::default(), &fresh).await;
            let written = written.with_context(|| format!("binding volumes: claim {}", claim.name_any()))?;
            return Ok(version(&written));
        };
        if volumes::is_of(volume, claim) {
            return Ok(version(&**volume));
        }
        let mut fresh = PersistentVolume::clone(volume);
        fresh.annotations_mut().insert(BOUND_BY_CONTROLLER.to_owned(), "yes".to_owned());
        let reference = client::events::reference(&**claim);
        fresh.spec.get_or_insert_default().claim_ref = Some(reference);
        let api: Api<PersistentVolume> = Api::all(client.clone());
        let written = api.replace(&volume.name_any(), &PostParams::default(), &fresh).await;
        Ok(version(&written.with_context(|| format!("binding volumes: volume {}", volume.name_any()))?))
    }
}

/// Versions of one kind can be compared since Kubernetes 1.35 (KEP-5504).
fn version(object: &impl Resource) -> Option<u64> {
    object.meta().resource_version.as_deref()?.parse().ok()
}

/// Fails if the claim can no longer get the `chosen` volume, which was reserved for it at the version `written`.
fn check_reserved(
    chosen: &PersistentVolume,
    now: Option<&PersistentVolume>,
    written: Option<u64>,
    claim: &PersistentVolumeClaim,
) -> anyhow::Result<()> {
    let name = chosen.name_any();
    let Some(now) = now.filter(|now| now.metadata.deletion_timestamp.is_none()) else {
        bail!("binding volumes: persistentvolume {name:?} was deleted");
    };
    if version(now) >= written && !volumes::is_of(now, claim) {
        bail!("binding volumes: ClaimRef got reset for pv {name:?}");
    }
    Ok(())
}

/// Whether a claim is bound by `now`; `asked` is the version that asked for a volume on the node.
///
/// # Errors
/// It never will be: it is gone, or its provisioner took the node back to have the Pod scheduled anew.
fn is_bound(
    claim: &PersistentVolumeClaim,
    now: Option<&PersistentVolumeClaim>,
    asked: Option<u64>,
    node: &str,
) -> anyhow::Result<bool> {
    let name = claim.name_any();
    let Some(now) = now.filter(|now| now.metadata.uid == claim.metadata.uid) else {
        bail!("binding volumes: persistentvolumeclaim {name:?} not found");
    };
    if volumes::is_bound(now) {
        return Ok(true);
    }
    let has_seen = asked.is_some() && version(now) >= asked;
    if has_seen && now.annotations().get(SELECTED_NODE).is_none_or(|selected| selected != node) {
        bail!("binding volumes: provisioning failed for PVC {name:?}");
    }
    Ok(false)
}

/// Whether a bound claim's volume is known, and can be used on the node.
///
/// # Errors
/// The volume is elsewhere. A driver may treat the selected node only as a preference.
fn is_reachable(volume: Option<&PersistentVolume>, node: &NodeInfo) -> anyhow::Result<bool> {
    let Some(volume) = volume else { return Ok(false) };
    if !reaches(volume, node) {
        bail!("binding volumes: pv {:?} node affinity doesn't match node {:?}", volume.name_any(), node.name);
    }
    Ok(true)
}

/// Whether a Pod waits for what happens to claims and volumes.
pub fn concerns(pod: &PodInfo) -> bool {
    !pod.claims.is_empty() || !pod.disks.is_empty()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use serde_json::json;

    use super::*;

    #[test]
    fn a_volume_that_was_provisioned_elsewhere_fails_the_binding() {
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}]});
        let spec = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
        let volume = serde_json::from_value(json!({"metadata": {"name": "pv"}, "spec": spec})).unwrap();
        let [near, far] = ["n1", "n2"].map(|name| crate::decide::tests::node(name, json!({})));
        assert!(!is_reachable(None, &near).unwrap());
        assert!(is_reachable(Some(&volume), &near).unwrap());
        assert!(is_reachable(Some(&volume), &far).unwrap_err().to_string().contains("doesn't match node \"n2\""));
    }

    #[test]
    fn a_volume_that_is_taken_from_its_claim_is_not_waited_for() {
        let claim = serde_json::from_value(json!({"metadata": {"name": "c", "uid": "u"}})).unwrap();
        let volume = |version: &str, owner: Option<&str>, deleted: Option<&str>| -> PersistentVolume {
            let metadata = json!({"name": "pv", "resourceVersion": version, "deletionTimestamp": deleted});
            let spec = json!({"claimRef": owner.map(|uid| json!({"name": "c", "uid": uid}))});
            serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
        };
        let chosen = volume("4", None, None);
        for (now, is_awaited) in [
            (Some(chosen.clone()), true),
            (Some(volume("5", Some("u"), None)), true),
            (Some(volume("6", None, None)), false),
            (Some(volume("6", Some("other"), None)), false),
            (Some(volume("6", Some("u"), Some("2026-01-01T00:00:00Z"))), false),
            (None, false),
        ] {
            assert_eq!(check_reserved(&chosen, now.as_ref(), Some(5), &claim).is_ok(), is_awaited, "{now:?}");
        }
    }

    #[test]
    fn a_claim_whose_node_is_taken_back_is_not_waited_for() {
        let claim = |uid: &str, version: &str, annotations: serde_json::Value| -> PersistentVolumeClaim {
            let metadata = json!({"name": "c", "uid": uid, "resourceVersion": version, "annotations": annotations});
            serde_json::from_value(json!({"metadata": metadata, "spec": {}})).unwrap()
        };
        let asked = claim("u", "5", json!({SELECTED_NODE: "n1"}));
        let said = |now: Option<PersistentVolumeClaim>, version: Option<u64>| {
            is_bound(&asked, now.as_ref(), version, "n1").map_err(|error| error.to_string())
        };
        assert_eq!(said(Some(claim("u", "4", json!({}))), Some(5)), Ok(false), "not heard of yet");
        assert_eq!(said(Some(asked.clone()), Some(5)), Ok(false));
        assert_eq!(said(Some(claim("u", "7", json!({}))), None), Ok(false), "it was given a volume that is there");
        let failed = Err("binding volumes: provisioning failed for PVC \"c\"".to_owned());
        assert_eq!(said(Some(claim("u", "10", json!({}))), Some(5)), failed);
        let gone = Err("binding volumes: persistentvolumeclaim \"c\" not found".to_owned());
        assert_eq!(said(Some(claim("other", "10", json!({}))), Some(5)), gone);
        assert_eq!(said(None, Some(5)), gone);
    }
}
