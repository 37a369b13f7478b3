//! Property test: drives the planner and [`Pending`] with random edits, Pod events, refused writes, restarts and caches
//! that lag.

use std::collections::HashSet;
use std::sync::Arc;

use fastrand::Rng;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use serde_json::json;

use super::{details, exit_rule, validate};
use crate::job::backoff::Backoff;
use crate::job::indexes::Indexes;
use crate::job::pending::{Pending, Source, Write};
use crate::job::plan::{Observed, plan};
use crate::job::pod::{Exit, NewPod, is_tracked};
use crate::job::{SUSPENDED, is_finished};
use crate::pods::{Phase, Pod};
use crate::workload_tests::Cached;

const SEEDS: u64 = 400;
const RANDOM_STEPS: usize = 200;
const MAX_FINAL_ROUNDS: usize = 100;
const IGNORED_EXIT_CODE: i32 = 3;

struct World {
    seed: u64,
    rng: Rng,
    now: Timestamp,
    job: Cached<Job>,
    pods: Cached<Vec<Arc<Pod>>>,
    pending: Pending,
    backoff: Option<Backoff>,
    created: usize,
    /// The UIDs that have entered `status.uncountedTerminatedPods`.
    recorded_succeeded: HashSet<String>,
    recorded_failed: HashSet<String>,
    /// The Pods that ended on their own while they were tracked. Each must be counted.
    ended: Vec<Pod>,
}

fn spec_of(job: &Job) -> &JobSpec {
    job.spec.as_ref().unwrap()
}

fn status_of(job: &Job) -> &JobStatus {
    job.status.as_ref().unwrap()
}

fn is_indexed(job: &Job) -> bool {
    spec_of(job).completion_mode.is_some()
}

fn index_of(pod: &Pod) -> Option<i32> {
    pod.job.as_ref().unwrap().index
}

/// Whether the Job's outcome is fixed. It then no longer waits for the results of the Pods that it sees running.
fn is_decided(status: &JobStatus) -> bool {
    status.conditions.iter().flatten().any(|condition| condition.type_ != SUSPENDED)
}

/// The UIDs of succeeded and of failed Pods that are not counted yet.
fn uncounted(status: &JobStatus) -> [Vec<String>; 2] {
    let lists = status.uncounted_terminated_pods.clone().unwrap_or_default();
    [lists.succeeded, lists.failed].map(Option::unwrap_or_default)
}

