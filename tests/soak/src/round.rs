//! Carries out one round: prepares work, injects the faults, heals them, and waits for the cluster to converge.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use testkit::elections::Election;
use testkit::topology::{AGENT, NODES, SERVERS};

use crate::cluster::{Cluster, Members, retry};
use crate::ledger::{Check, Ledger};
use crate::operations::{self, Roles};
use crate::outage::{self, Route};
use crate::plan::{Kind, Operation, Round, Target};
use crate::report::{Outages, RoundResult, log};
use crate::upgrade::Upgrade;
use crate::{converge, faults, hosts, scaling, standby, workload};

/// Long enough for a failover and a rollout.
const LONG_FAULT: Duration = Duration::from_secs(28);

/// Runs a round. A step that fails, such as a write that never succeeds, counts as a failure to converge.
pub fn run(cluster: &Cluster, round: &Round, limit: Duration) -> RoundResult {
    println!("{round}");
    let result = steps(cluster, round, limit);
    let ledger = &mut cluster.ledger.lock();
    let healed = result.map_err(|error| ledger.violate(Check::Converged, format!("{error:#}"))).ok();
    RoundResult {
        seed: round.seed,
        outages: outages(ledger, healed.unwrap_or_else(Instant::now)),
        converged: healed.map_or(Duration::ZERO, |healed| healed.elapsed()),
        violations: std::mem::take(&mut ledger.violations),
    }
}

/// Returns when the faults ended.
fn steps(cluster: &Cluster, round: &Round, limit: Duration) -> Result<Instant> {
    let generation = cluster.ledger.lock().next_round();
    workload::prepare(cluster, generation)?;
    let roles = Roles::choose(round.operation, retry("the volume's node", || cluster.volume_node())?, round.choice);
    let find = |target: Target| retry("the fault's target", || machines(cluster, target, roles));
    let targets: Vec<Vec<usize>> = round.faults.iter().map(|fault| find(fault.target)).collect::<Result<_>>()?;
    let victim = *targets.iter().flatten().next().context("the round has no fault")?;
    let spared = NODES.into_iter().find(|number| !targets.iter().any(|hit| hit.contains(number))).unwrap_or(victim);
    let exposed = if round.drains() { roles.subject } else { victim };
    scaling::place_single_replica(cluster, generation, exposed)?;
    if round.drains() || round.loses_one_machine() {
        standby::deploy(cluster, generation, exposed)?;
    }
    let has_struck = &AtomicBool::new(false);
    let healed = std::thread::scope(|scope| -> Result<Instant> {
        let mut tasks = Vec::new();
        if let Some(operation) = round.operation {
            log(&format!("the commands run on m{}, and their node is m{}", roles.operator, roles.subject));
            tasks.push(scope.spawn(move || operations::run(cluster, operation, roles, has_struck)));
            sleep(round.delay);
        }
        let is_busy = matches!(round.operation, Some(Operation::Drain | Operation::Replacement));
        if round.choice.is_multiple_of(2) {
            scaling::wake_in_background(cluster, spared);
        }
        let stirred = workload::stir(cluster, generation, is_busy.then_some(roles.subject));
        if let Some(phase) = round.phase {
            let has_ended = || tasks[0].is_finished();
            Upgrade::of_round(cluster).wait_for(phase, roles.subject, has_ended);
            if has_ended() {
                tasks.remove(0).join().map_err(|_| anyhow!("the upgrade panicked"))??;
                bail!("the upgrade ended before the fault");
            }
            sleep(round.delay);
        }
        has_struck.store(true, Ordering::SeqCst);
        stirred?;
        for (pause, (fault, machines)) in
            [Duration::ZERO, round.delay].into_iter().zip(round.faults.iter().zip(&targets))
        {
            sleep(pause);
            let names: Vec<String> = machines.iter().copied().map(hosts::name).collect();
            log(&format!("{} on {}", fault.kind.name(), names.join(" ")));
            faults::inject(cluster, fault.kind, machines)?;
        }
        let struck = Instant::now();
        sleep(round.duration / 2);
        tasks.push(scope.spawn(move || workload::roll_out(cluster, generation)));
        scaling::wake_in_background(cluster, spared);
        sleep(round.duration / 2);
        check_failover(&mut cluster.ledger.lock(), round.duration);
        if round.loses_one_machine() && round.duration >= LONG_FAULT {
            scaling::check_replacement(cluster, spared, struck);
            // A drain may hold the volume, or have moved it to a machine that has no standby yet.
            if !round.drains() {
                standby::check_failover(cluster, struck);
            }
        }
        for (fault, machines) in round.faults.iter().zip(&targets) {
            faults::heal(cluster, fault.kind, machines)?;
        }
        log("healed");
        let healed = Instant::now();
        tasks.into_iter().try_for_each(|task| task.join().map_err(|_| anyhow!("a task panicked"))?)?;
        Ok(healed)
    })?;
    // These operations wait for the fault to end, and then go on restarting each node.
    let goes_on = matches!(round.operation, Some(Operation::CaRotation | Operation::Upgrade));
    let quiet = if goes_on { Instant::now() } else { healed };
    // As upstream, a CronJob that ran at a wrong, later time does not run again before that time.
    if round.faults.iter().any(|fault| matches!(fault.kind, Kind::Clock { minutes: 1.. })) {
        workload::replace_cron_jobs(cluster, generation)?;
    }
    if converge::wait(cluster, quiet, limit, &converge::RECOVERED) {
        cluster.ledger.lock().is_split = false;
        if round.operation == Some(Operation::Upgrade) {
            Upgrade::of_round(cluster).check(round.faults[0].kind)?;
        }
        scaling::wake(cluster, victim)?;
        workload::clean_up(cluster, generation)?;
        let is_clean = converge::wait(cluster, quiet, limit, &converge::CLEAN);
        if is_clean && (round.operation == Some(Operation::Backup) || round.operation_restarts()) {
            operations::check_backups(cluster, roles.operator)?;
        }
    }
    Ok(healed)
}

