//! Takes the endpoints of dead machines out of Services without waiting for their EndpointSlices to change.
//!
//! The slices lag when the dead machine led the controllers, and they do not distinguish a dead endpoint, whose TCP
//! connections must go, from an unready one, whose connections must stay. The slices also
//! keep the endpoints of a node whose Lease has expired while some machines may reach it, and this one may not.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use client::Api;
use client::reachability;
use client::watch::Watch;
use futures::{Stream, StreamExt as _};
use k8s_openapi::api::core::v1::Node as ApiNode;
use kube::Client;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::model::{Name, Slice, SliceEndpoint};
use crate::outage::{Peer, SharedPeers};
use crate::watch::{Change, Listing, changes, selecting};

/// How long this node waits for a node that was declared down. The declaration may be stale, as when a partition heals
/// and the watch replays it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time between probes of an excluded node.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Why a node's endpoints are in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// A server declared it down.
    Dead,
    /// Its Lease expired. It may be alive, so its connections stay.
    LeaseExpired,
    /// The Node was deleted, and with it the route to its Pods, which stay ready until they are garbage collected.
    Deleted,
}

impl Cause {
    /// `None` for a node that reports, or whose Pods the controllers always mark unready.
    fn of(node: &ApiNode) -> Option<Self> {
        if reachability::is_down(node) {
            return Some(Self::Dead);
        }
        let status = node.status.as_ref()?;
        let is_probed = status.declared_features.iter().flatten().any(|feature| feature == reachability::FEATURE);
        (client::nodes::is_unreachable(node) && is_probed).then_some(Self::LeaseExpired)
    }

    /// The longest exclusion. By its end the slices have caught up, or the Pods have been evicted.
    fn exclusion(self) -> Duration {
        Duration::from_secs(match self {
            Self::Dead => 60,
            Self::LeaseExpired | Self::Deleted => 360,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DownNode {
    internal_ip: Option<IpAddr>,
    cause: Cause,
}

/// Nodes that are deleted, or are `Ready=Unknown` and that this node cannot reach.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DownNodes(BTreeMap<String, DownNode>);

impl DownNodes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// The endpoints of a slice that are on a down node.
    pub fn endpoints<'a>(&'a self, slice: &'a Slice) -> impl Iterator<Item = &'a SliceEndpoint> {
        slice.endpoints.iter().filter(move |endpoint| self.hosts(slice, endpoint))
    }

    /// The slice without the endpoints on down nodes.
    pub fn filter<'a>(&self, slice: &'a Slice) -> Cow<'a, Slice> {
        if self.0.is_empty() || self.endpoints(slice).next().is_none() {
            return Cow::Borrowed(slice);
        }
        let mut kept = slice.clone();
        kept.endpoints.retain(|endpoint| !self.hosts(slice, endpoint));
        Cow::Owned(kept)
    }

    /// The nodes that a server declared down. Only their connections are deleted.
    pub fn dead(&self) -> Self {
        let mut dead = self.clone();
        dead.0.retain(|_, node| node.cause == Cause::Dead);
        dead
    }

    /// Whether there is a node here that `earlier` lacks.
    pub fn has_more_than(&self, earlier: &Self) -> bool {
        self.0.keys().any(|name| !earlier.0.contains_key(name))
    }

    fn hosts(&self, slice: &Slice, endpoint: &SliceEndpoint) -> bool {
        match &endpoint.node {
            Some(node) => self.0.contains_key(node),
            // The API servers' endpoints name no node.
            None => {
                (slice.service.namespace == "default" && slice.service.name == "kubernetes")
                    && self.0.values().any(|node| node.internal_ip == Some(endpoint.addr))
            }
        }
    }
}

/// A running [`exclude`].
struct Task {
    cause: Cause,
    stop: CancellationToken,
}

/// Derives [`DownNodes`] from a watch of all Nodes.
pub struct Tracker {
    own_name: String,
    /// The nodes that are `Ready=Unknown`, or were deleted recently.
    declared: HashMap<String, Task>,
    down: watch::Sender<DownNodes>,
    peers: SharedPeers,
}

impl Tracker {
    /// A tracker, and the stream of its results. It also keeps `peers` up to date.
    pub fn new(own_name: &str, peers: SharedPeers) -> (Self, impl Stream<Item = DownNodes> + Send + use<>) {
        let (down, receiver) = watch::channel(DownNodes::default());
        (Self { own_name: own_name.to_owned(), declared: HashMap::new(), down, peers }, changes(receiver))
    }

