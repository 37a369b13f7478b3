//! Runs one test on nextest's behalf, and records its result and what it cost.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::catalog::Test;
use super::cpu::Clock;

/// The outcome of one test.
#[derive(Debug)]
pub struct Record {
    pub test: String,
    pub has_passed: bool,
    pub cpu_seconds: f64,
    pub wall_seconds: f64,
}

/// Runs a test program, and fails if it does. If the arguments name a test, this appends a line to `log`.
pub fn run(log: &Path, program: &str, arguments: &[&str]) -> Result<()> {
    let mut command = Command::new(program);
    // A test that declares nothing must pass for any user. Without capabilities, a missing declaration shows in CI too.
    if nix::unistd::geteuid().is_root() && !arguments.contains(&"--ignored") {
        command = Command::new("setpriv");
        command.args(["--inh-caps=-all", "--bounding-set=-all,+dac_override", program]);
    }
    let (mut clock, started) = (Clock::start(), Instant::now());
    let status = command.args(arguments).status().with_context(|| format!("run {program}"))?;
    if let ["--exact", name, ..] = arguments {
        let (cpu, wall) = (clock.seconds()?, started.elapsed().as_secs_f64());
        let line = format!("{program}\t{name}\t{}\t{cpu}\t{wall}\n", status.success());
        let appended = File::options().append(true).open(log).and_then(|mut file| file.write_all(line.as_bytes()));
        appended.with_context(|| format!("append to {}", log.display()))?;
    }
    ensure!(status.success(), "the test program failed ({status})");
    Ok(())
}

/// The records in `log`, with the highest CPU time first. A test that timed out or was cancelled has none.
pub fn read(log: &Path, tests: &[&Test]) -> Result<Vec<Record>> {
    let parse = |line: &str| {
        let [program, name, has_passed, cpu, wall] = line.split('\t').collect::<Vec<_>>().try_into().ok()?;
        let test = tests.iter().find(|test| test.name == name && test.program == Path::new(program))?.to_string();
        let (cpu_seconds, wall_seconds) = (cpu.parse().ok()?, wall.parse().ok()?);
        Some(Record { test, has_passed: has_passed.parse().ok()?, cpu_seconds, wall_seconds })
    };
    let text = fs::read_to_string(log).with_context(|| format!("read {}", log.display()))?;
    let records = text.lines().map(|line| parse(line).with_context(|| format!("parse the test result `{line}`")));
    let mut records = records.collect::<Result<Vec<Record>>>()?;
    records.sort_by(|a, b| b.cpu_seconds.total_cmp(&a.cpu_seconds));
    Ok(records)
}

/// A heading, and a row for each record.
pub fn table(records: &[Record]) -> String {
    let row = |record: &Record| format!("{:7.1} {:7.1}  {}\n", record.cpu_seconds, record.wall_seconds, record.test);
    format!("  CPU s  wall s  test\n{}", records.iter().map(row).collect::<String>())
}
