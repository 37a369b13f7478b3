//! Replays what upstream's controllers and scheduler did in the scenarios of `tests/scenarios/records`.

use std::path::Path;
use std::time::Duration;

use scenarios::{Known, Record, Replay};

use crate::COX;

/// Only a difference reaches it. It is below the backoff that the scenarios with refused writes provoke.
const TIMEOUT: Duration = Duration::from_secs(120);

fn replay(known: &Known, restart_interval: Option<Duration>) {
    let records = Record::read_all(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios/records")).unwrap();
    assert!(records.len() >= 50, "only {} records", records.len());
    let log = tempfile::NamedTempFile::new().unwrap();
    let replay = Replay { known, timeout: TIMEOUT, restart_interval };
    let outcomes = scenarios::differential::replay(Path::new(COX), &records, replay, log.path()).unwrap();
    let failed = records.iter().zip(&outcomes).filter(|(_, outcome)| !outcome.is_clean());
    let failures: Vec<String> = failed.map(|(record, outcome)| outcome.describe(&record.scenario)).collect();
    let log = std::fs::read_to_string(log.path()).unwrap();
    let tail: Vec<&str> = log.lines().rev().take(40).collect();
    assert!(failures.is_empty(), "{}\nthe log, last line first:\n{}", failures.join("\n"), tail.join("\n"));
}

#[test]
#[ignore = "needs root, 3 nodes"]
fn scenarios_settle_as_on_upstream() {
    let known = Known::listed().unwrap();
    replay(&known, None);
    assert_eq!(known.unused(), [""; 0], "these differences have disappeared: remove them from known.txt");
}

#[test]
#[ignore = "long; needs root, 3 nodes"]
fn scenarios_settle_as_on_upstream_when_the_controllers_are_killed() {
    replay(&Known::listed().unwrap(), Some(Duration::from_secs(40)));
}
