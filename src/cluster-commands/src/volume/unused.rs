//! The data that no claim uses: its part of `cox volume list`, and `cox volume erase`.

use anyhow::{Context as _, Result, bail, ensure};
use client::Objects;
use client::objects::{Body, Method, with_query};
use host::progress::{note, print};
use serde::de::DeserializeOwned;
use util::terminal::escape_line;
use volume_api::{ERASE_ROUTE, Erased, Listing, State, UNUSED_ROUTE, Unused};

async fn call<T: DeserializeOwned>(api: &Objects, method: Method, route: &str) -> Result<T, monitor_api::Error> {
    let bytes = api.bytes(method, &format!("{}{route}", extension::SERVER_PREFIX), Body::Empty).await?;
    serde_json::from_slice(&bytes).map_err(|error| monitor_api::Error::Transport(format!("decode a response: {error}")))
}

/// What the user may see in `namespace`, or in all if that is empty. A failure is a warning, so claims are still shown.
pub async fn list(api: &Objects, namespace: &str) -> Listing {
    let route = with_query(UNUSED_ROUTE, "namespace", namespace) + "&sizes=true";
    let listing = call::<Listing>(api, Method::GET, &route).await.unwrap_or_else(|error| {
        if error != monitor_api::Error::Unsupported {
            note(&format!("warning: cannot list the data that no claim uses: {error}"));
        }
        Listing::default()
    });
    warn_of(&listing.unreachable);
    if !listing.outdated.is_empty() {
        note(&format!(
            "warning: upgrade these nodes to see the data that no claim uses: {}",
            listing.outdated.join(", ")
        ));
    }
    listing
}

fn warn_of(unreachable: &[String]) {
    if !unreachable.is_empty() {
        note(&format!("warning: these nodes do not respond, and may hold deleted volumes: {}", unreachable.join(", ")));
    }
}

fn claim_of(Unused { record, .. }: &Unused) -> String {
    if record.claim.is_empty() { "-".to_owned() } else { format!("{}/{}", record.namespace, record.claim) }
}

pub fn to_json(unused: &Unused) -> serde_json::Value {
    let (record, time) = (&unused.record, |seconds: Option<i64>| seconds.map(api::time::rfc3339));
    let [namespace, claim, volume] =
        [&record.namespace, &record.claim, &record.volume].map(|text| Some(text).filter(|text| !text.is_empty()));
    serde_json::json!({"namespace": namespace, "claim": claim, "volume": volume, "node": unused.node,
        "path": unused.path, "usedBytes": unused.bytes, "status": unused.state,
        "deleted": time(record.deleted), "expires": time(record.expires)})
}

fn status(state: State) -> &'static str {
    match state {
        State::Deleted => "Deleted",
        State::Deleting => "Deleting",
        State::Restoring => "Restoring",
        State::Retained => "Retained",
        State::Orphaned => "Orphaned",
        State::Replaced => "Replaced",
        State::Leftover => "Leftover",
    }
}

/// What the user can do with the data in a state.
fn advice(state: State) -> &'static str {
    match state {
        State::Deleted => "`cox undo pvc/CLAIM -n NAMESPACE` brings it back, and `cox volume erase CLAIM` erases it",
        State::Deleting => "its node is down or needs an upgrade; `cox undo pvc/CLAIM -n NAMESPACE` brings it back",
        State::Restoring => "its claim returns when the Pods of the old one have ended and its node is Ready",
        State::Retained => {
            "`cox undo pvc/CLAIM -n NAMESPACE` brings a local-path claim back; to delete the files, set the \
             PersistentVolume's reclaim policy to Delete"
        }
        State::Orphaned => "no PersistentVolume points to it; check its files on the node before you delete the path",
        State::Replaced => "a failover, move or restore set it aside; delete the path on the node when the app works",
        State::Leftover => "it is an incomplete copy, or not the cluster's; check it before you delete the path",
    }
}

