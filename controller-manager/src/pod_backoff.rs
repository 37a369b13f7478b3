//! The back-off for replacing Pods that are rejected, evicted or deleted soon after their creation.
//!
//! Upstream has none, because its rate limits slow such a loop down. Here it would create hundreds of Pods a second.
//!
//! A streak starts when a young Pod is lost, and gains a round each time that a replacement is lost too. So Pods that
//! go together count once, however many they are. The state is in memory, and a restart resets it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Retry};
use jiff::Timestamp;
use kube::api::ObjectMeta;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::owner;
use crate::pods::{Phase, Pod};

/// A Pod that lives this long is no part of a loop.
const MIN_LIFETIME: Duration = Duration::from_secs(30);
/// Rounds of removals that cause no delay, since a user may delete a Pod several times.
const FREE_ROUNDS: u32 = 5;
/// The time from the creation of a lost Pod to that of its replacement.
const DELAY: Retry = Retry::seconds(1, 60);
/// A streak ends this long after its last delay.
const EXPIRY: Duration = Duration::from_secs(60);

/// Which of an owner's Pods share a back-off.
#[derive(Clone, Copy, Debug)]
pub enum Slot<'a> {
    /// All Pods of a ReplicaSet or ReplicationController.
    Any,
    /// The Pods of a StatefulSet with this name.
    Name(&'a str),
    /// The Pods of a DaemonSet on this node.
    Node(&'a str),
}

/// Why a Pod ceased to count for its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// It failed before it had an address.
    Rejected,
    /// It was deleted or evicted, or it ended.
    Removed,
}

/// A wait before the next Pod is created.
#[derive(Debug, PartialEq, Eq)]
pub struct Wait {
    pub remaining: Duration,
    /// Set only in the first response of a round, so that each round causes one event.
    pub unreported: Option<Loss>,
}

#[derive(PartialEq, Eq, Hash)]
struct Key {
    owner_uid: String,
    slot: String,
}

impl Key {
    fn new(owner_uid: &str, slot: Slot<'_>) -> Self {
        let slot = match slot {
            Slot::Any => "",
            Slot::Name(name) | Slot::Node(name) => name,
        };
        Self { owner_uid: owner_uid.to_owned(), slot: slot.to_owned() }
    }
}

struct Streak {
    rounds: u32,
    not_before: Instant,
    unreported: Option<Loss>,
    /// When each Pod was first seen that was created in this round, by UID.
    replacements: HashMap<Box<str>, Instant>,
    /// The nodes on which Pods were lost.
    nodes: HashSet<String>,
    /// The owner's generation when it first asked.
    generation: Option<i64>,
}

impl Streak {
    fn new(now: Instant) -> Self {
        let (replacements, nodes) = Default::default();
        Self { rounds: 0, not_before: now, unreported: None, replacements, nodes, generation: None }
    }

    fn has_ended(&self, now: Instant) -> bool {
        now > self.not_before + EXPIRY
    }

    fn record(&mut self, loss: Loss, node: &str, created: Instant) {
        let is_new_node = self.nodes.insert(node.to_owned());
        self.rounds = match loss {
            // Rejected Pods stay in the API, and no user causes them on purpose.
            Loss::Rejected => self.rounds.max(FREE_ROUNDS).saturating_add(1),
            // Draining one node after another can move a Pod many times, but never back.
            Loss::Removed if is_new_node && self.rounds > 0 => self.rounds,
            Loss::Removed => self.rounds.saturating_add(1),
        };
        let delay = if self.rounds > FREE_ROUNDS { DELAY.delay(self.rounds - FREE_ROUNDS) } else { Duration::ZERO };
        self.not_before = created + delay;
        self.unreported = Some(loss);
        self.replacements.clear();
    }
}

#[derive(Default)]
struct State {
    streaks: HashMap<Key, Streak>,
    next_prune: Option<Instant>,
}

/// The streaks of all owners, fed by the Pod informer. Clones share them.
#[derive(Clone, Default)]
pub struct PodBackoff {
    state: Arc<Mutex<State>>,
}

impl PodBackoff {
    /// Handles an event of the Pod informer. `clock` is the time that creation timestamps are compared with.
    pub fn update(&self, change: &Change<'_, Pod>, now: Instant, clock: Timestamp) {
        match change {
            Change::Added(pod) => self.created(pod, now),
            Change::Updated { old, new } if old.is_active() && !new.is_active() => self.lost(new, now, clock),
            // Most Pods were counted when they ceased to be active. They are no replacement now, and add no round.
            Change::Deleted(pod) if !pod.is_terminal() => self.lost(pod, now, clock),
            Change::Updated { .. } | Change::Deleted(_) => {}
        }
    }

