//! A property test of the Deployment and ReplicaSet planners, in a simulated cluster with seeded random steps.
//!
//! Each cache lags by a random time, each request is a step of its own, and requests fail or lose their response.
//! The limits are checked whenever a Pod is created or deleted, and every rollout must end.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use fastrand::Rng;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::plan::{self, Set, Write};
use super::tests::{deployment, rolling, template};
use super::unconfirmed::Unconfirmed;
use super::{rollout, status};
use crate::pods::{Phase, Pod};
use crate::replicaset::plan::{self as replica_plan, Manage};

const SEEDS: u64 = 120;
const RANDOM_STEPS: usize = 1500;
const MAX_FINAL_STEPS: usize = 50_000;
/// Pods of this template never become ready.
const BROKEN: usize = 0;

type Sets = BTreeMap<String, Arc<ReplicaSet>>;
/// By the name of their set.
type Pods = BTreeMap<String, Vec<Arc<Pod>>>;

/// Every state that something has had, and how far the cache of each controller has followed.
struct History<T> {
    states: Vec<T>,
    deployment_cache: usize,
    replica_cache: usize,
}

impl<T: Clone> History<T> {
    fn new(first: T) -> Self {
        Self { states: vec![first], deployment_cache: 0, replica_cache: 0 }
    }

    fn live(&self) -> &T {
        self.states.last().unwrap()
    }

    fn change(&mut self) -> &mut T {
        self.states.push(self.live().clone());
        self.states.last_mut().unwrap()
    }

    fn advance_a_cache(&mut self, rng: &mut Rng) {
        let cache = if rng.bool() { &mut self.deployment_cache } else { &mut self.replica_cache };
        *cache = rng.usize(*cache..self.states.len());
    }
}

/// The requests that remain of one reconcile of a ReplicaSet.
struct Reconcile {
    set: Arc<ReplicaSet>,
    pods: Vec<Arc<Pod>>,
    to_create: usize,
    to_delete: Vec<Arc<Pod>>,
    deleted: Vec<Arc<Pod>>,
}

struct Cluster {
    seed: u64,
    rng: Rng,
    now: Timestamp,
    deployment: History<Arc<Deployment>>,
    sets: History<Sets>,
    pods: History<Pods>,
    blank_pod: Pod,
    /// The Deployment controller's remaining requests.
    writes: VecDeque<Write>,
    unconfirmed: Unconfirmed,
    reconciles: BTreeMap<String, Reconcile>,
    /// The state of the Pods that the ReplicaSet controller's cache must reach, by set.
    expectations: BTreeMap<String, usize>,
    /// Whether the seed scales, pauses and changes the strategy. Proportional scaling ignores availability.
    is_scaled: bool,
    /// The highest `replicas` plus `maxSurge` so far.
    max_pods: i32,
    /// The Pods that must stay available. Zero until the first rollout is complete.
    min_available: i32,
}

