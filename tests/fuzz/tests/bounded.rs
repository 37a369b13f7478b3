//! Runs every target on its seeds and on a bounded number of mutations, without coverage guidance.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::path::Path;

use fuzz::run::{self, Bounds, Outcome};
use fuzz::targets::find;

const PROGRAM: &str = env!("CARGO_BIN_EXE_fuzz");
/// The same mutations each time; `cargo xtask fuzz` tries others.
const SEED: u32 = 1;
const FEW: Bounds = Bounds { seed: SEED, inputs: Some(10), seconds: 10 };

#[test]
fn no_decoder_fails() {
    let scratch = tempfile::tempdir().unwrap();
    let mut findings = Vec::new();
    let (divisor, seconds) = if std::env::var_os("COX_TEST_LONG").is_some() { (1, 60) } else { (4, 10) };
    for target in fuzz::all() {
        let seeds = (target.corpus)().len() as u64;
        let inputs = seeds + target.inputs.saturating_sub(seeds).div_ceil(divisor);
        let bounds = Bounds { seed: SEED, inputs: Some(inputs), seconds };
        let outcome = run::fuzz(Path::new(PROGRAM), &target, bounds, &scratch.path().join(target.name)).unwrap();
        let line = format!("{}: {outcome}", target.name);
        eprintln!("{line}");
        match outcome {
            Outcome::Passed(statistics) => assert!(statistics.inputs > 0, "{line}"),
            Outcome::Failed(..) => findings.push(line),
            Outcome::Skipped => {}
        }
    }
    assert!(findings.is_empty(), "the inputs are in {}\n{}", scratch.keep().display(), findings.join("\n"));
}

#[test]
fn a_finding_is_saved_and_can_be_replayed() {
    let (scratch, program) = (tempfile::tempdir().unwrap(), Path::new(PROGRAM));
    for (name, expected) in
        [("self-panic", "panicked at"), ("self-overflow", "deadly signal"), ("self-memory", "memory allocation of")]
    {
        let (target, dir) = (find(name).unwrap(), scratch.path().join(name));
        let Outcome::Failed(_, finding) = run::fuzz(program, &target, FEW, &dir).unwrap() else { panic!("{name}") };
        assert!(finding.message.contains(expected), "{finding:?}");
        let input = finding.input.unwrap();
        assert!(matches!(run::replay(program, &target, &input, &dir).unwrap(), Outcome::Failed(..)), "{name}");
    }
}

#[test]
fn an_isolated_target_cannot_write_outside_its_directory() {
    let scratch = tempfile::tempdir().unwrap();
    let (target, dir) = (find("self-escape").unwrap(), scratch.path().join("target"));
    let Outcome::Passed(statistics) = run::fuzz(Path::new(PROGRAM), &target, FEW, &dir).unwrap() else { panic!() };
    assert_eq!(util::fs::exists(scratch.path().join("escaped")).unwrap(), !statistics.was_isolated);
}
