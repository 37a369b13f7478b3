//! Finds a node for a standby copy.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

use anyhow::Result;
use client::volumes;
use extension::Query;
use futures::future::join_all;
use json::{Value, json};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use views::core::v1 as view;
use volume_api::operation::STATUS;
use volume_api::standby::Place;
use volume_transfer::standby::{ask, naming};

use super::plan::Demand;
use super::{Controller, to_json};
use crate::plan::is_ready;
use crate::transfers;
use crate::transfers::fit::{Fit, ignore_neighbours};

/// How many nodes are asked for their free disk space, the best first.
const MAX_CANDIDATES: usize = 16;
/// How long the scheduler's verdict counts, at most. A failover asks again.
const FITS_LIFETIME: Duration = Duration::from_mins(30);
const OBSTACLE_LIFETIME: Duration = Duration::from_mins(2);
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";
/// A walk of many files can take long.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a node has not been Ready.
pub(super) fn unready_seconds(node: &Node, now: i64) -> i64 {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let since = conditions.find(|it| it.type_ == "Ready").and_then(|it| it.last_transition_time.as_ref());
    if is_ready(node) { 0 } else { since.map_or(i64::MAX, |since| now.saturating_sub(since.0.as_second())) }
}

/// Whether the scheduler would put a set's Pods on a node. The better one comes first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Fits,
    /// Only the node's other Pods are in the way, so a copy there is better than none.
    Crowded(String),
    Never(String),
}

/// The recent verdicts and when they expire, by a hash of what they mostly depend on. Each one would otherwise cost a
/// list of the cluster.
pub(super) type Verdicts = HashMap<u64, (Verdict, Instant)>;

