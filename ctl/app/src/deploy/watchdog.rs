//! Notices that the API server is lost while a run waits. Watches and upgraded connections only fall silent then.

use std::time::Duration;

use client::Objects;
use tokio::time::{Instant, sleep};
use util::output::note;

const INTERVAL: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough for a restart, or an election.
const MAX_OUTAGE: Duration = Duration::from_secs(60);

/// Warns when an outage starts, and returns its description once it has lasted [`MAX_OUTAGE`].
pub async fn outage(client: &Objects, namespace: &str) -> String {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    // Reading an object needs a quorum. A refusal is a response too, so the user needs no right.
    let path = client::objects::path("v1", Some(namespace), "configmaps", "kube-root-ca.crt");
    let is_outage = |error: &client::Error| client::error::status(error).is_none_or(|status| status.code >= 500);
    let mut since = None;
    loop {
        sleep(INTERVAL).await;
        let asked = Instant::now();
        let Some(error) = client.get(&path).await.err().filter(is_outage) else {
            if since.take().is_some() {
                note("the API server responds again");
            }
            continue;
        };
        let (cause, seconds) = (client::error::message(&error), MAX_OUTAGE.as_secs());
        if since.is_none() {
            note(&format!("warning: the API server does not respond: {cause}; waiting up to {seconds} s"));
        }
        if since.get_or_insert(asked).elapsed() >= MAX_OUTAGE {
            return format!("the API server has not responded for {seconds} s: {cause}");
        }
    }
}