/// Such as `23h` or `5m`.
fn rounded(seconds: i64) -> String {
    match seconds.max(0) {
        seconds @ 0..120 => format!("{seconds}s"),
        seconds @ 120..7200 => format!("{}m", seconds / 60),
        seconds => format!("{}h", seconds / 3600),
    }
}

fn row(unused: &Unused, now: i64) -> String {
    let is_by_path = matches!(unused.state, State::Orphaned | State::Replaced | State::Leftover);
    let cells = [
        claim_of(unused),
        unused.node.clone(),
        unused.bytes.map(util::size::display).unwrap_or_default(),
        status(unused.state).to_owned(),
        unused.record.deleted.map(|time| format!("{} ago", rounded(now.saturating_sub(time)))).unwrap_or_default(),
        unused.record.expires.map(|time| format!("in {}", rounded(time.saturating_sub(now)))).unwrap_or_default(),
        if is_by_path { unused.path.clone() } else { unused.record.volume.clone() },
    ];
    cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { escape_line(&cell).to_string() }).join("\t")
}

/// The table, and a line of advice for each status in it.
pub fn table(volumes: &[Unused], now: i64) -> String {
    let rows: Vec<String> = volumes.iter().map(|unused| row(unused, now)).collect();
    let table = format!("FORMER CLAIM\tNODE\tUSED\tSTATUS\tDELETED\tEXPIRES\tVOLUME\n{}\n", rows.join("\n"));
    let mut lines: Vec<String> = Vec::new();
    for line in volumes.iter().map(|it| format!("{}: {}", status(it.state), advice(it.state))) {
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    format!("Data that no claim uses:\n{}\n\n{}", ctl::align_table(&table).trim_end(), lines.join("\n"))
}

/// Erases the deleted volumes that `name` selects, or all. `namespace` is empty for all namespaces.
pub async fn erase(api: &Objects, namespace: &str, name: Option<&str>) -> Result<()> {
    let route = with_query(&with_query(ERASE_ROUTE, "namespace", namespace), "name", name.unwrap_or_default());
    let Erased { erased, failures, unreachable } = match call(api, Method::POST, &route).await {
        Err(monitor_api::Error::Unsupported) => bail!("this cluster's servers are too old to keep deleted volumes"),
        result => result.context("cannot erase deleted volumes")?,
    };
    for unused in &erased {
        let line = format!("erased volume {} of claim {} on {}", unused.record.volume, claim_of(unused), unused.node);
        print(&escape_line(&line))?;
    }
    ensure!(failures.is_empty(), "cannot erase {}", failures.join("; "));
    let nodes = unreachable.join(", ");
    if erased.is_empty() || name.is_none() {
        ensure!(nodes.is_empty(), "cannot erase what these nodes may hold, because they do not respond: {nodes}");
    }
    warn_of(&unreachable);
    match name.filter(|_| erased.is_empty()) {
        Some(name) => {
            bail!("there is no deleted volume of {name}\nhint: `cox volume list -A` shows those that are kept")
        }
        None if erased.is_empty() => print("there are no deleted volumes"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use volume_api::Record;

    use super::*;

    #[test]
    fn a_row_names_the_volume_or_the_path() {
        let [volume, namespace, claim] = ["pvc-1", "shop", "data"].map(str::to_owned);
        let record = Record { volume, namespace, claim, deleted: Some(0), expires: Some(86400), ..Record::default() };
        let deleted =
            Unused { state: State::Deleted, record, node: "m1".into(), bytes: Some(50 << 20), ..Unused::default() };
        assert_eq!(row(&deleted, 300), "shop/data\tm1\t50.0 MiB\tDeleted\t5m ago\tin 23h\tpvc-1");
        let leftover = Unused { node: "m1".into(), path: "/d/x".into(), ..Unused::default() };
        assert_eq!(row(&leftover, 0), "-\tm1\t-\tLeftover\t-\t-\t/d/x");
    }
}
