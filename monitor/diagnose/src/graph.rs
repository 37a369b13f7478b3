//! The map of an app: from Ingresses and Gateways to Services, workloads, Pods, claims and nodes.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::cause::Health;
use crate::engine::Engine;
use crate::rules::{WORKLOADS, gateway, ingress, lost_volume, service};
use crate::sources::{GATEWAY, ROUTES};
use crate::world::{Key, Object};

/// Objects and the links between them.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Graph {
    pub nodes: Vec<GraphNode>,
    /// Positions in `nodes`, in the direction from Ingress to node.
    pub edges: Vec<(usize, usize)>,
}

/// An object in a [`Graph`].
#[derive(Clone, Debug, Serialize)]
pub struct GraphNode {
    pub key: Key,
    pub health: Health,
}

impl<'w> Engine<'w> {
    /// The Pods of a workload, Service or node, including those that have ended.
    pub fn pods_of(&self, key: &Key) -> Vec<&'w Object> {
        let Some(object) = self.world.get(key) else { return Vec::new() };
        match object.kind() {
            "Pod" => vec![object],
            "Service" => service::selector(object).map(|it| self.select(&key.namespace, &it)).unwrap_or_default(),
            "Node" => self.pods_on(&key.name),
            _ => {
                let owned = self.owned(object).iter().filter(|it| WORKLOADS.contains(&it.kind()));
                owned.chain([&object]).flat_map(|owner| self.owned_of_kind(owner, "Pod")).collect()
            }
        }
    }

    /// The existing objects one step further from the client. A Deployment links directly to its Pods.
    pub fn links(&self, key: &Key) -> Vec<Key> {
        let Some(object) = self.world.get(key) else { return Vec::new() };
        let targets: Vec<&Object> = match object.kind() {
            "Ingress" => {
                let names = ingress::routes(object).into_iter().map(|route| route.service.name());
                names.filter_map(|name| self.world.find("Service", &key.namespace, name)).collect()
            }
            GATEWAY => {
                let routes = ROUTES.into_iter().flat_map(|kind| self.world.list(kind, None));
                routes.filter(|route| gateway::parents(route).any(|parent| parent == *key)).collect()
            }
            kind if ROUTES.contains(&kind) => gateway::services(object).filter_map(|it| self.world.get(&it)).collect(),
            "Service" => service::backends(self, object),
            "CronJob" => self.owned_of_kind(object, "Job"),
            "Pod" => self.world.find("Node", "", object.as_pod().spec().node_name()).into_iter().collect(),
            "Node" => Vec::new(),
            _ => self.pods_of(key),
        };
        targets.into_iter().map(|target| &target.key).collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }

    /// The object, everything that leads to it, and everything that it leads to.
    pub fn graph(&self, key: &Key) -> Graph {
        let Some(object) = self.world.get(key) else { return Graph::default() };
        let mut edges: BTreeSet<(Key, Key)> = BTreeSet::new();
        let (mut members, mut pending) = (BTreeSet::from([key.clone()]), vec![key.clone()]);
        let mut above = members.clone();
        while let Some(from) = pending.pop() {
            for to in self.links(&from) {
                pending.extend(members.insert(to.clone()).then(|| to.clone()));
                edges.insert((from.clone(), to));
            }
        }
        if object.kind() == "Pod" {
            let workload = &self.workload_of(object).key;
            edges.extend(above.insert(workload.clone()).then(|| (workload.clone(), key.clone())));
        }
        let local = ["CronJob", "Service", "Ingress"].map(|kind| (kind, Some(key.namespace.as_str())));
        // Routes and Gateways can lead to other namespaces.
        for (kind, namespace) in local.into_iter().chain(ROUTES.into_iter().chain([GATEWAY]).map(|kind| (kind, None))) {
            for from in self.world.list(kind, namespace) {
                let links: Vec<Key> = self.links(&from.key).into_iter().filter(|to| above.contains(to)).collect();
                above.extend((!links.is_empty()).then(|| from.key.clone()));
                edges.extend(links.into_iter().map(|to| (from.key.clone(), to)));
            }
        }
        members.append(&mut above);
        if ["Pod", "CronJob"].contains(&object.kind()) || WORKLOADS.contains(&object.kind()) {
            self.add_claims(object, &mut edges);
            members.extend(edges.iter().map(|(_, to)| to.clone()));
        }
        let positions: BTreeMap<&Key, usize> = members.iter().zip(0..).collect();
        Graph {
            nodes: members.iter().map(|key| GraphNode { key: key.clone(), health: self.health(key) }).collect(),
            edges: edges.iter().filter_map(|(from, to)| Some((*positions.get(from)?, *positions.get(to)?))).collect(),
        }
    }

    /// Puts each claim between its Pod and that Pod's node. One that no Pod mounts follows the workload itself.
    fn add_claims(&self, object: &'w Object, edges: &mut BTreeSet<(Key, Key)>) {
        let pods = edges.iter().filter_map(|(_, to)| self.world.get(to)).chain([object]);
        let pods: Vec<&Object> = pods.filter(|it| it.kind() == "Pod").collect();
        let node = |name: &str| self.world.find("Node", "", name).map(|node| node.key.clone());
        let mut mounted = BTreeSet::new();
        for user in pods.into_iter().chain(Some(object).filter(|it| it.kind() != "Pod")) {
            let own = Some(user).filter(|it| it.kind() == "Pod").and_then(|it| node(it.as_pod().spec().node_name()));
            for claim in self.claims_of(user) {
                if !mounted.insert(&claim.key) && user.kind() != "Pod" {
                    continue;
                }
                edges.insert((user.key.clone(), claim.key.clone()));
                if let Some(node) = own.clone().or_else(|| node(lost_volume::home(self, claim)?)) {
                    edges.remove(&(user.key.clone(), node.clone()));
                    edges.insert((claim.key.clone(), node));
                }
            }
        }
    }
}
