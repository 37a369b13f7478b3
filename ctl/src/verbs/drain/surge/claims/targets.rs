//! Chooses a node for each group of claims: the scheduler must place all its Pods there, and its data must fit.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail};
use client::local_volumes::node_named;
use json::{Value, json};
use util::size;
use views::core::v1::Pod;
use volume_api::operation::{STATUS, standby_path};
use volume_api::placement::{replacement, restricted, without_claims};
use volume_api::standby::Report;

use super::groups::{self, Group};
use crate::error::Result;
use crate::session::{JSON, Query};
use crate::verbs::drain::simulation::{Prediction, Simulation};
use crate::verbs::drain::surge::downtime::{Cause, Loss};
use crate::verbs::drain::surge::forecast::{Drain, key};
use crate::verbs::drain::surge::plan::{is_active, is_serving};
use crate::verbs::pods::text;

/// For a node to report its free space, or to scan a volume.
const STATUS_TIMEOUT: Duration = Duration::from_secs(60);

/// The planned move of a group.
#[derive(Debug)]
pub(in crate::verbs::drain::surge) struct Relocation {
    pub group: Group,
    pub node: String,
    pub bytes: u64,
}

impl Relocation {
    /// The Pod as the scheduler would see it after the moves of `plan`.
    pub(in crate::verbs::drain::surge) fn after(plan: &[Self], pod: Value) -> Value {
        match plan.iter().find(|it| it.group.is_used_by(Pod::of(&pod))) {
            Some(it) => restricted(without_claims(pod, &|claim| it.group.has(claim)), "In", &it.node),
            None => pod,
        }
    }

    /// The Pods that the moves stop. A StatefulSet's members stop in turn, so only its first group counts.
    pub(in crate::verbs::drain::surge) fn losses(plan: &[Self]) -> Vec<Loss> {
        let mut losses: Vec<Loss> = Vec::new();
        for Self { group, node, .. } in plan {
            let is_first = |pod: &Pod<'_>| !losses.iter().any(|loss| groups::are_siblings(loss.pod(), *pod));
            let pods: Vec<Pod<'_>> = group.pods().filter(|pod| is_serving(*pod)).filter(is_first).collect();
            losses.extend(pods.into_iter().map(|pod| match pod.metadata().controller() {
                Some(_) => Loss::new(pod, Cause::ClaimMoves(node.clone())),
                None => Loss::new(pod, Cause::Obstacle(semantics::moves::Obstacle::NoDeployment)),
            }));
        }
        losses
    }

    /// The StatefulSet members of this move, each with the member that has moved last in `earlier`.
    pub(in crate::verbs::drain::surge) fn turns(&self, earlier: &[Self]) -> Vec<Turn> {
        let turn = |next: Pod<'_>| {
            let mut moved = earlier.iter().rev().flat_map(|it| it.group.serving_members());
            let last = moved.find(|pod| groups::are_siblings(*pod, next))?;
            Some(Turn { last: last.metadata().name().to_owned(), next: next.metadata().name().to_owned() })
        };
        self.group.serving_members().filter_map(turn).collect()
    }

    /// The Pods that return on the new node.
    pub(in crate::verbs::drain::surge) fn returning(&self) -> impl Iterator<Item = Pod<'_>> {
        self.group.pods().filter(|pod| returns(*pod))
    }
}

/// The names of two members of a StatefulSet. `next` may stop only once `last` is ready on its new node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Turn {
    pub last: String,
    pub next: String,
}

impl Turn {
    /// Whether the move must wait, given the Pods that have the two names now.
    pub fn must_wait(last: Option<&Value>, next: Option<&Value>) -> bool {
        // If the next member has gone meanwhile, as when the set has been scaled down, the last may never return.
        !last.is_some_and(|pod| is_serving(Pod::of(pod))) && next.is_some()
    }
}

/// Places groups in turn. Each takes up room and disk space before the next is placed.
pub(super) struct Chooser<'a> {
    simulation: Box<dyn Simulation>,
    drain: &'a Drain<'a>,
    nodes: &'a [Value],
    /// The bytes that earlier groups take on each node.
    reserved: BTreeMap<String, u64>,
    /// Counts the simulated Pods, which need unique names.
    placed: usize,
}

/// A Pod that must fit beside its claims.
struct Candidate {
    pod: Value,
    /// A Pod that may never start takes no room from others.
    takes_room: bool,
}

/// Whether a Pod may get its room by preempting others.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Preemption {
    Allowed,
    Refused,
}

