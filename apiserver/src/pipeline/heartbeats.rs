//! Groups the Lease renewals of a large cluster's nodes.
//!
//! Renewals arrive one by one. Served that way, each pays for its own sync, for waking the store and the watchers, and
//! for cold CPU caches. Delayed to a common tick, they share all of that. A node renews every 10 s and is given 40 s or
//! more, so it does not notice the delay.

use std::sync::LazyLock;
use std::time::Duration;

use apiserver_auth::Attributes;
use tokio::time::Instant;

use crate::server::Shared;

const TICK: Duration = Duration::from_millis(100);
/// A smaller cluster has too few renewals in a tick to gain from it.
const MIN_NODES: usize = 200;
const NODES_STORAGE_PREFIX: &str = "minions";

static FIRST_TICK: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The time until which a request waits, or `None` if it is served at once.
pub fn deadline(server: &Shared, request: &Attributes<'_>) -> Option<Instant> {
    let is_large = || server.caches.get(NODES_STORAGE_PREFIX).is_some_and(|nodes| nodes.len() >= MIN_NODES);
    (is_renewal(request) && is_large()).then(|| next_tick(*FIRST_TICK, Instant::now()))
}

/// Whether a node writes its own Lease.
fn is_renewal(request: &Attributes<'_>) -> bool {
    request.namespace == "kube-node-lease"
        && request.resource == "leases"
        && matches!(request.verb, "update" | "patch")
        && request.user.node_name() == Some(request.name)
}

fn next_tick(first: Instant, now: Instant) -> Instant {
    let since_last = now.duration_since(first).as_nanos() % TICK.as_nanos();
    now + TICK - Duration::from_nanos(since_last as u64)
}

#[cfg(test)]
mod tests {
    use apiserver_auth::UserInfo;

    use super::*;

    #[test]
    fn only_a_node_that_writes_its_own_lease_waits() {
        let (node, admin) = (UserInfo::node("a"), UserInfo::new("admin", &["system:masters"]));
        for (user, verb, namespace, name, waits) in [
            (&node, "update", "kube-node-lease", "a", true),
            (&node, "patch", "kube-node-lease", "a", true),
            (&node, "get", "kube-node-lease", "a", false),
            (&node, "create", "kube-node-lease", "", false),
            (&node, "update", "kube-node-lease", "b", false),
            (&node, "update", "kube-system", "a", false),
            (&admin, "update", "kube-node-lease", "a", false),
        ] {
            let leases = Attributes::resource(user, verb, "coordination.k8s.io", "leases");
            assert_eq!(is_renewal(&Attributes { namespace, name, ..leases }), waits, "{verb} {namespace}/{name}");
        }
    }

    #[test]
    fn requests_within_a_tick_get_the_same_deadline() {
        let first = Instant::now();
        let deadline = |micros| next_tick(first, first + 7 * TICK + Duration::from_micros(micros)) - first;
        assert_eq!([0, 1, 50_000, 99_999].map(deadline), [8 * TICK; 4]);
        assert_eq!(deadline(100_000), 9 * TICK);
    }
}
