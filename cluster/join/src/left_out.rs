//! A machine that was left out of a CA rotation: the advice that it gets, and its return with a new token.

use std::time::Duration;

use anyhow::Result;
use apiserver_auth::pki::public_key_hash;
use authorities::{Directory, Files, bundle, names};
use config::data_dir::place;
use datadir::layout::Layout;
use futures::future::join_all;
use host::progress::Progress;
use keys::inspect::shown;
use keys::server_keys;
use keys::token::JoinToken;

use crate::network;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The key hash of the CA that this machine's credentials come from.
fn own_ca(layout: &Layout) -> Result<Option<String>> {
    let directory = Directory::new(layout.pki());
    let cas = directory.read(names::CA)?;
    if !layout.is_agent()? {
        return Ok(bundle::hashes(&cas).into_iter().next());
    }
    Ok(bundle::issuer(&directory.read("kubelet-client.crt")?, &cas).or(directory.former()?.pop()))
}

/// Says how to return if the server at one of these URLs no longer has this machine's CA.
pub async fn advice(layout: &Layout, urls: &[String]) -> Option<String> {
    // A server that is one phase behind this machine still sends the former CA.
    let mut known = Directory::new(layout.pki()).former().ok()?;
    known.push(own_ca(layout).ok()??);
    let chains = join_all(urls.iter().map(|url| tokio::time::timeout(PROBE_TIMEOUT, shown(url)))).await;
    let (url, _) = urls.iter().zip(chains).find(|(_, chain)| match chain {
        Ok(Ok(chain)) => !chain.iter().any(|der| public_key_hash(der).is_ok_and(|hash| known.contains(&hash))),
        _ => false,
    })?;
    let (create, start) = if layout.is_agent().ok()? { ("", "agent --server") } else { (" --server", "server --join") };
    Some(format!(
        "{url} has a different CA than this machine. If this machine was left out of a CA rotation, run `cox token \
         create{create}` on a server, stop cox here, and run `cox {start} {url} --token TOKEN{}`, which keeps this \
         machine's volumes",
        place(layout)
    ))
}

/// Discards this machine's credentials if the token's cluster has dropped their CA, so that the start joins again. The
/// machine keeps its name, machine key and volumes. A server's store is moved aside.
pub async fn discard_credentials(layout: &Layout, server: &str, token: &JoinToken, progress: &Progress) -> Result<()> {
    let directory = Directory::new(layout.pki());
    let Some(own) = own_ca(layout)? else { return Ok(()) };
    if own == token.ca_hash() || directory.former()?.contains(&token.ca_hash()) {
        return Ok(());
    }
    let former = match network::ask(server, token).await {
        Ok(published) if published.former_cas.contains(&own) => published.former_cas,
        // The caller would report another cluster and advise a reset, although only the token may have expired.
        Err(error) if client::error::status(&*error).is_some() && !directory.lineage()?.contains(&token.ca_hash()) => {
            return Err(error);
        }
        _ => return Ok(()),
    };
    progress.reached("the cluster has replaced its CA; joining again with the token");
    if !layout.is_agent()? {
        let hint = "hint: create one with `cox token create --server`";
        anyhow::ensure!(token.key.is_some(), "cannot join {server}: this machine needs a server token\n{hint}");
        if let Some(aside) = store::set_aside(&layout.store())? {
            progress.reached(&format!("moved the old store to {}", aside.display()));
        }
    }
    let mut changes = Files::default();
    let own_files = ["kubelet-client.crt", "kubelet-server.crt"];
    server_keys::SHARED.into_iter().chain(names::OPTIONAL).chain(own_files).for_each(|name| changes.set(name, ""));
    // The store that was moved aside needs it, until the join replaces it with the cluster's keys.
    changes.0.remove("encryption.key");
    changes.set(names::FORMER, former.join("\n"));
    directory.commit(&changes)
}
