//! Runs plans against a simulated cluster, which validates each status with the API server's rules.

#![allow(clippy::unwrap_used)]

mod properties;

use std::sync::LazyLock;

use k8s_openapi::api::batch::v1::Job;
use serde_json::{Value, json};

use super::*;
use crate::job::pod::{Exit, PodDetails, TRACKING_FINALIZER};

static TABLE: LazyLock<api::Table> = LazyLock::new(api::builtin);

struct World {
    spec: Value,
    status: JobStatus,
    pods: Vec<Pod>,
    backoff: Option<Backoff>,
    is_deleting: bool,
    now: Timestamp,
    events: Vec<String>,
}

fn details(pod: &mut Pod) -> &mut PodDetails {
    pod.job.as_mut().unwrap()
}

fn validate(spec: &Value, old: &JobStatus, new: &JobStatus) {
    let object = |status: &JobStatus| -> api::Object {
        serde_json::from_value(json!({"spec": spec, "status": status})).unwrap()
    };
    let validate = TABLE.rows().find(|row| row.kind == "Job").unwrap().hooks.validate.unwrap();
    let mut errors = api::ErrorList::new();
    validate(&object(new), Some(&object(old)), "status", &mut errors);
    assert!(errors.is_empty(), "{errors:?}");
}

impl World {
    fn new(fields: Value) -> Self {
        let mut spec = json!({"parallelism": 1, "backoffLimit": 6, "template": {}});
        spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        Self {
            spec,
            status: JobStatus::default(),
            pods: Vec::new(),
            backoff: None,
            is_deleting: false,
            now: "2026-01-01T00:00:00Z".parse().unwrap(),
            events: Vec::new(),
        }
    }

    fn started(fields: Value) -> Self {
        let mut world = Self::new(fields);
        world.settle();
        world
    }

    /// Plans, and crashes after `writes` writes. Returns whether there was anything to do.
    fn step(&mut self, writes: usize) -> bool {
        let job: Job = serde_json::from_value(json!({"spec": self.spec, "status": self.status})).unwrap();
        if crate::job::is_finished(&job) {
            return false;
        }
        let pods: Vec<_> = self.pods.iter().cloned().map(Arc::new).collect();
        let (spec, status, is_deleting) = (job.spec.as_ref().unwrap(), &self.status, self.is_deleting);
        let plan = plan(&Observed { spec, status, is_deleting, pods: &pods, backoff: self.backoff }, self.now);
        let mut attempted = 0;
        let mut is_alive = || {
            attempted += 1;
            attempted <= writes
        };
        if plan.status != self.status && is_alive() {
            validate(&self.spec, &self.status, &plan.status);
            self.status = plan.status;
            self.events.extend(plan.events.into_iter().map(|event| event.reason));
        }
        for pod in plan.untrack.iter().chain(&plan.discard).filter(|_| is_alive()) {
            details(&mut self.pods[pod.uid.parse::<usize>().unwrap()]).tracked = false;
        }
        for pod in plan.discard.iter().chain(&plan.delete).filter(|_| is_alive()) {
            self.delete(pod.uid.parse().unwrap());
        }
        for new in plan.create.iter().filter(|_| is_alive()) {
            let mut pod = new.build(&job);
            pod.metadata.uid = Some(self.pods.len().to_string());
            pod.metadata.name = pod.metadata.uid.clone();
            self.pods.push(serde_json::from_value(serde_json::to_value(pod).unwrap()).unwrap());
        }
        self.backoff = (attempted <= writes).then_some(plan.backoff);
        attempted > 0
    }

    fn settle(&mut self) {
        assert!((0..20).any(|_| !self.step(usize::MAX)), "the plans do not converge");
    }

    fn delete(&mut self, pod: usize) {
        self.pods[pod].deletion = Some(self.now);
        details(&mut self.pods[pod]).finished = Some(self.now);
    }

    fn exit(&mut self, pod: usize, code: i32) {
        let pod = &mut self.pods[pod];
        pod.phase = if code == 0 { Phase::Succeeded } else { Phase::Failed };
        details(pod).finished = Some(self.now);
        details(pod).exits = (code != 0).then(|| Exit { container: "c".into(), code }).into_iter().collect();
    }

