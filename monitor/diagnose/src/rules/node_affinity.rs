//! A Pod that no node fits because of its own node affinity, or because of where its volumes are.

use std::collections::BTreeSet;

use semantics::selectors::{node_requirement, select_nodes};
use views::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume};

use super::lost_volume::{claims_of, home};
use crate::cause::{Cause, Reason};
use crate::engine::Engine;
use crate::text::{enumerate, shell_word};
use crate::world::Object;

/// The claims of one Pod that are compared with each other.
const MAX_CLAIMS: usize = 16;

/// A required affinity of which every term has a requirement that no node meets.
pub(super) fn of_pod(engine: &Engine<'_>, pod: &Object) -> Option<Cause> {
    let affinity = pod.as_pod().spec().affinity().node_affinity();
    let terms = affinity.required_during_scheduling_ignored_during_execution().node_selector_terms();
    let values = |key: &str| -> BTreeSet<Option<&str>> {
        engine.world.list("Node", None).map(|node| node.metadata().labels().get(key)).collect()
    };
    let is_unmet = |field: &NodeSelectorRequirement<'_>| {
        node_requirement(*field).is_some_and(|it| !values(it.key()).into_iter().any(|value| it.holds(value)))
    };
    let unmet = terms.iter().map(|term: NodeSelectorTerm<'_>| term.match_expressions().iter().find(is_unmet));
    let first = *unmet.collect::<Option<Vec<_>>>()?.first().filter(|_| engine.world.covers("Node", ""))?;
    let needed = match enumerate(first.values()) {
        listed if listed.is_empty() => format!("{} {}", first.key(), first.operator()),
        listed => format!("{} {} ({listed})", first.key(), first.operator()),
    };
    let actual = enumerate(values(first.key()).into_iter().flatten());
    let cause = Cause::broken(
        pod,
        Reason::NodeSelectorMismatch,
        format!("its node affinity needs {needed}, which no node has"),
    );
    let cause =
        cause.detail(if actual.is_empty() { actual } else { format!("the nodes have {}={actual}", first.key()) });
    Some(cause.suggest("correct spec.affinity.nodeAffinity, or label a node or add one that matches"))
}

/// A bound claim, and the only nodes that can use its volume.
struct Placed<'w> {
    claim: &'w Object,
    nodes: BTreeSet<&'w str>,
    /// Whether `cox volume move` can move it.
    is_movable: bool,
}

impl<'w> Placed<'w> {
    /// `None` if any node can use the volume, or if that is not known.
    fn of(engine: &Engine<'w>, claim: &'w Object) -> Option<Self> {
        if let Some(node) = home(engine, claim) {
            return Some(Self { claim, nodes: [node].into(), is_movable: super::lost_volume::can_move(engine, claim) });
        }
        let volumes = engine.on_demand("PersistentVolume", "").filter(|_| engine.world.covers("Node", ""))?;
        let volume = volumes.iter().find(|volume| volume.name() == claim.as_claim().spec().volume_name())?;
        let selector = Some(PersistentVolume::of(volume).spec().node_affinity().required()).filter(|it| it.is_set())?;
        let nodes = select_nodes(selector, engine.world.list("Node", None).map(Object::as_node));
        Some(Self { claim, nodes: nodes.into_iter().map(|node| node.metadata().name()).collect(), is_movable: false })
    }

    fn describe(&self) -> String {
        format!("claim {} is on {}", self.claim.name(), enumerate(&self.nodes))
    }

    fn move_to(&self, engine: &Engine<'_>, node: &str) -> Option<String> {
        let words = format!("volume move {} {}", shell_word(self.claim.name()), shell_word(node));
        self.is_movable.then(|| engine.command(self.claim.namespace(), words))
    }
}

/// Explains the nodes that the scheduler ruled out for a PersistentVolume's node affinity.
pub(super) fn of_volumes(engine: &Engine<'_>, pod: &Object) -> Option<Cause> {
    let claims = claims_of(engine, pod).into_iter().take(MAX_CLAIMS);
    let placed: Vec<Placed<'_>> = claims.filter_map(|claim| Placed::of(engine, claim)).collect();
    let cause = |text: String| Cause::broken(pod, Reason::NoMatchingVolume, text);
    let narrowest = placed.iter().min_by_key(|it| it.nodes.len())?;
    let name = narrowest.claim.name();
    if narrowest.nodes.is_empty() {
        let volume = shell_word(narrowest.claim.as_claim().spec().volume_name());
        let describe = engine.command("", format!("describe persistentvolume/{volume}"));
        let text = format!("the volume of claim {name} needs a node that the cluster does not have");
        return Some(cause(text).suggest(format!("add or label a node that matches its node affinity: {describe}")));
    }
    let mut pairs = placed.iter().flat_map(|one| placed.iter().map(move |other| (one, other)));
    if let Some((one, other)) = pairs.find(|(one, other)| one.nodes.is_disjoint(&other.nodes)) {
        let text = format!("no node has all of its volumes: {}, and {}", one.describe(), other.describe());
        let join = |moved: &Placed<'_>, fixed: &Placed<'_>| moved.move_to(engine, fixed.nodes.first()?);
        let step = match join(other, one).or_else(|| join(one, other)) {
            Some(command) => format!("bring them to one node, which stops the Pods that use them: {command}"),
            None => "copy one claim's data to a new claim on the other's node, or mount them in separate Pods".into(),
        };
        return Some(cause(text).suggest(step));
    }
    let mut cause = cause(format!("claim {name} ties it to node {}", enumerate(&narrowest.nodes)));
    cause.next.extend(narrowest.move_to(engine, "NODE").map(|it| format!("to run it on another node: {it}")));
    Some(cause)
}