impl<'a> Chooser<'a> {
    pub(super) async fn start(drain: &'a Drain<'a>, nodes: &'a [Value]) -> Result<Self> {
        let start = drain.simulator.context("the client has no scheduler; run the command with the full cox binary")?;
        let mut simulation = start(drain.session.client.clone()).await?;
        drain.nodes.iter().for_each(|node| simulation.set_cordoned(node, true));
        Ok(Self { simulation, drain, nodes, reserved: BTreeMap::new(), placed: 0 })
    }

    /// Returns the node, and the size of the group's volumes. After a failure, the group takes up nothing.
    pub(super) async fn choose(&mut self, group: &Group) -> Result<(String, u64)> {
        let sizes = self.sizes(group).await?;
        let candidates = candidates(group)?;
        group.pods().for_each(|pod| self.simulation.remove(&key(pod)));
        let mut standby = group.claims.iter().find_map(|claim| claim.standby.node.clone());
        let mut rejected: BTreeMap<String, String> = BTreeMap::new();
        // Each round but the standby's rejects another node, so the scheduler runs out of nodes in the end.
        loop {
            let (node, preemption) = match standby.take() {
                Some(node) => (node, Preemption::Refused),
                None => (self.propose(group, &candidates[0], &rejected).await?, Preemption::Allowed),
            };
            let is_copied =
                |claim: &groups::Claim| claim.standby.is_copied && claim.standby.node.as_ref() == Some(&node);
            let needed = total(group.claims.iter().zip(&sizes).filter(|it| !is_copied(it.0)).map(|it| *it.1));
            let obstacle = match self.obstacle(group, &node, needed).await {
                None => self.place_all(&candidates, &node, preemption).await?,
                obstacle => obstacle,
            };
            let Some(obstacle) = obstacle else {
                let reserved = self.reserved.entry(node.clone()).or_default();
                *reserved = reserved.saturating_add(needed);
                return Ok((node, total(sizes)));
            };
            if preemption == Preemption::Allowed && rejected.insert(node.clone(), obstacle).is_some() {
                bail!("the scheduler chose node {node} although it was excluded");
            }
        }
    }

    async fn sizes(&self, group: &Group) -> Result<Vec<u64>> {
        let mut sizes = Vec::new();
        for claim in &group.claims {
            let (namespace, name, node) = (&group.namespace, &claim.name, &claim.node);
            if !node_named(self.nodes, node).is_some_and(|node| node.is_ready()) {
                bail!("node {node} is not Ready\nhint: start it, or see `cox why pvc/{name} -n {namespace}`");
            }
            let measured = self.status(node, Query::new().with("volume", &claim.volume)).await;
            sizes.push(measured.with_context(|| format!("measure claim {name} on {node}"))?.bytes);
        }
        Ok(sizes)
    }

    async fn status(&self, node: &str, query: Query) -> Result<Report> {
        let uri = query.on(&standby_path(node, STATUS));
        let send = |method| self.drain.session.bytes(method, &uri, JSON, None);
        // `POST` needs only the rights of a move. In a rolling upgrade the node may run 0.5, which takes only `PUT`.
        let request = async {
            match send(http::Method::POST).await {
                Err(error) if crate::error::has_reason(&error, "NotFound") => send(http::Method::PUT).await,
                response => response,
            }
        };
        let response = tokio::time::timeout(STATUS_TIMEOUT, request).await;
        let response =
            response.ok().with_context(|| format!("no response within {} s", STATUS_TIMEOUT.as_secs()))??;
        json::from_slice(&response).context("read the node's response")
    }

    /// The scheduler's choice among the nodes that are not `rejected`. It takes no room.
    async fn propose(
        &mut self,
        group: &Group,
        first: &Candidate,
        rejected: &BTreeMap<String, String>,
    ) -> Result<String> {
        let pod = self.named(rejected.keys().fold(first.pod.clone(), |pod, node| restricted(pod, "NotIn", node)));
        let prediction = self.simulation.place(&pod).await?;
        self.simulation.remove(&key(Pod::of(&pod)));
        let reason = match prediction {
            Prediction::Fits { node, .. } => return Ok(node),
            Prediction::Unschedulable(reason) => reason,
        };
        // With exclusions, the scheduler's message would blame a node affinity that the user never wrote.
        let reasons: Vec<String> = rejected.iter().map(|(node, why)| format!("{node}: {why}")).collect();
        let reason = if reasons.is_empty() { reason } else { reasons.join("; ") };
        let (namespace, claim) = (&group.namespace, &group.claims[0].name);
        bail!(
            "no other node fits: {reason}\nhint: make room on a node or add one, or choose one yourself with \
             `cox volume move {claim} NODE -n {namespace}`"
        )
    }

