//! The test's clients of the API. They are replaced when a rotation of the CA changes the administrator's kubeconfig.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use client::{Objects, Servers};
use testkit::topology::SERVERS;

use crate::hosts;

/// The servers' `--api-address`.
pub const API_ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 31, 99, 101);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct Clients {
    pub kubeconfig: String,
    /// Uses any server that responds.
    pub any: Objects,
    /// One client for each of [`SERVERS`].
    pub servers: Vec<Objects>,
    /// Uses only [`API_ADDRESS`].
    pub api_address: Objects,
}

impl Clients {
    /// Opens no connection yet.
    pub async fn new(kubeconfig: String) -> Result<Self> {
        let addresses = SERVERS.map(hosts::address);
        let any = connect(&kubeconfig, &addresses).await?;
        let servers = futures::future::try_join_all(addresses.chunks(1).map(|it| connect(&kubeconfig, it))).await?;
        let api_address = connect(&kubeconfig, &[API_ADDRESS.to_string()]).await?;
        Ok(Self { kubeconfig, any, servers, api_address })
    }
}

async fn connect(kubeconfig: &str, servers: &[String]) -> Result<Objects> {
    let addresses = servers.iter().map(|address| format!("{address}:6443").parse());
    let servers = Servers::new(addresses.collect::<Result<Vec<_>, _>>()?);
    Ok(Objects::new(client::to_any(kubeconfig, servers).await?).with_timeout(REQUEST_TIMEOUT))
}
