//! Which endpoints are the canaries of a rollout, and this node's counts of their requests.
//!
//! The canaries of ingress-nginx's annotations are something else: see [`super::Canary`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use canary::Comparison;
use parking_lot::Mutex;

/// A canary that a Service's slices name.
pub struct Marked {
    pub tally: Arc<Tally>,
    /// Its endpoints in one backend. Empty while it is not ready.
    pub addresses: Vec<SocketAddr>,
}

/// What an endpoint is while its backend has both canaries and other endpoints.
pub(crate) struct Role {
    pub version: Version,
    /// A canary's own, or those of all canaries that an old endpoint is compared with.
    pub tallies: Vec<Arc<Tally>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version {
    New,
    Old,
}

impl Role {
    /// The role of each address, in their order.
    pub(super) fn of_each(addresses: &[SocketAddr], canaries: &[Marked]) -> Vec<Option<Arc<Self>>> {
        let own = |address: &SocketAddr| canaries.iter().find(|canary| canary.addresses.contains(address));
        let ready = canaries.iter().filter(|canary| !canary.addresses.is_empty());
        let old = Arc::new(Self { version: Version::Old, tallies: ready.map(|it| Arc::clone(&it.tally)).collect() });
        let has_both = !old.tallies.is_empty() && addresses.iter().any(|address| own(address).is_none());
        let role = |address: &SocketAddr| match own(address) {
            Some(canary) => Arc::new(Self { version: Version::New, tallies: vec![Arc::clone(&canary.tally)] }),
            None => Arc::clone(&old),
        };
        addresses.iter().map(|address| has_both.then(|| role(address))).collect()
    }
}

/// A namespace and a canary's ID.
type Key = (String, String);

/// The tallies of one node. Each lives as long as a backend or a request uses it. Clones share them.
#[derive(Clone, Default)]
pub struct Tallies(Arc<Mutex<BTreeMap<Key, Weak<Tally>>>>);

impl Tallies {
    /// The tally of a canary, which all its Services and ports share.
    pub fn of(&self, namespace: &str, id: &str) -> Arc<Tally> {
        let (key, mut all) = ((namespace.to_owned(), id.to_owned()), self.0.lock());
        if let Some(tally) = all.get(&key).and_then(Weak::upgrade) {
            return tally;
        }
        let tally = Arc::new(Tally { state: Mutex::default(), key: key.clone(), all: self.clone() });
        all.insert(key, Arc::downgrade(&tally));
        tally
    }

    /// The counts of a namespace's canaries, by their IDs.
    pub fn read(&self, namespace: &str) -> BTreeMap<String, Comparison> {
        // Dropping a tally takes the lock, so that must not happen while it is held.
        let found: Vec<Arc<Tally>> = {
            let all = self.0.lock();
            let own = all.range((namespace.to_owned(), String::new())..).take_while(|(key, _)| key.0 == namespace);
            own.filter_map(|(_, tally)| tally.upgrade()).collect()
        };
        found.iter().map(|tally| (tally.key.1.clone(), tally.read(Instant::now()))).collect()
    }
}

/// The attempts that this node has sent to one canary, and to the old endpoints in the same time.
pub struct Tally {
    state: Mutex<State>,
    key: Key,
    all: Tallies,
}

#[derive(Default)]
struct State {
    ended: Comparison,
    in_flight: BTreeSet<Started>,
    next_number: u64,
}

/// An attempt in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Started {
    version: Version,
    pub time: Instant,
    number: u64,
}

impl Tally {
    /// Notes an attempt as in flight, until [`Self::end`].
    pub(crate) fn start(&self, version: Version, now: Instant) -> Started {
        let mut state = self.state.lock();
        let started = Started { version, time: now, number: state.next_number };
        state.next_number += 1;
        state.in_flight.insert(started);
        started
    }

    pub(crate) fn end(&self, started: &Started) {
        self.state.lock().in_flight.remove(started);
    }

    /// Counts an attempt that has ended.
    pub(crate) fn count(&self, version: Version, duration: Duration, is_failure: bool) {
        let ended = &mut self.state.lock().ended;
        match version {
            Version::New => ended.new.count(duration, is_failure),
            Version::Old => ended.old.count(duration, is_failure),
        }
    }

    /// The counts so far, with the attempts that are overdue now.
    pub(crate) fn read(&self, now: Instant) -> Comparison {
        let state = self.state.lock();
        let (mut comparison, delay) = (state.ended.clone(), state.ended.old.delay());
        let Some(time) = now.checked_sub(delay) else { return comparison };
        let overdue = |version| {
            let earlier = state.in_flight.range(..Started { version, time, number: 0 });
            earlier.rev().take_while(|started| started.version == version).count() as u64
        };
        (comparison.new.overdue, comparison.old.overdue) = (overdue(Version::New), overdue(Version::Old));
        comparison
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        // Another tally may have taken the key meanwhile.
        if all.get(&self.key).is_some_and(|tally| tally.strong_count() == 0) {
            all.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_in_flight_are_overdue_after_the_delay() {
        let (tally, start) = (Tallies::default().of("shop", "a1"), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let first = tally.start(Version::New, at(0));
        for (version, seconds) in [(Version::New, 0), (Version::Old, 0), (Version::New, 10), (Version::Old, 10)] {
            tally.start(version, at(seconds));
        }
        let overdue = |seconds| {
            let Comparison { new, old } = tally.read(at(seconds));
            [new.overdue, old.overdue]
        };
        assert_eq!([overdue(0), overdue(10), overdue(20)], [[0, 0], [2, 1], [3, 2]]);
        tally.end(&first);
        assert_eq!(overdue(20), [2, 2]);
    }

    #[test]
    fn a_tally_belongs_to_its_namespace_and_leaves_nothing_behind() {
        let tallies = Tallies::default();
        let held = [("shop", "a1"), ("shop", "a1"), ("shop-2", "b2")].map(|(namespace, id)| tallies.of(namespace, id));
        assert!(Arc::ptr_eq(&held[0], &held[1]));
        assert_eq!(Vec::from_iter(tallies.read("shop").into_keys()), ["a1"]);
        assert!(tallies.read("").is_empty());
        drop(held);
        assert!(tallies.0.lock().is_empty());
    }
}