    fn run(&mut self, script: &str) {
        for step in script.split(", ").filter(|step| !step.is_empty()) {
            let words: Vec<_> = step.split(' ').collect();
            let number = |position: usize| words[position].parse::<i32>().unwrap();
            let pod = || words[1].parse::<usize>().unwrap();
            match words[0] {
                "exit" => self.exit(pod(), number(2)),
                "delete" => self.delete(pod()),
                "restarts" => details(&mut self.pods[pod()]).restarts = number(2),
                "wait" => self.now += SignedDuration::from_secs(number(1).into()),
                "suspend" | "resume" => self.spec["suspend"] = (words[0] == "suspend").into(),
                "parallelism" => self.spec["parallelism"] = number(1).into(),
                "resize" => (self.spec["parallelism"], self.spec["completions"]) = (number(1).into(), number(1).into()),
                "crash" => self.backoff = None,
                other => {
                    assert_eq!(other, "delete-job");
                    self.is_deleting = true;
                }
            }
            self.settle();
        }
    }

    /// The number of Pods ever created, the counters that are not zero, and the conditions that are true.
    fn summary(&self) -> String {
        let status = serde_json::to_value(&self.status).unwrap();
        let fields = ["active", "terminating", "succeeded", "failed", "completedIndexes", "failedIndexes"];
        let shown = fields.into_iter().filter(|key| ![json!(0), json!(""), Value::Null].contains(&status[key]));
        let mut conditions = self.status.conditions.iter().flatten().filter(|condition| condition.status == "True");
        let mut words = vec![format!("pods={}", self.pods.len())];
        words.extend(shown.map(|key| format!("{key}={}", status[key]).replace('"', "")));
        words.extend(conditions.next_back().map(|last| format!("{}:{}", last.type_, last.reason.as_ref().unwrap())));
        words.join(" ")
    }
}

/// Each case is a script and the summary after it.
fn check(spec: &Value, cases: &[(&str, &str)]) {
    for (script, expected) in cases {
        let mut world = World::started(spec.clone());
        world.run(script);
        assert_eq!(world.summary(), *expected, "{script}");
    }
}

#[test]
fn completions_and_parallelism() {
    let cases = [
        ("", "pods=2 active=2"),
        ("exit 0 0, exit 1 0", "pods=3 active=1 succeeded=2"),
        ("exit 0 0, exit 1 0, exit 2 0", "pods=3 succeeded=3 Complete:CompletionsReached"),
        ("parallelism 0, exit 0 137", "pods=2 terminating=1"),
        ("delete-job, exit 0 0", "pods=2 active=1"),
    ];
    check(&json!({"completions": 3, "parallelism": 2}), &cases);
    check(&json!({"completions": 0, "suspend": true}), &[("", "pods=0 Complete:CompletionsReached")]);
}

#[test]
fn a_work_queue_starts_nothing_after_a_success() {
    let cases = [
        ("exit 0 0", "pods=2 active=1 succeeded=1"),
        ("exit 0 0, exit 1 1", "pods=2 succeeded=1 failed=1 Complete:CompletionsReached"),
    ];
    check(&json!({"parallelism": 2}), &cases);
}

#[test]
fn backoff_and_its_limit() {
    let cases = [
        ("exit 0 1, wait 9", "pods=1 failed=1"),
        ("exit 0 1, crash, wait 9", "pods=1 failed=1"),
        ("exit 0 1, wait 10, exit 1 1, wait 19", "pods=2 failed=2"),
        ("exit 0 1, wait 10, exit 1 0, exit 2 1, wait 10", "pods=4 active=1 succeeded=1 failed=2"),
        ("exit 0 1, wait 10, exit 1 1, wait 20, exit 2 1", "pods=3 failed=3 Failed:BackoffLimitExceeded"),
    ];
    check(&json!({"completions": 2, "backoffLimit": 2}), &cases);
    let cases = [
        ("restarts 0 1", "pods=1 active=1"),
        ("restarts 0 2", "pods=1 terminating=1 failed=1 FailureTarget:BackoffLimitExceeded"),
        ("restarts 0 2, exit 0 137", "pods=1 failed=1 Failed:BackoffLimitExceeded"),
    ];
    let template = json!({"spec": {"restartPolicy": "OnFailure", "containers": []}});
    check(&json!({"completions": 1, "backoffLimit": 2, "template": template}), &cases);
}

