//! What every server runs: it waits for the CRD to exist, and only then stands for election.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use client::leader::Election;
use client::parts::Clients;
use client::watch::Event;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{install, leader};

/// What the controller needs of its server.
#[derive(Clone)]
pub struct Config {
    /// Must be able to act as [`app::CONTROLLER_USER`] and as any ServiceAccount.
    pub clients: Clients,
    /// Names this server in the election.
    pub identity: String,
    pub node: String,
    pub data_dir: PathBuf,
    /// The network of builds. It knows the addresses of this node, which Apps must not reach.
    pub network: Arc<dyn sandbox::Network>,
    /// With `--disable apps` the controller only reports that in each App, and lets Apps be deleted.
    pub is_disabled: bool,
}

/// Reconciles Apps whenever this server leads, until `stop`.
pub async fn run(config: Config, stop: CancellationToken) -> Result<()> {
    let client = (config.clients)(app::CONTROLLER_USER);
    let (sender, mut exists) = watch::channel(false);
    let selector = client::watch::Config::default().fields(&format!("metadata.name={}", install::NAME));
    let mut events = client::Objects::new(client).watch(install::DEFINITIONS, selector);
    let follow = async {
        let mut is_present = false;
        while let Some(event) = events.next().await {
            is_present = match event {
                Event::Init | Event::Delete(_) => false,
                Event::InitApply(_) | Event::Apply(_) => true,
                Event::InitDone | Event::Unread(_) => is_present,
            };
            if !matches!(event, Event::Init) {
                sender.send_replace(is_present);
            }
        }
    };
    let serve = async {
        while stop
            .run_until_cancelled(async { exists.wait_for(|exists| *exists).await.is_ok() }.boxed())
            .await
            .is_some()
        {
            // Boxed, so that a cluster without Apps does not pay for its size.
            campaign(&config, exists.clone(), stop.child_token()).boxed().await;
        }
    };
    tokio::select! {
        () = follow => {}
        () = serve => {}
    }
    Ok(())
}

/// Returns when the lead is lost, the CRD is gone, or `stop` is cancelled.
async fn campaign(config: &Config, mut exists: watch::Receiver<bool>, stop: CancellationToken) {
    let (namespace, name) = ("kube-system".to_owned(), "cox-apps".to_owned());
    let election = Election { namespace, name, identity: config.identity.clone() };
    let client = (config.clients)(app::CONTROLLER_USER);
    let elect = client::leader::run(client, election, stop.clone(), |lead| async move {
        lead.run_until_cancelled(leader::lead(config.clone())).await;
    });
    let withdraw = async {
        exists.wait_for(|exists| !*exists).map(drop).await;
        stop.cancel();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        _ = elect => {}
        () = withdraw => {}
    }
}
