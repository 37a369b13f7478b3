//! Takes all servers through the phases of a key rotation, for the command and for a server that finishes its work.
//!
//! It holds no state and never sees a key. Every step can be repeated, also by several callers at once.

use std::time::Duration;

use anyhow::{Result, bail};
use client::Backoff;
use futures::future::join_all;
use keys::rotation::{Phase, Rotation};
use keys::stored::Page;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use util::sort::Sort;

use super::{KeyStatus, plan};
use crate::admin_client::{AdminClient, CallError};
use crate::request::{Request, Server};

/// How long to retry a phase, for a server that restarts or joins during it.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);
/// Passes over all Secrets. One rewrites them and one confirms that, unless writes with the old key were in flight.
const MAX_PASSES: usize = 5;

/// One server's response to a request for its keys.
pub struct Report {
    pub server: Server,
    pub keys: Result<KeyStatus, CallError>,
}

/// Sends the requests of a rotation.
pub struct Rotator<'a> {
    pub client: &'a AdminClient,
    /// The URL of this machine's API server.
    pub url: &'a str,
    /// Describes a failed request to that server.
    pub explain: Box<dyn Fn(CallError) -> anyhow::Error + Send + Sync + 'a>,
    /// Receives a line for each completed step.
    pub log: fn(&str),
}

impl Rotator<'_> {
    /// Sends a request that returns a [`KeyStatus`] to all servers at once.
    pub async fn ask_all(&self, request: &Request) -> Result<Vec<Report>> {
        let servers: Vec<Server> = self.call(&Request::Servers).await?;
        let mut reports = join_all(servers.into_iter().map(|server| self.ask(server, request))).await;
        reports.order_by(|a, b| a.server.name.cmp(&b.server.name));
        Ok(reports)
    }

    async fn ask(&self, mut server: Server, request: &Request) -> Report {
        let keys = self.client.call_server::<KeyStatus>(&server, request).await;
        if let Ok(keys) = &keys {
            server.name.clone_from(&keys.name);
        }
        Report { server, keys }
    }

    async fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        self.client.call(self.url, request).await.map_err(&self.explain)
    }

    /// Completes a recorded rotation from any phase. Returns the names of the Secrets that cannot be decrypted.
    pub async fn finish(&self, rotation: &Rotation) -> Result<Vec<String>> {
        let at = |phase| Rotation { key: rotation.key.clone(), phase };
        // Also when resuming later: a server may have joined without getting the key.
        let names = self.sync_all(&at(Phase::Distributing)).await?;
        (self.log)(&format!("the key is stored on {names}"));
        self.call::<()>(&Request::AdvanceRotation { to: at(Phase::Activating) }).await?;
        let names = self.sync_all(&at(Phase::Activating)).await?;
        (self.log)(&format!("the key is in use on {names}"));
        let undecryptable = self.reencrypt().await?;
        self.call::<()>(&Request::AdvanceRotation { to: at(Phase::Complete) }).await?;
        Ok(undecryptable)
    }

    /// Has every server carry out a phase, and returns their names.
    ///
    /// The servers are listed after the phase was recorded. One that joins later reads the record when it starts.
    async fn sync_all(&self, rotation: &Rotation) -> Result<String> {
        let (deadline, mut backoff) = (Instant::now() + SYNC_TIMEOUT, Backoff::default());
        loop {
            let reports = self.ask_all(&Request::SyncKeys).await?;
            let failure = reports.iter().find_map(|Report { server, keys }| match keys {
                Ok(keys) if plan::has_reached(keys, rotation) => None,
                Ok(_) => Some(format!("server {} could not get the key from the other servers", server.name)),
                Err(error) => Some(format!("server {}: {error}", server.name)),
            });
            let Some(failure) = failure else {
                return Ok(reports.iter().map(|report| report.server.name.as_str()).collect::<Vec<_>>().join(", "));
            };
            // Changes nothing, but fails if the cause is that another rotation has started.
            self.call::<()>(&Request::AdvanceRotation { to: rotation.clone() }).await?;
            if Instant::now() >= deadline {
                bail!(failure);
            }
            tokio::time::sleep(backoff.wait()).await;
        }
    }

    /// Rewrites Secrets until a whole pass finds none with an old key.
    async fn reencrypt(&self) -> Result<Vec<String>> {
        let mut rewritten = 0;
        for _ in 0..MAX_PASSES {
            let pass = self.one_pass().await?;
            rewritten += pass.rewritten;
            if pass.rewritten + pass.conflicts == 0 {
                (self.log)(&format!("re-encrypted {rewritten} Secret{}", if rewritten == 1 { "" } else { "s" }));
                return Ok(pass.undecryptable);
            }
        }
        bail!(
            "Secrets are still being written with another key, perhaps by an API server that the cluster does not \
             list"
        )
    }

    async fn one_pass(&self) -> Result<Page> {
        let mut total = Page::default();
        loop {
            let page: Page = self.call(&Request::Reencrypt { after: total.next.take() }).await?;
            total.rewritten += page.rewritten;
            total.conflicts += page.conflicts;
            total.undecryptable.extend(page.undecryptable);
            total.next = page.next;
            if total.next.is_none() {
                return Ok(total);
            }
        }
    }
}