#[test]
fn replacement_policies() {
    let cases = [("delete 0, wait 10", "pods=2 active=1 terminating=1 failed=1")];
    check(&json!({"completions": 1, "podReplacementPolicy": "TerminatingOrFailed"}), &cases);
    let cases = [
        ("delete 0, wait 10", "pods=1 terminating=1"),
        ("delete 0, exit 0 137, wait 10", "pods=2 active=1 failed=1"),
        ("delete 0, exit 0 0", "pods=1 succeeded=1 Complete:CompletionsReached"),
    ];
    check(&json!({"completions": 1, "podReplacementPolicy": "Failed"}), &cases);
}

#[test]
fn suspension_resets_the_deadline() {
    let cases = [
        ("wait 29", "pods=1 active=1"),
        ("wait 30, exit 0 137", "pods=1 failed=1 Failed:DeadlineExceeded"),
        ("wait 20, suspend, exit 0 137, wait 99", "pods=1 Suspended:JobSuspended"),
        ("wait 20, suspend, exit 0 137, wait 99, resume, wait 29", "pods=2 active=1"),
        ("suspend, exit 0 137, resume, wait 30", "pods=2 terminating=1 failed=1 FailureTarget:DeadlineExceeded"),
    ];
    check(&json!({"completions": 1, "activeDeadlineSeconds": 30}), &cases);
    let mut world = World::started(json!({"completions": 1, "suspend": true}));
    assert_eq!(world.status.start_time, None);
    world.run("resume, exit 0 0");
    assert_eq!(world.events, ["Suspended", "Resumed", "Completed"]);
}

fn exit_rule(action: &str, code: i32) -> Value {
    json!({"action": action, "onExitCodes": {"operator": "In", "values": [code]}})
}

#[test]
fn failure_policy() {
    let cases = [
        ("exit 0 3, wait 10", "pods=3 active=2"),
        ("exit 0 4", "pods=2 terminating=1 failed=2 FailureTarget:PodFailurePolicy"),
        ("suspend, exit 0 4, exit 1 4", "pods=2 Suspended:JobSuspended"),
    ];
    let policy = json!({"rules": [exit_rule("Ignore", 3), exit_rule("FailJob", 4)]});
    check(&json!({"completions": 2, "parallelism": 2, "podFailurePolicy": policy}), &cases);
}

#[test]
fn an_ignored_failure_lengthens_the_backoff_once_even_if_its_finalizer_stays() {
    let mut world = World::started(json!({"completions": 1, "podFailurePolicy": {"rules": [exit_rule("Ignore", 3)]}}));
    world.exit(0, 3);
    for _ in 0..5 {
        details(&mut world.pods[0]).tracked = true;
        world.step(usize::MAX);
    }
    world.run("wait 10");
    assert_eq!(world.summary(), "pods=2 active=1");
}

#[test]
fn a_failing_job_ignores_a_disrupted_pod_that_is_still_terminating() {
    let rule = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]});
    let mut world = World::started(json!({"parallelism": 2, "backoffLimit": 0, "podFailurePolicy": {"rules": [rule]}}));
    world.pods[0] = serde_json::from_value(json!({
        "metadata": {"uid": "0", "deletionTimestamp": Time(world.now), "finalizers": [TRACKING_FINALIZER]},
        "status": {"phase": "Running", "conditions": [{"type": "DisruptionTarget", "status": "True"}]},
    }))
    .unwrap();
    world.run("exit 1 1");
    assert_eq!(world.summary(), "pods=2 terminating=1 failed=1 FailureTarget:BackoffLimitExceeded");
}

#[test]
fn elastic_indexes_and_success_policy() {
    let cases = [
        ("exit 2 0, resize 2", "pods=3 active=2"),
        ("exit 2 0, resize 2, resize 3", "pods=4 active=3"),
        ("exit 0 0, resize 1, exit 1 1, exit 2 1", "pods=3 succeeded=1 completedIndexes=0 Complete:CompletionsReached"),
        ("exit 1 0", "pods=3 terminating=2 succeeded=1 completedIndexes=1 SuccessCriteriaMet:SuccessPolicy"),
        ("exit 1 0, exit 0 137, exit 2 0", "pods=3 succeeded=1 completedIndexes=1 Complete:SuccessPolicy"),
    ];
    let policy = json!({"rules": [{"succeededIndexes": "1"}]});
    check(&json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3, "successPolicy": policy}), &cases);
}

