//! Pure: spreads a Deployment's Pods again after a node has arrived, one Pod at a time.
//!
//! Each move must lower a measure of crowding, both by the scheduler's prediction and in fact. So a round ends.

use std::sync::Arc;

use jiff::SignedDuration;
use reasons::moves::{Cause, Destination};
use semantics::moves::State;

use super::plan::{Action, Input};
use crate::deployment::rollout;
use crate::pods::Pod;
use crate::spread::{self, Counts, Topology};

/// A Pod of another scheduler gets no response.
const SCHEDULER_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

/// What is remembered between the moves of one Deployment.
#[derive(Debug, Default)]
pub struct Round {
    /// The level of the topology that is being evened out.
    level: Option<usize>,
    /// Before the last move.
    crowding: Option<Vec<usize>>,
}

/// What a round does next.
#[derive(Debug)]
pub enum Step {
    /// The Deployment is not at rest, a budget or a request holds its Pods, or the scheduler has not responded.
    Wait,
    Act(Arc<Pod>, Action),
    Done,
}

/// The nodes to which Pods may move.
pub struct Destinations<'a> {
    /// It covers these nodes and those of the Pods.
    pub topology: &'a Topology,
    pub nodes: &'a [String],
}

/// For each level, the sum of the squares of the domains' sizes. It is lowest for an even spread.
fn crowding(counts: &Counts<'_>) -> Vec<usize> {
    counts.iter().map(|domains| domains.values().map(|pods| pods * pods).sum()).collect()
}

/// Whether the Pod has a proposal of a round, which may have ended since.
pub fn has_proposal(pod: &Pod) -> bool {
    pod.template.moving.as_ref().is_some_and(|it| matches!(it.state, Some(State::Proposed | State::Evaluated)))
}

impl Round {
    /// The next step. After [`Step::Done`], the caller clears the proposal that is left.
    pub fn step(&mut self, input: &Input<'_>, to: &Destinations<'_>) -> Step {
        let Some(set) = input.only_set() else { return Step::Wait };
        let pods: Vec<Arc<Pod>> = input.active().cloned().collect();
        if set.names_node()
            || pods.iter().any(|pod| input.obstacle(pod).is_some() || pod.template.storage.has_empty_dir)
        {
            return Step::Done;
        }
        let is_whole = usize::try_from(rollout::size(&set.object)) == Ok(pods.len());
        if !is_whole || pods.iter().any(|pod| !pod.ready || pod.is_being_replaced()) {
            return Step::Wait;
        }
        let nodes = || pods.iter().map(|pod| &*pod.node);
        let counts = to.topology.count(nodes());
        let now = crowding(&counts);
        let skews: Vec<i32> = spread::constraints(&set.object).iter().map(|constraint| constraint.max_skew).collect();
        let level = self.level.or_else(|| broken_level(&counts, &skews, to));
        let is_better = self.crowding.as_ref().is_none_or(|before| now < *before);
        let Some(level) = level.filter(|level| is_better && skew(&counts, *level, to) > 1) else { return Step::Done };
        if !pods.iter().all(|pod| (input.budgets_allow)(pod)) {
            return Step::Wait;
        }

        let Some((pod, moving)) =
            pods.iter().find_map(|pod| Some((pod, pod.template.moving.as_ref().filter(|_| has_proposal(pod))?)))
        else {
            let size = |pod: &Arc<Pod>| counts[level].get(to.topology.domain(&pod.node, level)).copied();
            let fullest =
                pods.iter().filter(|pod| size(pod) == counts[level].values().copied().max()).cloned().collect();
            let first = spread::to_delete(fullest, &pods, 1, to.topology).pop();
            return first
                .map_or(Step::Done, |pod| if pod.is_busy { Step::Wait } else { Step::Act(pod, Action::Propose) });
        };
        if moving.state == Some(State::Proposed) {
            return if input.now.duration_since(moving.since) < SCHEDULER_TIMEOUT { Step::Wait } else { Step::Done };
        }
        let destination = Destination::parse(&moving.message).node.filter(|node| to.nodes.iter().any(|it| it == node));
        let Some(destination) = destination else { return Step::Done };
        let others = pods.iter().filter(|other| other.name != pod.name).map(|other| &*other.node);
        let after = crowding(&to.topology.count(others.chain([destination])));
        if after[level] >= now[level] || after >= now {
            return Step::Done;
        }
        (self.level, self.crowding) = (Some(level), Some(now));
        Step::Act(Arc::clone(pod), Action::Start(Cause::Spread))
    }
}

/// The Pods in the fullest domain, less those in the emptiest one that can get more.
fn skew(counts: &Counts<'_>, level: usize, to: &Destinations<'_>) -> usize {
    let domains = to.nodes.iter().map(|node| to.topology.domain(node, level)).filter(|domain| !domain.is_empty());
    let fewest = domains.map(|domain| counts[level].get(domain).copied().unwrap_or(0)).min();
    counts[level].values().max().zip(fewest).map_or(0, |(most, fewest)| most.saturating_sub(fewest))
}

/// The first constraint that is broken, or else the level of nodes if all Pods share one.
fn broken_level(counts: &Counts<'_>, max_skews: &[i32], to: &Destinations<'_>) -> Option<usize> {
    let is_broken =
        |level: &usize| usize::try_from(max_skews[*level]).is_ok_and(|most| skew(counts, *level, to) > most);
    let of_nodes = to.topology.node_level();
    (0..max_skews.len()).find(is_broken).or((counts[of_nodes].len() == 1).then_some(of_nodes))
}
