//! The one health of an object, which every view shows. No IO.
//!
//! An object's own rule does not see everything that the list of problems holds against it: an Ingress's chain names
//! the Pod that fails its requests, a scan names a workload, and an App or a Namespace has the problems of its objects.

use std::cell::{OnceCell, RefCell};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::LazyLock;

use diagnose::{APP, Cause, Engine, Evidence, Health, Key, Need, Object, ROUTES, Style, World, kind_name};
use serde::Serialize;

/// Seconds after which the nodes' reports no longer show that an object is healthy.
const MAX_REPORT_AGE: i64 = 120;

/// A Pod, its owner and that one's owner.
const MAX_OWNERS: usize = 3;

/// An App is checked only if these can be read in its namespace.
const APP_KINDS: [&str; 7] = ["Pod", "ReplicaSet", "Deployment", "StatefulSet", "DaemonSet", "Service", "Ingress"];

static NO_EVIDENCE: LazyLock<Evidence> = LazyLock::new(|| Evidence { withholds_output: true, ..Evidence::default() });

/// What a badge shows. It is serialized as `unknown`, or as the health.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The API shows nothing wrong, but the nodes have not reported on the object.
    Unknown,
    #[serde(untagged)]
    Known(Health),
}

/// What the problems of one namespace say about its objects.
#[derive(Default)]
struct Blame {
    worst: Option<Health>,
    /// The outermost causes about each object that has no problem by its own rule.
    causes: HashMap<Key, Vec<Cause>>,
}

/// The health of a world's objects at one time. It caches its results, as an [`Engine`] does.
pub struct Verdicts<'w> {
    world: &'w World,
    now: i64,
    engine: Engine<'w>,
    /// Only an engine with evidence follows an App to its objects, and records which reports it needs.
    closer: Engine<'w>,
    /// By namespace, which is empty for the cluster's own objects.
    blame: RefCell<HashMap<String, Rc<Blame>>>,
    unreported: OnceCell<HashSet<&'w Key>>,
}

impl<'w> Verdicts<'w> {
    /// `now` is in seconds since the epoch.
    pub fn new(world: &'w World, now: i64) -> Self {
        let closer = Engine::new(world, now).with_evidence(&NO_EVIDENCE);
        Self {
            world,
            now,
            engine: Engine::new(world, now),
            closer,
            blame: RefCell::default(),
            unreported: OnceCell::new(),
        }
    }

    /// Sets how the texts of causes name objects.
    #[must_use]
    pub fn with_style(self, style: &Style) -> Self {
        let (engine, closer) = (self.engine.with_style(style.clone()), self.closer.with_style(style.clone()));
        Self { engine, closer, ..self }
    }

