//! Finds the node's programs that listen on ports which Services ask for, and reports them.
//!
//! The load balancer controller reads the report from the Node, and leaves this node out of the Service's addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use client::Api;
use client::load_balancer::{self, CONFLICTS_ANNOTATION, PortConflicts};
use k8s_openapi::api::core::v1::Node as ApiNode;
use kube::Client;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::Config;
use crate::index::Index;
use crate::listeners::{self, Socket};
use crate::model::{Balancer, Name, Protocol, Service};
use crate::plan::Node;
use crate::plan::host::{Listeners, has_host_endpoint};

/// The kernel does not tell when a program starts or stops listening.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(5);

type Ports = BTreeSet<(Protocol, u16)>;

/// The Node's annotation as it should be and as it is. Each is `None` until it is known.
#[derive(Default)]
struct Annotation {
    desired: Option<PortConflicts>,
    observed: Option<PortConflicts>,
}

pub struct Tracker {
    /// The Services that ask for ports of the node.
    requested: BTreeMap<Name, Ports>,
    /// Program names of the sockets that the last scan found.
    owners: BTreeMap<Socket, String>,
    next_scan: Instant,
    annotation: watch::Sender<Annotation>,
}

impl Tracker {
    /// Starts the task that writes the annotation, if there is a client for it. It ends with the tracker.
    pub fn new(config: &Config) -> Self {
        let (annotation, changes) = watch::channel(Annotation::default());
        if let Some(client) = &config.node_client {
            client::spawn(publish(client.0.clone(), config.node_name.clone(), changes));
        }
        Self { requested: BTreeMap::new(), owners: BTreeMap::new(), next_scan: Instant::now(), annotation }
    }

    /// When [`Self::scan`] is due. `None` while no Service asks for a port of the node.
    pub fn next_scan(&self) -> Option<Instant> {
        (!self.requested.is_empty()).then_some(self.next_scan)
    }

    /// Takes in this node's Node object.
    pub fn observe(&self, node: &ApiNode) {
        let observed = Some(load_balancer::conflicts(node));
        self.annotation.send_if_modified(|all| std::mem::replace(&mut all.observed, observed.clone()) != observed);
    }

    /// Updates the node's listeners if they are due or a changed Service asks for a new port. Adds the Services whose
    /// rules depend on a difference to `dirty`. `own` are the inodes of the proxy's sockets. Blocks.
    pub fn scan(&mut self, index: &Index, dirty: &mut BTreeSet<Name>, node: &mut Node, own: &BTreeSet<u64>) {
        let mut is_due = Instant::now() >= self.next_scan;
        for name in dirty.iter() {
            let ports = index.get(name).map(|(service, _)| requested(service, node)).unwrap_or_default();
            let old = self.requested.remove(name).unwrap_or_default();
            is_due |= ports != old;
            if !ports.is_empty() {
                self.requested.insert(name.clone(), ports);
            }
        }
        if !is_due {
            return;
        }
        self.next_scan = Instant::now() + SCAN_INTERVAL;
        let old = match self.read(own) {
            Ok(found) => std::mem::replace(&mut node.listeners, found),
            // Without the known listeners, Services would take their ports.
            Err(error) => return tracing::warn!(%error, "failed to list the node's listeners; retrying"),
        };
        let new = &node.listeners;
        let changed = old.0.keys().chain(new.0.keys()).filter(|key| old.0.get(key) != new.0.get(key));
        let changed: Ports = changed.map(|(protocol, address)| (*protocol, address.port())).collect();
        let affected = self.requested.iter().filter(|(_, ports)| !ports.is_disjoint(&changed));
        dirty.extend(affected.map(|(name, _)| name.clone()));
    }

