//! Finds the node, use and last backup of claims, for `cox volume list` and the dashboard.

use std::time::Duration;

use api::local_path::ENFORCE_SIZE;
use client::Objects;
use client::local_volumes::{LAST_BACKUP, is_local_path, node_of};
use futures::StreamExt as _;
use json::Value;
use views::core::v1::{PersistentVolume, PersistentVolumeClaim};

/// For one volume. Its node scans it.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_CONCURRENT: usize = 8;

/// What is known of a claim. A field is `None` if the user may not read its source, or nothing reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    pub node: Option<String>,
    /// The capacity, or else the request, as a quantity.
    pub size: String,
    pub size_bytes: Option<u64>,
    pub used_bytes: Option<u64>,
    /// Whether it is a local-path volume. Backups contain no others.
    pub is_local: Option<bool>,
    /// Whether writes beyond the size of a local-path volume fail.
    pub is_enforced: Option<bool>,
    /// Seconds since the epoch.
    pub last_backup: Option<i64>,
}

impl Facts {
    /// All but the use. `volume` is the claim's PersistentVolume.
    pub fn of(claim: PersistentVolumeClaim<'_>, volume: Option<PersistentVolume<'_>>, nodes: &[Value]) -> Self {
        let requested = claim.spec().resources().requests().get("storage");
        let size = claim.status().capacity().get("storage").or(requested).unwrap_or_default();
        let local = volume.filter(|volume| is_local_path(*volume)).map(|volume| volume.metadata().annotations());
        Self {
            node: volume.map(|volume| node_of(volume, nodes).to_owned()).filter(|node| !node.is_empty()),
            size: size.to_owned(),
            size_bytes: api::quantity::Quantity::parse(size).ok().and_then(|size| u64::try_from(size.value()).ok()),
            used_bytes: None,
            is_local: volume.map(is_local_path),
            is_enforced: local.map(|annotations| annotations.get(ENFORCE_SIZE) == Some("true")),
            last_backup: local.and_then(|annotations| api::time::parse_rfc3339(annotations.get(LAST_BACKUP)?).ok()),
        }
    }
}

/// The facts of each claim, in order. The claims are in `namespace`, or in any if that is empty.
pub async fn inspect(api: &Objects, namespace: &str, claims: &[Value]) -> Vec<Facts> {
    let volumes = api.list("/api/v1/persistentvolumes").await.unwrap_or_default();
    let nodes = api.list("/api/v1/nodes").await.unwrap_or_default();
    let reports = monitor_api::evidence::nodes(api.client(), namespace).await.map(|all| all.nodes).unwrap_or_default();
    let mut pending = Vec::new();
    for claim in claims.iter().map(PersistentVolumeClaim::of) {
        let (metadata, volume_name) = (claim.metadata(), claim.spec().volume_name());
        let volume = volumes.iter().map(PersistentVolume::of).find(|it| it.metadata().name() == volume_name);
        let mut mounted = reports.iter().flat_map(|node| &node.volumes);
        let report = mounted.find(|it| it.claim == metadata.name() && it.namespace == metadata.namespace());
        let facts = Facts { used_bytes: report.map(|it| it.space.used), ..Facts::of(claim, volume, &nodes) };
        pending.push(measure(api.with_timeout(MEASURE_TIMEOUT), volume_name.to_owned(), facts));
    }
    futures::stream::iter(pending).buffered(MAX_CONCURRENT).collect().await
}

views::view! {
    /// The kubelet's response to `/localVolumes/NAME`.
    struct Usage<'a> {
        used_bytes: Option<u64> = "usedBytes",
    }
}

/// Asks the node of a local-path volume. Unlike the nodes' reports, this also covers a volume that no Pod uses.
async fn measure(api: Objects, volume: String, mut facts: Facts) -> Facts {
    if let (Some(true), Some(node)) = (facts.is_local, &facts.node)
        && let Ok(usage) = api.get(&format!("/api/v1/nodes/{node}/proxy/localVolumes/{volume}")).await
    {
        facts.used_bytes = Usage::of(&usage).used_bytes().or(facts.used_bytes);
    }
    facts
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn what_cannot_be_read_is_unknown() {
        let claim = json!({"spec": {"resources": {"requests": {"storage": "1Ki"}}}});
        let annotations =
            json!({client::volumes::PROVISIONED_BY: "coxswain/local-path", LAST_BACKUP: "1970-01-01T00:01:00Z"});
        let affinity = client::local_volumes::affinity("m1", false);
        let volume = json!({"metadata": {"annotations": annotations}, "spec": {"nodeAffinity": affinity}});
        let (claim, volume) = (PersistentVolumeClaim::of(&claim), PersistentVolume::of(&volume));
        let unknown = Facts { size: "1Ki".into(), size_bytes: Some(1024), ..Facts::default() };
        assert_eq!(Facts::of(claim, None, &[]), unknown);
        let (node, is_local, is_enforced) = (Some("m1".into()), Some(true), Some(false));
        let known = Facts { node, is_local, is_enforced, last_backup: Some(60), ..unknown };
        assert_eq!(Facts::of(claim, Some(volume), &[]), known);
    }
}
