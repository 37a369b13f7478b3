//! The table that is printed: ours, etcd, the ratio, the goal, and what it cost.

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

/// Above this part of a processor the load program is what is measured.
const BUSY: f64 = 0.9;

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
            (None, _) => "failed".to_owned(),
        }
    }
}

/// What the figures depend on.
pub fn head(settings: &Settings, programs: &[Program]) -> Result<()> {
    programs.iter().for_each(|program| println!("{}", program.version));
    let processors = std::thread::available_parallelism().context("count the processors")?;
    println!("{processors} processors, load average {}, data in {}", load_average()?, settings.dir.display());
    if in_memory(&settings.dir)? {
        println!("that is memory, where a synced write costs nothing: name a folder on a disk with --dir");
    }
    let syncs = syncs(&settings.dir).with_context(|| format!("time syncs in {}", settings.dir.display()))?;
    println!("the disk syncs {syncs:.0} times a second: no client that waits for each answer writes more often");
    if let Some(others) = disk_noise(&settings.dir) {
        println!("others write {others:.1} MB a second to that disk: the rows on disk writes count it");
    }
    println!(
        "{} rounds of {:?} in turn, {} connections{}",
        settings.rounds,
        settings.time,
        settings.connections,
        if settings.small { ", a twentieth of the data" } else { "" },
    );
    println!(
        "\"µs each\" is the servers' processor time for each request, \"load\" the load program's part of a processor\n"
    );
    println!("{:<44} {:>15} {:>12} {:>7}  {:<16} {:<15} load", "what", "ours", "etcd", "ratio", "goal", "µs each");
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
            "{what:<44} {:>15} {:>12} {:>7}  {:<16} {}",
            ours.text(number, row.unit),
            etcd.map_or("–".to_owned(), |etcd| etcd.text(number, row.unit)),
            ratio(mine, theirs),
            goal(row, mine, theirs),
            costs(mine, theirs),
        );
    }
    for (side, outcome) in [("ours", Some(ours)), ("etcd", etcd)] {
        if let Some(Outcome::Failed(why)) = outcome {
            println!("  {side} failed: {why}");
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
    if value >= 100.0 { format!("{value:.0} {unit}") } else { format!("{value:.2} {unit}") }
}

/// Ours in etcd's.
fn ratio(ours: Option<Figure>, etcd: Option<Figure>) -> String {
    match (ours, etcd) {
        (Some(ours), Some(etcd)) if etcd.value > 0.0 => format!("{:.2} ×", ours.value / etcd.value),
        _ => "–".to_owned(),
    }
}

fn goal(row: &Row, ours: Option<Figure>, etcd: Option<Figure>) -> String {
    let pair = ours.zip(etcd).map(|(ours, etcd)| (ours.value, etcd.value));
    let (wanted, reached) = match row.goal {
        Goal::Shown => return "–".to_owned(),
        Goal::Times(times) => (format!("≥ {times} ×"), pair.map(|(ours, etcd)| ours >= times * etcd)),
        Goal::Part(part) => (format!("≤ {part} ×"), pair.map(|(ours, etcd)| ours <= part * etcd)),
        Goal::Below(most) => (format!("< {most} {}", row.unit), ours.map(|ours| ours.value < most)),
    };
    match reached {
        Some(true) => format!("{wanted}, reached"),
        Some(false) => format!("{wanted}, missed"),
        None => format!("{wanted}, unknown"),
    }
}

/// What a load cost beside ours and beside etcd: the servers' time for each request, and the load program's processor.
fn costs(ours: Option<Figure>, etcd: Option<Figure>) -> String {
    let costs: Vec<_> = [ours, etcd].into_iter().flatten().filter_map(|figure| figure.cost).collect();
    let join = |text: &dyn Fn(&Cost) -> String| costs.iter().map(text).collect::<Vec<_>>().join(" : ");
    let limit = if costs.iter().any(|cost| cost.load > BUSY) { ", the limit" } else { "" };
    let servers = join(&|cost| format!("{:.1}", cost.server));
    let loads = join(&|cost| format!("{:.0} %", cost.load * 100.0));
    format!("{servers:<15} {loads}{limit}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
    use super::*;

    #[test]
    fn goals_are_judged() {
        let figure = |value| Some(Figure { value, cost: None });
        let table = [
            (Goal::Times(3.0), figure(30.0), figure(10.0), "≥ 3 ×, reached"),
            (Goal::Times(3.0), figure(29.0), figure(10.0), "≥ 3 ×, missed"),
            (Goal::Times(3.0), figure(29.0), None, "≥ 3 ×, unknown"),
            (Goal::Part(0.5), figure(5.0), figure(10.0), "≤ 0.5 ×, reached"),
            (Goal::Part(0.5), figure(6.0), figure(10.0), "≤ 0.5 ×, missed"),
            (Goal::Below(1.5), figure(1.0), None, "< 1.5 s, reached"),
            (Goal::Below(1.5), figure(1.5), figure(9.0), "< 1.5 s, missed"),
            (Goal::Below(1.5), None, figure(1.0), "< 1.5 s, unknown"),
            (Goal::Shown, figure(1.0), figure(1.0), "–"),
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