    /// Watches the Nodes, for a proxy that has no such watch to share.
    pub async fn watch(mut self, client: Client) {
        let mut events = Watch::new(Api::<ApiNode>::all(client), selecting(""));
        let mut listing = Listing::default();
        while let Some(event) = events.next().await {
            if let Some(change) = listing.step(event) {
                self.observe(&change);
            }
        }
    }

    /// Takes in one change of the Nodes.
    pub fn observe(&mut self, change: &Change<ApiNode>) {
        match change {
            Change::Set(key, _) if key.name == self.own_name => {}
            Change::Set(key, node) => {
                match Peer::from_api(node) {
                    Some(peer) => _ = self.peers.lock().insert(key.name.clone(), peer),
                    None => _ = self.peers.lock().remove(&key.name),
                }
                match Cause::of(node) {
                    Some(cause) => self.track(&key.name, reachability::addresses(node), cause),
                    None => self.forget(&key.name),
                }
            }
            Change::Remove(key) => self.remove(&key.name),
            Change::Retain(keys) => {
                let known: Vec<String> = self.peers.lock().keys().chain(self.declared.keys()).cloned().collect();
                known.iter().filter(|name| !keys.contains(&Name::new("", *name))).for_each(|name| self.remove(name));
            }
        }
    }

    fn remove(&mut self, name: &str) {
        self.declared.retain(|_, task| task.cause != Cause::Deleted || !task.stop.is_cancelled());
        // Another network plugin may still route to its Pods.
        let had_route = self.peers.lock().remove(name).is_some_and(|peer| peer.gateway().is_some());
        if had_route {
            self.track(name, Vec::new(), Cause::Deleted);
        } else if self.declared.get(name).is_some_and(|task| task.cause != Cause::Deleted) {
            self.forget(name);
        }
    }

    /// A response from one of `addresses` ends the exclusion.
    fn track(&mut self, name: &str, mut addresses: Vec<SocketAddr>, cause: Cause) {
        if self.declared.get(name).is_some_and(|task| task.cause == cause) {
            return;
        }
        let stop = CancellationToken::new();
        // The node stays listed until the new task has probed it.
        if let Some(old) = self.declared.insert(name.to_owned(), Task { cause, stop: stop.clone() }) {
            old.stop.cancel();
        }
        addresses.extend(addresses.get(1).map(|gateway| SocketAddr::new(gateway.ip(), reachability::CLOSED_PORT)));
        client::spawn(exclude(name.to_owned(), addresses, cause, self.down.clone(), stop));
    }

