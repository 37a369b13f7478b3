//! Pure: the seeded points at which a replay's leader dies and its watches lag.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::ops::RangeInclusive;
use std::time::Duration;

use fastrand::Rng;

/// The longest time for which a watch's events are held back.
pub const MAX_HOLD: Duration = Duration::from_millis(1500);
/// The shortest time from the first scenario's loss of a leader to the end of that process.
pub const MIN_TERM: Duration = Duration::from_secs(2);
/// Milliseconds between two holds, in which the watch catches up.
const GAP: RangeInclusive<u64> = 300..=3000;
/// Seconds after which a watch expires. The client's back-off is reset after 30, so it lists again at once.
const WATCH_LIFETIME: RangeInclusive<u64> = 32..=45;
/// How many writes a leader makes for a scenario before it dies.
const WRITES: RangeInclusive<u32> = 1..=12;

/// The faults of a replay. Watches always lag.
#[derive(Clone, Copy, Debug)]
pub struct Faults {
    pub seed: u64,
    /// Whether leaders die. A new leader reconciles everything, which hides an event that was overlooked.
    pub kills: bool,
}

/// The faults that one leader meets.
#[derive(Clone, Copy, Hash)]
pub struct Term {
    pub seed: u64,
    pub number: u32,
}

impl Term {
    fn random(self, subject: impl Hash) -> Rng {
        let mut hasher = DefaultHasher::new();
        (self, subject).hash(&mut hasher);
        Rng::with_seed(hasher.finish())
    }

    /// How many writes the leader makes for the scenario in this namespace.
    pub fn writes(self, namespace: &str) -> u32 {
        self.random(namespace).u32(WRITES)
    }

    /// How long the process lives after the first scenario has lost it.
    pub fn length(self) -> Duration {
        MIN_TERM.mul_f64(1.0 + self.random(()).f64())
    }

    /// The lag of a watch of the collection at `path`. `watcher` tells it from other watches of that collection.
    pub fn lag(self, path: &str, watcher: impl Hash) -> Lag {
        let mut random = self.random((path, watcher));
        let next_hold = Duration::from_millis(random.u64(..=GAP.end()));
        // A CronJob becomes due by two changes, which upstream's controller too must see one by one.
        let can_expire = !path.ends_with("/cronjobs");
        let lifetime = if can_expire { Duration::from_secs(random.u64(WATCH_LIFETIME)) } else { Duration::MAX };
        Lag { random, next_hold, lifetime }
    }
}

/// Decides when one watch falls behind. Its events keep their order.
pub struct Lag {
    random: Rng,
    next_hold: Duration,
    lifetime: Duration,
}

/// Holds back an event, and with it all later ones.
#[derive(Debug, PartialEq, Eq)]
pub struct Hold {
    pub length: Duration,
    /// The events are never delivered, so the client must list again, and misses the states in between.
    pub expires: bool,
}

impl Lag {
    /// The hold that starts with an event which arrives when the watch has this age.
    pub fn hold(&mut self, age: Duration) -> Option<Hold> {
        if age < self.next_hold {
            return None;
        }
        let length = MAX_HOLD.mul_f64(self.random.f64());
        self.next_hold = age + length + Duration::from_millis(self.random.u64(GAP));
        Some(Hold { length, expires: age >= self.lifetime })
    }
}

/// The namespace of the scenario that a request's path may concern.
pub fn namespace_of(path: &str) -> Option<&str> {
    let mut parts = path.split('/').skip_while(|part| !matches!(*part, "namespaces" | "nodes" | "persistentvolumes"));
    parts.nth(1)?.split('-').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_catches_up_between_holds_and_expires_when_it_is_old() {
        let holds = |seed| {
            let mut lag = Term { seed, number: 0 }.lag("/api/v1/pods", ());
            let ages = (0..6000).map(|tick| Duration::from_millis(tick * 10));
            ages.filter_map(|age| Some((age, lag.hold(age)?))).collect::<Vec<_>>()
        };
        let all = holds(1);
        assert_eq!(all, holds(1));
        assert_ne!(all, holds(2));
        assert!(all.windows(2).all(|pair| pair[0].0 + pair[0].1.length < pair[1].0));
        assert!(all.iter().all(|(age, hold)| hold.length <= MAX_HOLD && (age.as_secs() > 30 || !hold.expires)));
        assert!(all.iter().any(|(_, hold)| hold.expires));
    }

    #[test]
    fn a_write_belongs_to_the_scenario_in_its_path() {
        for (path, expected) in [
            ("/apis/apps/v1/namespaces/ns0001/replicasets/web-abc/status", Some("ns0001")),
            ("/api/v1/nodes/ns0002-a", Some("ns0002")),
            ("/api/v1/persistentvolumes/ns0003-small/status", Some("ns0003")),
            ("/apis/rbac.authorization.k8s.io/v1/clusterroles/admin", None),
        ] {
            assert_eq!(namespace_of(path), expected);
        }
    }
}
