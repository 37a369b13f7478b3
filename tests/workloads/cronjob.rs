//! CronJobs on a real cluster. The tests back-date `status.lastScheduleTime` instead of waiting for a scheduled time.

use std::time::Duration;

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use testkit::{Cluster, wait_for};

use crate::{cluster, event_reasons, field, wait};

const EXAMPLE: &str = include_str!("../../manifests/cronjob.yaml");

fn patch_spec(cluster: &Cluster, name: &str, spec: &Value) -> Result<String> {
    cluster.kubectl(&["patch", "cronjob", name, "--type=merge", "-p", &json!({"spec": spec}).to_string()])
}

fn patch_status(cluster: &Cluster, name: &str, status: &Value) -> Result<String> {
    let patch = json!({"status": status}).to_string();
    cluster.kubectl(&["patch", "cronjob", name, "--subresource=status", "--type=merge", "-p", &patch])
}

fn wait_for_events(cluster: &Cluster, name: &str, reasons: &[&str]) -> Result<()> {
    wait_for(&format!("events {reasons:?} of {name}"), Duration::from_secs(120), || {
        let seen = event_reasons(cluster, name);
        Ok(reasons.iter().all(|reason| seen.iter().any(|seen| seen == reason)).then_some(()))
    })
}

fn job_names(cluster: &Cluster) -> Result<String> {
    cluster.kubectl(&["get", "jobs", "-o", "jsonpath={.items[*].metadata.name}"])
}

#[test]
#[ignore = "needs root, 1 node"]
fn the_example_runs_on_schedule_and_by_hand() -> Result<()> {
    let cluster = cluster();
    cluster.load(&testkit::images::shell()?.tag("docker.io/library/busybox:1.37"))?;
    cluster.apply(EXAMPLE)?;
    patch_status(&cluster, "report", &json!({"lastScheduleTime": "2020-01-01T00:00:00Z"}))?;
    wait(&cluster, &["cronjob/report", "--for=jsonpath={.status.lastSuccessfulTime}"]);
    patch_spec(&cluster, "report", &json!({"suspend": true}))?;
    cluster.wait(&["cronjob", "report"], "no active Job", |cron_job| cron_job["status"]["active"].is_null())?;

    let last: Timestamp = field(&cluster, "cronjob/report", "{.status.lastScheduleTime}").parse()?;
    let job = format!("job/report-{}", last.as_second() / 60);
    let scheduled = field(&cluster, &job, r"{.metadata.annotations.batch\.kubernetes\.io/cronjob-scheduled-timestamp}");
    assert_eq!(scheduled.parse::<Timestamp>()?, last);
    assert!(scheduled.ends_with("+01:00") || scheduled.ends_with("+02:00"), "{scheduled} is not Berlin time");
    assert!(cluster.kubectl(&["logs", &job])?.starts_with("Report of "));

    // A manual Job runs while the CronJob is suspended, and displaces the older Job from the history.
    patch_spec(&cluster, "report", &json!({"successfulJobsHistoryLimit": 1}))?;
    cluster.kubectl(&["create", "job", "report-now", "--from=cronjob/report"])?;
    wait(&cluster, &[&job, "--for=delete"]);
    let completed = field(&cluster, "job/report-now", "{.status.completionTime}");
    assert!(!completed.is_empty());
    assert_eq!(field(&cluster, "cronjob/report", "{.status.lastSuccessfulTime}"), completed);
    wait_for_events(&cluster, "report", &["SuccessfulCreate", "SawCompletedJob", "SuccessfulDelete"])?;

    let error = patch_spec(&cluster, "report", &json!({"schedule": "@every 1d"})).unwrap_err();
    assert!(format!("{error:#}").contains("failed to parse duration @every 1d"), "{error:#}");

    cluster.kubectl(&["delete", "cronjob", "report"])?;
    wait(&cluster, &["job/report-now", "--for=delete"]);
    Ok(())
}

/// `@every` counts from `lastScheduleTime`, so these times do not depend on when the test runs.
#[test]
#[ignore = "long; needs root, 1 node"]
fn concurrency_policies_hold_across_a_crash() -> Result<()> {
    let cluster = cluster();
    let now = Timestamp::from_second(Timestamp::now().as_second())?;
    let ago = |hours| now - SignedDuration::from_hours(hours);
    let job_name = |hours| format!("slow-{}", ago(hours).as_second() / 60);
    let active = |hours| format!("--for=jsonpath={{.status.active[0].name}}={}", job_name(hours));
    let spec = json!({"schedule": "@every 10h", "concurrencyPolicy": "Forbid", "jobTemplate": {"spec": {"template": {
        "spec": {"restartPolicy": "Never", "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "sleep", "image": "shell:dev", "command": ["sleep", "3600"]}]},
    }}}});
    let cron_job = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "slow"}, "spec": spec});
    cluster.apply(&cron_job.to_string())?;
    patch_status(&cluster, "slow", &json!({"lastScheduleTime": ago(25).to_string()}))?;
    wait(&cluster, &["cronjob/slow", &active(5)]);
    let uid = field(&cluster, "cronjob/slow", "{.status.active[0].uid}");

    // This is the status after a crash between creating the Job and recording it.
    patch_status(&cluster, "slow", &json!({"lastScheduleTime": ago(15).to_string(), "active": null}))?;
    wait(&cluster, &["cronjob/slow", &active(5)]);

    // The restart finds a time of the new schedule that is due while the first Job still runs.
    patch_spec(&cluster, "slow", &json!({"schedule": "@every 4h"}))?;
    cluster.kill()?;
    cluster.start()?;
    wait_for_events(&cluster, "slow", &["JobAlreadyActive"])?;
    assert_eq!(job_names(&cluster)?, job_name(5));
    assert_eq!(field(&cluster, &format!("job/{}", job_name(5)), "{.metadata.uid}"), uid);

    patch_spec(&cluster, "slow", &json!({"concurrencyPolicy": "Replace"}))?;
    wait(&cluster, &["cronjob/slow", &active(1)]);
    assert_eq!(job_names(&cluster)?, job_name(1));
    wait(&cluster, &["pods", "-l", &format!("job-name={}", job_name(5)), "--for=delete"]);

    // A deleted Job leaves the active list, and its time does not run again.
    cluster.kubectl(&["delete", "job", &job_name(1)])?;
    wait_for_events(&cluster, "slow", &["MissingJob"])?;
    assert_eq!(field(&cluster, "cronjob/slow", "{.status.active}"), "");
    assert_eq!(job_names(&cluster)?, "");

    // A time a few seconds ahead starts its Job with no further change to the CronJob.
    let soon = Timestamp::from_second(Timestamp::now().as_second() + 3)?;
    let last = soon - SignedDuration::from_hours(4);
    patch_status(&cluster, "slow", &json!({"lastScheduleTime": last.to_string()}))?;
    wait(&cluster, &["cronjob/slow", &format!("--for=jsonpath={{.status.lastScheduleTime}}={soon}")]);
    let job = format!("job/slow-{}", soon.as_second() / 60);
    assert!(field(&cluster, &job, "{.metadata.creationTimestamp}").parse::<Timestamp>()? >= soon);
    Ok(())
}
