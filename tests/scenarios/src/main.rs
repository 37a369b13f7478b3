//! The command line of the differential test.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser};
use reference::Programs;
use scenarios::differential::{self, Recording};
use scenarios::{Faults, Known, Outcome, Record, Replay, Scenario, generate};

const MAX_SEEDS: u64 = 100_000;
/// The further runs on upstream that must agree before a difference counts.
const CONFIRMATIONS: usize = 4;

/// Compares the controllers and the scheduler with upstream's. Needs root.
#[derive(Parser)]
enum Command {
    /// Run scenarios on upstream, and write their records
    Record {
        #[command(flatten)]
        upstream: Upstream,
        /// The seeds of the scenarios, such as 0-99,250
        #[arg(long, value_delimiter = ',', value_parser = seeds)]
        seeds: Vec<RangeInclusive<u64>>,
        /// A record, or a directory of them, whose steps are recorded again
        #[arg(long, value_name = "PATH", required_unless_present = "seeds")]
        steps: Vec<PathBuf>,
        /// How often each scenario runs. Its record ends where the runs differ
        #[arg(long, default_value = "1", value_parser = clap::value_parser!(u8).range(1..=20))]
        runs: u8,
    },
    /// Run records on cox, and print the differences and the broken invariants
    Replay {
        #[command(flatten)]
        ours: Ours,
        /// Record each difference again with the programs in this directory, to tell it from a free choice
        #[arg(long, value_name = "DIR", requires = "output")]
        reference: Option<PathBuf>,
        /// Directory for the records that a free choice has shortened
        #[arg(long, value_name = "DIR", requires = "reference")]
        output: Option<PathBuf>,
        /// Records, or directories of them
        #[arg(required = true)]
        records: Vec<PathBuf>,
    },
    /// Remove steps from a record that fails, for as long as it fails
    Shrink {
        #[command(flatten)]
        upstream: Upstream,
        #[command(flatten)]
        ours: Ours,
        record: PathBuf,
    },
}

#[derive(Args)]
struct Upstream {
    /// Directory with etcd, kube-apiserver, kube-controller-manager and kube-scheduler
    #[arg(long, value_name = "DIR")]
    reference: PathBuf,
    /// Directory for the records
    #[arg(long, value_name = "DIR")]
    output: PathBuf,
}

#[derive(Args)]
struct Ours {
    /// The binary to test
    #[arg(long, value_name = "FILE", default_value = "target/debug/cox")]
    cox: PathBuf,
    /// How long the facts may differ without any change
    #[arg(long, value_name = "SECONDS", default_value = "90")]
    timeout: u16,
    /// Make the watches of the controller manager and the scheduler lag, at points that this seed selects
    #[arg(long, value_name = "SEED")]
    faults: Option<u64>,
    /// Also kill both between two of their writes, again and again
    #[arg(long, requires = "faults")]
    kills: bool,
    /// A list of known differences to use instead of tests/scenarios/known.txt
    #[arg(long, value_name = "FILE")]
    known: Option<PathBuf>,
    /// File to which the components' logs are added
    #[arg(long, value_name = "FILE", default_value = "target/scenarios.log")]
    log: PathBuf,
}

impl Ours {
    fn replay(&self, records: &[Record]) -> Result<Vec<Outcome>> {
        ensure!(self.cox.is_file(), "{} is missing\nhint: run `cargo build`, or pass --cox", self.cox.display());
        let known = match &self.known {
            Some(file) => Known::parse(&std::fs::read_to_string(file).context("read the file of --known")?)?,
            None => Known::listed()?,
        };
        let faults = self.faults.map(|seed| Faults { seed, kills: self.kills });
        let replay = Replay { known: &known, timeout: Duration::from_secs(self.timeout.into()), faults };
        differential::replay(&self.cox, records, replay, &self.log)
    }
}

fn seeds(text: &str) -> Result<RangeInclusive<u64>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u64, u64) = (first.parse()?, last.parse()?);
    ensure!(first <= last && last - first < MAX_SEEDS, "a range has from 1 to {MAX_SEEDS} seeds");
    Ok(first..=last)
}

