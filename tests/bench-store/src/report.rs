//! The Markdown table that is printed: ours, etcd, the ratio, the goal, and what it cost.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use crate::Settings;
use crate::crowd::{Cost, Figure};
use crate::member::Program;
use crate::process::written;
use crate::rows::{Goal, Row, Trial, median};

/// What came of a trial on one side.
pub enum Outcome {
    /// The figures of each round, one for each row.
    Measured(Vec<Vec<Figure>>),
    /// The program cannot do it.
    Lacks(&'static str),
    Failed(String),
}

impl Outcome {
    /// The middle one of a row's figures, and of what they cost.
    fn figure(&self, row: usize) -> Option<Figure> {
        let Self::Measured(rounds) = self else { return None };
        let figures: Vec<_> = rounds.iter().filter_map(|figures| figures.get(row)).collect();
        let middle = |part: &dyn Fn(&Figure) -> Option<f64>| {
            let mut parts: Vec<_> = figures.iter().filter_map(|figure| part(figure)).collect();
            (!parts.is_empty()).then(|| median(&mut parts))
        };
        let server = middle(&|figure| Some(figure.cost?.server));
        let load = middle(&|figure| Some(figure.cost?.load));
        let cost = server.zip(load).map(|(server, load)| Cost { server, load });
        Some(Figure { value: middle(&|figure| Some(figure.value))?, cost })
    }