fn random_job(rng: &mut Rng) -> Job {
    let mut spec = json!({"parallelism": rng.i32(1..=4), "backoffLimit": rng.choice([2, 99]), "template": {},
        "activeDeadlineSeconds": rng.choice([None, None, None, Some(900)])});
    let is_indexed = rng.bool();
    if is_indexed || rng.u8(..4) > 0 {
        spec["completions"] = rng.i32(1..=8).into();
    }
    if is_indexed {
        spec["completionMode"] = "Indexed".into();
        spec["backoffLimitPerIndex"] = json!(rng.choice([None, Some(0), Some(2)]));
        spec["successPolicy"] = json!((rng.u8(..4) == 0).then(|| json!({"rules": [{"succeededCount": 3}]})));
    }
    match rng.u8(..3) {
        0 => spec["podReplacementPolicy"] = "Failed".into(),
        1 => spec["podFailurePolicy"] = json!({"rules": [exit_rule("Ignore", IGNORED_EXIT_CODE)]}),
        _ => {}
    }
    serde_json::from_value(json!({"metadata": {"name": "job", "resourceVersion": "0"}, "spec": spec, "status": {}}))
        .unwrap()
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        Self {
            seed,
            job: Cached::new(random_job(&mut rng)),
            rng,
            now: "2026-01-01T00:00:00Z".parse().unwrap(),
            pods: Cached::new(Vec::new()),
            pending: Pending::default(),
            backoff: None,
            created: 0,
            recorded_succeeded: HashSet::new(),
            recorded_failed: HashSet::new(),
            ended: Vec::new(),
        }
    }

    fn write_job(&mut self) -> &mut Job {
        let job = self.job.write();
        let version: u64 = job.metadata.resource_version.as_ref().unwrap().parse().unwrap();
        job.metadata.resource_version = Some((version + 1).to_string());
        job
    }

    /// Edits a Pod if it exists. As in the API server, a deleted Pod is gone once it has stopped and has no finalizer.
    fn write_pod(&mut self, name: &str, edit: impl FnOnce(&mut Pod)) {
        let pods = self.pods.write();
        if let Some(pod) = pods.iter_mut().find(|pod| pod.name == name) {
            edit(Arc::make_mut(pod));
        }
        pods.retain(|pod| pod.deletion.is_none() || !pod.is_terminal() || is_tracked(pod));
    }

    fn delete(&mut self, name: &str) {
        let now = self.now;
        self.write_pod(name, |pod| {
            pod.deletion = Some(now);
            details(pod).finished.get_or_insert(now);
        });
    }

    fn exit(&mut self, pod: &Pod, code: i32) {
        let mut ended = pod.clone();
        ended.phase = if code == 0 { Phase::Succeeded } else { Phase::Failed };
        details(&mut ended).finished = Some(self.now);
        details(&mut ended).exits = (code != 0).then(|| Exit { container: "c".into(), code }).into_iter().collect();
        let is_ignored = code == IGNORED_EXIT_CODE && spec_of(self.job.stored()).pod_failure_policy.is_some();
        if pod.deletion.is_none() && is_tracked(pod) && !is_ignored && !is_decided(status_of(self.job.stored())) {
            self.ended.push(ended.clone());
        }
        self.write_pod(&pod.name, |pod| *pod = ended);
    }

    fn running(&self) -> Vec<Arc<Pod>> {
        self.pods.stored().iter().filter(|pod| !pod.is_terminal()).cloned().collect()
    }

    fn random_step(&mut self) {
        let running = self.running();
        match (self.rng.u8(..50), self.rng.choice(running)) {
            (0, _) => self.write_job().spec.as_mut().unwrap().suspend = Some(self.rng.u8(..3) == 0),
            (1, _) => self.write_job().spec.as_mut().unwrap().parallelism = Some(self.rng.i32(0..=4)),
            (2, _) => {
                // A restart: the informers list again, and the controller's memory is lost.
                (self.pending, self.backoff) = (Pending::default(), None);
                self.job.catch_up();
                self.pods.catch_up();
            }
            (3 | 4, Some(pod)) => self.delete(&pod.name),
            (5..=13, Some(pod)) => {
                let code = self.rng.choice([0, 0, 0, 1, IGNORED_EXIT_CODE]).unwrap();
                self.exit(&pod, code);
            }
            (14..=20, _) => self.now += SignedDuration::from_secs(30),
            _ => {
                self.job.advance(&mut self.rng);
                self.pods.advance(&mut self.rng);
                self.sync(15);
            }
        }
    }

    /// Follows `sync.rs`.
    fn sync(&mut self, refused_percent: u8) {
        let (job, pods) = (self.job.cached().clone(), self.pods.cached().clone());
        if is_finished(&job)
            || !self.pending.is_job_current(job.metadata.resource_version.as_deref())
            || self.pending.source(pods.iter().map(Arc::as_ref)) != Source::Cache
        {
            return;
        }
        let mut refusals = self.rng.fork();
        let mut is_accepted = || refusals.u8(..100) >= refused_percent;
        let (spec, status) = (spec_of(&job), status_of(&job));
        let observed = Observed { spec, status, is_deleting: false, pods: &pods, backoff: self.backoff };
        let mut plan = plan(&observed, self.now);
        if plan.status == *status {
            self.backoff = Some(plan.backoff);
        } else if !self.job.is_current() {
            return;
        } else if is_accepted() {
            self.write_status(plan.status.clone());
            self.backoff = Some(plan.backoff);
        } else {
            plan.drop_dependent_writes();
        }
        for pod in plan.untrack.iter().filter(|_| is_accepted()) {
            self.untrack(pod);
        }
        for pod in &plan.discard {
            let is_unchanged = self.pods.stored().iter().any(|stored| Arc::ptr_eq(stored, pod));
            if is_tracked(pod) && is_unchanged && is_accepted() {
                self.untrack(pod);
            } else if is_tracked(pod) {
                continue;
            }
            plan.delete.push(Arc::clone(pod));
        }
        for pod in plan.delete.iter().filter(|_| is_accepted()) {
            self.delete(&pod.name);
            self.pending.wrote_pod(&pod.name, Write::Delete);
        }
        for new in plan.create.iter().take_while(|_| is_accepted()) {
            self.create(&job, *new);
        }
    }

    fn untrack(&mut self, pod: &Pod) {
        self.write_pod(&pod.name, |pod| details(pod).tracked = false);
        self.pending.wrote_pod(&pod.name, Write::Untrack);
    }

    fn create(&mut self, job: &Job, new: NewPod) {
        let (spec, context) = (spec_of(job), format!("seed {}: {new:?}", self.seed));
        let mut occupying = self.running();
        if spec.pod_replacement_policy.is_none() && spec.pod_failure_policy.is_none() {
            occupying.retain(|pod| pod.is_active());
        }
        assert!(spec.suspend != Some(true), "{context} while the Job is suspended");
        assert!(occupying.len() < usize::try_from(spec.parallelism.unwrap()).unwrap(), "{context} exceeds parallelism");
        if let Some(index) = new.index {
            assert!(occupying.iter().all(|pod| index_of(pod) != new.index), "{context} runs its index twice");
            let status = status_of(self.job.stored());
            let finished = [&status.completed_indexes, &status.failed_indexes];
            let is_listed = |text: &Option<String>| Indexes::parse(text.as_deref(), i32::MAX).contains(index);
            assert!(!finished.into_iter().any(is_listed), "{context} repeats a finished index");
        }
        self.created += 1;
        let (name, mut pod) = (self.created.to_string(), new.build(job));
        (pod.metadata.name, pod.metadata.uid) = (Some(name.clone()), Some(name.clone()));
        self.pods.write().push(Arc::new(serde_json::from_value(serde_json::to_value(pod).unwrap()).unwrap()));
        self.pending.wrote_pod(&name, Write::Create);
    }

    /// Checks that the counters are exactly the Pods that were recorded, and that none is recorded twice.
    fn write_status(&mut self, status: JobStatus) {
        let (seed, job) = (self.seed, self.job.stored());
        validate(&json!(job.spec), status_of(job), &status);
        let ([old_succeeded, old_failed], [succeeded, failed]) = (uncounted(status_of(job)), uncounted(&status));
        for uid in succeeded.iter().filter(|uid| !old_succeeded.contains(uid)) {
            let is_new = !self.recorded_failed.contains(uid) && self.recorded_succeeded.insert(uid.clone());
            assert!(is_new, "seed {seed}: Pod {uid} is counted twice");
        }
        for uid in failed.iter().filter(|uid| !old_failed.contains(uid)) {
            let is_new = !self.recorded_succeeded.contains(uid) && self.recorded_failed.insert(uid.clone());
            assert!(is_new, "seed {seed}: Pod {uid} is counted twice");
        }
        let total = |counter: Option<i32>, list: &[String]| usize::try_from(counter.unwrap_or(0)).unwrap() + list.len();
        assert_eq!(total(status.failed, &failed), self.recorded_failed.len(), "seed {seed}");
        if !is_indexed(job) {
            assert_eq!(total(status.succeeded, &succeeded), self.recorded_succeeded.len(), "seed {seed}");
        }
        if is_decided(&status) && !is_decided(status_of(job)) {
            let is_seen = |pod: &Pod| !self.pods.cached().iter().any(|seen| seen.uid == pod.uid && !seen.is_terminal());
            self.ended.retain(is_seen);
        }
        self.write_job().status = Some(status);
        self.pending.wrote_status(self.job.stored().metadata.resource_version.as_deref());
    }

    /// Resumes the Job, lets every Pod succeed and refuses nothing.
    fn finish(&mut self) {
        let spec = self.write_job().spec.as_mut().unwrap();
        (spec.suspend, spec.parallelism) = (None, Some(2));
        for _ in 0..MAX_FINAL_ROUNDS {
            self.job.catch_up();
            self.pods.catch_up();
            self.now += SignedDuration::from_mins(1);
            self.sync(0);
            self.running().iter().for_each(|pod| self.exit(pod, 0));
        }
    }

    fn is_counted(&self, pod: &Pod) -> bool {
        let status = status_of(self.job.stored());
        match (pod.phase, index_of(pod)) {
            (Phase::Failed, _) => self.recorded_failed.contains(&*pod.uid),
            (_, None) => self.recorded_succeeded.contains(&*pod.uid),
            (_, Some(index)) => Indexes::parse(status.completed_indexes.as_deref(), i32::MAX).contains(index),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_pod_counts_once_and_every_job_finishes() {
    let mut ended = 0;
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        (0..RANDOM_STEPS).for_each(|_| world.random_step());
        world.finish();
        assert!(is_finished(world.job.stored()), "seed {seed}: {}", json!(world.job.stored()));
        assert!(world.pods.stored().iter().all(|pod| pod.is_terminal() && !is_tracked(pod)), "seed {seed}");
        for pod in &world.ended {
            assert!(world.is_counted(pod), "seed {seed}: Pod {} is not counted", pod.name);
        }
        ended += world.ended.len();
    }
    assert!(ended > 500, "only {ended} results were checked");
}
