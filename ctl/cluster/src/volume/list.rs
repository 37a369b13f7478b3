//! `cox volume list`: each claim's node, size and use.

use std::time::Duration;

use anyhow::{Context as _, Result};
use client::Objects;
use ctl_connection::Connection;
use futures::StreamExt as _;
use host::progress::print;
use views::ClaimPhase;
use views::core::v1::{PersistentVolume, PersistentVolumeClaim};
use volume_transfer::objects::{is_local_path, node_of};

/// For one volume. Its node scans it.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_CONCURRENT: usize = 8;
const UNKNOWN: &str = "-";

/// Prints the table. What the user may not read, or no node reports, is shown as `-`.
pub async fn run(connection: &Connection, all_namespaces: bool) -> Result<()> {
    let api = &Objects::new(connection.client.clone());
    let namespace = if all_namespaces { "" } else { connection.namespace.as_str() };
    let scope = if all_namespaces { String::new() } else { format!("/namespaces/{namespace}") };
    let claims = api.list(&format!("/api/v1{scope}/persistentvolumeclaims")).await.context("list claims")?;
    if claims.is_empty() {
        eprintln!(
            "No claims found{}.",
            if all_namespaces { String::new() } else { format!(" in namespace {namespace}") }
        );
        return Ok(());
    }
    let volumes = api.list("/api/v1/persistentvolumes").await.unwrap_or_default();
    let nodes = api.list("/api/v1/nodes").await.unwrap_or_default();
    let reports = monitor_api::evidence::nodes(api.client(), namespace).await.map(|all| all.nodes).unwrap_or_default();
    let mut rows = Vec::new();
    for claim in claims.iter().map(PersistentVolumeClaim::of) {
        let volume =
            volumes.iter().map(PersistentVolume::of).find(|it| it.metadata().name() == claim.spec().volume_name());
        let mut mounted = reports.iter().flat_map(|node| &node.volumes);
        let report =
            mounted.find(|it| it.claim == claim.metadata().name() && it.namespace == claim.metadata().namespace());
        let (node, reported) = (volume.map_or("", |volume| node_of(volume, &nodes)), report.map(|it| it.space.used));
        rows.push(async move {
            let measured = match volume.filter(|volume| is_local_path(*volume)) {
                Some(volume) => measure(api, node, volume.metadata().name()).await,
                None => None,
            };
            let namespace = if all_namespaces { format!("{}\t", claim.metadata().namespace()) } else { String::new() };
            namespace + &row(claim, volume, node, measured.or(reported))
        });
    }
    let rows: Vec<String> = futures::stream::iter(rows).buffered(MAX_CONCURRENT).collect().await;
    let first = if all_namespaces { "NAMESPACE\t" } else { "" };
    let table = format!("{first}CLAIM\tNODE\tSIZE\tUSED\tUSE%\tENFORCED\tCLASS\tSTATUS\n{}\n", rows.join("\n"));
    print(ctl::align_table(&table).trim_end())?;
    Ok(())
}

views::view! {
    /// The kubelet's response to `/localVolumes/NAME`.
    struct Usage<'a> {
        used_bytes: Option<u64> = "usedBytes",
    }
}

/// Unlike the nodes' reports, this also covers a volume that no Pod uses.
async fn measure(api: &Objects, node: &str, volume: &str) -> Option<u64> {
    let path = format!("/api/v1/nodes/{node}/proxy/localVolumes/{volume}");
    Usage::of(&api.with_timeout(MEASURE_TIMEOUT).get(&path).await.ok()?).used_bytes()
}

fn row(
    claim: PersistentVolumeClaim<'_>,
    volume: Option<PersistentVolume<'_>>,
    node: &str,
    used: Option<u64>,
) -> String {
    let requested = claim.spec().resources().requests().get("storage");
    let size = claim.status().capacity().get("storage").or(requested).unwrap_or_default();
    let bytes = api::quantity::Quantity::parse(size).ok().and_then(|size| u64::try_from(size.value()).ok());
    let percent = used.zip(bytes).and_then(|(used, bytes)| used.saturating_mul(100).checked_div(bytes));
    let enforced = match volume.filter(|volume| is_local_path(*volume)) {
        Some(volume) if volume.metadata().annotations().get("coxswain/enforce-size") == Some("true") => "yes",
        Some(_) => "no",
        None => "",
    };
    let cells = [
        claim.metadata().name(),
        node,
        size,
        &used.map(util::size::display).unwrap_or_default(),
        &percent.map(|percent| format!("{percent}%")).unwrap_or_default(),
        enforced,
        claim.spec().storage_class_name(),
        claim.status().phase().map_or("", ClaimPhase::as_str),
    ];
    cells.map(|cell| if cell.is_empty() { UNKNOWN } else { cell }).join("\t")
}

#[cfg(test)]
mod tests {
    use json::json;

    use super::*;

    #[test]
    fn use_may_exceed_the_size_or_be_unknown() {
        let spec = json!({"storageClassName": "c", "resources": {"requests": {"storage": "20Mi"}}});
        let claim = json!({"metadata": {"name": "data"}, "spec": spec, "status": {"phase": "Bound"}});
        let volume = json!({"metadata": {"annotations": {client::volumes::PROVISIONED_BY: "coxswain/local-path"}}});
        let (claim, volume) = (PersistentVolumeClaim::of(&claim), PersistentVolume::of(&volume));
        assert_eq!(row(claim, Some(volume), "m1", Some(50 << 20)), "data\tm1\t20Mi\t50.0 MiB\t250%\tno\tc\tBound");
        assert_eq!(row(claim, None, "", None), "data\t-\t20Mi\t-\t-\t-\tc\tBound");
    }
}
