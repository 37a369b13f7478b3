//! Asks a Coxswain cluster for what its nodes see and for its recent changes. Other clusters have neither.

use std::collections::HashMap;
use std::time::Duration;

use diagnose::{Key, Observations};
use extension::Query;
use kube::Client;
use monitor_api::changes::{self, Change};
use monitor_api::{Error, evidence};
use volume_api::standby::{self, Listing, Standby};

/// Longer than a server waits for a node, so that one silent node does not cost the others' reports.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How far back changes are looked for, in seconds.
const RECENT: i64 = 3600;
const MAX_CHANGES: u32 = 1000;
/// The silent nodes that get a note.
const MAX_NOTES: usize = 3;

async fn within<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let timeout = || Error::Transport(format!("no response within {} s", TIMEOUT.as_secs()));
    tokio::time::timeout(TIMEOUT, request).await.unwrap_or_else(|_| Err(timeout()))
}

/// The standby copies of one namespace's claims, or of all if that is empty. A server without the route has none.
pub async fn standbys(client: &Client, namespace: &str) -> Result<Vec<Standby>, Error> {
    let query = Query::default().with("namespace", &namespace);
    match within(monitor_api::get_json::<Listing>(client, standby::ROUTE, &query)).await {
        Err(Error::Unsupported | Error::Status { code: 404, .. }) => Ok(Vec::new()),
        result => result.map(|listing| listing.standbys),
    }
}

/// The nodes' reports about themselves, and about the volumes, standbys and Ingresses of one namespace or of all, for
/// [`diagnose::World::observe`]. What the cluster or the user's rights do not give is left out.
pub async fn observe(client: &Client, namespace: Option<&str>, now: i64) -> Observations {
    let namespace = namespace.unwrap_or_default();
    let (ingresses, nodes, standbys) = futures::join!(
        within(evidence::ingresses(client, namespace)),
        within(evidence::nodes(client, namespace)),
        standbys(client, namespace)
    );
    let is_supported = ingresses.is_ok() || nodes.is_ok();
    let mut notes: Vec<String> = match &nodes {
        Ok(nodes) => nodes.warnings.iter().take(MAX_NOTES).map(|it| format!("causes may be missing: {it}")).collect(),
        Err(Error::Transport(error)) => vec![format!("causes may be missing: cannot ask the nodes: {error}")],
        Err(_) => Vec::new(),
    };
    // A user who may not list claims has a note about that already.
    if let Err(error @ (Error::Transport(_) | Error::Status { code: 429.., .. })) = &standbys
        && is_supported
    {
        notes.push(format!("causes may be missing: cannot read the standby copies: {error}"));
    }
    let mut nodes = nodes.map(|it| it.nodes).unwrap_or_default();
    // A user who may not list nodes gets their volumes without their names.
    if nodes.iter().any(|node| node.name.is_empty()) {
        let volumes = nodes.into_iter().flat_map(|node| node.volumes).collect();
        nodes = vec![evidence::Node { volumes, ..Default::default() }];
    }
    let routes = ingresses.ok().map(|it| it.routes);
    Observations { time: now, is_supported, routes, nodes, standbys: standbys.ok(), notes }
}

pub(crate) async fn pod(client: &Client, pod: &Key) -> Option<evidence::Pod> {
    within(evidence::pod(client, &pod.namespace, &pod.name)).await.ok()
}

/// The recent changes of each of these namespaces, oldest first, with one request.
pub(crate) async fn changes(client: &Client, namespaces: Vec<String>, now: i64) -> HashMap<String, Vec<Change>> {
    let namespace = match namespaces.as_slice() {
        [] => return HashMap::new(),
        [only] => only.clone(),
        _ => String::new(),
    };
    let request = changes::Request { namespace, from: now - RECENT, limit: MAX_CHANGES, ..Default::default() };
    let mut found: HashMap<_, _> = namespaces.into_iter().map(|name| (name, Vec::new())).collect();
    for change in within(changes::get(client, &request)).await.unwrap_or_default().changes {
        if let Some(changes) = found.get_mut(&change.namespace) {
            changes.push(change);
        }
    }
    found
}
