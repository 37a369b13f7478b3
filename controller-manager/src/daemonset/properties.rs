//! Property test: drives the planner with random template changes, taints, Pod events, refused writes and caches that
//! lag.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use client::Lookup as _;
use fastrand::Rng;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use super::backoff::Backoff;
use super::plan::{Cause, State};
use crate::history::DAEMON_SET_HASH_LABEL as HASH_LABEL;
use crate::pods::{Phase, Pod};
use crate::workload_tests::Cached;

const SEEDS: u64 = 300;
const RANDOM_STEPS: usize = 400;
const MAX_FINAL_ROUNDS: usize = 200;
const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
const MIN_READY_SECONDS: i32 = 2;

#[derive(Clone, Default)]
struct Pods {
    all: Vec<Arc<Pod>>,
    /// How many Pods have been taken down by something other than the controller.
    disruptions: usize,
}

struct World {
    seed: u64,
    rng: Rng,
    now: Timestamp,
    set: DaemonSet,
    surges: bool,
    /// `maxSurge` or `maxUnavailable`.
    limit: usize,
    hash: Cached<String>,
    nodes: Cached<Vec<Arc<Node>>>,
    pods: Cached<Pods>,
    backoff: Backoff,
    created: usize,
    rolled: usize,
}

fn node(name: &str, effect: Option<&str>) -> Arc<Node> {
    let taints = effect.map(|effect| json!([{"key": "k", "effect": effect}]));
    Arc::new(serde_json::from_value(json!({"metadata": {"name": name}, "spec": {"taints": taints}})).unwrap())
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let (surges, limit) = (rng.bool(), rng.usize(1..=3));
        let (max_surge, max_unavailable) = if surges { (limit, 0) } else { (0, limit) };
        let spec = json!({"minReadySeconds": MIN_READY_SECONDS, "template": {"spec": {}},
            "updateStrategy": {"rollingUpdate": {"maxSurge": max_surge, "maxUnavailable": max_unavailable}}});
        Self {
            seed,
            rng,
            now: Timestamp::UNIX_EPOCH,
            set: serde_json::from_value(json!({"spec": spec})).unwrap(),
            surges,
            limit,
            hash: Cached::new("0".to_owned()),
            nodes: Cached::new(NODES.map(|name| node(name, None)).into()),
            pods: Cached::new(Pods::default()),
            backoff: Backoff::default(),
            created: 0,
            rolled: 0,
        }
    }

    /// What a kubelet does next: it removes a deleted Pod, or makes a Pod ready.
    fn run_pod(&mut self, position: usize) {
        let pod = &self.pods.stored().all[position];
        if pod.deletion.is_some() {
            self.pods.write().all.remove(position);
        } else if pod.is_active() && !pod.ready {
            let pod = Arc::make_mut(&mut self.pods.write().all[position]);
            (pod.phase, pod.ready, pod.turned) = (Phase::Running, true, Some(self.now));
        }
    }

    fn disrupt_pod(&mut self, position: usize) {
        let pods = self.pods.write();
        pods.disruptions += 1;
        let pod = Arc::make_mut(&mut pods.all[position]);
        match self.rng.u8(..4) {
            0 => pod.ready = false,
            1 => (pod.phase, pod.ready) = (Phase::Failed, false),
            2 => (pod.phase, pod.ready) = (Phase::Succeeded, false),
            _ => pod.deletion = Some(self.now),
        }
    }

    fn random_step(&mut self) {
        let position = self.rng.choice(0..self.pods.stored().all.len());
        match (self.rng.u8(..80), position) {
            (0, _) => *self.hash.write() = self.rng.u8(..3).to_string(),
            (1, _) => {
                let effect = self.rng.choice([None, None, None, Some("NoSchedule"), Some("NoExecute")]).unwrap();
                let position = self.rng.usize(..NODES.len());
                self.nodes.write()[position] = node(NODES[position], effect);
            }
            (2 | 3, Some(position)) => self.disrupt_pod(position),
            (4..=45, Some(position)) => self.run_pod(position),
            (46..=53, _) => self.now += SignedDuration::from_secs(1),
            _ => {
                self.hash.advance(&mut self.rng);
                self.nodes.advance(&mut self.rng);
                self.pods.advance(&mut self.rng);
                self.reconcile(10);
            }
        }
    }

    /// Plans from the caches once they show the controller's own Pod writes, as its expectations ensure.
    fn reconcile(&mut self, refused_percent: u8) {
        if !self.pods.shows_mark() {
            return;
        }
        let (set, hash, pods) = (self.set.clone(), self.hash.cached().clone(), self.pods.cached().clone());
        let mut nodes = self.nodes.cached().clone();
        self.backoff.sort_nodes(&mut nodes);
        let actions = State::new(&set, &hash, &nodes, &pods.all, self.now).actions(&self.backoff, |_| false);
        // No controller can take into account a disruption that it has not seen.
        let knows_disruptions = pods.disruptions == self.pods.stored().disruptions;
        for node in actions.create {
            if self.rng.u8(..100) < refused_percent {
                self.backoff.record_failed_write(node, self.now);
                break;
            }
            self.check_creation(node, &pods);
            self.create(node, &hash);
        }
        for (pod, cause) in actions.delete {
            if cause == Cause::Failed {
                self.backoff.record(&pod.node, self.now);
            }
            let position = self.pods.stored().all.iter().position(|other| other.name == pod.name);
            let Some(position) = position.filter(|_| self.rng.u8(..100) >= refused_percent) else { continue };
            Arc::make_mut(&mut self.pods.write().all[position]).deletion = Some(self.now);
            self.pods.mark();
            if knows_disruptions && cause == Cause::Outdated && self.is_available(pod) {
                self.check_update(pod);
            }
        }
    }

    fn create(&mut self, node: &str, hash: &str) {
        self.created += 1;
        let metadata = json!({"name": format!("{:04}", self.created), "labels": {HASH_LABEL: hash}});
        let pod = serde_json::from_value(json!({"metadata": metadata, "spec": {"nodeName": node}})).unwrap();
        self.pods.write().all.push(Arc::new(pod));
        self.pods.mark();
    }

    fn is_available(&self, pod: &Pod) -> bool {
        pod.is_active() && pod.availability(MIN_READY_SECONDS, self.now).is_ok()
    }

    fn stored_on(&self, node: &str) -> Vec<&Pod> {
        self.pods.stored().all.iter().map(Arc::as_ref).filter(|pod| pod.node == node).collect()
    }

    /// The nodes without a taint, as far as the controller knows.
    fn eligible(&self) -> Vec<&str> {
        let untainted = self.nodes.cached().iter().filter(|node| node.spec.as_ref().unwrap().taints.is_none());
        untainted.map(|node| node.metadata.name.as_deref().unwrap()).collect()
    }

    /// Checks a creation that is about to happen. `seen` are the Pods that it was planned from.
    fn check_creation(&self, node: &str, seen: &Pods) {
        let context = format!("seed {}: a creation on {node}", self.seed);
        assert!(self.eligible().contains(&node), "{context}, which is tainted");
        if !self.surges {
            assert!(self.stored_on(node).iter().all(|pod| pod.is_terminal()), "{context} beside a running Pod");
            return;
        }
        let active = |node: &str| self.stored_on(node).iter().filter(|pod| pod.is_active()).count();
        assert!(active(node) < 2, "{context} beside two Pods");
        // The replacement of an unavailable Pod is exempt from the limit.
        let is_served = |node: &str| seen.all.iter().any(|pod| pod.node == node && self.is_available(pod));
        if is_served(node) {
            let surging = NODES.into_iter().filter(|node| is_served(node) && active(node) > 1).count();
            assert!(surging < self.limit, "{context} exceeds maxSurge");
        }
    }

    /// Checks the state after the rollout has deleted an available Pod.
    fn check_update(&mut self, deleted: &Pod) {
        let context = format!("seed {}: a deletion on {}", self.seed, deleted.node);
        let is_served = |node: &str| self.stored_on(node).iter().any(|pod| self.is_available(pod));
        let eligible = self.eligible();
        if self.surges {
            assert!(!eligible.contains(&deleted.node.as_str()) || is_served(&deleted.node), "{context} leaves no Pod");
        } else {
            let unavailable = eligible.iter().filter(|node| !is_served(node)).count();
            assert!(unavailable <= self.limit, "{context} exceeds maxUnavailable");
        }
        self.rolled += 1;
    }

    /// Lets every Pod run and refuses nothing, until nothing changes.
    fn finish(&mut self) {
        self.hash.catch_up();
        self.nodes.catch_up();
        for _ in 0..MAX_FINAL_ROUNDS {
            self.pods.catch_up();
            self.now += SignedDuration::from_hours(1);
            self.reconcile(0);
            (0..self.pods.stored().all.len()).rev().for_each(|position| self.run_pod(position));
            if self.pods.is_current() {
                return;
            }
        }
    }
}

#[test]
fn rollouts_stay_within_their_limits_and_finish() {
    let mut rolled = 0;
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        (0..RANDOM_STEPS).for_each(|_| world.random_step());
        world.finish();
        assert!(world.pods.is_current(), "seed {seed}: the plans do not converge");
        let (hash, pods) = (world.hash.stored(), &world.pods.stored().all);
        assert!(pods.iter().all(|pod| pod.labels.value(HASH_LABEL) == Some(hash)), "seed {seed}: a Pod is outdated");
        assert!(world.eligible().iter().all(|node| world.stored_on(node).len() == 1), "seed {seed}");
        let status = State::new(&world.set, hash, world.nodes.stored(), pods, world.now).status();
        let counts = [status.number_available, status.updated_number_scheduled].map(Option::unwrap_or_default);
        assert_eq!(counts, [i32::try_from(world.eligible().len()).unwrap(); 2], "seed {seed}");
        rolled += world.rolled;
    }
    assert!(rolled > 500, "only {rolled} updates were checked");
}
