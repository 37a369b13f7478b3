//! Finds a node for a standby copy.

use std::cmp::Reverse;

use anyhow::Result;
use client::volumes;
use extension::Query;
use futures::future::join_all;
use json::Value;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use views::core::v1 as view;
use volume_api::standby::Place;
use volume_transfer::standby::{ask, naming};

use super::plan::Demand;
use super::{Controller, to_json};
use crate::plan::is_ready;

/// How many nodes are asked for their free disk space, the best first.
const MAX_CANDIDATES: usize = 16;
/// A walk of many files can take long.
const MEASURE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// How long a node has not been Ready.
pub(super) fn unready_seconds(node: &Node, now: i64) -> i64 {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let since = conditions.find(|it| it.type_ == "Ready").and_then(|it| it.last_transition_time.as_ref());
    if is_ready(node) { 0 } else { since.map_or(i64::MAX, |since| now.saturating_sub(since.0.as_second())) }
}

impl Controller {
    /// The inner error says why no node can take a copy of the volumes.
    pub(super) async fn find_place(
        &self,
        demand: &Demand<'_>,
        volumes: &[&str],
        class: Option<&StorageClass>,
    ) -> Result<Result<Place, String>> {
        let (home, mut objection) = (demand.home.metadata().name(), None);
        let mut nodes: Vec<Value> = Vec::new();
        for node in self.context.nodes.filter(|node| node.name_any() != home) {
            let is_allowed = class.is_none_or(|class| volumes::allows_topology(class, |key| node.labels().get(key)));
            let json = to_json(&*node)?;
            let why = demand.objection(view::Node::of(&json), if is_ready(&node) { 0 } else { i64::MAX });
            match why.or_else(|| (!is_allowed).then(|| "it is not in the class's allowedTopologies".to_owned())) {
                Some(why) => {
                    objection = objection.into_iter().chain([format!("node {}: {why}", node.name_any())]).min()
                }
                None => nodes.push(json),
            }
        }
        nodes.sort_by_cached_key(|node| {
            (demand.rank(view::Node::of(node)), view::Node::of(node).metadata().name().to_owned())
        });
        nodes.truncate(MAX_CANDIDATES);
        if nodes.is_empty() {
            return Ok(Err(objection
                .map_or("the cluster has no other node".to_owned(), |why| format!("no other node fits ({why})"))));
        }
        let needed = match ask(&self.api.with_timeout(MEASURE_TIMEOUT), home, "status", &naming(volumes)).await {
            Ok(report) => report.bytes,
            Err(error) => return Ok(Err(client::error::message(&*error))),
        };
        let (everything, mut requests) = (Query::default(), Vec::new());
        for node in &nodes {
            requests.push(ask(&self.api, view::Node::of(node).metadata().name(), "status", &everything));
        }
        let (mut fitting, mut problem) = (Vec::new(), None);
        for (node, report) in nodes.iter().map(view::Node::of).zip(join_all(requests).await) {
            match report {
                Ok(report) if report.free > needed => fitting.push((node, report)),
                Ok(_) => problem = Some("no other node that fits has the disk space".to_owned()),
                Err(error) => problem = problem.or_else(|| Some(client::error::message(&*error))),
            }
        }
        // Copies that were placed just now do not take their space yet, so they are spread by number first.
        let best = fitting.iter().min_by_key(|(node, it)| (demand.rank(*node), it.copies.len(), Reverse(it.free)));
        let place = best
            .map(|(node, _)| Place { node: node.metadata().name().to_owned(), set: uuid::Uuid::new_v4().to_string() });
        Ok(place.ok_or_else(|| problem.unwrap_or_default()))
    }
}
