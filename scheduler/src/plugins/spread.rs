//! Topology spread constraints: Pods of a kind evenly over zones, hosts, ….

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use smallvec::SmallVec;

use super::Reason;
use crate::model::{NodeInfo, PodInfo, SpreadConstraint, Version};
use crate::placed::count_visit;
use crate::signature::Signature;

/// Each node is a domain of its own for this key, so scoring needs no other node's Pods.
const HOSTNAME: &str = "kubernetes.io/hostname";

/// Numbers the values of one node label, and caches each node's number.
#[derive(Debug, Default)]
struct Topology {
    numbers: HashMap<String, usize>,
    /// By the node's index in the snapshot, with the `object_version` that the entry is valid for.
    nodes: Vec<Option<(Version, Option<usize>)>>,
}

impl Topology {
    fn domain(&mut self, key: &str, index: usize, node: &NodeInfo) -> Option<usize> {
        if self.nodes.len() <= index {
            self.nodes.resize(index + 1, None);
        }
        if let Some((version, domain)) = self.nodes[index]
            && version == node.object_version
        {
            return domain;
        }
        let next = self.numbers.len();
        let domain = node.labels.get(key).map(|value| *self.numbers.entry(value.clone()).or_insert(next));
        self.nodes[index] = Some((node.object_version, domain));
        domain
    }
}

/// What is precomputed for one constraint.
#[derive(Debug)]
struct Prepared {
    key: String,
    /// Shared by all constraints with this key, so that a new workload does not read every node's labels again.
    topology: Arc<Mutex<Topology>>,
    required: Signature,
}

/// The domains that each constraint of a Pod distinguishes.
#[derive(Debug, Default)]
pub struct Domains(Vec<Prepared>);

impl Domains {
    /// Reuses the topologies of `others` that have the same key.
    pub fn of<'a>(pod: &PodInfo, others: impl Iterator<Item = &'a Self> + Clone) -> Self {
        let prepare = |constraint: &SpreadConstraint| {
            let known = others.clone().flat_map(|other| &other.0).find(|known| known.key == constraint.topology_key);
            Prepared {
                key: constraint.topology_key.clone(),
                topology: known.map(|known| Arc::clone(&known.topology)).unwrap_or_default(),
                required: Signature::of(&pod.namespace, constraint.selector.required_labels()),
            }
        };
        Self(pod.spread().iter().map(prepare).collect())
    }

    /// How many the constraint with the most has.
    pub fn most(&self) -> usize {
        self.0.iter().map(|prepared| prepared.topology.lock().numbers.len()).max().unwrap_or(0)
    }
}

/// One [`Place`] for each constraint. The default spread has two.
pub type Places = SmallVec<Place, 2>;

/// A node as one constraint sees it.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// Number of the node's domain, if it has the label.
    domain: Option<usize>,
    /// Whether the constraint counts the node's Pods. For a soft one it is false if there are none.
    counted: bool,
    /// Pods of the same namespace that the constraint selects; Pods that are ending do not count.
    matching: i64,
}

fn matching(pod: &PodInfo, constraint: &SpreadConstraint, required: Signature, node: &NodeInfo) -> i64 {
    let count = node.candidates(required).filter(|other| selects(pod, constraint, other));
    i64::try_from(count.count()).unwrap_or(i64::MAX)
}

/// Whether `other` counts for a constraint of `pod`. As upstream, an empty selector counts no Pod.
fn selects(pod: &PodInfo, constraint: &SpreadConstraint, other: &PodInfo) -> bool {
    count_visit();
    let selector = &constraint.selector;
    other.namespace == pod.namespace && !other.deleting && !selector.is_everything() && selector.matches(&other.labels)
}

/// Whether a node is one that the constraint looks at.
fn eligible(pod: &PodInfo, constraint: &SpreadConstraint, node: &NodeInfo) -> bool {
    (!constraint.honor_affinity || pod.wants_node(node))
        && (!constraint.honor_taints || pod.untolerated(node).is_none())
}

