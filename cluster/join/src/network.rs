//! How agents, joining servers and standalone components learn the cluster's network settings.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use apiserver_auth::pki::{Credentials, kubeconfig};
use client::Servers;
use config::args::modes::UpArgs;
use config::args::network::RangeArgs;
use config::external_etcd::ExternalEtcd;
use config::network::ClusterNetwork;
use config::ranges;
use datadir::layout::Layout;
use host::daemon;
use host::progress::Progress;
use keys::server_keys;
use keys::token::JoinToken;
use kube::Client;
use startup::machine::Machine;
use startup::network_plugin;
use startup::ports::{self, ControlPlane};

use crate::published::{self, Published};
use crate::{credentials, reachable, server_network};

/// How long a joining machine waits for the settings.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node waits for them if it must also start while its servers are away.
pub const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks an agent's ports, and returns its settings: the server's, or its own copy if none responds. It also updates
/// [`network_plugin::is_saved`].
pub async fn for_agent(
    layout: &Layout,
    machine: &Machine,
    server: &str,
    servers: &Servers,
    token: Option<&JoinToken>,
    progress: &Progress,
) -> Result<ClusterNetwork> {
    // The parent of a detached agent has checked the ports and printed the warnings.
    let is_first = !daemon::is_child();
    if is_first && let Some(warning) = ports::check(machine, ControlPlane::None)? {
        progress.reached(&warning);
    }
    let Some(membership) = credentials::stored(layout, token)? else {
        // Without a token the join fails, with its own message.
        let Some(token) = token else { return Ok(ClusterNetwork::default()) };
        reachable::wait(layout, server, progress).await?;
        let Published { network, network_plugin: has_plugin, .. } = ask(server, token).await?;
        check_joining(&network, machine, server, progress).await?;
        network_plugin::save(layout, has_plugin)?;
        // A server's directory has the settings already.
        if !util::fs::exists(layout.pki().join("ca.key"))? {
            network.save(layout)?;
        }
        return Ok(network);
    };
    let network = match ClusterNetwork::saved(layout)? {
        Some(saved) if !is_first || util::fs::exists(layout.pki().join("ca.key"))? => saved,
        // The cluster may have gained IPv6 since the last start.
        Some(saved) => {
            let client = credentials::client_of(servers, &membership, machine).await?;
            let fetched = tokio::time::timeout(START_TIMEOUT, published::fetch(client)).await;
            // After a failure, as on a full disk, the running agent retries.
            if let Ok(Ok(Some(published))) = &fetched {
                drop(network_plugin::save(layout, published.network_plugin));
            }
            match fetched {
                Ok(Ok(Some(Published { network, .. }))) if network != saved && saved.can_become(&network) => {
                    network.save(layout)?;
                    network
                }
                _ => saved,
            }
        }
        // The node joined with a version that knew only the defaults, so they are right until a server says otherwise.
        None => {
            let client = credentials::client_of(servers, &membership, machine).await?;
            match tokio::time::timeout(START_TIMEOUT, published::fetch(client)).await {
                Ok(Ok(published)) => {
                    let network = published.unwrap_or_default().network;
                    network.save(layout)?;
                    network
                }
                Ok(Err(_)) | Err(_) => ClusterNetwork::default(),
            }
        }
    };
    ranges::check_outside(&network, "node address", machine.ip)?;
    if is_first {
        let host = server_network::host_networks(machine.ip).await?;
        warn(&ranges::collisions_on_node(&network, &host), progress);
    }
    Ok(network)
}