fn strategy(rng: &mut Rng) -> Value {
    let limits = [(1, 0), (1, 0), (0, 1), (1, 1), (2, 0), (3, 2), (10, 0)];
    limits.get(rng.usize(..=limits.len())).map_or(json!({"type": "Recreate"}), |limits| rolling(limits.0, limits.1))
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut first = deployment(1, rng.i32(1..=6), strategy(&mut rng));
        let spec = &mut first.spec;
        spec.min_ready_seconds = rng.choice([0, 0, 2]);
        spec.revision_history_limit = rng.choice([0, 1, 10]);
        Self {
            seed,
            is_scaled: rng.bool(),
            rng,
            now: Timestamp::UNIX_EPOCH,
            max_pods: rollout::max_pods(&first),
            min_available: 0,
            deployment: History::new(Arc::new(first)),
            sets: History::new(Sets::new()),
            pods: History::new(Pods::new()),
            blank_pod: serde_json::from_value(json!({"metadata": {}})).unwrap(),
            writes: VecDeque::new(),
            unconfirmed: Unconfirmed::default(),
            reconciles: BTreeMap::new(),
            expectations: BTreeMap::new(),
        }
    }

    fn count(&self, wanted: impl Fn(&Pod) -> bool) -> i32 {
        i32::try_from(self.pods.live().values().flatten().filter(|pod| wanted(pod)).count()).unwrap()
    }

    fn is_available(&self, pod: &Pod) -> bool {
        let min_ready = self.deployment.live().spec.min_ready_seconds.unwrap();
        pod.is_active() && pod.availability(min_ready, self.now).is_ok()
    }

    fn user_step(&mut self) {
        let deployment = Arc::make_mut(self.deployment.change());
        *deployment.metadata.generation.as_mut().unwrap() += 1;
        // Half of the seeds also start and end canaries.
        if self.seed % 2 == 1 {
            let id = self.rng.bool().then(|| self.rng.u32(..).to_string());
            deployment.metadata.annotations = id.map(|id| [(canary::ANNOTATION.to_owned(), id)].into());
        }
        let spec = &mut deployment.spec;
        match self.rng.u8(..if self.is_scaled { 6 } else { 1 }) {
            0 | 1 => spec.template = serde_json::from_value(template(self.rng.usize(..4))).unwrap(),
            2 | 3 => spec.replicas = Some(self.rng.i32(0..=7)),
            4 => spec.paused = Some(spec.paused != Some(true)),
            // Changing the type would allow Pods of two sets under Recreate.
            _ => spec.strategy.as_mut().unwrap().rolling_update.iter_mut().for_each(|limits| {
                *limits = serde_json::from_value(json!({"maxSurge": self.rng.i32(0..4), "maxUnavailable": 1})).unwrap();
            }),
        }
        self.max_pods = self.max_pods.max(rollout::max_pods(deployment));
    }

    fn system_step(&mut self) {
        self.now += SignedDuration::from_millis(20);
        match self.rng.u8(..14) {
            0 => self.deployment.advance_a_cache(&mut self.rng),
            1 | 2 => self.sets.advance_a_cache(&mut self.rng),
            3 | 4 => self.pods.advance_a_cache(&mut self.rng),
            5..=7 => match self.writes.pop_front() {
                Some(write) => self.send(write),
                None => self.plan_deployment(),
            },
            8..=11 => self.replica_set_step(),
            _ => self.kubelet_step(),
        }
    }

    fn plan_deployment(&mut self) {
        let cache = &self.sets.states[self.sets.deployment_cache];
        let mut sets: Vec<_> = cache.values().cloned().collect();
        for name in self.unconfirmed.stale(|name| cache.get(name).cloned()) {
            self.unconfirmed.replace(&mut sets, &name, self.sets.live().get(&name).cloned());
        }
        let pods = &self.pods.states[self.pods.deployment_cache];
        let with_pods = |set: Arc<ReplicaSet>| {
            let own = pods.get(&set.name_any()).map_or(&[][..], Vec::as_slice);
            Set::new(set, own, self.now)
        };
        let deployment = &self.deployment.states[self.deployment.deployment_cache];
        let plan =
            plan::plan(deployment, sets.into_iter().map(with_pods).collect(), crate::sleep::Sleep::Never, self.now);
        let is_current = Arc::ptr_eq(deployment, self.deployment.live());
        if let Some(updated) = plan.updated.filter(|_| is_current && plan.writes.is_empty()) {
            *self.deployment.change() = Arc::new(updated);
        }
        self.writes = plan.writes.into();
    }

    fn send(&mut self, write: Write) {
        let (Write::Create(set) | Write::Update { set, .. } | Write::Delete(set)) = &write;
        let (name, mut set) = (set.name_any(), ReplicaSet::clone(set));
        self.unconfirmed.sending(&set);
        let stored = self.sets.live().get(&name).cloned();
        let is_conflict = match &write {
            Write::Delete(_) => stored.as_ref().and_then(|stored| stored.uid()) != set.uid(),
            _ => stored.as_ref().and_then(|stored| stored.resource_version()) != set.resource_version(),
        };
        if is_conflict || self.rng.u8(..20) == 0 {
            return self.writes.clear();
        }
        match (write, stored) {
            (Write::Delete(_), _) => return drop(self.sets.change().remove(&name)),
            (_, Some(stored)) => *set.metadata.generation.as_mut().unwrap() += i64::from(stored.spec != set.spec),
            (_, None) => {
                set.metadata.uid = Some(self.sets.states.len().to_string());
                set.metadata.generation = Some(1);
                set.metadata.creation_timestamp = Some(Time(self.now));
            }
        }
        let set = self.store(set);
        match self.rng.u8(..20) {
            0 => self.writes.clear(),
            _ => self.unconfirmed.stored(&set),
        }
    }

    fn store(&mut self, mut set: ReplicaSet) -> Arc<ReplicaSet> {
        set.metadata.resource_version = Some(self.sets.states.len().to_string());
        let set = Arc::new(set);
        self.sets.change().insert(set.name_any(), Arc::clone(&set));
        set
    }

    fn replica_set_step(&mut self) {
        let cache = &self.sets.states[self.sets.replica_cache];
        let Some(set) = self.rng.choice(cache.values()).cloned() else { return };
        let name = set.name_any();
        let Some(mut reconcile) = self.reconciles.remove(&name) else { return self.plan_replica_set(set) };
        if reconcile.to_create > 0 {
            reconcile.to_create -= 1;
            self.create_pod(&reconcile.set);
        } else if let Some(pod) = reconcile.to_delete.pop() {
            if self.rng.u8(..10) > 0 {
                self.delete_pod(&name, &pod);
                reconcile.deleted.push(pod);
            }
        } else {
            let pods = replica_plan::after_deletions(reconcile.pods, &reconcile.deleted, self.now);
            let status = Some(replica_plan::status(&reconcile.set, &pods, None, self.now).0);
            let is_current = self.sets.live().get(&name).is_some_and(|live| Arc::ptr_eq(live, &reconcile.set));
            if is_current && status != reconcile.set.status {
                self.store(ReplicaSet { status, ..ReplicaSet::clone(&reconcile.set) });
            }
            return;
        }
        self.expectations.insert(name.clone(), self.pods.states.len() - 1);
        self.reconciles.insert(name, reconcile);
    }

    fn plan_replica_set(&mut self, set: Arc<ReplicaSet>) {
        let name = set.name_any();
        if self.expectations.get(&name).is_some_and(|expected| *expected > self.pods.replica_cache) {
            return;
        }
        let pods = self.pods.states[self.pods.replica_cache].get(&name).cloned().unwrap_or_default();
        let active = pods.iter().filter(|pod| pod.is_active()).cloned().collect();
        let related = replica_plan::Related { pods: pods.clone(), ..Default::default() };
        let (to_create, to_delete) = match replica_plan::manage(&set, active, &related, self.now) {
            Manage::Nothing => (0, Vec::new()),
            Manage::Create(count) => (count, Vec::new()),
            Manage::Delete(victims) => (0, victims),
        };
        self.reconciles.insert(name, Reconcile { set, pods, to_create, to_delete, deleted: Vec::new() });
    }

    fn create_pod(&mut self, set: &ReplicaSet) {
        let (name, mut pod) = (set.name_any(), self.blank_pod.clone());
        pod.uid = self.pods.states.len().to_string().into();
        pod.name = set.labels()["version"].as_str().into();
        pod.node = self.rng.choice(["a", "b", "c"]).unwrap().into();
        pod.created = Some(self.now);
        self.pods.change().entry(name.clone()).or_default().push(Arc::new(pod));
        let active = self.count(Pod::is_active);
        assert!(active <= self.max_pods, "seed {}: {active} Pods exceed maxSurge", self.seed);
        let is_alone = self.pods.live().iter().all(|(other, pods)| *other == name || pods.is_empty());
        assert!(is_alone || rollout::is_rolling(self.deployment.live()), "seed {}: Recreate overlaps", self.seed);
    }

    fn delete_pod(&mut self, set: &str, pod: &Pod) {
        let mut pods = self.pods.change().get_mut(set).unwrap().iter_mut();
        Arc::make_mut(pods.find(|other| other.uid == pod.uid).unwrap()).deletion = Some(self.now);
        let available = self.count(|pod| self.is_available(pod));
        assert!(available >= self.min_available, "seed {}: {available} Pods break maxUnavailable", self.seed);
    }

    fn kubelet_step(&mut self) {
        let is_due = |pod: &Pod| pod.deletion.is_some() || (!pod.ready && pod.name != BROKEN.to_string());
        let mut due = Vec::new();
        for (set, pods) in self.pods.live() {
            due.extend((0..pods.len()).filter(|index| is_due(&pods[*index])).map(|index| (set.clone(), index)));
        }
        let Some((set, index)) = self.rng.choice(due) else { return };
        let pods = self.pods.change().get_mut(&set).unwrap();
        if pods[index].deletion.is_some() {
            pods.remove(index);
        } else {
            let pod = Arc::make_mut(&mut pods[index]);
            (pod.phase, pod.ready, pod.turned) = (Phase::Running, true, Some(self.now));
        }
    }

    /// Whether the status says that the rollout is complete, and the Pods agree.
    fn is_complete(&self, version: usize) -> bool {
        let deployment = self.deployment.live();
        let replicas = rollout::replicas(deployment);
        deployment.status.as_ref().is_some_and(|status| status::is_complete(deployment, status))
            && status::progressing(deployment).and_then(|it| it.reason.as_deref()) == Some("NewReplicaSetAvailable")
            && self.count(|_| true) == replicas
            && self.count(|pod| self.is_available(pod) && pod.name == version.to_string()) == replicas
    }

    fn finish(&mut self, version: usize) {
        let has_ended = (0..MAX_FINAL_STEPS).any(|_| {
            self.system_step();
            self.is_complete(version)
        });
        assert!(
            has_ended,
            "seed {}: the rollout does not end: {}",
            self.seed,
            json!(self.sets.live().values().map(|set| &**set).collect::<Vec<_>>())
        );
    }
}

