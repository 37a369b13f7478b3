//! Prints and stores the results of rounds, and sums them up as the manual's table.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::ledger::Violation;
use crate::plan::{Round, Target};

/// One line for each round. Several runs may append to it at once.
const FILE: &str = "rounds.jsonl";

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Outages {
    pub api: Duration,
    #[serde(default)]
    pub api_address: Duration,
    pub ingress: Duration,
    pub load_balancer: Duration,
}

#[derive(Serialize, Deserialize)]
pub struct RoundResult {
    pub seed: u64,
    pub outages: Outages,
    /// From the end of the faults until all checks had passed.
    pub converged: Duration,
    pub violations: Vec<Violation>,
}

impl RoundResult {
    fn seconds(&self) -> [f64; 5] {
        let Outages { api, api_address, ingress, load_balancer } = self.outages;
        [api, api_address, ingress, load_balancer, self.converged].map(|it| it.as_secs_f64())
    }
}

/// Prints a step of a round, with the time that the machines' logs have for it.
pub fn log(text: &str) {
    println!("  {} {}", jiff::Timestamp::now().strftime("%T%.1f"), text.trim().replace('\n', "\n      "));
}

pub fn print_violations(violations: &[Violation]) {
    violations.iter().for_each(|it| log(&format!("BROKEN: {}: {}", it.check.as_str(), it.detail)));
}

/// Prints a result, and stores it in a directory.
pub fn record(directory: &Path, result: &RoundResult) -> Result<()> {
    let [api, api_address, ingress, address, converged] = result.seconds();
    log(&format!(
        "outages: API {api:.1} s, API address {api_address:.1} s, Ingress {ingress:.1} s, \
         load balancer {address:.1} s; ended after {converged:.0} s"
    ));
    print_violations(&result.violations);
    let (path, line) = (directory.join(FILE), json::to_string(result)? + "\n");
    let file = File::options().create(true).append(true).open(&path);
    file.and_then(|mut file| file.write_all(line.as_bytes())).with_context(|| format!("write {}", path.display()))
}

/// The last result of each seed.
pub fn load(directory: &Path) -> Result<BTreeMap<u64, RoundResult>> {
    let path = directory.join(FILE);
    let text = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        result => result.with_context(|| format!("read {}", path.display()))?,
    };
    let results = text.lines().map(|line| json::from_str::<RoundResult>(line).map(|result| (result.seed, result)));
    results.collect::<Result<_, _>>().with_context(|| format!("parse {}", path.display()))
}

/// The median and the longest outage for each kind of fault, over the rounds in which it was the only one.
pub fn table(results: &BTreeMap<u64, RoundResult>) -> String {
    let mut rows: BTreeMap<String, Vec<[f64; 5]>> = BTreeMap::new();
    for result in results.values() {
        let round = Round::of(result.seed);
        if let ([fault], false) = (&round.faults[..], round.operation_restarts()) {
            let scope = if fault.target == Target::All { " of all machines" } else { "" };
            rows.entry(format!("{}{scope}", fault.kind.name())).or_default().push(result.seconds());
        }
    }
    let mut text =
        "| Fault | Rounds | API | API address | Ingress | Load balancer | Converged |\n|---|---|---|---|---|---|---|\n"
            .to_owned();
    for (fault, rounds) in rows {
        let cells = [0, 1, 2, 3, 4].map(|column| {
            let mut values: Vec<f64> = rounds.iter().map(|round| round[column]).collect();
            values.sort_by(f64::total_cmp);
            format!("{:.1} / {:.1}", values[values.len() / 2], values[values.len() - 1])
        });
        text += &format!("| {fault} | {} | {} |\n", rounds.len(), cells.join(" | "));
    }
    let passed = results.values().filter(|result| result.violations.is_empty()).count();
    text + &format!("\nSeconds, as median / longest. {passed} of {} rounds broke no invariant.\n", results.len())
}
