//! The checks that must pass within two minutes after the faults have ended.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use json::Value;
use testkit::kernel::Traces;
use testkit::topology::{NODES, SERVERS};
use views::apps::v1::Deployment;
use views::batch::v1::{CronJob, Job};
use views::core::v1::{Node, Pod};
use views::{ConditionType, Object, RestartPolicy};

use crate::cluster::{Cluster, Members};
use crate::ledger::{Check, Heartbeat};
use crate::outage::Sample;
use crate::{hosts, observers, scaling, standby, workload};

const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The CronJobs' period, and some time to create the Job.
const CRON_AGE: SignedDuration = SignedDuration::from_secs(65);
/// How many of the last requests on each route must have succeeded.
const GOOD_REQUESTS: usize = 6;

/// A check and its function, which gets the time at which the faults ended.
pub type Condition = (Check, fn(&Cluster, Instant) -> Result<()>);

/// Checked while the round's namespace exists.
pub const RECOVERED: [Condition; 5] = [
    (Check::Converged, workload),
    (Check::Converged, standby::writes),
    (Check::Converged, tokens),
    (Check::Write, writes),
    (Check::Record, records),
];
/// Checked after its deletion, since a Pod that a power cut ended is a problem for as long as it exists.
pub const CLEAN: [Condition; 4] =
    [(Check::Converged, scaling::asleep), (Check::Alert, alerts), (Check::Leak, leaks), (Check::Status, status)];

/// Waits until all conditions hold at once. At the deadline it records those that do not, and returns false.
pub fn wait(cluster: &Cluster, healed: Instant, limit: Duration, conditions: &[Condition]) -> bool {
    let mut last = String::new();
    while healed.elapsed() < limit {
        let Err(error) = conditions.iter().try_for_each(|(_, holds)| holds(cluster, healed)) else {
            if !last.is_empty() {
                crate::report::log(&format!("the last to end: {last}"));
            }
            return true;
        };
        last = format!("{error:#}");
        std::thread::sleep(POLL_INTERVAL);
    }
    if record_failures(cluster, healed, conditions) == 0 {
        let detail = format!("it took {} s: {last}", healed.elapsed().as_secs());
        cluster.ledger.lock().violate(Check::Converged, detail);
    }
    false
}

/// Records the conditions that do not hold now, and returns their number.
pub fn record_failures(cluster: &Cluster, healed: Instant, conditions: &[Condition]) -> usize {
    let mut count = 0;
    for (check, holds) in conditions {
        if let Err(error) = holds(cluster, healed) {
            cluster.ledger.lock().violate(*check, format!("{error:#}"));
            count += 1;
        }
    }
    count
}

/// Every part of the workload has its desired state, and has worked since `since`.
pub fn workload(cluster: &Cluster, since: Instant) -> Result<()> {
    traffic(cluster, since)?;
    let generation = cluster.ledger.lock().generation;
    let nodes = cluster.list("/api/v1/nodes")?;
    ensure!(nodes.len() == NODES.len(), "the cluster has {} nodes", nodes.len());
    for node in nodes.iter().map(Node::of) {
        ensure!(node.is_ready() && node.spec().taints().is_empty(), "{} takes no Pods", node.metadata().name());
    }
    for deployment in cluster.list("/apis/apps/v1/namespaces/default/deployments")?.iter().map(Deployment::of) {
        let (name, status) = (deployment.metadata().name(), deployment.status());
        let desired = if name == "web" { Some(workload::replicas(generation)) } else { deployment.spec().replicas() };
        let is_current = status.observed_generation() == deployment.metadata().generation();
        // A status leaves out the counts that are 0.
        let counts = [status.replicas(), status.updated_replicas(), status.available_replicas()];
        let counts = counts.map(|count| count.or(Some(0)));
        ensure!(is_current && counts == [desired; 3], "Deployment {name} has not finished its rollout");
    }
    for job in cluster.list("/apis/batch/v1/jobs")?.iter().map(Job::of) {
        ensure!(job.status().conditions().is_true(ConditionType::Complete), "Job {} runs", job.metadata().name());
    }
    let cron_jobs = cluster.list(workload::CRON_JOBS)?;
    ensure!(!cron_jobs.is_empty(), "the CronJobs are gone");
    for cron_job in cron_jobs.iter().map(CronJob::of) {
        let last: Timestamp =
            cron_job.status().last_schedule_time().max(cron_job.metadata().creation_timestamp()).parse()?;
        let name = cron_job.metadata().name();
        ensure!(Timestamp::now().duration_since(last) < CRON_AGE, "CronJob {name} has not run since {last}");
    }
    let page = cluster.runtime.block_on(observers::get(&format!("{}:80", hosts::address(1)), "shop.test"));
    ensure!(page == Some(generation.to_string()), "the App does not serve its last commit");
    scaling::single_replica_serves(cluster, 1)?;
    scaling::asleep(cluster, since)?;
    for pod in cluster.list("/api/v1/pods")?.iter().map(Pod::of) {
        let metadata = pod.metadata();
        let is_settled =
            pod.is_finished() || (pod.is_ready() && pod.spec().restart_policy() == Some(RestartPolicy::Always));
        ensure!(is_settled && !metadata.is_terminating(), "Pod {} is in transition", metadata.name());
    }
    let members = cluster.members(1)?;
    let voters = Members::of(&members).members().iter().filter(|member| member.role() != "learner");
    ensure!(voters.count() == SERVERS.len(), "the store's members are {members}");
    Ok(())
}

