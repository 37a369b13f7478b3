//! Pure: whether a problem after a rollout is something that the release has made worse.

use std::collections::BTreeSet;

use diagnose::{Cause, Engine, Key, World};
use views::core::v1::Service;

use crate::plan::{Object, Plan};
use crate::progress::WORKLOADS;
use crate::safeguards;

/// The App before a release was applied.
#[derive(Default)]
pub struct Before {
    /// The App's namespace. It is empty if a release that had not passed was applied then.
    pub world: World,
    /// The objects of the last good release.
    pub objects: BTreeSet<Key>,
    /// The problems that the last good release passed with. Some show only with evidence that `world` lacks.
    pub problems: Vec<String>,
    /// The kinds of the objects that the release removes. A new object of such a kind may be a renamed one.
    pub removed_kinds: BTreeSet<String>,
    /// Whether the App's Ingresses failed many requests already.
    pub had_route_errors: bool,
    /// See [`backends`].
    pub backends: Option<BTreeSet<Key>>,
}

/// The workloads that the release changes, and that requests can reach through its Services. Through them it can make
/// old Pods fail too. `None` if it changes the way of the requests itself.
pub fn backends(plan: &Plan, previous: &Plan) -> Option<BTreeSet<Key>> {
    let is_changed = |object: &&Object| !previous.objects.iter().any(|old| old.body == object.body);
    let is_route = |object: &Object| object.is("", "Service") || object.key.group.ends_with("networking.k8s.io");
    let is_served = |object: &&Object| {
        let mut services = plan.objects.iter().filter(|it| it.is("", "Service"));
        services.any(|it| safeguards::selects(Service::of(&it.body), object.workload().spec().template()))
    };
    let changed: Vec<&Object> = plan.objects.iter().filter(is_changed).collect();
    (!changed.iter().copied().any(is_route)).then(|| changed.into_iter().filter(is_served).map(key).collect())
}

impl Before {
    /// `cause` is a problem in `chain`, which explains an object of the release.
    pub fn is_worse(&self, chain: &Cause, cause: &Cause, now: i64) -> bool {
        let existed = |key: &Key| self.objects.contains(key) || self.world.get(key).is_some();
        let earlier = |key: &Key| Engine::new(&self.world, now).explain(key);
        let is_same =
            |old: &&Cause| old.health.is_problem() && old.object == cause.object && old.reason == cause.reason;
        if self.problems.contains(&token(cause))
            || earlier(&cause.object).is_some_and(|it| it.walk().iter().any(is_same))
        {
            return false;
        }
        // A new Service or autoscaler that does not work takes nothing away, unless something that worked now uses it.
        let is_used = || {
            existed(&chain.object)
                && !WORKLOADS.contains(&&*chain.object.kind)
                && !earlier(&chain.object).is_some_and(|it| it.health.is_problem())
        };
        WORKLOADS.contains(&&*cause.object.kind)
            || existed(&cause.object)
            || self.removed_kinds.contains(cause.object.short_kind())
            || is_used()
    }
}

/// Identifies a problem across runs.
pub fn token(cause: &Cause) -> String {
    let Key { kind, namespace, name } = &cause.object;
    format!("{kind} {namespace}/{name} {}", json::to_value(cause.reason).unwrap_or_default())
}

/// The name by which `diagnose` knows a namespaced object.
pub fn key(object: &Object) -> Key {
    let kind = diagnose::kind_name(object.workload().api_version(), &object.key.kind);
    Key::new(&kind, &object.key.namespace, &object.key.name)
}
