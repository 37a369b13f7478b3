//! The soak test: a whole cluster under a workload, through seeded rounds of faults.
//!
//! `docs/internals/soak.md` describes the faults and the checks. [`plan`] decides what a round does, [`round`] carries
//! it out, and [`ledger`] and [`converge`] judge the result.

mod arp;
mod audit;
mod clients;
mod cluster;
mod converge;
mod faults;
mod hosts;
mod ledger;
mod observers;
mod operations;
mod outage;
mod plan;
mod plant;
mod report;
mod round;
mod scaling;
mod standby;
mod upgrade;
mod usage;
mod workload;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use cluster::Cluster;
use hosts::System;
use plan::Operation;
pub use plan::Round;

/// What to run. `cargo xtask soak --help` describes the fields.
pub struct Options {
    pub cox: PathBuf,
    pub seeds: Vec<u64>,
    pub output: PathBuf,
    pub resume: bool,
    pub steady: Option<Duration>,
    pub plant: bool,
    /// How long the cluster may take to converge after the faults have ended.
    pub limit: Duration,
}

/// Runs the rounds and prints their results. Fails if any broke an invariant.
///
/// Rounds share a cluster until one fails. The next then gets a new cluster, so that one bug is reported once.
pub fn run(options: &Options) -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "the soak test needs root, for its namespaces and disks");
    std::fs::create_dir_all(&options.output).with_context(|| format!("create {}", options.output.display()))?;
    let earlier = report::load(&options.output)?;
    let has_passed = |seed: &u64| earlier.get(seed).is_some_and(|result| result.violations.is_empty());
    let seeds = options.seeds.iter().copied().filter(|seed| !(options.resume && has_passed(seed)));
    let mut rounds: VecDeque<Round> = seeds.map(Round::of).collect();
    if options.steady.is_some() {
        rounds.retain(|round| !round.restarts());
        ensure!(!rounds.is_empty(), "each of these seeds restarts a process, so --steady has nothing to run");
    }
    if rounds.iter().any(Round::needs_preload) && cluster::is_static(&options.cox)? {
        let seeds = Vec::from_iter(rounds.iter().filter(|it| it.needs_preload()).map(|it| it.seed.to_string()));
        let reason =
            format!("{} is linked statically, so its clock and syncs cannot be changed", options.cox.display());
        rounds.retain(|round| !round.needs_preload());
        ensure!(!rounds.is_empty(), "{reason}, and each of these rounds needs that");
        println!("Skipping rounds {}: {reason}", seeds.join(","));
    }
    let mut failed: Vec<String> = Vec::new();
    while !rounds.is_empty() {
        // The cluster moves its thread into other namespaces.
        let result = std::thread::scope(|scope| scope.spawn(|| on_new_cluster(options, &mut rounds)).join());
        failed.extend(result.map_err(|_| anyhow!("the test panicked"))??.map(|seed| seed.to_string()));
    }
    print!("\n{}", report::table(&report::load(&options.output)?));
    ensure!(failed.is_empty(), "invariants were broken; repeat those rounds with --seeds {}", failed.join(","));
    Ok(())
}

fn system_for(round: &Round) -> System {
    if round.operation == Some(Operation::Upgrade) { System::Full } else { System::Minimal }
}

/// Takes rounds until one fails, and returns its seed. It also ends before a round that needs another system.
fn on_new_cluster(options: &Options, rounds: &mut VecDeque<Round>) -> Result<Option<u64>> {
    let (first, system) = rounds.front().map(|round| (round.seed, system_for(round))).context("no round is left")?;
    let logs = options.output.canonicalize()?.join(format!("from-{first}-{}", std::process::id()));
    let cluster = Cluster::start(&options.cox, &logs, system).with_context(|| format!("see {}", logs.display()))?;
    let (start, mut usage) = (Instant::now(), Vec::new());
    while let Some(round) = rounds.pop_front() {
        if system_for(&round) != system {
            rounds.push_front(round);
            return Ok(None);
        }
        let result = round::run(&cluster, &round, options.limit);
        report::record(&options.output, &result)?;
        let passed = result.violations.is_empty();
        if !passed {
            cluster.save_evidence()?;
            println!("  The logs are in {}", logs.display());
            ensure!(options.steady.is_none(), "round {} broke an invariant", round.seed);
            return Ok(Some(round.seed));
        }
        if let Some(duration) = options.steady {
            usage.push(usage::measure(&cluster.hosts)?);
            rounds.push_back(round);
            if start.elapsed() >= duration {
                rounds.clear();
                usage::check(&usage)?;
            }
        }
    }
    if options.plant {
        plant::run(&cluster)?;
    }
    Ok(None)
}
