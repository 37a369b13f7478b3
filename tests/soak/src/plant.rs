//! Shows that each check can fail: does to a healthy cluster what a bug would do, and expects the check to report it.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use json::json;
use testkit::topology::{AGENT, NODES, SERVERS};
use views::Object;

use crate::cluster::{Cluster, retry};
use crate::ledger::Check;
use crate::workload::{ADDRESS, CRON_JOBS, WRITES};
use crate::{converge, workload};

const PODS: &str = "/api/v1/namespaces/default/pods";
const ALL: [Check; 13] = {
    use Check::*;
    [Write, Record, Writer, Never, Cron, Leader, NotReady, Address, Policy, Converged, Status, Alert, Leak]
};

/// Breaks every invariant, and fails unless each is reported. The cluster is of no use afterwards.
pub fn run(cluster: &Cluster) -> Result<()> {
    println!("Planted bugs");
    cluster.ledger.lock().forget_faults();
    let start = Instant::now();
    let is_missing = |check: &Check| cluster.ledger.lock().violations.iter().all(|found| found.check != *check);
    let result = retry("each check to report its bug", || {
        ALL.into_iter().filter(is_missing).try_for_each(|check| plant(cluster, check))?;
        std::thread::sleep(Duration::from_secs(4));
        let conditions = converge::RECOVERED.into_iter().chain(converge::CLEAN);
        converge::record_failures(cluster, start, &conditions.filter(|it| is_missing(&it.0)).collect::<Vec<_>>());
        let missing: Vec<&str> = ALL.into_iter().filter(is_missing).map(Check::as_str).collect();
        ensure!(missing.is_empty(), "not reported: {}", missing.join(", "));
        Ok(())
    });
    crate::report::print_violations(&cluster.ledger.lock().violations);
    result
}

/// May be called again until the check has reported the bug.
fn plant(cluster: &Cluster, check: Check) -> Result<()> {
    let hosts = &cluster.hosts;
    match check {
        Check::Write => cluster.delete(WRITES),
        Check::Record => hosts.cox(1, "exec records-0 -- rm -f /data/records").map(drop),
        Check::Writer => ["old", "new", "old"]
            .iter()
            .try_for_each(|run| hosts.cox(1, &format!("exec records-0 -- report writer/{run}")).map(drop)),
        // The container reports itself as one that may not restart, and then crashes in a loop.
        Check::Never | Check::Converged | Check::Status | Check::Alert => {
            let spec = json!({"containers": [workload::reporting("exit 1")]});
            cluster.create(PODS, &json!({"metadata": {"name": "crashing"}, "spec": spec}))
        }
        Check::Cron => cluster.list(CRON_JOBS)?.iter().try_for_each(|cron_job| {
            let path = format!("{CRON_JOBS}/{}/status", Object::of(cron_job).metadata().name());
            cluster.patch(&path, &json!({"status": {"lastScheduleTime": null}}))
        }),
        // Two of the servers do not lead.
        Check::Leader => SERVERS.into_iter().try_for_each(|server| {
            let user = "system:serviceaccount:kube-system:job-controller";
            hosts.cox(server, &format!("delete pod absent --ignore-not-found --wait=false --as {user}")).map(drop)
        }),
        Check::NotReady => {
            let ready = json!({"type": "Ready", "status": "Unknown", "message": "planted"});
            cluster.patch("/api/v1/nodes/m2/status", &json!({"status": {"conditions": [ready]}}))
        }
        Check::Address => NODES[2..]
            .iter()
            .try_for_each(|number| hosts.shell(*number, &format!("ip address replace {ADDRESS}/32 dev lo")).map(drop)),
        Check::Policy => cluster.delete("/apis/networking.k8s.io/v1/namespaces/default/networkpolicies/vault"),
        Check::Leak => Ok(std::fs::create_dir_all(hosts.data(AGENT).join("storage/copy/ballast"))?),
    }
}