    fn read(&mut self, own: &BTreeSet<u64>) -> io::Result<Listeners> {
        let ports: Ports = self.requested.values().flatten().copied().collect();
        let protocols: BTreeSet<Protocol> = ports.iter().map(|(protocol, _)| *protocol).collect();
        let known = std::mem::take(&mut self.owners);
        let mut found = Listeners::default();
        for protocol in protocols {
            let sockets = listeners::list(protocol)?.into_iter().filter(|socket| !own.contains(&socket.inode));
            for socket in sockets.filter(|socket| ports.contains(&(protocol, socket.address.port()))) {
                let owner = known.get(&socket).cloned().or_else(|| Some(socket.owner()?.name));
                let owner = owner.unwrap_or_else(|| "another program".to_owned());
                found.0.insert((protocol, socket.address), owner.clone());
                self.owners.insert(socket, owner);
            }
        }
        Ok(found)
    }

    /// Publishes the conflicts that the controller resolves, and returns a line for each of the others.
    pub fn report(&self, index: &Index, node: &Node) -> Vec<String> {
        let (mut conflicts, mut lines) = (PortConflicts::new(), Vec::new());
        let names = self.requested.keys().take_while(|_| !node.listeners.0.is_empty());
        for (name, (service, slices)) in names.filter_map(|name| Some((name, index.get(name)?))) {
            for port in &service.ports {
                let protocol = port.protocol.name().to_uppercase();
                let mut unserved = |number: u16, program: &str| {
                    lines.push(format!(
                        "Service {name} is not served on {protocol} port {number} of node {}: {program} listens \
                         there; hint: give the Service another port, or stop the program",
                        node.name
                    ));
                };
                let listener = |number| Some((number, node.listener(port.protocol, number)?));
                let node_port_listener = |number| Some((number, node.node_port_listener(port.protocol, number)?));
                if let Some((number, program)) = port.node_port.and_then(node_port_listener) {
                    unserved(number, program);
                }
                let Some((number, program)) = listener(port.port) else { continue };
                if has_host_endpoint(&slices, port, node) {
                    continue;
                }
                let balanced = service.load_balancer_ips.iter().filter(|addr| !port.withheld.contains(addr));
                if service.external_ips.iter().chain(balanced).any(|addr| node.has_address(*addr)) {
                    unserved(number, program);
                }
                if service.balancer == Balancer::NodeAddresses {
                    let of_service = conflicts.entry(name.to_string()).or_default();
                    of_service.insert(format!("{protocol}/{number}"), program.to_owned());
                }
            }
        }
        let desired = Some(conflicts);
        self.annotation.send_if_modified(|all| std::mem::replace(&mut all.desired, desired.clone()) != desired);
        lines
    }
}

/// The ports of the node that a Service has, or that the controller may give it.
fn requested(service: &Service, node: &Node) -> Ports {
    let mut addresses = service.external_ips.iter().chain(&service.load_balancer_ips);
    let is_on_node = service.balancer == Balancer::NodeAddresses || addresses.any(|addr| node.has_address(*addr));
    let each = service.ports.iter().flat_map(|port| {
        port.node_port.into_iter().chain(is_on_node.then_some(port.port)).map(|number| (port.protocol, number))
    });
    each.collect()
}

async fn publish(client: Client, node_name: String, mut changes: watch::Receiver<Annotation>) {
    let api = Api::<ApiNode>::all(client);
    loop {
        let desired = match &*changes.borrow_and_update() {
            Annotation { desired: Some(desired), observed: Some(observed) } if desired != observed => {
                Some(desired.clone())
            }
            _ => None,
        };
        let mut has_failed = false;
        if let Some(desired) = desired {
            let value = (!desired.is_empty()).then(|| json!(desired).to_string());
            let patch = Patch::Merge(json!({"metadata": {"annotations": {CONFLICTS_ANNOTATION: value}}}));
            if let Err(error) = api.patch(&node_name, &PatchParams::default(), &patch).await {
                tracing::warn!(%error, "failed to report port conflicts on the Node");
                // A standalone proxy may not write Nodes.
                has_failed = client::error::status(&error).is_none_or(|status| status.code != 403);
            }
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if has_failed => {}
        }
    }
}