fn read(paths: &[PathBuf]) -> Result<Vec<Record>> {
    Ok(paths.iter().map(|path| Record::read_all(path)).collect::<Result<Vec<_>>>()?.concat())
}

fn save(recording: &Recording, output: &Path) -> Result<()> {
    recording.notes.iter().for_each(|note| println!("note: {}: {note}", recording.record.scenario.header.name));
    recording.record.write(output)
}

fn replay(ours: &Ours, upstream: Option<Upstream>, records: &[Record]) -> Result<()> {
    let outcomes = ours.replay(records)?;
    let diverged = outcomes.iter().filter(|outcome| outcome.has_diverged).count();
    let mut failures: Vec<(&Record, Outcome)> = records.iter().zip(outcomes).filter(|(_, it)| !it.is_clean()).collect();
    let mut free_choices = 0;
    if let Some(upstream) = upstream {
        let (differing, mut kept): (Vec<_>, Vec<_>) =
            failures.into_iter().partition(|(_, it)| it.violations.is_empty() && it.error.is_none());
        let steps: Vec<(&Record, usize)> = differing.iter().map(|(record, it)| (*record, it.step)).collect();
        let confirmed = differential::confirm(&Programs::find(&upstream.reference)?, &steps, CONFIRMATIONS)?;
        for (failure, recording) in differing.into_iter().zip(confirmed) {
            if recording.record == *failure.0 {
                kept.push(failure);
            } else {
                free_choices += 1;
                save(&recording, &upstream.output)?;
            }
        }
        failures = kept;
    }
    failures.iter().for_each(|(record, outcome)| println!("FAILED {}", outcome.describe(&record.scenario)));
    let checkpoints: usize = records.iter().map(|record| record.checkpoints.len()).sum();
    let endings = format!("{free_choices} ended at a free choice, and {diverged} at a known difference");
    println!("{} scenarios with {checkpoints} checkpoints; {endings}", records.len());
    ensure!(failures.is_empty(), "{} of them failed", failures.len());
    Ok(())
}

fn shrink(upstream: &Upstream, ours: &Ours, file: &Path) -> Result<()> {
    let programs = Programs::find(&upstream.reference)?;
    let run = |scenarios: &[Scenario]| -> Result<Vec<(Record, Outcome)>> {
        let records: Vec<Record> =
            differential::record(&programs, scenarios, 1)?.into_iter().map(|it| it.record).collect();
        let outcomes = ours.replay(&records)?;
        Ok(records.into_iter().zip(outcomes).collect())
    };
    let failure = |outcome: &Outcome| (!outcome.is_clean()).then_some(outcome.step);
    let mut record = Record::read_all(file)?.pop().context("there is no record")?;
    let step =
        ours.replay(std::slice::from_ref(&record))?.iter().find_map(failure).context("the record does not fail")?;
    record.truncate(step + 1);
    let test = |candidates: &[Scenario]| Ok(run(candidates)?.iter().map(|(_, outcome)| failure(outcome)).collect());
    for (record, outcome) in run(&[differential::shrink(record.scenario, test)?])? {
        println!("{} steps are left\n{}", record.scenario.steps.len(), outcome.describe(&record.scenario));
        record.write(&upstream.output)?;
    }
    Ok(())
}

fn run(command: Command) -> Result<()> {
    match command {
        Command::Record { upstream, seeds, steps, runs } => {
            let generated = seeds.into_iter().flatten().map(generate::scenario);
            let scenarios: Vec<Scenario> = generated.chain(read(&steps)?.into_iter().map(|it| it.scenario)).collect();
            let recordings = differential::record(&Programs::find(&upstream.reference)?, &scenarios, runs.into())?;
            recordings.iter().try_for_each(|recording| save(recording, &upstream.output))
        }
        Command::Replay { ours, reference, output, records } => {
            let upstream = reference.zip(output).map(|(reference, output)| Upstream { reference, output });
            replay(&ours, upstream, &read(&records)?)
        }
        Command::Shrink { upstream, ours, record } => shrink(&upstream, &ours, &record),
    }
}

fn main() -> ExitCode {
    let result = run(Command::parse()).inspect_err(|error| eprintln!("error: {error:#}"));
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
