//! Replays what upstream's controllers and scheduler did in the scenarios of `tests/scenarios/records`.

use std::path::Path;
use std::time::Duration;

use scenarios::{Faults, Known, Record, Replay};

use crate::COX;

/// Only a difference reaches it. It is below the backoff that the scenarios with refused writes provoke.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Short scenarios that cover most controllers, and those that faults have made fail.
const SAMPLE: [&str; 14] = [
    "claim-access-modes",
    "claim-rebound",
    "cronjob-423",
    "foreground-cancelled",
    "job-407",
    "job-ignores-terminating",
    "owners-deleted",
    "preemption-outranked",
    "quota-short-lived",
    "race-404",
    "scale-late-in-rollout",
    "service-labels-and-ports",
    "statefulset-name-taken",
    "statefulset-retain-while-refused",
];

fn records() -> Vec<Record> {
    let records = Record::read_all(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios/records")).unwrap();
    assert!(records.len() >= 50, "only {} records", records.len());
    records
}

fn replay(records: &[Record], known: &Known, faults: Option<Faults>) {
    let log = tempfile::NamedTempFile::new().unwrap();
    let replay = Replay { known, timeout: TIMEOUT, faults };
    let outcomes = scenarios::differential::replay(Path::new(COX), records, replay, log.path()).unwrap();
    let failed = records.iter().zip(&outcomes).filter(|(_, outcome)| !outcome.is_clean());
    let failures: Vec<String> = failed.map(|(record, outcome)| outcome.describe(&record.scenario)).collect();
    let log = std::fs::read_to_string(log.path()).unwrap();
    let tail: Vec<&str> = log.lines().rev().take(40).collect();
    assert!(failures.is_empty(), "{}\nthe log, last line first:\n{}", failures.join("\n"), tail.join("\n"));
    let deaths: usize = outcomes.iter().map(|outcome| outcome.last_writes.len()).sum();
    assert_eq!(deaths > 0, faults.is_some_and(|faults| faults.kills), "scenarios lost their leader {deaths} times");
}

#[test]
#[ignore = "needs root, 3 nodes"]
fn scenarios_settle_as_on_upstream() {
    let known = Known::listed().unwrap();
    replay(&records(), &known, None);
    assert_eq!(known.unused(), [""; 0], "these differences have disappeared: remove them from known.txt");
}

fn replay_sample(faults: Faults) {
    let mut records = records();
    records.retain(|record| SAMPLE.contains(&record.scenario.header.name.as_str()));
    assert_eq!(records.len(), SAMPLE.len());
    replay(&records, &Known::listed().unwrap(), Some(faults));
}

#[test]
#[ignore = "needs root, 1 node"]
fn some_scenarios_settle_when_watches_lag() {
    replay_sample(Faults { seed: 0, kills: false });
}

#[test]
#[ignore = "needs root, 1 node"]
fn some_scenarios_settle_when_leaders_die() {
    replay_sample(Faults { seed: 0, kills: true });
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn all_scenarios_settle_when_leaders_die_with_seed_1() {
    replay(&records(), &Known::listed().unwrap(), Some(Faults { seed: 1, kills: true }));
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn all_scenarios_settle_when_leaders_die_with_seed_2() {
    replay(&records(), &Known::listed().unwrap(), Some(Faults { seed: 2, kills: true }));
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn all_scenarios_settle_when_watches_lag_with_seed_3() {
    replay(&records(), &Known::listed().unwrap(), Some(Faults { seed: 3, kills: false }));
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn all_scenarios_settle_when_watches_lag_with_seed_4() {
    replay(&records(), &Known::listed().unwrap(), Some(Faults { seed: 4, kills: false }));
}