/// The load balancer must not need the return of a single machine.
fn check_failover(ledger: &mut Ledger, fault_duration: Duration) {
    let mut samples = ledger.samples.get(&Route::LoadBalancer).into_iter().flatten();
    let works = samples.any(|sample| sample.succeeded && sample.sent.elapsed() < fault_duration / 4);
    if !works && ledger.unhealthy.len() <= 1 && fault_duration >= LONG_FAULT {
        ledger.violate(Check::Converged, "the load balancer was still down at the end of the fault".to_owned());
    }
}

/// The machines that have a role now.
fn machines(cluster: &Cluster, target: Target, roles: Roles) -> Result<Vec<usize>> {
    let machine = match target {
        Target::All => return Ok(NODES.to_vec()),
        Target::Agent => Some(AGENT),
        Target::Operator => Some(roles.operator),
        Target::Subject => Some(roles.subject),
        Target::VolumeNode => Some(roles.volume_node),
        Target::AddressHolder => {
            cluster.ledger.lock().holders.get(&workload::ADDRESS).and_then(|all| all.first().copied())
        }
        Target::StoreLeader => {
            let members = cluster.members(roles.operator)?;
            let leader = Members::of(&members).members().iter().find(|member| member.role() == "leader");
            leader.and_then(|member| hosts::number(member.name()))
        }
        Target::ControllerLeader => {
            let name = Election::Controllers.lease();
            let lease = cluster.get(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{name}"))?;
            let holder = views::coordination::v1::Lease::of(&lease).spec().holder_identity();
            holder.split('_').next().and_then(hosts::number)
        }
    };
    Ok(vec![machine.context("no machine has that role")?])
}

/// The worst outage through any machine that was not hit. If all were, it counts from when the faults ended.
fn outages(ledger: &mut Ledger, healed: Instant) -> Outages {
    let all_were_hit = ledger.unhealthy.len() == NODES.len();
    let mut measure = |route: Route| {
        let samples = ledger.samples.entry(route).or_default();
        samples.retain(|sample| !all_were_hit || sample.sent >= healed);
        outage::total(samples)
    };
    let counts = |number: &usize| all_were_hit || !ledger.unhealthy.contains(number);
    Outages {
        api: SERVERS.into_iter().filter(counts).map(Route::Api).map(&mut measure).max().unwrap_or_default(),
        api_address: measure(Route::ApiAddress),
        ingress: NODES.into_iter().filter(counts).map(Route::Ingress).map(&mut measure).max().unwrap_or_default(),
        load_balancer: measure(Route::LoadBalancer),
    }
}
