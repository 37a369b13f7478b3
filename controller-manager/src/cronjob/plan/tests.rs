//! Tables of CronJobs, their Jobs and the current time, with the plan that results.
#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::*;

/// A full timestamp, or a time of day on 15 January 2025 in UTC.
fn at(text: &str) -> Timestamp {
    text.parse().or_else(|_| format!("2025-01-15T{text}Z").parse()).unwrap()
}

/// An hourly CronJob created at 08:30, with `overrides` in its spec.
fn cron_job(overrides: &Value, last: Option<&str>, active: &[&Arc<Job>]) -> CronJob {
    let mut spec = json!({"schedule": "0 * * * *", "jobTemplate": {
        "metadata": {"labels": {"app": "report"}, "annotations": {"team": "a"}, "name": "ignored"},
        "spec": {"backoffLimit": 2, "template": {}},
    }});
    spec.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
    let active = (!active.is_empty()).then(|| active.iter().map(|job| job::reference(job)).collect::<Vec<_>>());
    serde_json::from_value(json!({
        "metadata": {"name": "c", "namespace": "ns", "uid": "c", "creationTimestamp": Time(at("08:30"))},
        "spec": spec,
        "status": {"lastScheduleTime": last.map(|last| Time(at(last))), "active": active},
    }))
    .unwrap()
}

/// The Job for a scheduled time. If it has finished, it did so after a minute. Its UID is `time`.
fn run(time: &str, outcome: Option<Outcome>) -> Arc<Job> {
    let mut job = job::from_template(&cron_job(&json!({}), None, &[]), at(time), &TimeZone::UTC);
    job.metadata.uid = Some(time.to_owned());
    let completed = (outcome == Some(Outcome::Complete)).then(|| Time(at(time) + SignedDuration::from_mins(1)));
    let conditions = outcome.map(|outcome| json!([{"type": outcome.to_string(), "status": "True"}]));
    let status = json!({"startTime": Time(at(time)), "completionTime": completed, "conditions": conditions});
    job.status = serde_json::from_value(status).unwrap();
    Arc::new(job)
}

fn edited(job: &Job, edit: impl FnOnce(&mut Job)) -> Arc<Job> {
    let mut job = job.clone();
    edit(&mut job);
    Arc::new(job)
}

fn manual(time: &str, outcome: Option<Outcome>) -> Arc<Job> {
    edited(&run(time, outcome), |job| job.metadata.name = Some("manual".to_owned()))
}

fn reasons(plan: &Plan) -> String {
    plan.events.iter().map(|event| event.reason).collect::<Vec<_>>().join(" ")
}

fn started(plan: &Plan) -> Option<Timestamp> {
    plan.start.as_ref().map(|start| start.time)
}

fn uids(jobs: &[Arc<Job>]) -> Vec<String> {
    jobs.iter().map(|job| job.uid().unwrap()).collect()
}

#[test]
fn starts_the_latest_time_that_is_due() {
    let deadline = |seconds: i64| json!({"startingDeadlineSeconds": seconds});
    let schedule = |text: &str| json!({"schedule": text});
    let every_with_deadline = json!({"schedule": "@every 1h", "startingDeadlineSeconds": 10});
    let long_ago = Some("1971-01-01T00:00Z");
    // The spec, lastScheduleTime and now; then the time started, the next time and the events.
    for (spec, last, now, start, next, events) in [
        (json!({}), None, "08:59:59.9", None, Some("09:00"), ""),
        (json!({}), None, "09:00", Some("09:00"), Some("10:00"), ""),
        (json!({}), Some("09:00"), "09:00:01", None, Some("10:00"), ""),
        (json!({}), Some("09:00"), "13:20", Some("13:00"), Some("14:00"), ""),
        (schedule("30 6-16/4 * * 1-5"), Some("06:30"), "23:00", Some("14:30"), Some("2025-01-16T06:30Z"), ""),
        (json!({"suspend": true}), None, "13:20", None, None, ""),
        // Deadlines.
        (deadline(60), None, "09:01:00.5", Some("09:00"), Some("10:00"), ""),
        (deadline(60), None, "09:01:01", None, Some("10:00"), "MissSchedule"),
        (deadline(0), None, "09:00:00.01", Some("09:00"), Some("10:00"), ""),
        (deadline(i64::MAX), None, "09:30", Some("09:00"), Some("10:00"), ""),
        (deadline(3600), long_ago, "09:30", Some("09:00"), Some("10:00"), ""),
        // The clock jumps forward, or back.
        (schedule("* * * * *"), Some("09:00"), "10:40", Some("10:40"), Some("10:41"), ""),
        (schedule("* * * * *"), Some("09:00"), "10:41", Some("10:41"), Some("10:42"), "TooManyMissedTimes"),
        (schedule("* * * * *"), long_ago, "09:30:30", Some("09:30"), Some("09:31"), "TooManyMissedTimes"),
        (json!({}), Some("12:00"), "11:59:58", None, Some("13:00"), ""),
        (json!({}), Some("12:00"), "10:00", None, Some("13:00"), "ClockSkew"),
        // Intervals count from the creation or the last run.
        (schedule("@every 1h"), None, "09:29", None, Some("09:30"), ""),
        (schedule("@every 1h"), Some("09:10"), "12:30", Some("12:10"), Some("13:10"), ""),
        (every_with_deadline, None, "10:30:05", Some("10:30"), Some("11:30"), ""),
        (schedule("@every 20s"), Some("09:00"), "09:00:40", None, Some("09:01"), ""),
        (schedule("@every 20s"), Some("09:00"), "09:01", Some("09:01"), Some("09:01:20"), ""),
        // Time zones, and schedules that cannot work.
        (json!({"timeZone": "Asia/Kolkata"}), None, "09:45", Some("09:30"), Some("10:30"), ""),
        (schedule("TZ=Asia/Kolkata @hourly"), None, "09:45", Some("09:30"), Some("10:30"), "UnsupportedSchedule"),
        (json!({"timeZone": "Mars/Base"}), None, "09:45", None, None, "UnknownTimeZone"),
        (schedule("@every day"), None, "09:45", None, None, "UnparseableSchedule"),
        (schedule("0 0 31 2 *"), None, "09:45", None, None, "InvalidSchedule"),
    ] {
        let plan = plan(&cron_job(&spec, last, &[]), &[], at(now));
        let expected = (start.map(at), next.map(at), events.to_owned());
        assert_eq!((started(&plan), plan.next, reasons(&plan)), expected, "{spec} after {last:?} at {now}");
    }
}