/// The node as each constraint of the Pod sees it. A constraint counts only nodes that have the labels of all those
/// that are as hard as it, unless it is a default one. `index` is the node's index in the snapshot.
/// `is_vacant` says that no Pod of the node counts, so that none needs to be read.
pub fn places(pod: &PodInfo, index: usize, node: &NodeInfo, domains: &Domains, is_vacant: bool) -> Places {
    let complete =
        |hard: bool| pod.spread().iter().filter(|c| c.hard == hard).all(|c| node.labels.contains_key(&c.topology_key));
    let place = |(constraint, prepared): (&SpreadConstraint, &Prepared)| {
        let domain = prepared.topology.lock().domain(&prepared.key, index, node);
        let matching = if is_vacant { 0 } else { matching(pod, constraint, prepared.required, node) };
        let counted = (constraint.hard || matching > 0)
            && (constraint.implied || complete(constraint.hard))
            && eligible(pod, constraint, node);
        Place { domain, counted, matching }
    };
    pod.spread().iter().zip(&domains.0).map(place).collect()
}

/// Matching Pods by the number of their domain. `None` is a domain that does not take part.
#[derive(Default)]
struct Counts(Vec<Option<i64>>);

impl Counts {
    fn add(&mut self, domain: usize, pods: i64) {
        if self.0.len() <= domain {
            self.0.resize(domain + 1, None);
        }
        *self.0[domain].get_or_insert(0) += pods;
    }

    fn get(&self, domain: usize) -> Option<i64> {
        self.0.get(domain).copied().flatten()
    }

    fn domains(&self) -> usize {
        self.0.iter().flatten().count()
    }
}

/// What one hard constraint allows.
struct Limit<'a> {
    constraint: &'a SpreadConstraint,
    index: usize,
    counts: Counts,
    /// The two lowest counts. The second is the lowest if Pods are imagined in the domain of the first.
    lowest: [i64; 2],
    /// 1 if the Pod itself counts.
    own: i64,
}

/// What the hard constraints of a Pod allow, as things stand on all nodes.
pub struct Limits<'a>(Vec<Limit<'a>>);

/// For each constraint of a Pod, how many more matching Pods are imagined on one node.
#[derive(Default)]
pub struct Change(SmallVec<i64, 2>);

impl Change {
    /// Counts `other`. A `step` of -1 takes it away.
    pub fn count(&mut self, pod: &PodInfo, other: &PodInfo, step: i64) {
        self.0.resize(pod.spread().len(), 0);
        for (change, constraint) in self.0.iter_mut().zip(pod.spread()) {
            if constraint.hard && selects(pod, constraint, other) {
                *change += step;
            }
        }
    }
}

impl<'a> Limits<'a> {
    /// `nodes` gives for each node its places, as [`places`] makes them.
    pub fn of<'n>(pod: &'a PodInfo, nodes: impl Iterator<Item = &'n [Place]> + Clone) -> Self {
        let hard = pod.spread().iter().enumerate().filter(|(_, constraint)| constraint.hard);
        let limit = |(index, constraint): (usize, &'a SpreadConstraint)| {
            let mut counts = Counts::default();
            for place in nodes.clone().map(|places| places[index]).filter(|place| place.counted) {
                place.domain.into_iter().for_each(|domain| counts.add(domain, place.matching));
            }
            let keep_lowest =
                |[first, second]: [i64; 2], count: &i64| [first.min(*count), second.min(first.max(*count))];
            let has_enough_domains = counts.domains() as i64 >= constraint.min_domains;
            let lowest =
                if has_enough_domains { counts.0.iter().flatten().fold([i64::MAX; 2], keep_lowest) } else { [0; 2] };
            let own = i64::from(constraint.selector.matches(&pod.labels));
            Limit { constraint, index, counts, lowest, own }
        };
        Self(hard.map(limit).collect())
    }

    /// Checks the node with these places, after `change` on it.
    pub fn filter(&self, places: &[Place], change: &Change) -> Result<(), Reason> {
        for limit in &self.0 {
            let Some(domain) = places[limit.index].domain else {
                let text = "node(s) didn't match pod topology spread constraints (missing required label)";
                return Err(Reason::unresolvable(text));
            };
            let before = limit.counts.get(domain);
            let elsewhere = if before == Some(limit.lowest[0]) { limit.lowest[1] } else { limit.lowest[0] };
            let here = before.unwrap_or(0) + change.0.get(limit.index).unwrap_or(&0);
            if here + limit.own - here.min(elsewhere) > limit.constraint.max_skew {
                return Err(Reason::unschedulable("node(s) didn't match pod topology spread constraints"));
            }
        }
        Ok(())
    }
}