    /// How long the owner must wait before it creates a Pod for this slot. A change of its spec ends the wait.
    pub fn wait(&self, owner: &ObjectMeta, slot: Slot<'_>, now: Instant) -> Option<Wait> {
        let key = Key::new(owner.uid.as_deref()?, slot);
        let streaks = &mut self.state.lock().streaks;
        let streak = streaks.get_mut(&key)?;
        let generation = owner.generation.unwrap_or(0);
        if *streak.generation.get_or_insert(generation) != generation {
            streaks.remove(&key);
            return None;
        }
        (streak.not_before > now)
            .then(|| Wait { remaining: streak.not_before - now, unreported: streak.unreported.take() })
    }

    fn created(&self, pod: &Pod, now: Instant) {
        let mut state = self.state.lock();
        if state.streaks.is_empty() {
            return;
        }
        if state.next_prune.is_none_or(|time| time <= now) {
            state.streaks.retain(|_, streak| !streak.has_ended(now));
            state.streaks.shrink_to_fit();
            state.next_prune = Some(now + EXPIRY);
        }
        if let Some(streak) = key_of(pod).and_then(|key| state.streaks.get_mut(&key)) {
            streak.replacements.insert(pod.uid.clone(), now);
        }
    }

    fn lost(&self, pod: &Pod, now: Instant, clock: Timestamp) {
        let age = pod.created.map(|created| clock.duration_since(created).unsigned_abs());
        let Some(key) = key_of(pod).filter(|_| age.is_some_and(|age| age < MIN_LIFETIME)) else { return };
        let has_ended = pod.is_terminal() && pod.deletion.is_none();
        let is_rejected = has_ended && pod.phase == Phase::Failed && pod.addresses.is_empty();
        let loss = if is_rejected { Loss::Rejected } else { Loss::Removed };
        let streaks = &mut self.state.lock().streaks;
        // A DaemonSet keeps a failed Pod for a back-off of its own, which ends with the node's pressure.
        if pod.phase == Phase::Failed && has_ended && matches!(slot_of(pod), Some(Slot::Node(_))) {
            streaks.remove(&key);
            return;
        }
        match streaks.get_mut(&key).filter(|streak| !streak.has_ended(now)) {
            Some(streak) => {
                if let Some(created) = streak.replacements.remove(&pod.uid) {
                    streak.record(loss, &pod.node, created);
                }
            }
            None => {
                let mut streak = Streak::new(now);
                streak.record(loss, &pod.node, now);
                streaks.insert(key, streak);
            }
        }
    }
}

/// `None` for the Pods of other kinds. A Job has the back-off that its API specifies.
fn slot_of(pod: &Pod) -> Option<Slot<'_>> {
    match owner::controller_of(pod)?.kind.as_str() {
        "ReplicaSet" | "ReplicationController" => Some(Slot::Any),
        "StatefulSet" => Some(Slot::Name(&pod.name)),
        "DaemonSet" => pod.target_node().map(Slot::Node),
        _ => None,
    }
}

