//! The API server's routes below `chaos/`: they authorize the user, record the fault, and pass it to its node.

use std::time::Duration;

use client::error::has_code;
use client::objects::{self, Objects};
use extension::{Access, Caller, Error, Query, Request, Response};
use json::{Value, json};
use kube::Client;
use views::core::v1::{Node, Pod};

use crate::events::{self, Journal};
use crate::fault::{Fault, Kind, Subject};
use crate::{CLUSTER_ROUTE, ClusterInfo, START_ROUTE, STOP_ROUTE};

/// The user that writes the Events and taints.
pub const USER: &str = "system:cox:chaos";
/// The key of a drain's taint is this and the fault's ID. The value is the deadline in seconds since 1970, at which
/// the node lifecycle controller removes it.
const DRAIN_TAINT: &str = "chaos.coxswain.io/drain-";
/// A node knows a static Pod by the UID in this annotation of its mirror Pod.
const MIRROR: &str = "kubernetes.io/config.mirror";
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// The addresses of the other nodes travel in a URL.
const MAX_PEERS: usize = 1000;
const MAX_CONFLICTS: usize = 10;

/// Serves a route that [`crate::serves`]. `client` acts as [`USER`], and is used only after the caller is authorized.
pub async fn serve(caller: &dyn Caller, client: &Client, request: &Request) -> Result<Response, Error> {
    let objects = &Objects::new(client.clone());
    let response = match (request.route.as_str(), request.is_post) {
        (START_ROUTE, true) => start(caller, objects, &request.query).await.map(|()| json!({})),
        (STOP_ROUTE, true) => stop(caller, objects, &request.query).await.map(|()| json!({})),
        (CLUSTER_ROUTE, false) => cluster(caller, request.query.text("namespace")).await.map(|info| json!(info)),
        (START_ROUTE | STOP_ROUTE, false) => Err(Error { code: 405, message: "only POST is supported".to_owned() }),
        _ => Err(Error::not_found("404 page not found".to_owned())),
    };
    Response::json(&response?)
}

/// No built-in role but `cluster-admin` has this right.
fn node_access(name: &str) -> Access<'_> {
    Access { verb: "create", resource: "nodes", subresource: "chaos", name, ..Access::default() }
}

/// The subject's object, if it exists. Read it before authorizing, so that admission cannot have missed it.
fn object_of(caller: &dyn Caller, subject: &Subject) -> Option<Value> {
    let object = match subject {
        Subject::Node(name) => caller.object("", "nodes", "", name),
        Subject::Pod { namespace, name } => caller.object("", "pods", namespace, name),
    };
    object.map(Value::from)
}

/// The requests that a fault on the subject stands for.
fn accesses<'a>(subject: &'a Subject, object: Option<&'a Value>) -> Vec<Access<'a>> {
    match subject {
        Subject::Node(name) => vec![node_access(name)],
        Subject::Pod { namespace, name } => {
            let delete = Access { verb: "delete", resource: "pods", namespace, name, ..Access::default() };
            // Deleting a mirror Pod does not stop the static Pod, which belongs to its node.
            let mirror = object.map(Pod::of).filter(|pod| pod.metadata().annotations().contains_key(MIRROR));
            std::iter::once(delete).chain(mirror.map(|pod| node_access(pod.spec().node_name()))).collect()
        }
    }
}

fn node_of<'a>(subject: &'a Subject, object: &'a Value) -> &'a str {
    match subject {
        Subject::Node(name) => name,
        Subject::Pod { .. } => Pod::of(object).spec().node_name(),
    }
}

async fn start(caller: &dyn Caller, objects: &Objects, query: &Query) -> Result<(), Error> {
    let (fault, subject) = Fault::parse(query)?;
    let object = object_of(caller, &subject);
    for access in accesses(&subject, object.as_ref()) {
        caller.authorize(access).await?;
    }
    let object = object.ok_or_else(|| Error::not_found(format!("{subject} not found")))?;
    let metadata = views::Object::of(&object).metadata();
    let (node, uid) = (node_of(&subject, &object), metadata.uid());
    if node.is_empty() {
        return Err(Error { code: 409, message: "it is not on any node yet".to_owned() });
    }
    let mut query = fault.query(&subject);
    query = query.with("uid", &metadata.annotations().get(MIRROR).unwrap_or(uid));
    if subject.is_node() && fault.kind.dropped_percent().is_some() {
        query = query.with("peers", &peers(caller, node)?);
    }
    // Recorded first: no fault goes unrecorded, even if it cuts this server off from the store.
    let journal = Journal { objects, id: &fault.id, subject: &subject, uid, user: caller.user() };
    let seconds = if fault.kind == Kind::Kill { 0 } else { fault.duration.as_secs() + 1 };
    let until = events::now().saturating_add_unsigned(seconds);
    journal.begin(&fault, until).await.map_err(|error| failed("record the fault", &*error))?;
    tracing::info!(user = caller.user(), "injecting a {} into {subject} (fault {})", fault.kind, fault.id);
    let started = match fault.kind {
        Kind::Drain => set_taint(objects, node, &fault.id, Some(until)).await.map(drop),
        _ => post(caller, node, START_ROUTE, &query).await,
    };
    if started.is_err()
        && let Err(error) = journal.retract().await
    {
        tracing::warn!(error = client::error::message(&*error), "cannot remove the Event of a fault that failed");
    }
    started
}

