//! The IO around the plan: watches the API, opens the ports, and on one server writes status and events.

mod blocked;
mod gateway;
mod idle;
mod install;
mod json;
mod leader;
mod planning;
mod ports;
mod resolver;
mod session;
mod state;
mod unserved;
mod watches;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use api::NamespacedName;
use futures::future::BoxFuture;
use ipnet::IpNet;
use kube::Client;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub use install::{MakeDefault, announce_acme, install, uninstall};
#[cfg(test)]
pub(crate) use ports::fallback_certificate;

use crate::plan::BackendKind;
use crate::table::Settings;
use crate::traffic::Traffic;

/// The user that the leader acts as.
pub const IDENTITY: &str = "system:serviceaccount:kube-system:cox-ingress-leader";

/// The settings of one node.
#[derive(Clone)]
pub struct Config {
    /// Acts as the node.
    pub client: Client,
    pub node_name: String,
    pub cluster_domain: String,
    /// The address on which ports 80 and 443 are opened.
    pub bind_address: IpAddr,
    pub metrics_address: SocketAddr,
    pub access_log: Option<PathBuf>,
    /// The cluster's Pod and Service ranges, or none if another plugin routes them.
    pub cluster_ranges: Vec<IpNet>,
    /// Replaces this node's lines in `cox status`.
    pub report: Arc<dyn Fn(Vec<String>) + Send + Sync>,
    /// Names the process that listens on an address.
    pub find_listener: fn(SocketAddr) -> Option<String>,
    /// Keeps the ports open through a restart.
    pub handover: handover::Handover,
    /// Called each time the Ingress comes into use, once its first table is built.
    pub on_start: fn(),
    /// The endpoints on nodes that are down. EndpointSlices drop them much later if that node led the controllers.
    pub down_endpoints: tokio::sync::watch::Receiver<Arc<client::down_endpoints::DownEndpoints>>,
    /// Where other components read what the proxy counts.
    pub traffic: &'static Traffic,
    /// Counts the requests to autoscaled Services.
    pub demand: demand::Ledger,
    /// `None` on an agent.
    pub server: Option<Server>,
}

/// The settings of a node that can lead.
#[derive(Clone)]
pub struct Server {
    /// Acts as [`IDENTITY`].
    pub client: Client,
    /// The holder of the Lease; see [`client::leader::Election::identity`].
    pub identity: String,
    pub allowed_backends: Vec<BackendKind>,
    pub settings: Settings,
    /// The certificate for hosts that name no Secret.
    pub default_tls_secret: Option<NamespacedName>,
    /// `None` if no certificates are ordered.
    pub acme: Option<acme::Settings>,
}

/// Serves the Ingresses and Gateways of our classes, whenever there are any, until the token is cancelled.
pub fn run(config: Config, stop: CancellationToken) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let unserved = Arc::new(Notify::new());
        let Some(server) = &config.server else { return serve(&config, &unserved, &stop).await };
        tokio::select! {
            ended = serve(&config, &unserved, &stop) => ended,
            () = unserved::run(&config.client, &server.client, &unserved) => Ok(()),
        }
    })
}

async fn serve(config: &Config, unserved: &Arc<Notify>, stop: &CancellationToken) -> Result<()> {
    loop {
        let in_use = async {
            match &config.server {
                Some(server) => tokio::select! {
                    () = idle::until_used(&config.client, &config.handover, unserved) => {}
                    () = gateway::until_installed(&server.client) => {}
                },
                None => idle::until_published(&config.client, &config.handover).await,
            }
        };
        if stop.run_until_cancelled(in_use).await.is_none() {
            return Ok(());
        }
        // Boxed, so that an idle node does not hold its memory.
        Box::pin(session::run(config, unserved, stop)).await?;
    }
}
