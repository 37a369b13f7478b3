//! `cargo xtask bench store`: what the store reaches, beside what etcd reaches on the same machine and disk.
//!
//! Each side is a process with a fresh data directory, asked in etcd's protocol by the same clients (`crowd`); they
//! take turns, so that what else the machine does meets both.

mod connection;
mod crowd;
mod frame;
mod headers;
mod member;
mod process;
mod report;
mod rows;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use self::member::Program;
use self::report::Outcome;
use self::rows::Trial;

const USAGE: &str =
    "usage: cargo xtask bench store [ROW...] [--etcd FILE] [--cox FILE] [--small] [--seconds N] [--rounds N]
                                [--clients N] [--conns N] [--kills N] [--idle SECONDS] [--dir DIR]

  ROW             a row's name or the beginning of several; all without one: put-1 put-32 put-1000 put-large txn
                  range-32 range-1000 range-any watch lease data restart idle members kill
  --etcd FILE     the etcd to measure in turn (default: the one in PATH; without any, ours alone)
  --cox FILE      the program to measure (default: a build with the profile `packaged`)
  --small         a twentieth of the data in the rows that measure what it costs
  --seconds N     how long each load lasts (default 2)
  --rounds N      how often each side is loaded, in turn (default 3)
  --clients N     clients of each load, instead of the row's own number
  --conns N       connections that the clients share (default 10)
  --kills N       leaders killed (default 100; 10 with --small)
  --idle SECONDS  how long an idle hour lasts (default 60; 10 with --small)
  --dir DIR       where the data directories are made (default: beside the program)";

/// How it is measured.
pub struct Settings {
    /// Holds the data directories.
    pub dir: PathBuf,
    /// How long a load lasts.
    pub time: Duration,
    pub rounds: usize,
    /// Connections at most.
    pub connections: usize,
    /// Clients of each load, when they were chosen.
    pub clients: Option<usize>,
    pub small: bool,
    pub kills: usize,
    pub idle: Duration,
}

impl Settings {
    /// An amount of data, or its twentieth.
    pub fn scaled(&self, amount: u64) -> u64 {
        if self.small { amount / 20 } else { amount }
    }
}

/// What the command line asks for.
struct Wishes {
    settings: Settings,
    rows: Vec<String>,
    cox: PathBuf,
    etcd: Option<PathBuf>,
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let Some(wishes) = parse(std::env::args().skip(1))? else {
        println!("{USAGE}");
        return Ok(());
    };
    let (settings, trials) = (&wishes.settings, rows::chosen(&wishes.rows)?);
    let mut programs = vec![Program::ours(wishes.cox)?];
    programs.extend(wishes.etcd.map(Program::etcd).transpose()?);
    fs::create_dir_all(&settings.dir).with_context(|| format!("create {}", settings.dir.display()))?;
    report::head(settings, &programs)?;
    let mut failed = 0;
    for trial in trials {
        let outcomes = measure(settings, trial, &programs);
        failed += outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Failed(_))).count();
        report::rows(settings, trial, &outcomes[0], outcomes.get(1));
    }
    eprintln!("load average at the end {}", report::load_average()?);
    if failed > 0 {
        bail!("{failed} measurements failed");
    }
    Ok(())
}

/// Runs a trial's rounds on each program in turn. Who began a round is last in the next.
fn measure(settings: &Settings, trial: &Trial, programs: &[Program]) -> Vec<Outcome> {
    let begin = |program: &Program| match trial.needs_cluster() && !program.clusters() {
        true => Outcome::Lacks("no clusters yet"),
        false => Outcome::Measured(Vec::new()),
    };
    let mut outcomes: Vec<_> = programs.iter().map(begin).collect();
    for round in 0..trial.rounds(settings) {
        for turn in 0..programs.len() {
            let side = (round + turn) % programs.len();
            let Outcome::Measured(rounds) = &mut outcomes[side] else { continue };
            match trial.run(settings, &programs[side]) {
                Ok(figures) => rounds.push(figures),
                Err(error) => outcomes[side] = Outcome::Failed(format!("{error:#}")),
            }
        }
    }
    outcomes
}

/// What the words ask for; none if that is help.
fn parse(mut words: impl Iterator<Item = String>) -> Result<Option<Wishes>> {
    let here = std::env::current_exe().context("find this program")?;
    let (mut cox, mut etcd) = (here.with_file_name("cox"), in_path("etcd"));
    let (mut kills, mut idle, mut rows) = (None, None, Vec::new());
    let mut settings = Settings {
        dir: here.with_file_name("bench-store-data"),
        time: Duration::from_secs(2),
        rounds: 3,
        connections: 10,
        clients: None,
        small: false,
        kills: 0,
        idle: Duration::ZERO,
    };
    while let Some(word) = words.next() {
        let mut value = || words.next().with_context(|| format!("{word} needs a value\n{USAGE}"));
        match word.as_str() {
            "--help" | "-h" => return Ok(None),
            "--cox" => cox = value()?.into(),
            "--etcd" => etcd = Some(value()?.into()),
            "--dir" => settings.dir = value()?.into(),
            "--small" => settings.small = true,
            "--seconds" => settings.time = seconds(&word, &value()?)?,
            "--rounds" => settings.rounds = positive(&word, &value()?)?,
            "--conns" => settings.connections = positive(&word, &value()?)?,
            "--clients" => settings.clients = Some(positive(&word, &value()?)?),
            "--kills" => kills = Some(positive(&word, &value()?)?),
            "--idle" => idle = Some(seconds(&word, &value()?)?),
            flag if flag.starts_with('-') => bail!("unknown option {flag}\n{USAGE}"),
            _ => rows.push(word),
        }
    }
    settings.kills = kills.unwrap_or(if settings.small { 10 } else { 100 });
    settings.idle = idle.unwrap_or(Duration::from_secs(if settings.small { 10 } else { 60 }));
    Ok(Some(Wishes { settings, rows, cox, etcd }))
}

fn positive(flag: &str, value: &str) -> Result<usize> {
    value.parse().ok().filter(|number| *number > 0).with_context(|| format!("{flag} {value}: give a positive number"))
}

fn seconds(flag: &str, value: &str) -> Result<Duration> {
    let time = value.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    time.filter(|time| !time.is_zero()).with_context(|| format!("{flag} {value}: give a positive number of seconds"))
}

/// Where PATH finds a program.
fn in_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(name)).find(|file| Path::is_file(file))
}