#[test]
fn backoff_per_index() {
    let cases = [
        ("exit 0 1, wait 9", "pods=3 active=2"),
        ("exit 0 1, wait 10", "pods=4 active=3 failed=1"),
        ("exit 0 1, delete-job", "pods=3 active=2 failed=1"),
        ("exit 0 1, wait 10, exit 3 1", "pods=4 active=2 failed=2 failedIndexes=0"),
        ("exit 0 3, wait 10, exit 3 1, wait 19", "pods=4 active=2"),
        ("exit 0 3, wait 10, exit 3 1, wait 20", "pods=5 active=3 failed=1"),
        ("exit 0 4, exit 1 4, exit 2 1", "pods=3 failed=3 failedIndexes=0,1 Failed:MaxFailedIndexesExceeded"),
        (
            "exit 0 0, exit 1 4, exit 2 0",
            "pods=3 succeeded=2 failed=1 completedIndexes=0,2 failedIndexes=1 Failed:FailedIndexes",
        ),
    ];
    let spec = json!({
        "completionMode": "Indexed", "completions": 3, "parallelism": 3, "backoffLimitPerIndex": 1,
        "maxFailedIndexes": 1, "podFailurePolicy": {"rules": [exit_rule("Ignore", 3), exit_rule("FailIndex", 4)]},
    });
    check(&spec, &cases);
}

#[test]
fn duplicate_and_invalid_indexes_are_discarded() {
    let mut world = World::started(json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3}));
    details(&mut world.pods[1]).index = Some(0);
    details(&mut world.pods[2]).index = None;
    world.settle();
    assert_eq!(world.summary(), "pods=5 active=3 terminating=2");
}

#[test]
fn a_large_job_is_counted_in_bounded_steps() {
    let mut world = World::started(json!({"completions": 1200, "parallelism": 1200}));
    (0..1200).for_each(|pod| world.exit(pod, 0));
    world.step(usize::MAX);
    let uncounted = world.status.uncounted_terminated_pods.clone().unwrap();
    assert_eq!(uncounted.succeeded.unwrap().len(), MAX_PODS_PER_SYNC);
    world.settle();
    assert_eq!(world.summary(), "pods=1200 succeeded=1200 Complete:CompletionsReached");
}

#[test]
fn a_crash_after_any_write_changes_no_count() {
    let indexed = json!({"completionMode": "Indexed", "completions": 6, "parallelism": 3, "backoffLimitPerIndex": 2,
        "backoffLimit": 99});
    let plain = json!({"completions": 6, "parallelism": 3, "backoffLimit": 99});
    for (seed, spec) in (1..=40_u64).flat_map(|seed| [(seed, &indexed), (seed, &plain)]) {
        let mut state = seed;
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            usize::try_from(state >> 33).unwrap() % below
        };
        let mut world = World::new(spec.clone());
        for _ in 0..200 {
            world.step(random(4));
            world.now += SignedDuration::from_secs(60);
            let active: Vec<_> = (0..world.pods.len()).filter(|pod| world.pods[*pod].is_active()).collect();
            assert!(active.len() <= 3, "seed {seed}");
            if let Some(pod) = active.get(random(3)) {
                world.exit(*pod, i32::from(random(5) < 2));
            }
        }
        let pods = |phase: Phase| world.pods.iter().filter(move |pod| pod.phase == phase);
        let (status, context) = (&world.status, format!("seed {seed}: {}", world.summary()));
        assert!([COMPLETE, FAILED].iter().any(|type_| conditions::is_true(&status.conditions, type_)), "{context}");
        assert_eq!(status.succeeded.unwrap_or(0), count(pods(Phase::Succeeded).count()), "{context}");
        assert_eq!(status.failed.unwrap_or(0), count(pods(Phase::Failed).count()), "{context}");
        assert!(pods(Phase::Succeeded).count() <= 6 && !world.pods.iter().any(is_tracked), "{context}");
        for index in 0..6 {
            let runs = world.pods.iter().filter(|pod| pod.job.as_ref().unwrap().index == Some(index));
            assert!(runs.count() <= 3, "{context}");
        }
    }
}
