//! Starts the built-in Ingress on a server or an agent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use client::parts::{Clients, Parts};
use config::args::ingress::{IngressArgs, IngressServerArgs};
use config::args::modes::UpArgs;
use config::disable::Addon;
use datadir::layout::Layout;
use handover::Handover;
use host::slot::Slot;
use ingress::controller::{self, Config, IDENTITY, MakeDefault, Server};
use ingress::table::Settings;
use ingress::traffic::Traffic;
use kube_proxy::listeners;
use kube_proxy::model::Protocol;
use startup::machine::Machine;
use startup::start;
use tokio_util::sync::CancellationToken;

use crate::{components, problems};

/// A server must start without a quorum or on a full disk, so it waits no longer than this for the IngressClass.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30);

/// What this node's proxy has counted.
pub(crate) static TRAFFIC: Traffic = Traffic::new();

/// Starts it on a server, unless it is disabled. Call this before the node registers; see [`controller::install`].
pub async fn start_server(
    layout: &Layout,
    machine: &Machine,
    args: &UpArgs,
    clients: &Clients,
    parts: &mut Parts,
) -> Result<()> {
    if machine.disabled.contains(&Addon::Ingress) {
        handover(layout).release().await;
        return Ok(());
    }
    let client = clients(IDENTITY);
    let default =
        if start::was_disabled(Addon::Ingress) { MakeDefault::AfterEnabling } else { MakeDefault::InNewCluster };
    let installed = tokio::time::timeout(INSTALL_TIMEOUT, controller::install(&client, default)).await;
    let is_installed = matches!(installed, Ok(Ok(())));
    let slot = Arc::new(Slot::take(layout, "ingress", &machine.name)?);
    let server = Server {
        client: client.clone(),
        identity: slot.identity().to_owned(),
        allowed_backends: args.ingress_server.ingress_allow_backends.clone(),
        settings: proxy_settings(&args.ingress_server),
        default_tls_secret: args.ingress_server.default_tls_secret.clone(),
        acme: acme_settings(&args.ingress_server),
    };
    let config = Config { server: Some(server), ..config(layout, machine, &args.ingress, clients) };
    parts.keep("ingress", move |stop| {
        let (config, client, slot) = (config.clone(), client.clone(), Arc::clone(&slot));
        async move {
            if !is_installed {
                stop.run_until_cancelled(controller::install(&client, default)).await.transpose()?;
            }
            let has_acme = config.server.as_ref().is_some_and(|server| server.acme.is_some());
            if let Some(Err(error)) = stop.run_until_cancelled(controller::announce_acme(&client, has_acme)).await {
                tracing::warn!("Apps cannot tell whether ACME is on: {error:#}");
            }
            let ended = run(config, stop).await;
            drop(slot);
            ended
        }
    });
    Ok(())
}

/// Starts it on an agent, which serves whenever the servers do.
pub fn start_agent(layout: &Layout, machine: &Machine, args: &IngressArgs, clients: &Clients, parts: &mut Parts) {
    // The proxy derives its connection limits from this one. A server has raised it already.
    host::limits::allow_files();
    let config = config(layout, machine, args, clients);
    parts.keep("ingress", move |stop| run(config.clone(), stop));
}

async fn run(config: Config, stop: CancellationToken) -> Result<()> {
    // Backends may need DNS to finish the last requests.
    let _dns = crate::dns::DEPENDENTS.read().await;
    controller::run(config, stop).await
}

fn handover(layout: &Layout) -> Handover {
    Handover::new(layout.dir(), "ingress")
}

fn config(layout: &Layout, machine: &Machine, args: &IngressArgs, clients: &Clients) -> Config {
    let problems = problems::problems(layout, machine, clients);
    let ranges = machine.network.all_ranges();
    Config {
        client: clients(&format!("system:node:{}", machine.name)),
        node_name: machine.name.clone(),
        cluster_domain: machine.network.cluster_domain.clone(),
        bind_address: machine.public_bind_address(),
        metrics_address: args.ingress_metrics_address,
        access_log: args.ingress_access_log.clone(),
        cluster_ranges: if machine.routes_pods { ranges } else { Vec::new() },
        report: Arc::new(move |lines| problems.set("ingress", lines)),
        find_listener,
        handover: handover(layout),
        // Most of the code that the first Ingress runs, such as key generation and the first lists, runs only once.
        on_start: host::startup_pages::release_soon,
        down_endpoints: components::DOWN_ENDPOINTS.subscribe(),
        traffic: &TRAFFIC,
        demand: machine.demand.clone(),
        server: None,
    }
}

fn find_listener(address: SocketAddr) -> Option<String> {
    let mut sockets = listeners::read(Protocol::Tcp).into_iter();
    let owner = sockets.find(|socket| socket.address.port() == address.port())?.owner()?;
    Some(format!("{} (process {})", owner.name, owner.pid))
}

/// What the leader publishes for the proxies of all nodes.
fn proxy_settings(args: &IngressServerArgs) -> Settings {
    Settings {
        trusted_proxies: args.trusted_proxies.clone(),
        proxy_protocol: args.proxy_protocol,
        compression: args.ingress_compression,
        // The header has whole seconds.
        hsts: args.ingress_hsts.map(|age| Duration::from_secs(age.as_secs())),
    }
}

/// `None` without `--acme-email`.
fn acme_settings(args: &IngressServerArgs) -> Option<acme::Settings> {
    let directory = args.acme_directory.as_deref().unwrap_or(acme::LETS_ENCRYPT).to_owned();
    Some(acme::Settings { email: args.acme_email.clone()?, directory, profile: args.acme_profile.clone() })
}