#[test]
fn rollouts_keep_their_limits_and_end() {
    for seed in 0..SEEDS {
        let mut cluster = Cluster::new(seed);
        cluster.finish(1);
        let first = Arc::clone(cluster.deployment.live());
        if !cluster.is_scaled && rollout::is_rolling(&first) {
            cluster.min_available = rollout::replicas(&first) - rollout::max_unavailable(&first);
        }
        let pace = cluster.rng.usize(10..300);
        for _ in 0..RANDOM_STEPS {
            if cluster.rng.usize(..pace) == 0 { cluster.user_step() } else { cluster.system_step() }
        }
        let version = cluster.rng.usize(1..4);
        let last = Arc::make_mut(cluster.deployment.change());
        *last.metadata.generation.as_mut().unwrap() += 1;
        last.annotations_mut().remove(canary::ANNOTATION);
        let spec = &mut last.spec;
        (spec.paused, spec.template) = (None, serde_json::from_value(template(version)).unwrap());
        cluster.finish(version);
    }
}

#[test]
fn a_canary_is_one_replica_beside_the_old_ones_until_it_passes() {
    for seed in 0..SEEDS / 4 {
        let mut cluster = Cluster::new(seed);
        cluster.finish(1);
        let mut change = |edit: &dyn Fn(&mut Deployment)| {
            let deployment = Arc::make_mut(cluster.deployment.change());
            *deployment.metadata.generation.as_mut().unwrap() += 1;
            edit(deployment);
            (0..RANDOM_STEPS).for_each(|_| {
                cluster.max_pods = cluster.max_pods.max(rollout::max_pods(cluster.deployment.live()));
                cluster.system_step();
            });
            let live = cluster.deployment.live();
            let is_held = live
                .status
                .iter()
                .flat_map(|it| it.conditions.iter().flatten())
                .any(|it| it.type_.as_deref() == Some(canary::CONDITION));
            let pods = [1, 2, 3].map(|version| cluster.count(|pod| pod.is_active() && pod.name == version.to_string()));
            let old = rollout::replicas(live).min(rollout::max_pods(live) - 1);
            (rollout::is_rolling(live) && old > 0).then_some((is_held, pods, old))
        };
        let start = |version: usize| {
            move |deployment: &mut Deployment| {
                deployment.spec.template = serde_json::from_value(template(version)).unwrap();
                deployment.annotations_mut().insert(canary::ANNOTATION.to_owned(), version.to_string());
            }
        };
        if let Some((is_held, pods, old)) = change(&start(2)) {
            assert_eq!((is_held, pods), (true, [old, 1, 0]), "seed {seed}");
            let (is_held, pods, old) = change(&start(3)).unwrap();
            assert_eq!((is_held, pods), (true, [old, 0, 1]), "seed {seed}: a second release");
            for replicas in [7, 2] {
                let (is_held, pods, old) = change(&|deployment| deployment.spec.replicas = Some(replicas)).unwrap();
                assert_eq!((is_held, pods), (true, [old, 0, 1]), "seed {seed}: scaled to {replicas}");
            }
            change(&|deployment| drop(deployment.annotations_mut().remove(canary::ANNOTATION)));
            cluster.finish(3);
        } else {
            cluster.finish(2);
        }
    }
}
