//! The command line of `cargo xtask soak`.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;

const MAX_ROUNDS: usize = 100_000;

/// Runs three servers and an agent through rounds of faults, and checks the cluster's invariants. Needs root.
#[derive(Parser)]
#[command(name = "cargo xtask soak", bin_name = "cargo xtask soak")]
struct Arguments {
    /// The binary to test. A static one skips the rounds with a slow disk or a clock jump [default: a debug build]
    #[arg(long, value_name = "FILE")]
    cox: Option<PathBuf>,
    /// One round for each seed, such as 0-24,71
    #[arg(long, default_value = "0-119", value_delimiter = ',', value_parser = range)]
    seeds: Vec<RangeInclusive<u64>>,
    /// Directory for logs and results. The final table covers all runs that used it
    #[arg(long, value_name = "DIR", default_value = "target/soak")]
    output: PathBuf,
    /// Skip the seeds that have passed in that directory
    #[arg(long)]
    resume: bool,
    /// For this long, repeat the rounds that restart no process, and fail if memory, descriptors or disk use grow
    #[arg(long, value_name = "MINUTES", conflicts_with = "resume")]
    steady: Option<u16>,
    /// After the rounds, break each invariant on purpose, and fail unless its check reports it
    #[arg(long, conflicts_with = "resume")]
    plant: bool,
    /// Print each seed's round, and run nothing
    #[arg(long, conflicts_with_all = ["resume", "steady", "plant"])]
    list: bool,
}

fn range(text: &str) -> Result<RangeInclusive<u64>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse()?..=last.parse()?;
    ensure!(!range.is_empty(), "the range ends before it starts");
    Ok(range)
}

fn run(Arguments { cox, seeds, output, resume, steady, plant, list }: Arguments) -> Result<()> {
    let seeds: Vec<u64> = seeds.into_iter().flatten().take(MAX_ROUNDS + 1).collect();
    ensure!(seeds.len() <= MAX_ROUNDS, "--seeds names more than {MAX_ROUNDS} rounds");
    if list {
        seeds.into_iter().for_each(|seed| println!("{}", soak::Round::of(seed)));
        return Ok(());
    }
    let cox = cox.unwrap_or(std::env::current_exe()?.with_file_name("cox"));
    let steady = steady.map(|minutes| Duration::from_mins(minutes.into()));
    soak::run(&soak::Options { cox, seeds, output, resume, steady, plant, limit: Duration::from_mins(2) })
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