    fn text(&self, row: usize, unit: &str) -> String {
        match (self.figure(row), self) {
            (Some(figure), _) => number(figure.value, unit),
            (None, Self::Lacks(what)) => (*what).to_owned(),
            (None, _) => "**failed**".to_owned(),
        }
    }
}

/// What the figures depend on.
pub fn head(settings: &Settings, programs: &[Program]) -> Result<()> {
    programs.iter().for_each(|program| eprintln!("{}", program.version));
    let processors = std::thread::available_parallelism().context("count the processors")?;
    eprintln!("{processors} processors, load average {}, data in {}", load_average()?, settings.dir.display());
    if in_memory(&settings.dir)? {
        println!("The data is in memory, where a sync costs nothing; `--dir` selects a directory on a disk.");
    }
    let syncs = syncs(&settings.dir).with_context(|| format!("time syncs in {}", settings.dir.display()))?;
    println!("The disk syncs {syncs:.0} times a second, which bounds the writes of a single client.");
    if let Some(others) = disk_noise(&settings.dir) {
        println!("Other programs write {others:.1} MB a second to it, which the rows on disk writes include.");
    }
    println!(
        "Each rate is the median of {} rounds of {:?}, on {} connections{}.",
        settings.rounds,
        settings.time,
        settings.connections,
        if settings.small { ", a twentieth of the data" } else { "" },
    );
    println!("\n| Row | Measure | Coxswain | etcd | Ratio | CPU µs | CPU ratio | Client | Goal |");
    println!("|---|---|---|---|---|---|---|---|---|");
    Ok(())
}

/// How often a second a few bytes are written over others and synced, with nothing else done.
fn syncs(dir: &Path) -> std::io::Result<f64> {
    const TIMES: u64 = 1000;
    const RECORD: [u8; 320] = [1; _];
    let path = dir.join("syncs");
    let file = fs::File::create(&path)?;
    fs::remove_file(&path)?;
    let mut places = (0..TIMES).map(|number| number * RECORD.len() as u64);
    places.clone().try_for_each(|at| file.write_all_at(&RECORD, at))?;
    file.sync_all()?;
    let start = Instant::now();
    places.try_for_each(|at| file.write_all_at(&RECORD, at).and_then(|()| file.sync_data()))?;
    Ok(TIMES as f64 / start.elapsed().as_secs_f64())
}

/// Prints a trial's rows.
pub fn rows(settings: &Settings, trial: &Trial, ours: &Outcome, etcd: Option<&Outcome>) {
    for (number, row) in trial.rows.iter().enumerate() {
        let what = match trial.clients(settings) {
            Some(1) => format!("{}, 1 client", row.what),
            Some(clients) => format!("{}, {clients} clients", row.what),
            None => row.what.to_owned(),
        };
        let (mine, theirs) = (ours.figure(number), etcd.and_then(|etcd| etcd.figure(number)));
        println!(
            "| `{}` | {what} | {} | {} | {} | {} | {} |",
            trial.name,
            ours.text(number, row.unit),
            etcd.map(|etcd| etcd.text(number, row.unit)).unwrap_or_default(),
            ratio(row, mine, theirs),
            costs(mine, theirs),
            goal(row, mine, theirs),
        );
    }
    for (side, outcome) in [("ours", Some(ours)), ("etcd", etcd)] {
        if let Some(Outcome::Failed(why)) = outcome {
            eprintln!("{} failed on {side}: {why}", trial.name);
        }
    }
}

/// The load average of the last minute, the last five and the last fifteen.
pub fn load_average() -> Result<String> {
    let text = fs::read_to_string("/proc/loadavg").context("read /proc/loadavg")?;
    Ok(text.split_whitespace().take(3).collect::<Vec<_>>().join(" "))
}

/// MB a second that the disk writes before anything is measured; none if the folder is on no disk that counts.
fn disk_noise(dir: &Path) -> Option<f64> {
    let before = written(dir).ok()?;
    sleep(Duration::from_secs(1));
    Some((written(dir).ok()? - before) / 1e6)
}

fn in_memory(dir: &Path) -> Result<bool> {
    Ok(statfs(dir).with_context(|| format!("look at the file system of {}", dir.display()))?.filesystem_type()
        == TMPFS_MAGIC)
}

fn number(value: f64, unit: &str) -> String {
    let mut text = if value >= 100.0 { format!("{value:.0}") } else { format!("{value:.2}") };
    if value >= 1000.0 {
        (1..text.len()).rev().skip(2).step_by(3).for_each(|position| text.insert(position, ','));
    }
    if unit.starts_with('/') { format!("{text}{unit}") } else { format!("{text} {unit}") }
}

/// How many times better ours is: a higher rate, or less of anything else.
fn ratio(row: &Row, ours: Option<Figure>, etcd: Option<Figure>) -> String {
    let Some((ours, etcd)) = ours.zip(etcd) else { return String::new() };
    let ratio = if matches!(row.goal, Goal::Times(_)) { ours.value / etcd.value } else { etcd.value / ours.value };
    if ratio.is_finite() { format!("{ratio:.2}") } else { String::new() }
}

/// Bold if it is missed.
fn goal(row: &Row, ours: Option<Figure>, etcd: Option<Figure>) -> String {
    let pair = ours.zip(etcd).map(|(ours, etcd)| (ours.value, etcd.value));
    let (text, reached) = match row.goal {
        Goal::Shown => return String::new(),
        Goal::Times(times) => (format!("{times}"), pair.map(|(ours, etcd)| ours >= times * etcd)),
        Goal::Part(part) => (format!("{part} of etcd"), pair.map(|(ours, etcd)| ours <= part * etcd)),
        Goal::Below(most) => (format!("{most} {}", row.unit), ours.map(|ours| ours.value < most)),
    };
    match reached {
        Some(true) => text,
        Some(false) => format!("**{text}**"),
        None => format!("{text}, not checked"),
    }
}

/// Three cells: each server's CPU time for a request, their ratio, and the load program's share of a core.
fn costs(ours: Option<Figure>, etcd: Option<Figure>) -> String {
    let Some(ours) = ours.and_then(|figure| figure.cost) else { return " |  | ".to_owned() };
    let (micros, percent) = (ours.server, ours.load * 100.0);
    match etcd.and_then(|figure| figure.cost) {
        None => format!("{micros:.1} |  | {percent:.0}%"),
        Some(Cost { server, load }) => {
            format!("{micros:.1}; {server:.1} | {:.1} | {percent:.0}%; {:.0}%", server / micros, load * 100.0)
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn goals_are_judged() {
        let figure = |value| Some(Figure { value, cost: None });
        let table = [
            (Goal::Times(3.0), figure(30.0), figure(10.0), "3"),
            (Goal::Times(3.0), figure(29.0), figure(10.0), "**3**"),
            (Goal::Times(3.0), figure(29.0), None, "3, not checked"),
            (Goal::Part(0.5), figure(5.0), figure(10.0), "0.5 of etcd"),
            (Goal::Part(0.5), figure(6.0), figure(10.0), "**0.5 of etcd**"),
            (Goal::Below(1.5), figure(1.0), None, "1.5 s"),
            (Goal::Below(1.5), figure(1.5), figure(9.0), "**1.5 s**"),
            (Goal::Below(1.5), None, figure(1.0), "1.5 s, not checked"),
            (Goal::Shown, figure(1.0), figure(1.0), ""),
        ];
        for (wanted, ours, etcd, expected) in table {
            assert_eq!(goal(&Row { what: "", unit: "s", goal: wanted }, ours, etcd), expected);
        }
    }

    #[test]
    fn rounds_are_summed_up_by_their_median() {
        let round = |value, load| vec![Figure { value, cost: Some(Cost { server: 10.0 * load, load }) }];
        let outcome = Outcome::Measured(vec![round(9.0, 0.1), round(1.0, 0.3), round(2.0, 0.2)]);
        let figure = outcome.figure(0).unwrap();
        assert_eq!((figure.value, figure.cost.unwrap().load, figure.cost.unwrap().server), (2.0, 0.2, 2.0));
        assert!(outcome.figure(1).is_none());
        assert_eq!(Outcome::Lacks("no clusters yet").text(0, "s"), "no clusters yet");
    }
}
