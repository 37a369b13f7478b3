//! The test's clients of the API. They are replaced when a rotation of the CA changes the administrator's kubeconfig.

use std::time::Duration;

use anyhow::Result;
use client::{Objects, Servers};
use testkit::topology::SERVERS;

use crate::hosts;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct Clients {
    pub kubeconfig: String,
    /// Uses any server that responds.
    pub any: Objects,
    /// One client for each of [`SERVERS`].
    pub servers: Vec<Objects>,
}

impl Clients {
    /// Opens no connection yet.
    pub async fn new(kubeconfig: String) -> Result<Self> {
        let any = connect(&kubeconfig, &SERVERS).await?;
        let servers = futures::future::try_join_all(SERVERS.chunks(1).map(|it| connect(&kubeconfig, it))).await?;
        Ok(Self { kubeconfig, any, servers })
    }
}

async fn connect(kubeconfig: &str, servers: &[usize]) -> Result<Objects> {
    let addresses = servers.iter().map(|number| format!("{}:6443", hosts::address(*number)).parse());
    let servers = Servers::new(addresses.collect::<Result<Vec<_>, _>>()?);
    Ok(Objects::new(client::to_any(kubeconfig, servers).await?).with_timeout(REQUEST_TIMEOUT))
}