fn soft(pod: &PodInfo) -> impl Iterator<Item = (usize, &SpreadConstraint)> {
    pod.spread().iter().enumerate().filter(|(_, constraint)| !constraint.hard)
}

/// Whether [`score`] reads the places of all nodes, and not only of the `fitting` ones.
pub fn scores_all_nodes<'n>(pod: &PodInfo, fitting: impl Iterator<Item = &'n [Place]> + Clone) -> bool {
    let is_labelled = |index: usize| fitting.clone().any(|places| places[index].domain.is_some());
    soft(pod).any(|(index, constraint)| constraint.topology_key != HOSTNAME && is_labelled(index))
}

/// Scores the `fitting` nodes: fewer matching Pods in a node's domains are better, and larger topologies weigh more.
/// Pods count on `all` nodes, also on those that are full.
pub fn score<'n>(pod: &PodInfo, fitting: &[&[Place]], all: impl Iterator<Item = &'n [Place]> + Clone) -> Vec<i64> {
    if soft(pod).next().is_none() {
        return vec![0; fitting.len()];
    }
    // A node that lacks a label of the Pod's own constraints scores 0, and has no effect on the others.
    let takes_part =
        |places: &[Place]| soft(pod).all(|(index, constraint)| constraint.implied || places[index].domain.is_some());
    let mut raw: Vec<Option<f64>> = fitting.iter().map(|places| takes_part(places).then_some(0.0)).collect();
    for (index, constraint) in soft(pod) {
        let scored = fitting.iter().zip(&raw).filter(|(_, score)| score.is_some()).map(|(places, _)| places[index]);
        let (counts, size) = if constraint.topology_key == HOSTNAME {
            (None, scored.count())
        } else {
            let counts = count_domains(scored.clone(), all.clone().map(|places| places[index]));
            // The nodes without the label are one more domain.
            let size = counts.domains() + usize::from(scored.clone().any(|place| place.domain.is_none()));
            (Some(counts), size)
        };
        let weight = (size as f64 + 2.0).ln();
        for (score, places) in raw.iter_mut().zip(fitting) {
            let (Some(score), Some(domain)) = (score, places[index].domain) else { continue };
            let pods = counts.as_ref().map_or(places[index].matching, |counts| counts.get(domain).unwrap_or(0));
            *score += pods as f64 * weight + (constraint.max_skew - 1) as f64;
        }
    }
    let rounded: Vec<Option<i64>> = raw.iter().map(|score| score.map(|score| score.round() as i64)).collect();
    let min = rounded.iter().flatten().copied().min().unwrap_or(0);
    let max = rounded.iter().flatten().copied().max().unwrap_or(0);
    let scale = |score: i64| if max == 0 { 100 } else { 100 * (max + min - score) / max };
    rounded.iter().map(|score| score.map_or(0, scale)).collect()
}

/// The matching Pods on `all` nodes, for the domains of the `scored` ones.
fn count_domains(scored: impl Iterator<Item = Place>, all: impl Iterator<Item = Place>) -> Counts {
    let mut counts = Counts::default();
    scored.filter_map(|place| place.domain).for_each(|domain| counts.add(domain, 0));
    if counts.0.is_empty() {
        return counts;
    }
    for place in all.filter(|place| place.counted) {
        if let Some(domain) = place.domain.filter(|domain| counts.get(*domain).is_some()) {
            counts.add(domain, place.matching);
        }
    }
    counts
}
