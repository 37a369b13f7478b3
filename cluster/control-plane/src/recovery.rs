//! Performs the transfers of volumes, and finishes the key rotations that interrupted commands leave behind.
//!
//! Both are safe to run on all servers at once, and beside a command that is only slow, so there is no election.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use apiserver_auth::UserInfo;
use client::parts::Parts;
use futures::{FutureExt as _, StreamExt as _};
use keys::rotation::{self, Phase, Rotation};
use tokio::time::{sleep, timeout};
use volume_provisioner::transfers;

use crate::admin_client::AdminClient;
use crate::encryption::plan;
use crate::encryption::rotator::{Report, Rotator};
use crate::local::LocalServer;
use crate::request::Request;

/// How long a rotation may stay in one phase before the servers continue it.
const PHASE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Starts both tasks. Each only waits on a watch until there is work.
pub fn start(server: &apiserver::Server, local: &LocalServer, parts: &mut Parts) {
    let client = client::in_process(server.in_process(UserInfo::new(transfers::USER, &[])), "default");
    let local = Arc::new(local.clone());
    let (name, own) = (local.machine.name.clone(), Arc::clone(&local));
    let connect = Box::new(move || connect(Arc::clone(&own)).boxed());
    let server = Arc::new(transfers::Server { name, client, connect, fault_point: kubelet_runtime::faults::hold });
    parts.keep("volume transfers", move |stop| {
        let run = transfers::run(Arc::clone(&server));
        async move {
            stop.run_until_cancelled(run).await;
            Ok(())
        }
    });
    parts.keep("key rotation", move |stop| {
        let run = finish_rotations(Arc::clone(&local));
        async move {
            stop.run_until_cancelled(run).await;
            Ok(())
        }
    });
}

async fn connect(local: Arc<LocalServer>) -> Result<kube::Client> {
    AdminClient::for_user(&local.layout, transfers::USER, &[])?.api(&local.machine.api_url()).await
}

async fn finish_rotations(local: Arc<LocalServer>) {
    loop {
        if let Err(error) = follow_record(&local).await {
            tracing::debug!(error = client::error::message(&*error), "cannot follow the key rotation; retrying");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Finishes each rotation that stalls. Returns only when the store fails.
async fn follow_record(local: &LocalServer) -> Result<()> {
    let mut changes = rotation::watch(&*local.kv).await?;
    loop {
        if let Some(rotation) = unfinished(local).await? {
            if let Ok(change) = timeout(PHASE_TIMEOUT, changes.next()).await {
                change.context("the watch has ended")??;
                continue;
            }
            retry_until_finished(local, &rotation).await?;
        }
        changes.next().await.context("the watch has ended")??;
    }
}

async fn unfinished(local: &LocalServer) -> Result<Option<Rotation>> {
    Ok(rotation::read(&*local.kv).await?.filter(|rotation| rotation.phase != Phase::Complete))
}

async fn retry_until_finished(local: &LocalServer, rotation: &Rotation) -> Result<()> {
    let mut logged = String::new();
    while unfinished(local).await?.is_some_and(|current| current.key == rotation.key) {
        let Err(error) = Box::pin(finish(local, rotation)).await else { break };
        let error = client::error::message(&*error);
        if error != logged {
            tracing::warn!(key = rotation.key, error, "cannot finish the interrupted key rotation yet");
            logged = error;
        }
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Fails if a retry can help. A rotation whose key is lost or retired is left to the administrator.
async fn finish(local: &LocalServer, rotation: &Rotation) -> Result<()> {
    let (client, url) = (AdminClient::new(&local.layout)?, local.machine.api_url());
    let log = |step: &str| tracing::info!(step, "continuing an interrupted key rotation");
    let rotator = Rotator { client: &client, url: &url, explain: Box::new(anyhow::Error::new), log };
    let mut servers = Vec::new();
    for Report { server, keys } in rotator.ask_all(&Request::KeyStatus).await? {
        servers.push(keys.with_context(|| format!("server {}", server.name))?);
    }
    if plan::is_resumable(rotation, &servers) {
        let undecryptable = rotator.finish(rotation).await?.len();
        tracing::info!(key = rotation.key, undecryptable, "finished the key rotation; take a new backup");
    }
    Ok(())
}