fn fingerprint(demand: &Demand<'_>, node: view::Node<'_>) -> u64 {
    let there = demand.pods.iter().map(view::Pod::of).filter(|pod| pod.spec().node_name() == node.metadata().name());
    let pods: Vec<&str> = demand.users.iter().copied().chain(there).map(|pod| pod.metadata().uid()).collect();
    let taints: Vec<String> =
        node.spec().taints().iter().filter(|it| !is_passing(it.key())).map(|it| it.json().to_string()).collect();
    let key = (pods, node.metadata().uid(), node.metadata().labels().json().to_string(), taints);
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

/// The cluster's own taints pass, and a copy takes long to build.
fn is_passing(taint: &str) -> bool {
    taint.starts_with("node.kubernetes.io/") || taint.starts_with("coxswain/")
}

impl Controller {
    /// `fit` is started when it is first needed.
    pub(super) async fn verdict(
        &self,
        demand: &Demand<'_>,
        node: view::Node<'_>,
        fit: &mut Option<Fit>,
    ) -> Result<Verdict> {
        let key = fingerprint(demand, node);
        if let Some((known, _)) = self.verdicts.lock().get(&key).filter(|(_, expiry)| *expiry > Instant::now()) {
            return Ok(known.clone());
        }
        let namespace = demand.users.first().map_or("", |pod| pod.metadata().namespace());
        let volume_of = |claim: &str| {
            self.context.volumes.get("", volumes::volume_name(&*self.context.claims.get(namespace, claim)?))
        };
        let is_local = |claim: &str| volume_of(claim).is_some_and(|volume| volumes::is_local_path(&volume));
        let fit = match fit {
            Some(fit) => fit,
            None => fit.insert(Fit::start(self.api.client(), &demand.users, &is_local).await?),
        };
        let passing = node.spec().taints().iter().map(|taint| taint.key()).filter(|key| is_passing(key));
        let passing: Vec<Value> =
            passing.chain([CORDON_TAINT]).map(|key| json!({"key": key, "operator": "Exists"})).collect();
        let tolerate = |pod: &mut Value| {
            let own = pod["spec"]["tolerations"].as_array().cloned().unwrap_or_default();
            pod["spec"]["tolerations"] = Value::Array([own, passing.clone()].concat());
        };
        let alone = |pod: &mut Value| {
            tolerate(pod);
            ignore_neighbours(pod);
        };
        let name = node.metadata().name();
        let verdict = match fit.obstacle(name, &tolerate).await? {
            None => Verdict::Fits,
            Some(why) => match fit.obstacle(name, &alone).await? {
                None => Verdict::Crowded(why),
                Some(why) => Verdict::Never(why),
            },
        };
        let (mut verdicts, lifetime) =
            (self.verdicts.lock(), if verdict == Verdict::Fits { FITS_LIFETIME } else { OBSTACLE_LIFETIME });
        verdicts.retain(|_, (_, expiry)| *expiry > Instant::now());
        verdicts.insert(key, (verdict.clone(), Instant::now() + lifetime));
        Ok(verdict)
    }

    /// The inner error says why no node can take a copy of the volumes. With `must_fit`, a crowded one does not count.
    pub(super) async fn find_place(
        &self,
        demand: &Demand<'_>,
        volumes: &[&str],
        class: Option<&StorageClass>,
        must_fit: bool,
    ) -> Result<Result<Place, String>> {
        let (home, mut objection, mut fit) = (demand.home.metadata().name(), None, None);
        let mut candidates: Vec<(bool, Value)> = Vec::new();
        for node in self.context.nodes.filter(|node| node.name_any() != home) {
            let is_allowed = class.is_none_or(|class| volumes::allows_topology(class, |key| node.labels().get(key)));
            let (json, unready) = (to_json(&*node)?, if is_ready(&node) { 0 } else { i64::MAX });
            let verdict = match demand.objection(&transfers::view::node(&node, 0), unready) {
                Some(why) => Verdict::Never(why.to_owned()),
                None if !is_allowed => Verdict::Never("it is not in the class's allowedTopologies".to_owned()),
                None => self.verdict(demand, view::Node::of(&json), &mut fit).await?,
            };
            match verdict {
                Verdict::Fits => candidates.push((false, json)),
                Verdict::Crowded(_) if !must_fit => candidates.push((true, json)),
                Verdict::Crowded(why) | Verdict::Never(why) => {
                    objection = objection.into_iter().chain([format!("node {}: {why}", node.name_any())]).min();
                }
            }
        }
        let rank = |(is_crowded, node): &(bool, Value)| (*is_crowded, demand.rank(view::Node::of(node)));
        candidates.sort_by_cached_key(|it| (rank(it), view::Node::of(&it.1).metadata().name().to_owned()));
        candidates.truncate(MAX_CANDIDATES);
        if candidates.is_empty() {
            return Ok(Err(objection
                .map_or("the cluster has no other node".to_owned(), |why| format!("no other node fits ({why})"))));
        }
        let needed = match ask(&self.api.with_timeout(MEASURE_TIMEOUT), home, STATUS, &naming(volumes)).await {
            Ok(report) => report.bytes,
            Err(error) => return Ok(Err(client::error::message(&*error))),
        };
        let (everything, mut requests) = (Query::default(), Vec::new());
        for (_, node) in &candidates {
            requests.push(ask(&self.api, view::Node::of(node).metadata().name(), STATUS, &everything));
        }
        let (mut fitting, mut problem) = (Vec::new(), None);
        for (node, report) in candidates.iter().zip(join_all(requests).await) {
            match report {
                Ok(report) if report.free > needed => fitting.push((node, report)),
                Ok(_) => problem = Some("no other node that fits has the disk space".to_owned()),
                Err(error) => problem = problem.or_else(|| Some(client::error::message(&*error))),
            }
        }
        // Copies that were placed just now do not take their space yet, so they are spread by number first.
        let best = fitting.iter().min_by_key(|(node, it)| (rank(node), it.copies.len(), Reverse(it.free)));
        let name = best.map(|((_, node), _)| view::Node::of(node).metadata().name().to_owned());
        let place = name.map(|node| Place { node, set: uuid::Uuid::new_v4().to_string() });
        Ok(place.ok_or_else(|| problem.unwrap_or_default()))
    }
}
