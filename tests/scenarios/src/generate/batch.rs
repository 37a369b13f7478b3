//! Scenarios of Jobs and CronJobs.

use serde_json::{Value, json};

use super::Builder;
use super::manifests::{merged, object, workload};
use crate::object::Kind::{self, CronJob, Job};
use crate::step::{Action, PodEvent, Rule, Stop, Then};

const WORK: &str = "work";
/// A Job's backoff after the second failure, which for a terminating Pod starts at its deletion.
const BACKOFF: u64 = 22;

fn job_spec(it: &mut Builder) -> Value {
    let is_indexed = it.chance(45);
    let completions = (is_indexed || it.chance(75)).then(|| it.number(1..=5));
    let mut spec =
        json!({"parallelism": it.number(1..=3), "completions": completions, "backoffLimit": it.number(0..=3)});
    let on_exit = |action: &str| json!({"action": action, "onExitCodes": {"operator": "In", "values": [42]}});
    let mut rules = vec![on_exit("FailJob"), on_exit("Ignore"), on_exit("Count")];
    if is_indexed {
        spec["completionMode"] = json!("Indexed");
        if it.chance(45) {
            let limits =
                json!({"backoffLimitPerIndex": it.number(0..=1), "maxFailedIndexes": it.one_of(&[None, Some(1)])});
            spec = merged(spec, limits);
            rules.push(on_exit("FailIndex"));
        }
        if it.chance(30) {
            let rule = it.element(&json!([{"succeededCount": 1}, {"succeededIndexes": "0"}]));
            spec["successPolicy"] = json!({"rules": [rule]});
        }
    }
    let extra = match it.number(0..=5) {
        0 | 1 => {
            let disrupted = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]});
            json!({"podFailurePolicy": {"rules": [it.one_of(&rules), disrupted]}})
        }
        2 => json!({"podReplacementPolicy": "Failed"}),
        3 => json!({"template": {"spec": {"restartPolicy": "OnFailure"}}}),
        _ => Value::Null,
    };
    merged(
        merged(spec, extra),
        json!({"ttlSecondsAfterFinished": it.chance(10).then_some(0), "suspend": it.chance(10)}),
    )
}

/// Pods of a Job succeed, fail and are removed, while its spec changes.
pub fn job(it: &mut Builder) {
    it.node('a', None, 8);
    let spec = job_spec(it);
    let is_indexed = spec["completionMode"].is_string();
    let ends_early = spec["successPolicy"].is_object();
    it.create(workload(Job, WORK, spec));
    let is_slow = it.chance(30);
    if is_slow {
        it.prepare(Action::OnStop(Stop::Slow));
    }
    // After a third failure the backoff would outlast the wait.
    let (mut failures, mut has_terminating) = (0, false);
    for _ in 0..it.number(4..=8) {
        match it.number(0..=13) {
            0..=3 => it.on_one_pod(PodEvent::Exit(0)),
            4..=6 if !has_terminating => {
                let code = it.one_of(&[1, 42]);
                it.on_one_pod(PodEvent::Exit(code));
                failures += 1;
            }
            7 | 8 if !is_slow || failures < 2 => {
                let event = it.one_of(&[PodEvent::Evict, PodEvent::Delete]);
                it.on_one_pod(event);
                it.then(Then::Settle(if is_slow { BACKOFF } else { 0 }));
                (failures, has_terminating) = (failures + 1, is_slow);
            }
            9 => {
                let is_suspended = it.chance(50);
                it.set_spec(Job, WORK, json!({"suspend": is_suspended}));
            }
            10 => {
                let count = it.number(0..=4);
                let completions = (is_indexed && it.chance(50)).then_some(count);
                it.set_spec(Job, WORK, merged(json!({"parallelism": count}), json!({"completions": completions})));
            }
            11 => it.on_one_pod(PodEvent::Restart),
            // The Job must count a Pod that ends while its status cannot be written. Upstream would count the Pods
            // that a success policy ends meanwhile as failures, if its retry comes after they have stopped.
            13 if !has_terminating && !ends_early && it.chance(50) => {
                it.prepare(Action::Webhook(vec![Rule { write: "UPDATE jobs/status".to_owned(), delay: None }]));
                it.on_one_pod(PodEvent::Exit(0));
                it.then(Then::Wait(3));
                it.step(Action::Webhook(Vec::new()));
            }
            12 if it.chance(50) => it.set_spec(Job, WORK, json!({"activeDeadlineSeconds": 1})),
            12 => it.delete_with_any_propagation(Job, WORK),
            _ => it.on_one_pod(PodEvent::Unready),
        }
    }
    it.step(Action::OnStop(Stop::Prompt));
    it.on_all_pods(PodEvent::Exit(0));
}

/// Scheduled times come due while earlier Jobs run or have ended.
pub fn cron_job(it: &mut Builder) {
    const CRON: &str = "cron";
    it.node('a', None, 8);
    let job = workload(Job, CRON, json!({"backoffLimit": 0}))["spec"].take();
    let spec = json!({
        // February has no such day.
        "schedule": "0 0 30 2 *", "jobTemplate": {"metadata": {"labels": {"from": "template"}}, "spec": job},
        "concurrencyPolicy": it.one_of(&["Allow", "Forbid", "Replace"]),
        "successfulJobsHistoryLimit": it.number(0..=2), "failedJobsHistoryLimit": it.number(0..=1),
    });
    it.create(object(CronJob, CRON, spec));
    for day in 1..=9 {
        match if day == 1 { 0 } else { it.number(0..=10) } {
            0..=3 => it.step(Action::Due { name: CRON.to_owned(), day }),
            4 | 5 => it.on_one_pod(PodEvent::Exit(0)),
            6 => it.on_all_pods(PodEvent::Exit(0)),
            7 => it.on_one_pod(PodEvent::Exit(1)),
            8 | 9 => {
                let is_suspended = it.chance(50);
                it.set_spec(CronJob, CRON, json!({"suspend": is_suspended}));
            }
            _ => {
                let deadline = it.one_of(&[None, Some(60)]);
                it.set_spec(CronJob, CRON, json!({"startingDeadlineSeconds": deadline}));
            }
        }
    }
    it.delete_with_any_propagation(Kind::CronJob, CRON);
}
