//! CronJobs and a StatefulSet while the cluster's process is killed at random moments.

use std::time::Duration;

use anyhow::Result;
use jiff::Timestamp;
use serde_json::{Value, json};
use testkit::Cluster;

use crate::{cluster, wait};

const CRASHES: u64 = 6;
const CRON_JOBS: u64 = 16;
const INTERVAL_SECONDS: u64 = 36_000;

/// Random numbers that the variable `CRASH_SEED` repeats.
pub struct Random(u64);

impl Random {
    /// Prints the seed.
    pub fn seeded() -> Self {
        let given = std::env::var("CRASH_SEED").ok().and_then(|text| text.parse().ok());
        let seed = given.unwrap_or_else(|| Timestamp::now().as_second().unsigned_abs());
        eprintln!("CRASH_SEED={seed}");
        Self(seed)
    }

    pub fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

/// The spec of a Pod that runs a script with the test's folder at `/runs`.
fn pod_spec(cluster: &Cluster, script: &str, restart_policy: &str) -> Value {
    let container = json!({"name": "main", "image": "shell:dev", "command": ["sh", "-c", script],
        "volumeMounts": [{"name": "runs", "mountPath": "/runs"}]});
    let volume =
        json!({"name": "runs", "hostPath": {"path": cluster.home().join("runs"), "type": "DirectoryOrCreate"}});
    json!({"restartPolicy": restart_policy, "terminationGracePeriodSeconds": 300, "containers": [container],
        "volumes": [volume]})
}

/// Each is due once, two in each second. Without a history, the Job's name cannot prevent a second run.
fn cron_job(cluster: &Cluster, number: u64) -> Value {
    let pod = pod_spec(cluster, &format!("echo {number} >> /runs/cron"), "Never");
    json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": format!("cron-{number}")},
        "spec": {"schedule": format!("@every {}s", INTERVAL_SECONDS + number / 2), "successfulJobsHistoryLimit": 0,
            "jobTemplate": {"spec": {"template": {"spec": pod}}}}})
}

/// Its Pods are slow to stop, and log both ends of their life under their host name.
fn stateful_set(cluster: &Cluster) -> Value {
    let script = "trap 'stop=1' TERM; log=/runs/$(hostname); echo start >> $log; \
                  while test -z \"$stop\"; do sleep 0.2; done; sleep 0.2; echo stop >> $log";
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "set"},
        "spec": {"replicas": 3, "podManagementPolicy": "Parallel", "selector": {"matchLabels": {"app": "set"}},
            "template": {"metadata": {"labels": {"app": "set"}}, "spec": pod_spec(cluster, script, "Always")}}})
}

#[test]
#[ignore = "long; needs root, 1 node"]
fn no_time_fires_twice_and_no_identity_runs_twice() -> Result<()> {
    let (cluster, mut random) = (cluster(), Random::seeded());
    let items: Vec<_> =
        (0..CRON_JOBS).map(|number| cron_job(&cluster, number)).chain([stateful_set(&cluster)]).collect();
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;
    let rollout = ["rollout", "status", "statefulset/set", "--timeout=120s"];
    cluster.kubectl(&rollout)?;
    let last = Timestamp::now() + Duration::from_secs(2) - Duration::from_secs(INTERVAL_SECONDS);
    let status = json!({"status": {"lastScheduleTime": Timestamp::from_second(last.as_second())?.to_string()}});
    let names: Vec<_> = (0..CRON_JOBS).map(|number| format!("cronjob/cron-{number}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let patch = ["patch", "--subresource=status", "--type=merge", "-p", &status.to_string()];
    cluster.kubectl(&[&patch[..], &names].concat())?;

    for crash in 0..CRASHES {
        match crash % 3 {
            0 => cluster.kubectl(&["set", "env", "statefulset/set", &format!("CRASH={crash}")])?,
            1 => cluster.kubectl(&["delete", "pods", "-l", "app=set", "--wait=false"])?,
            _ => cluster.kubectl(&["scale", "statefulset/set", &format!("--replicas={}", 1 + random.below(4))])?,
        };
        // Jobs are created just after a whole second.
        let to_next_second = 1000 - u64::from(Timestamp::now().subsec_millisecond().unsigned_abs());
        std::thread::sleep(Duration::from_millis(to_next_second + random.below(100)));
        cluster.kill()?;
        cluster.start()?;
    }

    cluster.kubectl(&["scale", "statefulset/set", "--replicas=0"])?;
    wait(&cluster, &["cronjobs", "--all", "--for=jsonpath={.status.lastSuccessfulTime}"]);
    cluster.wait(&["jobs,pods"], "all Pods to end", |list| list["items"][0].is_null())?;
    let log = |name: &str| std::fs::read_to_string(cluster.home().join("runs").join(name));
    let mut runs = log("cron")?.lines().map(str::parse).collect::<Result<Vec<u64>, _>>()?;
    runs.sort_unstable();
    assert_eq!(runs, Vec::from_iter(0..CRON_JOBS));
    for ordinal in 0..4 {
        let life = log(&format!("set-{ordinal}")).unwrap_or_default();
        assert!(ordinal == 3 || !life.is_empty(), "set-{ordinal} never ran");
        assert_eq!(life, "start\nstop\n".repeat(life.matches("start").count()), "set-{ordinal}");
    }
    Ok(())
}