async fn stop(caller: &dyn Caller, objects: &Objects, query: &Query) -> Result<(), Error> {
    let (id, subject) = Subject::parse(query)?;
    let object = object_of(caller, &subject);
    for access in accesses(&subject, object.as_ref()) {
        caller.authorize_undo(access).await?;
    }
    let object = object.unwrap_or_default();
    let node = node_of(&subject, &object);
    if !object.is_null() && !node.is_empty() {
        let was_drain = subject.is_node() && set_taint(objects, node, &id, None).await?;
        if !was_drain {
            post(caller, node, STOP_ROUTE, &subject.query(&id)).await?;
        }
    }
    let journal = Journal {
        objects,
        id: &id,
        subject: &subject,
        uid: views::Object::of(&object).metadata().uid(),
        user: caller.user(),
    };
    journal.end().await.map_err(|error| failed("the fault has ended, but cannot record that", &*error))
}

async fn cluster(caller: &dyn Caller, namespace: &str) -> Result<ClusterInfo, Error> {
    caller.authorize(Access { verb: "delete", resource: "pods", namespace, ..Access::default() }).await?;
    let takes_pods = |name: &str| {
        let node = Value::from(caller.object("", "nodes", "", name).unwrap_or_default());
        let node = Node::of(&node);
        let is_tainted = node.spec().taints().iter().any(|taint| taint.effect() != "PreferNoSchedule");
        !is_tainted && node.spec().unschedulable() != Some(true)
    };
    let nodes = caller.nodes().iter().filter(|node| node.is_ready && takes_pods(&node.name)).count();
    Ok(ClusterInfo { schedulable_nodes: nodes, may_drain: caller.authorize(node_access("")).await.is_ok() })
}

/// The addresses and Pod ranges of the other nodes, joined by commas.
fn peers(caller: &dyn Caller, own: &str) -> Result<String, Error> {
    let mut peers: Vec<String> = Vec::new();
    for node in caller.nodes().iter().filter(|node| node.name != own) {
        let node = Value::from(caller.object("", "nodes", "", &node.name).unwrap_or_default());
        let node = Node::of(&node);
        let addresses = node.status().addresses().iter().filter(|it| it.type_().ends_with("IP"));
        peers.extend(addresses.map(|address| address.address().to_owned()));
        peers.extend(node.spec().pod_cidrs().iter().map(str::to_owned));
    }
    match peers.len() {
        0 => Err(Error::bad_request("it acts on the traffic between nodes, and there is no other node".to_owned())),
        1..=MAX_PEERS => Ok(peers.join(",")),
        _ => Err(Error::bad_request(format!("the other nodes have more than {MAX_PEERS} addresses and ranges"))),
    }
}

async fn post(caller: &dyn Caller, node: &str, route: &str, query: &Query) -> Result<(), Error> {
    let response = tokio::time::timeout(NODE_TIMEOUT, caller.post_to_node(node, &format!("{route}?{query}"))).await;
    match response.unwrap_or_else(|_| Err(Error::unavailable("its kubelet did not respond in time".to_owned()))) {
        Ok(_) => Ok(()),
        // The node's own refusals have other codes.
        Err(Error { code: 404 | 405, .. }) => {
            Err(Error { code: 501, message: format!("the kubelet of node {node} does not support faults") })
        }
        Err(error) => Err(Error { code: error.code, message: format!("node {node}: {error}") }),
    }
}

/// Adds a drain's taint with a deadline, or removes it. Returns whether the node had it.
///
/// A drain does not set `spec.unschedulable`: `kubectl cordon` writes nothing to a node that has it, so its end could
/// not tell that someone has cordoned the node meanwhile.
async fn set_taint(objects: &Objects, node: &str, id: &str, until: Option<i64>) -> Result<bool, Error> {
    let (path, key) = (objects::path("v1", None, "nodes", node), format!("{DRAIN_TAINT}{id}"));
    for _ in 0..MAX_CONFLICTS {
        let object = objects.get(&path).await.map_err(|error| failed("read the node", &error))?;
        let object = Node::of(&object);
        let before = object.spec().taints();
        let mut taints: Vec<Value> =
            before.iter().filter(|taint| taint.key() != key).map(|taint| taint.json().clone()).collect();
        let was_tainted = taints.len() < before.len();
        if !was_tainted && until.is_none() {
            return Ok(false);
        }
        taints.extend(until.map(|until| json!({"key": &*key, "value": until.to_string(), "effect": "NoSchedule"})));
        let version = object.metadata().resource_version();
        let patch = json!({"metadata": {"resourceVersion": version}, "spec": {"taints": taints}});
        match objects.merge_patch(&path, &patch).await {
            Err(error) if has_code(&error, 409) => {}
            result => return result.map(|_| was_tainted).map_err(|error| failed("change the node's taints", &error)),
        }
    }
    Err(Error { code: 409, message: format!("change the taints of node {node}: others keep changing it") })
}

fn failed(operation: &str, error: &(dyn std::error::Error + 'static)) -> Error {
    Error::internal(format!("{operation}: {}", client::error::message(error)))
}