    /// Why the node cannot take `needed` bytes of the group's volumes.
    async fn obstacle(&self, group: &Group, node: &str, needed: u64) -> Option<String> {
        // The scheduler would put a Pod there that tolerates every taint.
        match node_named(self.nodes, node).filter(|node| node.is_ready()) {
            None => return Some("it is not Ready".to_owned()),
            Some(found) if self.drain.nodes.contains(&node) || found.spec().unschedulable() == Some(true) => {
                return Some("it is cordoned".to_owned());
            }
            Some(_) => {}
        }
        if let Some(claim) = group.claims.iter().find(|claim| claim.excluded_nodes.iter().any(|it| it == node)) {
            return Some(format!("it is outside the allowedTopologies of the class of {}", claim.name));
        }
        let free = match self.status(node, Query::new()).await {
            Ok(report) => report.free.saturating_sub(self.reserved.get(node).copied().unwrap_or(0)),
            Err(error) => return Some(format!("its free space is unknown: {error:#}")),
        };
        let describe =
            || format!("its disk has {} free, and {} are needed", size::display(free), size::display(needed));
        (free < needed).then(describe)
    }

    /// Places all Pods on the node, or none, and then returns why.
    async fn place_all(&mut self, all: &[Candidate], node: &str, preemption: Preemption) -> Result<Option<String>> {
        let (mut placed, mut preempted) = (Vec::new(), Vec::new());
        for candidate in all {
            let pod = self.named(restricted(candidate.pod.clone(), "In", node));
            let obstacle = match self.simulation.place(&pod).await? {
                Prediction::Unschedulable(reason) => Some(reason),
                Prediction::Fits { victims, .. } if !victims.is_empty() && preemption == Preemption::Refused => {
                    Some("it has no room".to_owned())
                }
                Prediction::Fits { victims, .. } => {
                    preempted.extend(victims.into_iter().filter(|_| candidate.takes_room));
                    None
                }
            };
            if candidate.takes_room {
                placed.push(key(Pod::of(&pod)));
            } else {
                self.simulation.remove(&key(Pod::of(&pod)));
            }
            if obstacle.is_some() {
                placed.iter().for_each(|pod| self.simulation.remove(pod));
                return Ok(obstacle);
            }
        }
        preempted.iter().for_each(|pod| self.simulation.remove(pod));
        Ok(None)
    }

    fn named(&mut self, mut pod: Value) -> Value {
        self.placed += 1;
        let name = format!("claims:{}", self.placed);
        (pod["metadata"]["name"], pod["metadata"]["uid"]) = (name.clone().into(), name.into());
        pod
    }
}

fn total(sizes: impl IntoIterator<Item = u64>) -> u64 {
    sizes.into_iter().fold(0, u64::saturating_add)
}

/// Whether the Pod, or a replacement, runs after the move.
fn returns(pod: Pod<'_>) -> bool {
    is_active(pod) && (pod.metadata().controller().is_some() || pod.spec().node_name().is_empty())
}

/// The Pods that the group's node must fit, without the group's claims. There is at least one.
fn candidates(group: &Group) -> Result<Vec<Candidate>> {
    if let Some(pod) = group.absent_pods.iter().find(|pod| !text(pod, "/spec/nodeName").is_empty()) {
        let (workload, node) = (text(pod, "/metadata/generateName").trim_end_matches('-'), text(pod, "/spec/nodeName"));
        bail!("{workload} puts its Pods on node {node}\nhint: remove nodeName from its Pod template");
    }
    let (mut returning, mut others): (Vec<Pod<'_>>, Vec<Pod<'_>>) = group.pods().partition(|pod| returns(*pod));
    // A Pod that ends still shows what its successor needs, if no template does.
    others.truncate(usize::from(returning.is_empty() && group.absent_pods.is_empty()));
    others.extend(group.absent_pods.iter().map(Pod::of));
    let blank = json!({"metadata": {"namespace": group.namespace}, "spec": {"containers": [{"name": "main"}]}});
    others.extend((returning.is_empty() && others.is_empty()).then(|| Pod::of(&blank)));
    let all = returning.drain(..).map(|pod| (pod, true)).chain(others.into_iter().map(|pod| (pod, false)));
    let simulated = |pod| without_claims(replacement(pod), &|claim| group.has(claim));
    Ok(all.map(|(pod, takes_room)| Candidate { pod: simulated(pod), takes_room }).collect())
}