    /// The engine whose results this reuses.
    pub fn engine(&self) -> &Engine<'w> {
        &self.engine
    }

    /// The health that `cox why KIND/NAME` reports, except for the notices that only a closer look finds. An object
    /// that is not in the world counts as healthy.
    pub fn health(&self, key: &Key) -> Health {
        let own = match key.kind.as_str() {
            APP => self.closer.explain(key).map_or(Health::Healthy, |chain| chain.health),
            _ => self.engine.health(key),
        };
        if own.is_problem() {
            return own;
        }
        if key.kind == "Namespace"
            && let Some(worst) = self.blame(&key.name).worst
        {
            return worst;
        }
        let blame = self.blame(&key.namespace);
        blame.causes.get(key).into_iter().flatten().map(|cause| cause.health).fold(own, Health::max)
    }

    /// As [`Verdicts::health`], but an object counts as healthy only if it has been checked.
    pub fn verdict(&self, key: &Key) -> Verdict {
        match self.health(key) {
            Health::Healthy if !self.is_checked(key) => Verdict::Unknown,
            // A suspended App's notice says nothing about its objects.
            Health::Notice if key.kind == APP && !self.is_checked(key) => Verdict::Unknown,
            health => Verdict::Known(health),
        }
    }

    /// The chain of an object without logs and recent changes, or `None` if it is not in the world.
    pub fn explain(&self, key: &Key) -> Option<Cause> {
        self.closer.explain(key).map(|chain| self.add_blame(chain))
    }

    /// Adds what other chains blame an object for, unless it has a problem of its own.
    pub(crate) fn add_blame(&self, mut chain: Cause) -> Cause {
        if chain.health.is_problem() {
            return chain;
        }
        let blame = self.blame(&chain.object.namespace);
        let Some(causes) = blame.causes.get(&chain.object) else { return chain };
        chain.text.push_str(", but it has a problem");
        chain.health = causes.iter().map(|cause| cause.health).fold(chain.health, Health::max);
        // The closer look may have found the same as a notice.
        let is_same = |a: &Cause, b: &Cause| a.reason == b.reason || (a.check.is_some() && a.check == b.check);
        chain.causes.retain(|own| !causes.iter().any(|cause| is_same(cause, own)));
        chain.causes = causes.iter().cloned().chain(std::mem::take(&mut chain.causes)).collect();
        chain
    }

    fn blame(&self, namespace: &str) -> Rc<Blame> {
        if let Some(known) = self.blame.borrow().get(namespace) {
            return Rc::clone(known);
        }
        let mut blame = Blame::default();
        for chain in self.engine.problems(Some(namespace)) {
            blame.worst = blame.worst.max(Some(chain.health));
            self.collect(&chain, None, &mut blame);
        }
        let blame = Rc::new(blame);
        self.blame.borrow_mut().insert(namespace.to_owned(), Rc::clone(&blame));
        blame
    }

    fn collect(&self, cause: &Cause, above: Option<&Key>, blame: &mut Blame) {
        if above != Some(&cause.object) {
            let is_blameless = |key: &Key| !self.engine.health(key).is_problem();
            let named = cause.alike.iter().chain([&cause.object]).filter(|key| is_blameless(key));
            // An alert about a Pod goes to its workload, so that has the problem too.
            let owners =
                |key: &Key| std::iter::successors(Some(key.clone()), |it| self.controller(it)).take(MAX_OWNERS);
            for key in named.flat_map(owners).filter(is_blameless) {
                let known = blame.causes.entry(key).or_default();
                if known.iter().all(|other| other.text != cause.text) {
                    known.push(cause.clone());
                }
            }
        }
        for inner in cause.causes.iter().filter(|inner| inner.health.is_problem()) {
            self.collect(inner, Some(&cause.object), blame);
        }
    }

    fn controller(&self, key: &Key) -> Option<Key> {
        let object = self.world.get(key).filter(|_| matches!(key.kind.as_str(), "Pod" | "ReplicaSet" | "Job"))?;
        let owner = views::Object::of(object).metadata().controller()?;
        Some(Key::new(&kind_name(owner.api_version(), owner.kind()), &key.namespace, owner.name()))
    }

    fn is_checked(&self, key: &Key) -> bool {
        let is_fresh = self.world.observed_at().is_some_and(|time| self.now - time < MAX_REPORT_AGE);
        match key.kind.as_str() {
            "Node" | "PersistentVolumeClaim" | "Namespace" => is_fresh,
            APP => {
                is_fresh
                    && APP_KINDS.iter().all(|kind| self.world.covers(kind, &key.namespace))
                    && self.engine.deployed_by(key).into_iter().all(|object| self.is_checked(object))
            }
            "Service" => is_fresh && !self.unreported.get_or_init(|| self.find_unreported()).contains(key),
            kind if kind == "Ingress" || ROUTES.contains(&kind) => {
                is_fresh && self.engine.links(key).iter().all(|service| self.is_checked(service))
            }
            // The API shows all that decides their health.
            _ => true,
        }
    }

    /// The Services whose rule asks for the sockets of a Pod, and that have no Pod with a report.
    fn find_unreported(&self) -> HashSet<&'w Key> {
        let services =
            self.world.list("Service", None).map(|service| (&service.key, self.engine.pods_of(&service.key)));
        let services: Vec<_> = services.filter(|(_, pods)| pods.iter().all(|it| self.world.lacks_report(it))).collect();
        for (service, _) in &services {
            self.closer.health(service);
        }
        // They are sorted.
        let needs = self.closer.needs();
        let is_wanted = |pod: &&Object| needs.binary_search(&Need::Survey(pod.key.clone())).is_ok();
        services.into_iter().filter(|(_, pods)| pods.iter().any(is_wanted)).map(|(service, _)| service).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use diagnose::{Change, Observations, SOURCES};
    use json::{Value, json};

    use super::*;

    const NOW: i64 = 2_000_000_000;

    fn world(objects: Vec<(&str, Value)>) -> World {
        let mut world = World::default();
        for source in SOURCES {
            world.apply(Change::Replace { kind: source.kind.to_owned(), namespace: None, objects: Vec::new() });
        }
        for (kind, value) in objects {
            world.apply(Change::Upsert(Arc::new(Object::new(kind, value))));
        }
        world
    }

    fn ready_pod() -> (&'static str, Value) {
        let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        let metadata = json!({"namespace": "team", "name": "web", "uid": "1", "labels": {"app": "web"}});
        ("Pod", json!({"metadata": metadata, "spec": {"nodeName": "node"}, "status": status}))
    }

    fn observed(mut world: World, time: i64) -> World {
        world.observe(Observations { time, is_supported: true, ..Observations::default() });
        world
    }

    #[test]
    fn a_service_is_unknown_until_a_node_reports_on_its_pod() {
        let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
        let service = json!({"metadata": {"namespace": "team", "name": "web"}, "spec": spec});
        let (pod, listed) = (Key::new("Pod", "team", "web"), world(vec![ready_pod(), ("Service", service)]));
        let service = Key::new("Service", "team", "web");
        let verdict = |world: &World, now| json!(Verdicts::new(world, now).verdict(&service));
        assert_eq!(Verdicts::new(&listed, NOW).verdict(&pod), Verdict::Known(Health::Healthy));
        assert_eq!(verdict(&listed, NOW), json!("unknown"));
        let mut checked = observed(listed.clone(), NOW);
        checked.inspect(&pod, NOW, None);
        assert_eq!(verdict(&checked, NOW), json!("unknown"));
        checked.inspect(&pod, NOW, Some(monitor_api::evidence::Pod::default()));
        assert_eq!(verdict(&checked, NOW), json!("healthy"));
        assert_eq!(verdict(&checked, NOW + MAX_REPORT_AGE), json!("unknown"));
        // A later copy of the world keeps the report.
        let mut later = observed(listed, NOW + 5);
        later.complete_from(&checked);
        assert_eq!(verdict(&later, NOW + 5), json!("healthy"));
    }

    #[test]
    fn an_object_has_the_health_that_the_problems_give_it() {
        let found = json!([{"kind": "Pod", "namespace": "team", "name": "web", "text": "its image is vulnerable"}]);
        let annotations = json!({"coxswain.io/scan-problems": found.to_string()});
        let scanner = json!({"metadata": {"name": "cox-scan", "annotations": annotations}});
        let team = json!({"metadata": {"name": "team"}});
        let world = world(vec![ready_pod(), ("Namespace", scanner), ("Namespace", team)]);
        let verdicts = Verdicts::new(&world, NOW);
        for key in [Key::new("Pod", "team", "web"), Key::new("Namespace", "", "team")] {
            assert_eq!(verdicts.engine().health(&key), Health::Healthy);
            assert_eq!(verdicts.verdict(&key), Verdict::Known(Health::Degraded));
            let chain = verdicts.explain(&key).unwrap();
            assert_eq!((chain.health, chain.root_cause().text.as_str()), (Health::Degraded, "its image is vulnerable"));
        }
    }

    #[test]
    fn a_workload_has_the_problem_that_its_pod_is_blamed_for() {
        let found = json!([{"kind": "Pod", "namespace": "team", "name": "web", "text": "it fails requests"}]);
        let annotations = json!({"coxswain.io/scan-problems": found.to_string()});
        let scanner = json!({"metadata": {"name": "cox-scan", "annotations": annotations}});
        let set = json!({"metadata": {"namespace": "team", "name": "db", "uid": "2"}});
        let (kind, mut pod) = ready_pod();
        pod["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "2", "controller": true}]);
        let world = world(vec![(kind, pod), ("StatefulSet", set), ("Namespace", scanner)]);
        assert_eq!(Verdicts::new(&world, NOW).health(&Key::new("StatefulSet", "team", "db")), Health::Degraded);
    }

    #[test]
    fn an_app_has_the_problems_of_its_objects() {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let app = json!({"metadata": {"namespace": "team", "name": "shop"}, "status": status});
        let labels = json!({"delivery.coxswain.io/name": "shop", "delivery.coxswain.io/namespace": "team"});
        let metadata = json!({"namespace": "team", "name": "shop", "labels": labels});
        let service = json!({"metadata": metadata, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
        let world = world(vec![(APP, app), ("Service", service)]);
        let verdicts = Verdicts::new(&world, NOW);
        let of = |kind| verdicts.health(&Key::new(kind, "team", "shop"));
        assert!(of("Service").is_problem());
        assert_eq!(of(APP), of("Service"));
    }
}