    fn forget(&mut self, name: &str) {
        if let Some(task) = self.declared.remove(name) {
            task.stop.cancel();
            self.down.send_if_modified(|down| down.0.remove(name).is_some());
        }
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.declared.values().for_each(|task| task.stop.cancel());
    }
}

/// Lists the node as down for a while, or until it responds to this node. The token is checked under the channel's
/// lock, so a node that has been forgotten is never listed afterwards.
async fn exclude(
    name: String,
    addresses: Vec<SocketAddr>,
    cause: Cause,
    down: watch::Sender<DownNodes>,
    stop: CancellationToken,
) {
    let node = DownNode { internal_ip: addresses.first().map(SocketAddr::ip), cause };
    let while_unreachable = async {
        while !reachability::probe_any(&addresses, PROBE_TIMEOUT).await.is_alive() {
            down.send_if_modified(|down| !stop.is_cancelled() && down.0.insert(name.clone(), node) != Some(node));
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(tokio::time::timeout(cause.exclusion(), while_unreachable)).await;
    down.send_if_modified(|down| !stop.is_cancelled() && down.0.remove(&name).is_some());
    stop.cancel();
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn endpoints_are_excluded_by_node_name_and_api_servers_by_address() {
        let node = DownNode { internal_ip: "192.0.2.1".parse().ok(), cause: Cause::Dead };
        let down = DownNodes(BTreeMap::from([("dead".to_owned(), node)]));
        let cases = [
            ("web", "10.244.1.2", Some("dead"), 0),
            ("web", "10.244.2.2", Some("alive"), 1),
            ("web", "192.0.2.1", None, 1),
            ("kubernetes", "192.0.2.1", None, 0),
            ("kubernetes", "192.0.2.2", None, 1),
        ];
        for (service, addr, node, kept) in cases {
            let endpoint = SliceEndpoint {
                addr: addr.parse().unwrap(),
                ready: true,
                serving: true,
                terminating: false,
                node: node.map(str::to_owned),
                hints: None,
            };
            let slice = Slice {
                service: Name::new("default", service),
                ports: Vec::new(),
                endpoints: vec![endpoint],
                wakes: false,
            };
            assert_eq!(down.filter(&slice).endpoints.len(), kept, "{service} {addr}");
        }
        assert!(down.has_more_than(&DownNodes::default()) && !down.has_more_than(&down));
    }

    #[test]
    fn traffic_leaves_a_zone_whose_endpoints_are_on_a_dead_node() {
        use crate::plan::{Node, endpoints};

        let endpoint = |address: &str, node: &str, zone: &str| {
            let hints = serde_json::json!({"forZones": [{"name": zone}]});
            serde_json::json!({"addresses": [address], "nodeName": node, "hints": hints})
        };
        let slice = serde_json::json!({"metadata": {"labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4", "ports": [{"port": 80}],
            "endpoints": [endpoint("10.244.1.2", "dead", "near"), endpoint("10.244.2.2", "alive", "far")]});
        let slice = Slice::from_api(&serde_json::from_value(slice).unwrap()).unwrap();
        let service = serde_json::json!({"spec": {"clusterIP": "10.96.0.9", "ports": [{"port": 80}]}});
        let service = crate::model::Service::from_api(&serde_json::from_value(service).unwrap()).unwrap();
        let (port, own) = (&service.ports[0], Node { zone: Some("near".to_owned()), ..Node::default() });
        let dead = DownNodes([("dead".to_owned(), DownNode { internal_ip: None, cause: Cause::Dead })].into());
        for (down, expected) in [(DownNodes::default(), "10.244.1.2:80"), (dead, "10.244.2.2:80")] {
            let alive = down.filter(&slice);
            let all = endpoints::of_port(&[&*alive], port, &own, nft::Ip::V4);
            assert_eq!(
                endpoints::usable(&all, &service, port, &own).cluster,
                [expected.parse::<SocketAddr>().unwrap()]
            );
        }
    }

    #[test]
    fn an_expired_lease_excludes_endpoints_but_keeps_connections() {
        let cases = [
            ("Unknown", reachability::DOWN_REASON, reachability::FEATURE, Some(Cause::Dead)),
            ("Unknown", "NodeStatusUnknown", reachability::FEATURE, Some(Cause::LeaseExpired)),
            ("Unknown", "NodeStatusUnknown", "Other", None),
            ("False", "KubeletNotReady", reachability::FEATURE, None),
        ];
        for (status, reason, feature, expected) in cases {
            let node = serde_json::json!({"status": {"declaredFeatures": [feature],
                "conditions": [{"type": "Ready", "status": status, "reason": reason}]}});
            assert_eq!(Cause::of(&serde_json::from_value(node).unwrap()), expected, "{reason} {feature}");
        }
        let expired = DownNode { internal_ip: None, cause: Cause::LeaseExpired };
        assert_eq!(DownNodes(BTreeMap::from([("n".to_owned(), expired)])).dead(), DownNodes::default());
    }

    #[tokio::test]
    async fn a_deleted_node_is_excluded_until_it_registers_again() {
        let key = || Name::new("", "n");
        for deletion in [Change::Remove(key()), Change::Retain([].into())] {
            let (mut tracker, _results) = Tracker::new("own", SharedPeers::default());
            let peer = Peer { kubelet: ([127, 0, 0, 1], 9).into(), pod_cidrs: vec!["127.1.0.0/24".parse().unwrap()] };
            tracker.peers.lock().insert("n".to_owned(), peer);
            for (change, is_excluded) in
                [(deletion, true), (Change::Retain([].into()), true), (Change::Set(key(), Box::default()), false)]
            {
                tracker.observe(&change);
                tokio::task::yield_now().await;
                assert_eq!(!tracker.down.borrow().is_empty(), is_excluded);
            }
        }
    }

    #[tokio::test]
    async fn a_node_that_responds_is_not_excluded() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (down, seen) = watch::channel(DownNodes::default());
        exclude(
            "n".to_owned(),
            vec![listener.local_addr().unwrap()],
            Cause::Dead,
            down.clone(),
            CancellationToken::new(),
        )
        .await;
        assert!(!seen.has_changed().unwrap());
    }
}