fn traffic(cluster: &Cluster, since: Instant) -> Result<()> {
    let ledger = cluster.ledger.lock();
    let is_good = |sample: &&Sample| sample.succeeded && sample.sent > since;
    for (route, samples) in &ledger.samples {
        let good = samples.iter().rev().take(GOOD_REQUESTS).filter(is_good).count();
        ensure!(good == GOOD_REQUESTS, "requests to {route} fail");
    }
    ensure!(!ledger.holders.is_empty(), "no ARP request was sent yet");
    for (address, holders) in &ledger.holders {
        ensure!(holders.len() == 1, "{} nodes hold {address}", holders.len());
    }
    ensure!(ledger.last_record > Some(since), "the StatefulSet writes no records");
    for number in NODES {
        let has_sent = |kind: Heartbeat| ledger.heartbeats.get(&(number, kind)) > Some(&since);
        ensure!(has_sent(Heartbeat::Allowed), "the Pod on m{number} that the policy allows reaches nothing");
        ensure!(has_sent(Heartbeat::Denied), "the Pod on m{number} that the policy denies does not run");
    }
    Ok(())
}

/// The Pods that were created during the fault can use the API.
fn tokens(cluster: &Cluster, _: Instant) -> Result<()> {
    for pod in names(&cluster.list("/api/v1/pods?labelSelector=app%3Dweb&fieldSelector=status.phase%3DRunning")?) {
        let token = cluster.hosts.cox(1, &format!("exec {pod} -- cat {TOKEN}"))?;
        let review = json::json!({"spec": {"token": token}});
        let review =
            cluster.runtime.block_on(cluster.api().create("/apis/authentication.k8s.io/v1/tokenreviews", &review))?;
        let status = views::authentication::v1::TokenReview::of(&review).status();
        ensure!(status.authenticated() == Some(true), "the token of Pod {pod} is rejected: {}", status.error());
    }
    Ok(())
}

fn names(objects: &[Value]) -> BTreeSet<&str> {
    objects.iter().map(|object| Object::of(object).metadata().name()).collect()
}

fn writes(cluster: &Cluster, _: Instant) -> Result<()> {
    let acknowledged = cluster.ledger.lock().writes.clone();
    let servers = cluster.clients.borrow().servers.clone();
    for (number, server) in SERVERS.iter().zip(servers) {
        let stored = cluster.runtime.block_on(server.list(workload::WRITES));
        let stored = stored.with_context(|| format!("list the Secrets on m{number}"))?;
        let stored = names(&stored);
        for name in acknowledged.keys() {
            ensure!(stored.contains(name.as_str()), "m{number} lacks Secret {name}");
        }
    }
    Ok(())
}

fn records(cluster: &Cluster, _: Instant) -> Result<()> {
    let acknowledged = cluster.ledger.lock().records.clone();
    let file = cluster.hosts.cox(1, "exec records-0 -- cat /data/records")?;
    // A record that a power cut interrupted may be zeros.
    let stored: BTreeSet<u64> = file.lines().filter_map(|line| line.trim_start_matches('\0').parse().ok()).collect();
    let lost = acknowledged.difference(&stored).count();
    ensure!(lost == 0, "the volume lacks {lost} of {} records", acknowledged.len());
    Ok(())
}

fn alerts(cluster: &Cluster, _: Instant) -> Result<()> {
    let firing: Vec<String> = cluster.ledger.lock().alerts.values().cloned().collect();
    ensure!(firing.is_empty(), "{}", firing.join("\n"));
    Ok(())
}

fn status(cluster: &Cluster, _: Instant) -> Result<()> {
    NODES.into_iter().try_for_each(|number| cluster.hosts.cox(number, "status --check").map(drop))
}

/// The API, the kernels and the disks hold nothing of what was deleted.
fn leaks(cluster: &Cluster, _: Instant) -> Result<()> {
    for namespace in cluster.list("/api/v1/namespaces")?.iter().map(|it| Object::of(it).metadata()) {
        ensure!(!namespace.is_terminating(), "namespace {} is still terminating", namespace.name());
    }
    let volumes = cluster.list("/api/v1/persistentvolumes")?;
    let volumes: Vec<&str> = names(&volumes).into_iter().collect();
    ensure!(volumes.len() == 1, "the PersistentVolumes are {}", volumes.join(", "));
    let (pods, volume_node) = (cluster.list("/api/v1/pods")?, cluster.volume_node()?);
    for number in NODES {
        let own = || pods.iter().map(Pod::of).filter(|pod| pod.spec().node_name() == hosts::name(number));
        let traces = cluster.hosts.with_machines(|machines| Traces::on(machines.machine(number)))?;
        for (what, uids) in [("cgroup", &traces.cgroups), ("volumes", &traces.volumes), ("logs", &traces.logs)] {
            for uid in uids {
                ensure!(own().any(|pod| pod.metadata().uid() == uid), "m{number} has the {what} of Pod {uid}");
            }
        }
        let (all, running) = (own().count(), own().filter(|pod| !pod.is_finished()).count());
        // A Pod also keeps its previous container, with that container's sandbox.
        for (what, count, limit) in [
            ("shims", traces.shims.len(), running),
            (
                "links",
                traces.links.iter().filter(|link| !link.ends_with("lb") && !link.ends_with("ap")).count(),
                running,
            ),
            ("sandboxes", traces.sandboxes.len(), all * 2),
            ("containers", traces.containers.len(), all * 2),
            ("mounts", traces.mounts.len(), usize::from(number == volume_node)),
        ] {
            ensure!(count <= limit, "m{number} has {count} {what} for {all} Pods, of which {running} run");
        }
        let storage = cluster.hosts.data(number).join("storage");
        let copies = cluster
            .hosts
            .shell(number, &format!("find '{}' -name ballast -o -name file || true", storage.display()))?;
        ensure!(copies.lines().count() == usize::from(number == volume_node), "m{number} has these files:\n{copies}");
    }
    Ok(())
}
