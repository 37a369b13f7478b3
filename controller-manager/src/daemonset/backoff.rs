//! Pure: the back-off for replacing failed daemon Pods. Without it, the controller and a kubelet that rejects the Pod
//! would loop at full speed. It also moves nodes for which a write has failed to the end of the order.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use kube::api::ObjectMeta;

const FIRST_DELAY: SignedDuration = SignedDuration::from_secs(1);
const MAX_DELAY: SignedDuration = SignedDuration::from_mins(15);
/// A node without a failure for this long starts again at [`FIRST_DELAY`].
const EXPIRY: SignedDuration = SignedDuration::from_mins(30);

#[derive(Clone, Copy)]
struct Entry {
    deleted: Timestamp,
    delay: SignedDuration,
}

/// The back-off of one DaemonSet, by node name.
#[derive(Clone, Default)]
pub struct Backoff {
    uid: Option<String>,
    generation: Option<i64>,
    nodes: HashMap<String, Entry>,
    under_pressure: HashSet<String>,
    /// When a creation or deletion last failed.
    failed_writes: HashMap<String, Timestamp>,
}

impl Backoff {
    /// Drops expired entries, and all entries when the spec changed: the change may be the fix.
    pub fn refresh(&mut self, set: &ObjectMeta, now: Timestamp) {
        if self.uid != set.uid || self.generation != set.generation {
            *self = Self { uid: set.uid.clone(), generation: set.generation, ..Self::default() };
        }
        // An entry lies in the future after the clock was set back.
        let is_recent = |time: Timestamp| (SignedDuration::ZERO..=EXPIRY).contains(&now.duration_since(time));
        self.nodes.retain(|_, entry| is_recent(entry.deleted));
        self.failed_writes.retain(|_, time| is_recent(*time));
    }

    /// Records that the Pod of a node could not be created or deleted.
    pub fn record_failed_write(&mut self, node: &str, now: Timestamp) {
        self.failed_writes.insert(node.to_owned(), now);
    }

    /// Moves nodes with a failed write to the end, the latest failure last. Creations stop at the first failure and a
    /// rollout takes the first nodes, so a policy that refuses one node would otherwise hold up all others.
    pub fn sort_nodes(&self, nodes: &mut [Arc<Node>]) {
        if !self.failed_writes.is_empty() {
            nodes.sort_by_key(|node| self.failed_writes.get(node.metadata.name.as_deref()?).copied());
        }
    }

    /// Takes the nodes that are under pressure now. A node whose pressure has ended accepts Pods again, so its delay
    /// ends too.
    pub fn observe_pressure(&mut self, under_pressure: HashSet<String>) {
        self.nodes.retain(|node, _| under_pressure.contains(node) || !self.under_pressure.contains(node));
        self.under_pressure = under_pressure;
    }

    /// How long a failed Pod on this node must still be kept; `None` if it may be deleted now.
    pub fn remaining(&self, node: &str, now: Timestamp) -> Option<SignedDuration> {
        let entry = self.nodes.get(node)?;
        Some(entry.delay - now.duration_since(entry.deleted)).filter(SignedDuration::is_positive)
    }

    /// Records the deletion of a failed Pod, which doubles the node's delay.
    pub fn record(&mut self, node: &str, now: Timestamp) {
        let delay = self.nodes.get(node).map_or(FIRST_DELAY, |entry| (entry.delay * 2).min(MAX_DELAY));
        self.nodes.insert(node.to_owned(), Entry { deleted: now, delay });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_delay_ends_with_its_nodes_pressure_or_when_the_clock_is_set_back() {
        let (mut backoff, now) = (Backoff::default(), Timestamp::UNIX_EPOCH);
        let nodes = ["relieved", "full", "healthy"];
        nodes.iter().for_each(|node| backoff.record(node, now));
        backoff.observe_pressure(["relieved".to_owned(), "full".to_owned()].into());
        backoff.observe_pressure(["full".to_owned()].into());
        assert_eq!(nodes.map(|node| backoff.remaining(node, now).is_some()), [false, true, true]);
        backoff.refresh(&ObjectMeta::default(), now - EXPIRY);
        assert_eq!(backoff.remaining("full", now - EXPIRY), None);
    }

    #[test]
    fn the_delay_doubles_up_to_the_limit_and_resets() {
        let now = Timestamp::UNIX_EPOCH;
        let mut backoff = Backoff::default();
        let mut delays = Vec::new();
        for _ in 0..12 {
            backoff.record("a", now);
            delays.push(backoff.remaining("a", now).unwrap().as_secs());
        }
        assert_eq!(delays, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 900, 900]);
        assert_eq!(backoff.remaining("b", now), None);
        assert_eq!(backoff.remaining("a", now + MAX_DELAY), None);

        let cases = [(None, EXPIRY, MAX_DELAY), (None, EXPIRY * 2, FIRST_DELAY), (Some(2), FIRST_DELAY, FIRST_DELAY)];
        for (generation, elapsed, expected) in cases {
            let mut backoff = backoff.clone();
            backoff.refresh(&ObjectMeta { generation, ..ObjectMeta::default() }, now + elapsed);
            backoff.record("a", now + elapsed);
            assert_eq!(backoff.remaining("a", now + elapsed), Some(expected), "{generation:?} {elapsed}");
        }
    }
}