fn key_of(pod: &Pod) -> Option<Key> {
    Some(Key::new(&owner::controller_of(pod)?.uid, slot_of(pod)?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    /// One owner and a clock.
    struct Fixture {
        backoff: PodBackoff,
        kind: &'static str,
        generation: i64,
        start: Instant,
        elapsed: Duration,
        pods: u32,
    }

    impl Fixture {
        fn new(kind: &'static str) -> Self {
            let (backoff, start) = (PodBackoff::default(), Instant::now());
            Self { backoff, kind, generation: 1, start, elapsed: Duration::ZERO, pods: 0 }
        }

        fn clock(&self) -> Timestamp {
            Timestamp::UNIX_EPOCH + self.elapsed
        }

        fn send(&self, change: &Change<'_, Pod>) {
            self.backoff.update(change, self.start + self.elapsed, self.clock());
        }

        fn create(&mut self, node: &str) -> Arc<Pod> {
            self.pods += 1;
            let owner = json!({"apiVersion": "v1", "kind": self.kind, "name": "web", "uid": "u", "controller": true});
            let metadata = json!({"name": "web-0", "uid": self.pods.to_string(), "ownerReferences": [owner],
                "creationTimestamp": self.clock().to_string()});
            let pod = json!({"metadata": metadata, "spec": {"nodeName": node}});
            let pod = Arc::new(serde_json::from_value(pod).unwrap());
            self.send(&Change::Added(&pod));
            pod
        }

        fn lose(&self, old: &Arc<Pod>, loss: Loss) {
            let mut new = Pod::clone(old);
            match loss {
                Loss::Rejected => new.phase = Phase::Failed,
                Loss::Removed => new.deletion = Some(self.clock()),
            }
            let new = Arc::new(new);
            self.send(&Change::Updated { old, new: &new });
            if loss == Loss::Removed {
                self.send(&Change::Deleted(&new));
            }
        }

        fn wait(&self, slot: Slot<'_>) -> Option<Wait> {
            let owner = ObjectMeta { uid: Some("u".into()), generation: Some(self.generation), ..Default::default() };
            self.backoff.wait(&owner, slot, self.start + self.elapsed)
        }

        /// Creates Pods and loses them after `lifetime` seconds. Returns the seconds that their replacements waited.
        fn round(&mut self, pods: usize, node: &str, lifetime: u64, loss: Loss, slot: Slot<'_>) -> u64 {
            let pods: Vec<_> = (0..pods).map(|_| self.create(node)).collect();
            self.elapsed += Duration::from_secs(lifetime);
            pods.iter().for_each(|pod| self.lose(pod, loss));
            let wait = self.wait(slot).map_or(Duration::ZERO, |wait| wait.remaining);
            self.elapsed += wait;
            wait.as_secs()
        }
    }

    #[test]
    fn the_delay_doubles_while_replacements_are_lost() {
        use Loss::{Rejected, Removed};
        let removed = [0, 0, 0, 0, 0, 1, 2, 4, 8, 16, 32, 60, 60];
        let rejected = [1, 2, 4, 8, 16, 32, 60, 60, 60, 60, 60, 60, 60];
        for (kind, slot, pods, lifetime, loss, expected) in [
            ("ReplicaSet", Slot::Any, 1, 0, Removed, removed),
            ("ReplicaSet", Slot::Any, 50, 0, Removed, removed),
            ("ReplicaSet", Slot::Any, 1, 3, Removed, removed.map(|delay: u64| delay.saturating_sub(3))),
            ("ReplicaSet", Slot::Any, 1, 30, Removed, [0; 13]),
            ("ReplicationController", Slot::Any, 50, 0, Rejected, rejected),
            ("StatefulSet", Slot::Name("web-0"), 1, 0, Rejected, rejected),
            ("StatefulSet", Slot::Name("web-1"), 1, 0, Rejected, [0; 13]),
            ("DaemonSet", Slot::Node("a"), 1, 0, Removed, removed),
            ("DaemonSet", Slot::Node("b"), 1, 0, Removed, [0; 13]),
            ("DaemonSet", Slot::Node("a"), 1, 0, Rejected, [0; 13]),
        ] {
            let mut fixture = Fixture::new(kind);
            let delays = expected.map(|_| fixture.round(pods, "a", lifetime, loss, slot));
            assert_eq!(delays, expected, "{kind} {slot:?}, {pods} Pods {loss:?} after {lifetime} s");
        }
    }

    #[test]
    fn drains_rollouts_and_bulk_deletions_are_not_delayed() {
        let mut drained = Fixture::new("ReplicaSet");
        assert!((0..50).all(|node| drained.round(3, &node.to_string(), 0, Loss::Removed, Slot::Any) == 0));

        let mut scaled = Fixture::new("ReplicaSet");
        for generation in 1..50 {
            scaled.generation = generation;
            assert_eq!(scaled.round(1, "a", 0, Loss::Removed, Slot::Any), 0);
        }

        let mut deleted = Fixture::new("ReplicaSet");
        for pod in (0..50).map(|_| deleted.create("a")).collect::<Vec<_>>() {
            deleted.lose(&pod, Loss::Removed);
            assert_eq!(deleted.wait(Slot::Any), None);
            deleted.create("a");
        }
    }

    #[test]
    fn a_round_is_reported_once_and_a_streak_expires() {
        let mut fixture = Fixture::new("ReplicaSet");
        let pod = fixture.create("a");
        fixture.lose(&pod, Loss::Rejected);
        assert_eq!([(); 2].map(|()| fixture.wait(Slot::Any).unwrap().unreported), [Some(Loss::Rejected), None]);
        fixture.elapsed += EXPIRY * 2;
        fixture.create("a");
        assert!(fixture.backoff.state.lock().streaks.is_empty());
    }
}
