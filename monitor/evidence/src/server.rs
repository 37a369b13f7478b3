//! The API server's routes below `evidence/`: they authorize the user, ask the nodes and merge their responses.

use std::collections::BTreeMap;
use std::time::Duration;

use extension::{Access, Caller, Error, Query, Request, Response};
use futures::StreamExt as _;
use monitor_api::Warning;
use monitor_api::evidence::{Consumer, INGRESS_ROUTE, Ingresses, NODE_ROUTE, Node, Nodes, POD_ROUTE, RouteErrors};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};
use views::Value;
use views::core::v1::{PersistentVolume, Pod};

use crate::{canaries, disks};

/// For all nodes together: a diagnosis without some evidence is better than a late one.
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT: usize = 64;
const MAX_RESPONSE: usize = 4 << 20;
const INGRESS_GROUP: &str = "networking.k8s.io";

/// Whether [`serve`] handles the route. Nodes have the same routes.
pub fn serves(route: &str) -> bool {
    [POD_ROUTE, INGRESS_ROUTE, NODE_ROUTE].contains(&route)
}

pub async fn serve(caller: &dyn Caller, request: &Request) -> Result<Response, Error> {
    let namespace = request.query.text("namespace");
    match request.route.as_str() {
        POD_ROUTE => pod(caller, namespace, request.query.text("name")).await,
        INGRESS_ROUTE if canaries::are_requested(&request.query)? => {
            Response::json(&canaries::report(caller, namespace).await?)
        }
        INGRESS_ROUTE => Response::json(&ingresses(caller, namespace).await?),
        _ => Response::json(&nodes(caller, namespace).await?),
    }
}

async fn pod(caller: &dyn Caller, namespace: &str, name: &str) -> Result<Response, Error> {
    if namespace.is_empty() || name.is_empty() || name.contains('/') {
        return Err(Error::bad_request("the namespace and name of a Pod are required".to_owned()));
    }
    caller.authorize(Access { verb: "get", resource: "pods", namespace, name, ..Access::default() }).await?;
    let pod = object(caller, "", "pods", namespace, name);
    let (node, metadata) = (Pod::of(&pod).spec().node_name(), Pod::of(&pod).metadata());
    if node.is_empty() {
        return Err(Error::not_found(format!("Pod {namespace}/{name} is not on any node")));
    }
    // A node knows a static Pod by the UID in this annotation.
    let uid = metadata.annotations().get("kubernetes.io/config.mirror").unwrap_or(metadata.uid());
    let query = Query::default().with("namespace", &namespace).with("name", &name).with("uid", &uid);
    let bytes = ask(caller, node, &format!("{POD_ROUTE}?{query}"), Instant::now() + TIMEOUT).await?;
    Ok(Response::bytes("application/json", bytes.into()))
}

pub(crate) fn list_ingresses(namespace: &str) -> Access<'_> {
    Access { verb: "list", group: INGRESS_GROUP, resource: "ingresses", namespace, ..Access::default() }
}

async fn ingresses(caller: &dyn Caller, namespace: &str) -> Result<Ingresses, Error> {
    let access = list_ingresses(namespace);
    caller.authorize(access).await?;
    let (responses, warnings) = ask_all::<Vec<RouteErrors>>(caller, INGRESS_ROUTE, namespace).await;
    let mut routes = Vec::new();
    for route in merge(responses.into_iter().flatten()) {
        let (group, resource, name) = match route.name.split_once('/') {
            Some((kind, name)) => (views::gateway::GROUP, format!("{}s", kind.to_lowercase()), name),
            None => (INGRESS_GROUP, "ingresses".to_owned(), route.name.as_str()),
        };
        let owner = object(caller, group, &resource, &route.namespace, name);
        let owner = views::Object::of(&owner);
        let is_current = owner.is_set() && owner.metadata().uid() == route.uid;
        // The right to list Ingresses does not cover the routes of the Gateway API.
        if is_current
            && (namespace.is_empty() || route.namespace == namespace)
            && (group == INGRESS_GROUP
                || caller.authorize(Access { group, resource: &resource, ..access }).await.is_ok())
        {
            routes.push(route);
        }
    }
    Ok(Ingresses { routes, warnings })
}

/// One entry for each route, with the sums of all nodes and the newest error.
fn merge(all: impl Iterator<Item = RouteErrors>) -> Vec<RouteErrors> {
    let mut merged: BTreeMap<[String; 5], RouteErrors> = BTreeMap::new();
    for route in all {
        let key = [&route.namespace, &route.name, &route.uid, &route.host, &route.path].map(String::clone);
        let sum = merged.entry(key).or_default();
        let (requests, errors) = (sum.requests.saturating_add(route.requests), sum.errors.saturating_add(route.errors));
        let last_success = sum.last_success.max(route.last_success);
        let not_found = sum.not_found.saturating_add(route.not_found);
        let last_not_found = sum.last_not_found.max(route.last_not_found);
        if route.last_error >= sum.last_error {
            *sum = route;
        }
        (sum.requests, sum.errors, sum.last_success) = (requests, errors, last_success);
        (sum.not_found, sum.last_not_found) = (not_found, last_not_found);
    }
    merged.into_values().collect()
}

