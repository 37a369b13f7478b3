//! Decides which nodes this node probes all the time, which of them to avoid, and whether it is cut off itself. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::plan::{Peers, ROUNDS_TO_AVOID};

/// The most nodes that one node probes.
const MAX_NEIGHBOURS: usize = 32;
/// By then a dead node's Lease has expired. The limit bounds the effect of a new firewall that drops every probe.
const MAX_ROUNDS_AVOIDED: u32 = 60;

/// The nodes that follow this one by name, wrapping around, so that all nodes get equally many probes.
pub fn select(own_name: &str, peers: &Peers) -> Peers {
    let after = peers.range::<str, _>((Bound::Excluded(own_name), Bound::Unbounded));
    let selected = after.chain(peers).take(MAX_NEIGHBOURS.min(peers.len()));
    selected.map(|(name, peer)| (name.clone(), peer.clone())).collect()
}

/// The result of one round for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Its kernel refused the closed port.
    Reached,
    /// Only another port or an endpoint responded, or the probes prove nothing.
    Unclear,
    /// Nothing responded.
    Silent,
}

/// What the probes show. A node that has never responded does not count, because a firewall may be in the way.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Neighbours {
    /// New connections avoid these nodes.
    pub avoided: BTreeSet<String>,
    /// Whether a node has missed its latest probe, so that the next round should also try its endpoints.
    pub has_suspects: bool,
    reached: usize,
    lost: usize,
}

impl Neighbours {
    /// Whether this node is on the smaller side of a partition, or most nodes are dead: it cannot tell which. Of two
    /// equal sides, the one without a server is isolated.
    pub fn is_isolated(&self, has_server: bool) -> bool {
        let own_side = self.reached + 1;
        self.lost > own_side || (self.lost == own_side && !has_server)
    }
}

/// The consecutive silent rounds of each node that has responded before.
#[derive(Default)]
pub struct Ledger(BTreeMap<String, u32>);

impl Ledger {
    pub fn has_reached(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Takes in a round, and forgets the nodes that were not in it.
    pub fn record(&mut self, round: impl Iterator<Item = (String, Outcome)>) -> Neighbours {
        let (earlier, mut result) = (std::mem::take(&mut self.0), Neighbours::default());
        for (name, outcome) in round {
            let silent = match (earlier.get(&name), outcome) {
                (_, Outcome::Reached) | (Some(_), Outcome::Unclear) => 0,
                (Some(rounds), Outcome::Silent) => rounds.saturating_add(1),
                (None, _) => continue,
            };
            result.has_suspects |= outcome != Outcome::Reached && silent < MAX_ROUNDS_AVOIDED;
            if silent < ROUNDS_TO_AVOID {
                result.reached += 1;
            } else {
                result.lost += 1;
                result.avoided.extend((silent < MAX_ROUNDS_AVOIDED).then(|| name.clone()));
            }
            self.0.insert(name, silent);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Reached, Silent, Unclear};
    use super::*;
    use crate::outage::Peer;

    #[test]
    fn only_a_node_that_responded_before_is_avoided_and_not_for_ever() {
        let cases: [(&[Outcome], bool); 6] = [
            (&[Reached, Silent, Silent], true),
            (&[Reached, Silent], false),
            (&[Reached, Silent, Unclear, Silent], false),
            (&[Reached, Silent, Silent, Reached], false),
            (&[Unclear, Silent, Silent, Silent], false),
            (&[&[Reached][..], &[Silent; MAX_ROUNDS_AVOIDED as usize]].concat(), false),
        ];
        for (rounds, expected) in cases {
            let (mut ledger, mut result) = (Ledger::default(), Neighbours::default());
            for outcome in rounds {
                result = ledger.record(std::iter::once(("n".to_owned(), *outcome)));
            }
            assert_eq!(result.avoided.contains("n"), expected, "{rounds:?}");
        }
    }

    #[test]
    fn the_smaller_side_is_isolated_and_a_server_breaks_a_tie() {
        for (case, reached, lost, has_server, expected) in [
            ("a single node", 0, 0, false, false),
            ("the only server died", 1, 1, false, false),
            ("the only server is cut off", 0, 2, true, true),
            ("the server of two nodes", 0, 1, true, false),
            ("the agent of two nodes", 0, 1, false, true),
        ] {
            let neighbours = Neighbours { reached, lost, ..Neighbours::default() };
            assert_eq!(neighbours.is_isolated(has_server), expected, "{case}");
        }
    }

    #[test]
    fn a_large_cluster_is_probed_in_a_ring() {
        let peer = Peer { kubelet: ([192, 0, 2, 1], 10250).into(), pod_cidrs: Vec::new() };
        let peers: Peers = (10..99).filter(|it| *it != 90).map(|it| (format!("n{it}"), peer.clone())).collect();
        assert!(select("n90", &peers).into_keys().eq((10..34).chain(91..99).map(|it| format!("n{it}"))));
    }
}