#[test]
fn follows_daylight_saving() {
    for (schedule, runs) in [
        ("30 2 * * *", ["2025-03-28T02:30:00+01:00", "2025-03-29T02:30:00+01:00", "2025-03-31T02:30:00+02:00"]),
        ("30 2 * * *", ["2025-10-25T02:30:00+02:00", "2025-10-26T02:30:00+02:00", "2025-10-26T02:30:00+01:00"]),
        ("0 9 * * *", ["2025-10-25T09:00:00+02:00", "2025-10-26T09:00:00+01:00", "2025-10-27T09:00:00+01:00"]),
    ] {
        for pair in runs.windows(2) {
            let cron_job = cron_job(&json!({"schedule": schedule, "timeZone": "Europe/Berlin"}), Some(pair[0]), &[]);
            let next = plan(&cron_job, &[], at(pair[0])).next.unwrap();
            let job = plan(&cron_job, &[], next).start.unwrap().job;
            assert_eq!(job.annotations()["batch.kubernetes.io/cronjob-scheduled-timestamp"], pair[1]);
        }
    }
}

#[test]
fn builds_the_job_from_the_template() {
    let job = plan(&cron_job(&json!({}), None, &[]), &[], at("09:10")).start.unwrap().job;
    let expected = json!({
        "name": "c-28948860", "namespace": "ns", "labels": {"app": "report"},
        "annotations": {"team": "a", "batch.kubernetes.io/cronjob-scheduled-timestamp": "2025-01-15T09:00:00Z"},
        "ownerReferences": [{"apiVersion": "batch/v1", "kind": "CronJob", "name": "c", "uid": "c",
            "controller": true, "blockOwnerDeletion": true}],
    });
    assert_eq!(json!(job.metadata), expected);
    assert_eq!(job.spec.unwrap().backoff_limit, Some(2));
}

#[test]
fn applies_the_concurrency_policy() {
    let (running, failed) = (run("09:00", None), run("09:00", Some(Outcome::Failed)));
    // The policy and what became of the active Job; then the Jobs replaced if one starts, and the events.
    for (policy, job, replaced, events) in [
        ("Allow", Some(&running), Some(0), ""),
        ("Forbid", Some(&running), None, "JobAlreadyActive"),
        ("Forbid", Some(&failed), Some(0), "SawCompletedJob"),
        ("Forbid", None, Some(0), "MissingJob"),
        ("Replace", Some(&running), Some(1), ""),
        ("Replace", Some(&failed), Some(0), "SawCompletedJob"),
        ("Replace", None, Some(0), "MissingJob"),
    ] {
        let cron_job = cron_job(&json!({"concurrencyPolicy": policy}), Some("09:00"), &[&running]);
        let plan = plan(&cron_job, &Vec::from_iter(job.cloned()), at("10:20"));
        assert_eq!(plan.start.as_ref().map(|start| start.replace.len()), replaced, "{policy} {events}");
        assert_eq!(reasons(&plan), events, "{policy}");
        assert_eq!(plan.status.active.is_some(), job == Some(&running), "{policy} {events}");
        assert_eq!(plan.status.last_successful_time, None);
    }
}

