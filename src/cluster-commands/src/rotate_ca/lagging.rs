//! Finds the machines that still trust the old CA although the rotation is recorded as complete.
//!
//! A machine can return after it was removed during the rotation. The holder of the old keys can also edit the record
//! and the Nodes, so the servers are asked directly.

use std::time::Duration;

use anyhow::{Context as _, Result};
use authorities::record::Record;
use authorities::{Directory, Phase, plan};
use client::Objects;
use control_plane::request::{Request, Server};
use futures::future::join_all;
use views::core::v1::Node;

use super::machines::report;
use crate::session::Session;

/// Machines that have not dropped the old CA.
pub struct Lagging {
    /// Separated by commas.
    pub names: String,
    /// The first phase that one of them lacks.
    pub phase: Phase,
}

/// The name of each server, with the key hashes of the CAs that it trusts if it responds in time.
pub async fn trusted_cas(session: &Session, timeout: Duration) -> Result<Vec<(String, Option<Vec<String>>)>> {
    let servers: Vec<Server> = session.call(&Request::Servers).await?;
    let ask = |server: Server| async move {
        let response = tokio::time::timeout(timeout, session.client.call_server(&server, &Request::TrustedCas)).await;
        (server.name, response.ok().and_then(Result::ok))
    };
    Ok(join_all(servers.into_iter().map(ask)).await)
}

/// Checks the running machines, except those in `left_out`. `timeout` is for each request. `on_silent` gets the name of
/// each other server that does not respond.
pub async fn find(
    session: &Session,
    record: &Record,
    left_out: &[String],
    timeout: Duration,
    on_silent: fn(&str),
) -> Result<Option<Lagging>> {
    // A restored snapshot may hold the record of a rotation that these machines never took part in.
    let Some(staged) = Directory::new(session.layout.pki()).staged(&record.id)? else { return Ok(None) };
    let mut found = std::collections::BTreeMap::new();
    let api = Objects::new(session.client.api(&session.url).await?).with_timeout(timeout);
    for node in api.list("/api/v1/nodes").await.context("list the nodes")?.iter().map(Node::of) {
        let name = node.metadata().name().to_owned();
        // In an earlier phase, an agent can no longer reach the servers.
        let is_behind = report(node)
            .is_some_and(|it| !it.server && it.rotation.as_ref() == Some(&record.id) && it.phase == Some(Phase::Issue));
        if is_behind && node.is_ready() && !left_out.contains(&name) {
            found.insert(name, Phase::Drop);
        }
    }
    for (name, cas) in trusted_cas(session, timeout).await? {
        match cas {
            Some(cas) => found.extend(plan::missing_phase(&staged.rotation, &cas).map(|phase| (name, phase))),
            None if left_out.contains(&name) => {}
            None => on_silent(&name),
        }
    }
    let phase = found.values().min().copied();
    Ok(phase.map(|phase| Lagging { names: Vec::from_iter(found.into_keys()).join(", "), phase }))
}