/// Returns the settings for a server that is about to join, before it receives any key. Returns `None` if it has
/// joined already or has no server token; admission then decides.
///
/// # Errors
/// Its flags or its kind of store contradict the cluster, its address is inside the cluster's ranges, or a port is
/// taken.
pub async fn for_server(
    layout: &Layout,
    args: &UpArgs,
    server: &str,
    token: Option<&str>,
    progress: &Progress,
) -> Result<Option<ClusterNetwork>> {
    let token = token.map(JoinToken::parse).transpose()?.filter(|token| token.key.is_some());
    let Some(token) = token else { return Ok(None) };
    if store::has_data(&layout.store())? || ExternalEtcd::saved(layout)?.is_some() {
        return Ok(None);
    }
    let (flags, etcd) = (&args.network, startup::external_etcd::select(layout, &args.etcd, &args.snapshots)?);
    let mut machine = server_network::machine(&args.node, &flags.listen).await?;
    if machine.listen.bind_address.is_loopback() {
        bail!("cannot join {server}: other servers cannot reach a loopback address\nhint: change --bind-address");
    }
    reachable::wait(layout, server, progress).await?;
    let Published { network, external_etcd, .. } = match ask(server, &token).await {
        // An interrupted join goes on with the keys, even if the token has expired since.
        Err(_) if server_keys::are_there(layout)? => return Ok(None),
        asked => asked?,
    };
    match (external_etcd, etcd.is_some()) {
        (true, false) => bail!(
            "cannot join {server} as a server: its cluster is stored in an external etcd\n\
             hint: pass the same --etcd-servers, --etcd-prefix and etcd TLS flags as on that server"
        ),
        (false, true) => {
            bail!("cannot join {server} as a server: its cluster uses the embedded store\nhint: remove --etcd-servers")
        }
        _ => {}
    }
    ranges::check_unchanged(&flags.ranges, &network)?;
    ranges::check_same_port(flags.listen.https_port, &network)?;
    check_joining(&network, &machine, server, progress).await?;
    machine.set_network(network)?;
    ports::check(&machine, ControlPlane::of_server(etcd.as_ref()))?;
    Ok(Some(machine.network))
}

pub(crate) async fn ask(server: &str, token: &JoinToken) -> Result<Published> {
    let ca_pem = credentials::server_ca(server, token).await?;
    let text = kubeconfig(server, &ca_pem, "bootstrap", Credentials::Token(&token.bearer));
    let client = client::from_kubeconfig_text(&text).await?;
    let Ok(published) = tokio::time::timeout(JOIN_TIMEOUT, published::fetch(client)).await else {
        bail!("{server} did not send the cluster's network settings within {} s", JOIN_TIMEOUT.as_secs());
    };
    Ok(published.map_err(|error| credentials::unwelcome(server, error))?.unwrap_or_default())
}

async fn check_joining(network: &ClusterNetwork, machine: &Machine, server: &str, progress: &Progress) -> Result<()> {
    machine.clone().set_network(network.clone()).with_context(|| format!("cannot join {server}"))?;
    ranges::check_outside(network, "node address", machine.ip).with_context(|| format!("cannot join {server}"))?;
    warn(&ranges::collisions(network, &server_network::host_networks(machine.ip).await?), progress);
    Ok(())
}

fn warn(collisions: &[String], progress: &Progress) {
    for collision in collisions {
        progress.reached(&format!("warning: {collision}"));
    }
}

/// Returns the settings for a standalone component, retrying until there is a copy in the data directory or the API
/// server responds. `connect` makes a client.
///
/// The flags fill in for a cluster that publishes nothing, which may not be a Coxswain cluster at all.
pub async fn for_component(
    layout: &Layout,
    flags: &RangeArgs,
    connect: impl AsyncFn() -> Result<Client>,
) -> Result<ClusterNetwork> {
    let mut backoff = client::Backoff::default();
    let mut is_reported = false;
    let known = loop {
        if let Some(saved) = ClusterNetwork::saved(layout)? {
            break Some(saved);
        }
        let error = match tokio::time::timeout(JOIN_TIMEOUT, published::fetch(connect().await?)).await {
            Ok(Ok(published)) => break published.map(|published| published.network),
            Ok(Err(error)) => client::error::message(&*error),
            Err(elapsed) => elapsed.to_string(),
        };
        if !std::mem::replace(&mut is_reported, true) {
            tracing::warn!(error, "waiting for the API server to send the cluster's network settings");
        }
        tokio::time::sleep(backoff.wait().min(START_TIMEOUT)).await;
    };
    match known {
        Some(network) => ranges::check_unchanged(flags, &network).map(|()| network),
        None => {
            let network = ranges::with_flags(flags);
            ranges::validate_each(&network).map(|()| network)
        }
    }
}