#[test]
fn recovers_a_job_that_the_status_does_not_record() {
    let spec = json!({"concurrencyPolicy": "Forbid", "successfulJobsHistoryLimit": 0});
    for (outcome, now, start, events) in [
        (None, "10:00:05", None, ""),
        (None, "11:00:05", None, "JobAlreadyActive"),
        (Some(Outcome::Complete), "10:05", None, ""),
        (Some(Outcome::Complete), "11:05", Some("11:00"), ""),
    ] {
        let job = run("10:00", outcome);
        let plan = plan(&cron_job(&spec, Some("09:00"), &[]), &[Arc::clone(&job)], at(now));
        assert_eq!((started(&plan), reasons(&plan)), (start.map(at), events.to_owned()), "{now}");
        assert_eq!(plan.status.last_schedule_time, Some(Time(at("10:00"))), "{now}");
        assert_eq!(is_active(&plan.status, &job), outcome.is_none(), "{now}");
    }
}

#[test]
fn manual_jobs_count_as_history_but_not_as_active() {
    let cron_job = cron_job(&json!({"concurrencyPolicy": "Forbid", "successfulJobsHistoryLimit": 0}), None, &[]);
    let running = plan(&cron_job, &[manual("09:00", None)], at("09:10"));
    assert_eq!((started(&running), reasons(&running).as_str()), (Some(at("09:00")), "UnexpectedJob"));
    assert_eq!(running.status, CronJobStatus::default());
    let finished = plan(&cron_job, &[manual("08:40", Some(Outcome::Complete))], at("08:50"));
    assert_eq!(finished.status.last_successful_time, Some(Time(at("08:41"))));
    assert_eq!(uids(&finished.prune), ["08:40"]);
}

#[test]
fn prunes_the_oldest_jobs_of_each_outcome() {
    let (complete, failed) = (Some(Outcome::Complete), Some(Outcome::Failed));
    let jobs = [
        run("12:00", complete),
        run("09:00", complete),
        manual("10:00", complete),
        run("13:00", failed),
        run("11:00", failed),
        run("14:00", None),
        edited(&run("11:10", complete), |job| job.metadata.deletion_timestamp = Some(Time(at("14:00")))),
        edited(&run("11:20", failed), |job| job.metadata.owner_references = None),
    ];
    for (successful, failed, expected) in [
        (None, None, vec![]),
        (Some(3), Some(1), vec!["11:00"]),
        (Some(1), Some(2), vec!["09:00", "10:00"]),
        (Some(0), Some(0), vec!["09:00", "10:00", "12:00", "11:00", "13:00"]),
    ] {
        let spec = json!({"suspend": true, "successfulJobsHistoryLimit": successful, "failedJobsHistoryLimit": failed});
        let plan = plan(&cron_job(&spec, Some("14:00"), &[&jobs[5]]), &jobs, at("14:10"));
        assert_eq!(uids(&plan.prune), expected, "{spec}");
        assert_eq!(plan.status.last_successful_time, Some(Time(at("12:01"))));
    }
}

#[test]
fn a_deleted_cron_job_only_updates_its_status() {
    let job = run("09:00", Some(Outcome::Complete));
    let mut cron_job = cron_job(&json!({"successfulJobsHistoryLimit": 0}), Some("09:00"), &[&job]);
    cron_job.metadata.deletion_timestamp = Some(Time(at("09:30")));
    let plan = plan(&cron_job, &[job], at("10:10"));
    assert_eq!((started(&plan), plan.next, plan.prune.len(), plan.status.active), (None, None, 0, None));
}

#[test]
fn is_idle_once_a_start_is_recorded() {
    let (mut cron_job, job) = (cron_job(&json!({}), None, &[]), run("09:00", None));
    let mut first = plan(&cron_job, &[], at("09:00"));
    assert!(!first.is_idle(&cron_job));
    record_start(&mut first.status, &job, at("09:00"));
    cron_job.status = Some(first.status);
    assert!(plan(&cron_job, &[job], at("09:59")).is_idle(&cron_job));
}

#[test]
fn an_edited_schedule_waits_for_its_next_time() {
    let old = cron_job(&json!({}), Some("09:00"), &[]);
    for (spec, expected) in [
        (json!({"schedule": "10 * * * *"}), Some("10:10")),
        (json!({"timeZone": "Asia/Kolkata"}), Some("10:30")),
        (json!({"schedule": "0 0 31 2 *"}), None),
        (json!({"suspend": false}), None),
    ] {
        let new = cron_job(&spec, Some("09:00"), &[]);
        assert_eq!(times::after_edit(&old, &new, at("09:40")), expected.map(at), "{spec}");
    }
}
