//! Asks the servers and kubelets whether they enforce the current revocations.

use std::collections::BTreeMap;
use std::time::Duration;

use ::access::service::{Action, Synced};
use anyhow::{Context as _, Result, anyhow};
use client::objects::{Body, Method, Objects};
use control_plane::request::{Request, Server};
use futures::StreamExt as _;
use futures::future::join_all;
use host::progress::{note, print};
use revocation::{List, Snapshot};

use super::request;
use crate::session::Session;

/// Longer than a kubelet waits for a new list.
const TIMEOUT: Duration = Duration::from_secs(8);
/// How long `cox status` spends on asking the kubelets.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_NODES: usize = 64;

/// The responses of all servers.
pub struct Servers {
    pub synced: Vec<Synced>,
    /// The reason, by server name.
    pub failed: BTreeMap<String, String>,
}

impl Servers {
    pub async fn sync(session: &Session) -> Result<Self> {
        let servers: Vec<Server> = session.call(&Request::Servers).await?;
        let ask = async |server: &Server| sync(session, server.url.as_deref().context("it is still joining")?).await;
        let mut all = Self { synced: Vec::new(), failed: BTreeMap::new() };
        for (server, response) in servers.iter().zip(join_all(servers.iter().map(ask)).await) {
            match response {
                Ok(synced) => {
                    synced.problem.iter().for_each(|why| note(&format!("warning: server {}: {why}", synced.node)));
                    all.synced.push(synced);
                }
                Err(error) => drop(all.failed.insert(server.name.clone(), error.to_string())),
            }
        }
        Ok(all)
    }
}

/// Sends an action to the server at `url`, with a short timeout.
pub async fn ask<T: serde::de::DeserializeOwned>(session: &Session, url: &str, action: Action) -> Result<T> {
    let response = tokio::time::timeout(TIMEOUT, session.client.call(url, &request(action))).await;
    let response = response.with_context(|| format!("it did not respond within {} s", TIMEOUT.as_secs()))?;
    // An older server appends a list of all requests that it knows.
    response.map_err(|error| anyhow!("{}", error.to_string().split(": unknown variant").next().unwrap_or_default()))
}

pub async fn sync(session: &Session, url: &str) -> Result<Synced> {
    ask(session, url, Action::Sync).await
}

/// A client for this machine's server, with a certificate that cannot be revoked.
pub async fn objects(session: &Session) -> Result<Objects> {
    Ok(Objects::new(session.client.api(&session.url).await?))
}

/// The list that this machine's server enforces.
pub async fn current(session: &Session) -> Result<Snapshot> {
    let json = objects(session).await?.bytes(Method::GET, revocation::PATH, Body::Empty).await;
    Snapshot::parse(json.context("get the revocations")?).context("parse the revocations")
}

enum Kubelet {
    /// With the digest of its list.
    Enforces(String),
    TooOld,
    Unreachable,
}

/// Asks the kubelets of all nodes that are not revoked themselves.
async fn kubelets(session: &Session, list: &List, query: &str, timeout: Duration) -> Result<Vec<(String, Kubelet)>> {
    let (objects, mut names) = (objects(session).await?, Vec::new());
    let mut visit = |node: &json::Value| {
        let metadata = views::Object::of(node).metadata();
        if list.node(metadata.name()).is_none_or(|revoked| revoked.node.uid.as_deref() != Some(metadata.uid())) {
            names.push(metadata.name().to_owned());
        }
    };
    objects.for_each("/api/v1/nodes", 500, &mut visit).await.context("list the nodes")?;
    let objects = &objects.with_timeout(timeout);
    let ask = |name: String| async move {
        let path = format!("/api/v1/nodes/{name}/proxy/revocations{query}");
        let state = match objects.bytes(Method::GET, &path, Body::Empty).await {
            Ok(digest) => Kubelet::Enforces(String::from_utf8_lossy(&digest).into_owned()),
            Err(error) if client::error::has_code(&error, 404) => Kubelet::TooOld,
            Err(_) => Kubelet::Unreachable,
        };
        (name, state)
    };
    Ok(futures::stream::iter(names).map(ask).buffered(CONCURRENT_NODES).collect().await)
}

fn too_old(node: &str, list: &List) -> String {
    format!("node {node} is too old to enforce revocations, and accepts these until it is upgraded: {}", list.summary())
}

/// Reports which machines enforce the current list, with a warning for each of the others.
pub async fn confirm(session: &Session) -> Result<()> {
    let ask_kubelets = async {
        let current = current(session).await?;
        let nodes = kubelets(session, &current.list, &format!("?wait={}", current.digest), TIMEOUT).await?;
        anyhow::Ok((current, nodes))
    };
    let (servers, nodes) = tokio::join!(Servers::sync(session), ask_kubelets);
    let (servers, (expected, nodes)) = (servers?, nodes?);
    // A certificate that was issued meanwhile may have changed the list again.
    let digests = [expected.digest, current(session).await?.digest];
    for (name, why) in &servers.failed {
        note(&format!("warning: server {name} has not confirmed the revocation: {why}"));
    }
    let mut confirmed = 0;
    for (name, state) in &nodes {
        match state {
            Kubelet::Enforces(digest) if digests.contains(digest) => confirmed += 1,
            Kubelet::TooOld => note(&format!("warning: {}", too_old(name, &expected.list))),
            Kubelet::Enforces(_) | Kubelet::Unreachable => note(&format!(
                "warning: node {name} has not confirmed the revocation; it catches up when it reaches an up-to-date server"
            )),
        }
    }
    let (synced, all) = (servers.synced.len(), servers.synced.len() + servers.failed.len());
    print(&format!("enforced by {synced} of {all} API servers and {confirmed} of {} kubelets", nodes.len()))
}

/// For `cox status`: the nodes that ignore revocations, as after a downgrade. Sends nothing if none exist.
pub(crate) async fn problems(session: &Session) -> Vec<String> {
    let list = match List::read(&session.layout.dir().join(revocation::FILE)) {
        Ok(list) => list,
        Err(error) => return vec![format!("cannot check the revocations: {error:#}")],
    };
    if list.is_empty() {
        return Vec::new();
    }
    // Other checks report an API server or a node that does not respond.
    let asked = tokio::time::timeout(TIMEOUT, kubelets(session, &list, "", STATUS_TIMEOUT)).await;
    let nodes = asked.into_iter().flatten().flatten();
    nodes.filter(|(_, state)| matches!(state, Kubelet::TooOld)).map(|(name, _)| too_old(&name, &list)).collect()
}