async fn nodes(caller: &dyn Caller, namespace: &str) -> Result<Nodes, Error> {
    let list = Access { verb: "list", ..Access::default() };
    let sees_nodes = caller.authorize(Access { resource: "nodes", ..list }).await.is_ok();
    let sees_claims = match caller.authorize(Access { resource: "persistentvolumeclaims", namespace, ..list }).await {
        Err(error) if !sees_nodes => return Err(error),
        outcome => outcome.is_ok(),
    };
    // What fills a disk is named by namespace and Pod.
    let sees_consumers = caller.authorize(Access { resource: "pods", ..list }).await.is_ok();
    let (mut nodes, warnings) = ask_all::<Node>(caller, NODE_ROUTE, namespace).await;
    for node in &mut nodes {
        node.volumes.retain(|volume| sees_claims && (namespace.is_empty() || volume.namespace == namespace));
        if !sees_nodes {
            *node = Node { volumes: std::mem::take(&mut node.volumes), ..Node::default() };
        }
        for disk in &mut node.disks {
            disk.largest.retain(|_| sees_consumers);
            disk.largest.iter_mut().for_each(|consumer| name_claim(caller, consumer));
        }
    }
    nodes.retain(|node| sees_nodes || !node.volumes.is_empty());
    nodes.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(Nodes { nodes, warnings })
}

fn name_claim(caller: &dyn Caller, consumer: &mut Consumer) {
    let Some(name) = disks::volume_name(consumer) else { return };
    let volume = object(caller, "", "persistentvolumes", "", name);
    let claim = PersistentVolume::of(&volume).spec().claim_ref();
    if claim.is_set() {
        let claim = format!("{}/{}", claim.namespace(), claim.name());
        consumer.what = format!("claim {claim}");
        consumer.claim = Some(claim);
    }
}

/// A stored object. Null if it does not exist.
fn object(caller: &dyn Caller, group: &str, resource: &str, namespace: &str, name: &str) -> Value {
    caller.object(group, resource, namespace, name).map(Value::from).unwrap_or_default()
}

/// Asks every ready node. One that is not ready is a problem of its own.
async fn ask_all<T: DeserializeOwned>(caller: &dyn Caller, route: &str, namespace: &str) -> (Vec<T>, Vec<Warning>) {
    let target = &format!("{route}?{}", Query::default().with("namespace", &namespace));
    let deadline = Instant::now() + TIMEOUT;
    let ready = caller.nodes().into_iter().filter(|node| node.is_ready);
    let requests = futures::stream::iter(ready).map(|node| async move {
        let response = ask(caller, &node.name, target, deadline).await;
        (node.name, response)
    });
    let mut requests = requests.buffer_unordered(MAX_CONCURRENT);
    let (mut responses, mut warnings) = (Vec::new(), Vec::new());
    while let Some((node, response)) = requests.next().await {
        let decode = |bytes: Vec<u8>| serde_json::from_slice(&bytes).map_err(|error| format!("bad response: {error}"));
        match response.map_err(|error| error.message).and_then(decode) {
            Ok(response) => responses.push(response),
            Err(message) => warnings.push(Warning { node, message }),
        }
    }
    (responses, warnings)
}

pub(crate) async fn ask(caller: &dyn Caller, node: &str, target: &str, deadline: Instant) -> Result<Vec<u8>, Error> {
    let timed_out = || Error::unavailable("its kubelet did not respond in time".to_owned());
    if Instant::now() >= deadline {
        return Err(timed_out());
    }
    let response = async { extension::collect(caller.ask_node(node, target).await?, MAX_RESPONSE).await };
    timeout_at(deadline, response).await.map_err(|_| timed_out())?.map(Vec::from)
}

#[cfg(test)]
mod tests {
    use extension::{Body, Epoch};
    use futures::future::BoxFuture;

    use super::*;

    /// A user who may list these resources, in a cluster with a failing Ingress and a failing HTTPRoute.
    struct Lister(&'static [&'static str]);

    impl Caller for Lister {
        fn user(&self) -> &'static str {
            "jane"
        }

        fn authorize<'a>(&'a self, access: Access<'a>) -> BoxFuture<'a, Result<(), Error>> {
            let is_allowed = self.0.contains(&access.resource);
            Box::pin(async move { is_allowed.then_some(()).ok_or(Error { code: 403, message: String::new() }) })
        }

        fn namespace<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Option<Epoch>, Error>> {
            Box::pin(async { Ok(None) })
        }

        fn object(&self, _: &str, _: &str, _: &str, _: &str) -> Option<serde_json::Value> {
            Some(serde_json::json!({"metadata": {"uid": "1"}}))
        }

        fn nodes(&self) -> Vec<extension::Node> {
            vec![extension::Node { name: "a".to_owned(), is_ready: true }]
        }

        fn ask_node(&self, _: &str, _: &str) -> BoxFuture<'static, Result<Body, Error>> {
            let routes = serde_json::json!([{"name": "web", "uid": "1"}, {"name": "HTTPRoute/api", "uid": "1"}]);
            Box::pin(async move { Ok(Response::json(&routes)?.body) })
        }
    }

    #[tokio::test]
    async fn the_errors_of_a_gateway_route_need_the_right_to_its_own_kind() {
        let count = async |user: Lister| ingresses(&user, "").await.map(|all| all.routes.len());
        assert_eq!(count(Lister(&["ingresses"])).await, Ok(1));
        assert_eq!(count(Lister(&["ingresses", "httproutes"])).await, Ok(2));
    }

    #[test]
    fn the_nodes_of_a_route_are_summed_and_the_newest_error_is_kept() {
        let route = |path: &str, last_error, last_success, status| RouteErrors {
            path: path.to_owned(),
            requests: 10,
            errors: 4,
            last_error,
            last_success,
            status,
            ..RouteErrors::default()
        };
        let merged = merge([route("/", 20, 0, 502), route("/api", 5, 0, 500), route("/", 10, 30, 504)].into_iter());
        assert_eq!(
            merged,
            [RouteErrors { requests: 20, errors: 8, ..route("/", 20, 30, 502) }, route("/api", 5, 0, 500)]
        );
    }
}
